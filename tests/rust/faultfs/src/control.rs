//! The control socket: one client at a time, one command per line.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::sync::{Mutex, PoisonError};

use crate::bad_block::BadBlock;
use crate::faults::{Faults, Operation, When};
use crate::speed::{Pauses, Speed};

/// Serves until somebody says `stop`.
pub(crate) fn serve(listener: &UnixListener, faults: &Mutex<Faults>) -> io::Result<()> {
    loop {
        let (connection, _address) = listener.accept()?;
        let mut answers = connection.try_clone()?;
        for line in BufReader::new(connection).lines() {
            let Ok(line) = line else { break };
            let words: Vec<&str> = line.split_whitespace().collect();
            let answer = {
                let mut faults = faults.lock().unwrap_or_else(PoisonError::into_inner);
                obey(&words, &mut faults)
            };
            // A client that left does not hear the answer.
            let _unheard = writeln!(answers, "{answer}");
            if words == ["stop"] {
                return Ok(());
            }
        }
    }
}

fn obey(words: &[&str], faults: &mut Faults) -> String {
    match words {
        ["fail", operation, when, path @ ..] if path.len() < 2 => {
            let operation = match *operation {
                "fsync" => Operation::Flush,
                "write" => Operation::Write,
                "read" => Operation::Read,
                other => return format!("error: {other} is not fsync, write or read"),
            };
            let when = match *when {
                "once" => When::Once,
                "always" => When::Always,
                other => return format!("error: {other} is neither once nor always"),
            };
            faults.arm(operation, when, path.concat());
            "ok".to_owned()
        }
        ["lose", position, path] => {
            let Some(block) = BadBlock::new(position, path) else {
                return "error: lose takes a position and a backing file".to_owned();
            };
            faults.bad_blocks.push(block);
            "ok".to_owned()
        }
        ["hold", "write", "once", path] => {
            faults.arm(Operation::Hold, When::Once, (*path).to_owned());
            "ok".to_owned()
        }
        ["slow", flush, random_write, bandwidth] => {
            let Some(speed) = Speed::parse(flush, random_write, bandwidth) else {
                return "error: slow takes three whole numbers".to_owned();
            };
            faults.speed = speed;
            "ok".to_owned()
        }
        ["pause", every_bytes, shortest_ms, longest_ms] => {
            let Some(pauses) = Pauses::parse(every_bytes, shortest_ms, longest_ms) else {
                return "error: pause takes bytes, then the shortest and longest ms".to_owned();
            };
            faults.speed.pauses = pauses;
            "ok".to_owned()
        }
        ["release"] => {
            faults.release();
            "ok".to_owned()
        }
        ["heal"] => {
            faults.heal();
            "ok".to_owned()
        }
        ["stats"] => faults.figures.to_string(),
        ["stop"] => "ok".to_owned(),
        other => format!("error: nobody understands {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::obey;
    use crate::faults::{Faults, Operation};

    #[test]
    fn commands_arm_and_heal_and_nonsense_is_refused() {
        let mut faults = Faults::default();
        assert_eq!(obey(&["fail", "fsync", "once", "ring"], &mut faults), "ok");
        assert!(faults.strikes(Operation::Flush, "a/ring-0"));
        assert_eq!(obey(&["fail", "write", "always"], &mut faults), "ok");
        assert!(faults.strikes(Operation::Write, "x"));
        assert_eq!(obey(&["heal"], &mut faults), "ok");
        assert!(!faults.strikes(Operation::Write, "x"));
        assert_eq!(obey(&["hold", "write", "once", "ring"], &mut faults), "ok");
        assert!(!faults.strikes(Operation::Hold, "x"));
        assert!(faults.strikes(Operation::Hold, "a/ring-0"));
        assert_eq!(obey(&["release"], &mut faults), "ok");
        for wrong in [&["fail", "fsync"] as &[&str], &["fail", "x", "once"], &[]] {
            assert!(obey(wrong, &mut faults).starts_with("error"), "{wrong:?}");
        }
        assert_eq!(
            obey(&["stats"], &mut faults),
            "writes=1 flushes=0 failed_writes=1 failed_flushes=1 held_writes=1 dropped_bytes=0"
        );
    }
}

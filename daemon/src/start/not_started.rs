//! Why a broker does not start: one line, and the exit code that tells a supervisor whether another
//! start may help.

use daemon_cli::command::EXIT_USAGE;
use daemon_node::shard::control::NoAnswer;

/// Why the broker did not start: one line, and the exit code.
#[derive(Debug)]
pub(super) struct NotStarted {
    pub(super) line: String,
    pub(super) code: u8,
}

/// Configuration, port or data directory: starting it again does not help.
pub(super) fn usage(line: impl std::fmt::Display) -> NotStarted {
    NotStarted {
        line: line.to_string(),
        code: EXIT_USAGE,
    }
}

/// Whether the next start may help: what failed may work by itself then, as a disk or the network,
/// or somebody has to change something.
pub(super) fn refused(may_pass: bool, line: impl std::fmt::Display) -> NotStarted {
    let line = line.to_string();
    let code = if may_pass { 1 } else { EXIT_USAGE };
    NotStarted { line, code }
}

/// The machine refused something that another start may get.
pub(super) fn failure(what: &str) -> impl Fn(std::io::Error) -> NotStarted {
    move |error| NotStarted {
        line: format!("{what}: {error}"),
        code: 1,
    }
}

/// A shard has trouble of its own, which its log tells.
pub(super) fn no_answer(no_answer: NoAnswer) -> NotStarted {
    NotStarted {
        line: no_answer.to_string(),
        code: 1,
    }
}

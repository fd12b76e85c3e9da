//! A line on standard error that says how far long work is.
//!
//! What it is        records, bytes and their rate, once a second; as with `curl` only where
//!                   standard error is a terminal and standard output goes elsewhere, so that it
//!                   stands neither between records nor in a file.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// Between two pictures. Work that takes less shows none.
const INTERVAL: Duration = Duration::from_secs(1);

/// How far the work is.
#[derive(Debug)]
pub struct Progress {
    is_shown: bool,
    started_at: Instant,
    drawn_at: Instant,
    records: u64,
    bytes: u64,
    has_line: bool,
}

impl Progress {
    /// Nothing is done yet. `is_wanted` is false where the user asked for silence.
    pub fn new(is_wanted: bool) -> Self {
        let now = Instant::now();
        Self {
            is_shown: is_wanted && io::stderr().is_terminal() && !io::stdout().is_terminal(),
            started_at: now,
            drawn_at: now,
            records: 0,
            bytes: 0,
            has_line: false,
        }
    }

    /// Counts what was done since the last call.
    pub fn advance(&mut self, records: u64, bytes: u64) {
        self.records += records;
        self.bytes += bytes;
        if self.is_shown && self.drawn_at.elapsed() >= INTERVAL {
            self.draw("\r");
        }
    }

    /// Makes the line free for something else.
    pub fn clear(&mut self) {
        if std::mem::take(&mut self.has_line) {
            write_to_terminal("\x1b[K");
        }
    }

    /// The cursor waits at the start of the line: what comes after the work begins there.
    fn draw(&mut self, end: &str) {
        self.drawn_at = Instant::now();
        self.has_line = true;
        let elapsed = self.started_at.elapsed();
        let line = describe(self.records, self.bytes, elapsed);
        write_to_terminal(&format!("\x1b[K{line}{end}"));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.has_line {
            self.draw("\n");
        }
    }
}

/// A terminal that is gone ends no work.
pub fn write_to_terminal(text: &str) {
    let mut terminal = io::stderr().lock();
    drop(terminal.write_all(text.as_bytes()));
}

fn describe(records: u64, bytes: u64, elapsed: Duration) -> String {
    let milliseconds = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    let rate = bytes.saturating_mul(1000).div_euclid(milliseconds.max(1));
    format!("{records} records, {}, {}/s", size(bytes), size(rate))
}

/// With one digit behind the point, cut and not rounded.
pub fn size(bytes: u64) -> String {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let unit = units.into_iter().find(|(unit, _)| bytes >= *unit);
    unit.map_or_else(
        || format!("{bytes} B"),
        |(unit, name)| {
            let tenths = bytes.rem_euclid(unit).saturating_mul(10).div_euclid(unit);
            format!("{}.{tenths} {name}", bytes.div_euclid(unit))
        },
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::describe;

    #[test]
    fn a_line_names_records_bytes_and_the_rate() {
        let line = |records, bytes, ms| describe(records, bytes, Duration::from_millis(ms));
        assert_eq!(line(0, 0, 0), "0 records, 0 B, 0 B/s");
        assert_eq!(line(7, 1535, 500), "7 records, 1.4 KiB, 2.9 KiB/s");
        assert_eq!(line(9, 5 << 30, 2000), "9 records, 5.0 GiB, 2.5 GiB/s");
    }
}

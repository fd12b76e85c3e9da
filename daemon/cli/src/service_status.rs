//! The status line of the service, which the broker writes and `sluice site` reads.
//!
//! systemd passes it on as text, so one type writes and reads it.

use std::fmt;

const SERVING: &str = "Serving";
const FAILED: &str = "Failed: ";

/// The lines by which a start is known to have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceStatus<'a> {
    /// The broker runs. The text continues the word, as in `as a witness`.
    Serving(&'a str),
    /// The start has failed for this reason.
    Failed(&'a str),
}

impl<'a> ServiceStatus<'a> {
    /// `None` for any other line, such as that of a start in progress.
    pub fn parse(line: &'a str) -> Option<Self> {
        match line.strip_prefix(SERVING) {
            Some(rest) => Some(Self::Serving(rest.trim_start())),
            None => line.strip_prefix(FAILED).map(Self::Failed),
        }
    }
}

impl fmt::Display for ServiceStatus<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Serving(rest) => write!(formatter, "{SERVING} {rest}"),
            Self::Failed(reason) => write!(formatter, "{FAILED}{reason}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ServiceStatus;

    #[test]
    fn the_end_of_a_start_is_read_back_and_its_progress_is_none() {
        for status in [
            ServiceStatus::Serving("as a witness"),
            ServiceStatus::Failed("Serving is impossible"),
        ] {
            assert_eq!(ServiceStatus::parse(&status.to_string()), Some(status));
        }
        assert_eq!(ServiceStatus::parse("Waiting for node 2"), None);
    }
}

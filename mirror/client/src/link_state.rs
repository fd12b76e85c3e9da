//! The state of a link, as an operator sees it.

/// State of the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Nothing to send and nobody to talk to.
    Idle,
    /// A broker of the centre answers.
    Up,
    /// Nobody could be reached; the next attempt follows.
    Down,
    /// The first attempt is under way.
    Connecting,
    /// Stopped by the operator.
    Paused,
    /// A time window or the monthly cap keeps bytes from leaving.
    Waiting,
}

impl LinkState {
    /// One word for it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Up => "up",
            Self::Down => "down",
            Self::Connecting => "connecting",
            Self::Paused => "paused",
            Self::Waiting => "waiting",
        }
    }
}

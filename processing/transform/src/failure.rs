//! Why a module was stopped, and why a transform cannot run at all.

use std::fmt;

use thiserror::Error;

/// What a module did wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureKind {
    /// It trapped, panicked or exited.
    Trap,
    /// It computed for longer than its timeout.
    Timeout,
    /// It needed more than its memory limit.
    Memory,
    /// It overflowed the stack.
    Stack,
    /// It wrote too much, or too many records.
    Output,
    /// It broke the interface: a pointer outside its memory, or a malformed record.
    Interface,
}

impl FailureKind {
    /// Every kind, in the order of [`crate::Counters::failures`].
    pub const ALL: [Self; 6] = [
        Self::Trap,
        Self::Timeout,
        Self::Memory,
        Self::Stack,
        Self::Output,
        Self::Interface,
    ];

    /// The value of the metric label `cause`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Trap => "trap",
            Self::Timeout => "timeout",
            Self::Memory => "memory",
            Self::Stack => "stack",
            Self::Output => "output",
            Self::Interface => "interface",
        }
    }
}

/// Why an instance was stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The kind.
    pub kind: FailureKind,
    /// The broker's description. It never quotes a record.
    pub cause: String,
    /// What the module wrote to standard error during the record, on one line. It may quote it.
    pub guest_text: String,
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, cause: impl Into<String>) -> Self {
        Self {
            kind,
            cause: cause.into(),
            guest_text: String::new(),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.guest_text.as_str() {
            "" => write!(formatter, "{}", self.cause),
            text => write!(formatter, "{}: {text}", self.cause),
        }
    }
}

/// Why a transform cannot run now. No record is to blame, so none is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unavailable {
    /// The module failed before it asked for its first record.
    #[error("failed to start: {0}")]
    Start(Failure),
    /// Other instances hold the memory that is set aside for transforms.
    #[error("the memory for transforms is used up; raise `memory` or delete a transform")]
    Memory,
}

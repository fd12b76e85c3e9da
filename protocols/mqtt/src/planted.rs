//! Bugs that the cluster's simulator must find in [`crate::ordering`].
//!
//! This module exists only with the feature `planted-bugs`, which only `tests` enables. Even then
//! no bug is active until a test plants one on its own thread.

use std::cell::Cell;

/// A plausible mistake in the order of writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A QoS 2 message is appended before its intent is committed.
    AppendsBeforeIntent,
    /// QoS 2 messages are appended in the order in which their intents commit.
    AppendsOutOfTurn,
    /// An intent is deleted although its message may be in the log.
    UnknownCountsAsAbsent,
    /// The log is searched while an earlier append may still arrive.
    SearchesWithoutFence,
    /// A session resumes without a search for its unsettled messages.
    ResumesUnsettled,
    /// A will is appended without a confirmation of the home.
    WillWithoutConfirmation,
    /// A will whose outcome was unknown is appended again without a search.
    WillRepeatedBlindly,
    /// A will does not wait for the messages of its connection.
    WillOvertakesMessages,
    /// A new home admits clients before it has loaded the sessions.
    AdmitsBeforeLoad,
    /// State is dropped while connections of its term remain.
    UnloadsBeforeDrained,
}

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Makes `bug` the only active one on this thread.
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Returns whether `bug` is active on this thread.
#[must_use]
pub fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

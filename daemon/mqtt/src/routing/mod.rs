//! Finds the subscribers of a message, in the log or before its commit.

pub(crate) mod live;
pub(crate) mod messages;
pub(crate) mod router;
pub mod shares;

//! Takes accepted messages into the log, and reports their outcomes.

pub(crate) mod batcher;
pub(crate) mod direct;
pub(crate) mod exact;
pub(crate) mod unstorable;

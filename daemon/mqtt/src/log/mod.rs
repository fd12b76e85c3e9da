//! Reads of partitions and appends to them, and the rules that choose a message's partition.

pub(crate) mod appender;
pub(crate) mod commands;
pub(crate) mod fetch;
pub(crate) mod leader_reads;
pub mod rules;
pub(crate) mod topics;

//! Kafka's group and transaction coordinators as state machines, with their stored records.
//!
//! They have no I/O, clock or threads. `cluster::state` runs them on a replicated log.
#![forbid(unsafe_code)]

pub mod group;
mod name_pattern;
pub mod transaction;

//! Kafka's group and transaction coordinators as state machines, with their stored records.
//!
//! They have no I/O, clock or threads. `cluster::state` runs them on a replicated log.
#![forbid(unsafe_code)]

pub mod group;
mod name_pattern;
pub mod transaction;

/// What the ids of one program have in common: all but counters and UUIDs.
fn series(id: &str) -> impl Iterator<Item = u8> {
    id.bytes().filter(|byte| !byte.is_ascii_hexdigit())
}

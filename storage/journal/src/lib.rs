//! A shard's journal and checkpoints: their formats, group commit, and scanning after a crash.
//!
//! The engine decides what the entries mean. Other crates use this one through `storage`.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::new_without_default,
    reason = "most items are public only for the other storage crates"
)]

#[macro_use(planted)]
extern crate storage_segments;

pub mod checkpoint;
pub mod flush;
pub mod journal;
pub mod options;
pub mod second_copy;
pub mod side_table;

//! Which records may be deleted, and who loses them: ages, readers, disk space and the loss list.
//!
//! These rules touch no disk. Other crates use them through `storage`.
#![forbid(unsafe_code)]

#[macro_use(planted)]
extern crate storage_segments;

pub mod age;
pub mod log_cursor;
pub mod losses;
pub mod packing;
pub mod readers;
pub mod room;
pub mod scrub_order;

use storage_segments::log_key::LogKey;
use storage_segments::segment::SegmentFacts;

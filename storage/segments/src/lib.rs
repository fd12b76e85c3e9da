//! The lowest layer of storage: the `Disk` trait, buffers, segment files and their compaction.
//!
//! It knows neither the journal nor partition logs. Other crates use it through `storage`.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::new_without_default,
    reason = "most items are public only for the other storage crates"
)]

/// Whether a test has planted the named bug.
#[cfg(any(test, feature = "testing"))]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::is_planted($crate::planted::Bug::$bug)
    };
}

/// Whether a test has planted the named bug: never, in a build without the feature `testing`.
#[cfg(not(any(test, feature = "testing")))]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

pub mod aligned_buffer;
pub mod block;
pub mod buffer_pool;
pub mod cache;
pub mod compaction;
pub mod disk;
pub mod disk_budget;
pub mod disk_pacer;
pub mod error;
pub mod flipped_bit;
mod index;
pub mod limits;
pub mod log_key;
pub mod lost;
pub mod lru;
pub mod notify;
pub mod permits;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod planted;
pub mod retention;
pub mod scrub;
pub mod segment;
pub mod shared_disk;
pub mod spare;
#[cfg(any(test, feature = "testing"))]
#[allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::should_implement_trait,
    reason = "only tests use it"
)]
pub mod testing;
pub mod transfer_buffers;
pub mod unfinished;

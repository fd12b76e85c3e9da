//! The operating system as the broker uses it: files, helper threads, sockets, memory, and the
//! primitives with which tasks wait and threads talk.
//!
//! This is the lowest layer of the daemon. It knows no configuration, shard or feature, and
//! [`sys`] holds the only unsafe code of the workspace.

pub mod activity_files;
pub mod atomic_file;
mod avahi;
mod block_cache;
pub mod clock_files;
pub mod data_directory;
pub mod event_rate;
pub mod failure;
pub mod frame_pool;
mod heap;
pub mod io;
pub mod limits;
pub mod lock;
pub mod lookups;
pub mod machine;
pub mod mail;
pub mod metrics;
pub mod net;
pub mod notify;
pub mod numa;
pub mod promise;
pub mod remote_waits;
pub mod sandbox;
pub mod stream;
pub mod sys;
pub mod task;

#[cfg(test)]
mod test_directory;

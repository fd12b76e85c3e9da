//! The broker's process: startup, the shard threads, and the acceptor that gives each connection to
//! its front end.
//!
//! What it is not    a front end: each is a crate of its own beside this one.
//! Invariant         one thread per shard; what crosses between threads is a message.
//! Reading order     `main.rs`, then [`start`], [`shard_thread`], [`acceptor`].

mod acceptor;
pub mod command_line;
pub mod config_check;
mod limits;
mod log;
mod offline_disk;
pub mod restore;
mod service_manager;
mod shard_thread;
pub mod start;

//! The daemon: the only crate with sockets, files, threads, clocks and the command line.
//!
//! What it is        adapters between the world and the cores, and the process `sluice` around
//!                   them.
//! What it is not    a place for rules: a decision found here moves to the crate that owns it.
//! Invariants        1. one thread per shard; what crosses between threads is a message.
//!                   2. `unsafe` only in `sys`.
//! Reading order     `main.rs`, then [`command::start`], [`shard`], [`connection`], [`handlers`],
//!                   [`io`].

mod acceptor;
mod admin;
pub mod config_check;
mod controller;
mod health;
mod housekeeping;
mod kafka_server;
pub mod limits;
pub mod log;
mod mirror_service;
mod mqtt_bridge;
mod mqtt_server;
mod own_append;
mod partition;
pub mod shard;
mod shard_state;
mod shard_thread;
pub mod start;
mod storage_metrics;

#[cfg(test)]
mod test_batch;
#[cfg(test)]
#[path = "../runtime/src/test_waker.rs"]
mod test_waker;

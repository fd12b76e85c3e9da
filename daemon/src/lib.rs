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
pub mod client;
pub mod command;
pub mod config;
pub mod config_check;
mod controller;
pub mod data_directory;
pub mod frame_pool;
mod health;
mod housekeeping;
pub mod io;
mod kafka_server;
pub mod limits;
pub mod log;
pub mod metrics;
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
pub mod sys;

#[cfg(test)]
mod test_batch;
#[cfg(test)]
mod test_directory;
#[cfg(test)]
mod test_waker;

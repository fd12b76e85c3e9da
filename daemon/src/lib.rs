//! The broker's front ends (Kafka, MQTT, mirrors, admin HTTP) and the process that runs them.
//!
//! What it is        adapters between sockets and the cores, on top of the crate `node`.
//! What it is not    a place for rules: a decision found here moves to the crate that owns it.
//! Invariants        1. one thread per shard; what crosses between threads is a message.
//!                   2. no front end imports another.
//! Reading order     `main.rs`, then [`start`], [`shard_thread`], [`kafka_server`].

mod acceptor;
mod access;
mod admin;
pub mod config_check;
mod kafka_server;
mod limits;
mod log;
mod mirror_service;
mod mqtt_bridge;
mod mqtt_server;
mod process_info;
mod service_manager;
mod shard_thread;
pub mod start;
mod transform_service;

#[cfg(test)]
mod test_batch;
#[cfg(test)]
mod test_waker;

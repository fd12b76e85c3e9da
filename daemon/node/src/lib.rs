//! One node of the broker without its front ends: shards, partitions and the catalog's controller.
//!
//! Features (the Kafka API, MQTT, mirrors) attach to a shard as a [`shard::service::Service`]. This
//! crate depends on none of them, but some hooks exist for one feature alone.
//!
//! Reading order     [`shard`], [`shard_state`], [`append`], [`partition`], [`controller`].

pub mod append;
pub mod bottleneck;
pub mod cadence;
pub mod clock;
pub mod controller;
pub mod cursors;
pub mod dead_letter;
pub mod deletion;
pub mod entries;
pub mod health;
pub mod ingest;
mod intake;
pub mod leader_call;
pub mod leader_read;
pub mod losses;
pub mod memory;
pub mod mqtt_partitions;
pub mod offline;
pub mod partition;
pub mod peers;
pub mod readers;
pub mod refusals;
pub mod repair;
pub mod route;
pub mod shard;
pub mod shard_state;
pub mod shared_settings;
pub mod site;
pub mod state;
mod suspects;
pub mod traffic;
pub mod verdict;

pub use leader_call::call_leader;
pub use suspects::{abandon_node, startup_obstacle};

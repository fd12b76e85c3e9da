//! One node of the broker without its front ends: shards, partitions, the catalog's controller and
//! housekeeping.
//!
//! Features (the Kafka API, MQTT, mirrors) attach to a shard as a [`shard::service::Service`]. This
//! crate names none of them.
//!
//! Reading order     [`shard`], [`shard_state`], [`append`], [`partition`], [`controller`].

pub mod admission;
pub mod append;
pub mod bottleneck;
pub mod cadence;
pub mod clock;
pub mod controller;
pub mod dead_letter;
pub mod entries;
pub mod health;
pub mod housekeeping;
pub mod ingest;
mod intake;
pub mod leader_call;
pub mod leader_read;
pub mod limit_events;
pub mod limits;
mod loss_metrics;
pub mod losses;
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
mod shared_settings;
pub mod site;
pub mod state;
mod storage_metrics;
mod suspects;
pub mod verdict;

pub use leader_call::call_leader;
pub use suspects::{abandon_node, startup_obstacle};

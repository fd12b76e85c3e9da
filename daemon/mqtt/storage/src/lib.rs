//! What the MQTT front end keeps in partitions: messages, sessions and retained messages.
//!
//! These are the three lower folders of `daemon/mqtt`, and know no connection. Each has its own
//! state on a shard, and imports only those above it:
//!
//! | Folder | Job | Calls the later folders through |
//! |---|---|---|
//! | [`base`] | Limits, counters, the node's role, the stall flag, notices | |
//! | [`log`] | Reads and appends; the rules in force; creating topics | `ReportGone` |
//! | [`state`] | Sessions, retained messages, the index of desired state | `SessionEvents` |
//!
//! Retained values and QoS 2 intents reach their shards in batches. Each query brings the index of
//! desired state up to date from the logs.

pub mod base;
pub mod log;
pub mod state;

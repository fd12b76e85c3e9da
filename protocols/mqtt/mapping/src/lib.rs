//! The mapping between MQTT messages and Kafka records, in both directions.
//!
//! The rules in [`mapping`] give a message its Kafka topic, key and headers, and [`record`] is its
//! form in the log. A message is copied only if it is retained or has to wait, into shared buffers
//! ([`packed`]). [`commands`] are Kafka records that reach MQTT subscribers. [`forward`] and
//! [`renaming`] select and rename the messages of a bridge.
//!
//! Rules are in force once the home has committed them to the catalog. It pauses publishers, and
//! stores the end offsets of the affected partitions with the old rules ([`history`]). Subscribers
//! and bridges decode each record by the rules of its offset, and send the records from before a
//! change ahead of related later ones.
#![forbid(unsafe_code)]

pub mod commands;
pub mod forward;
pub mod history;
pub mod limits;
pub mod mapping;
pub mod packed;
pub mod partition;
pub mod record;
pub mod renaming;

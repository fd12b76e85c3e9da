//! The catalog: topics, configs, nodes, entries and producer-id blocks of the whole cluster.
//!
//! What it is        the state machine of the controller. Requests become [`Command`]s or Kafka
//!                   errors ([`Planner`]); committed commands are applied in log order
//!                   ([`Catalog::apply`]); other threads read an [`Arc`](std::sync::Arc) of
//!                   [`CatalogSnapshot`].
//! What it is not    replication, persistence or a clock: commands travel through the controller's
//!                   log, topic ids are given.
//! Invariants        see [`state`].
//! Source            Kafka 4.3 `ReplicationControlManager`, `ConfigurationControlManager`,
//!                   `ProducerIdControlManager`; docs/formats/catalog.md.
//! Reading order     `command`, `snapshot`, `state`, `plan`.

mod command;
mod encode;
mod entries;
mod load;
mod moves;
mod plan;
mod restore;
mod roles;
mod shelf;
mod snapshot;
pub mod state;
mod tiers;
mod topic_name;

#[cfg(test)]
mod tests;

pub use command::{
    Availability, Command, FinishedMove, NodeRegistration, NodeState, PartitionAssignment, Replica,
    TopicId,
};
pub use encode::{CatalogFormatError, SITE_SPACE};
pub use entries::EntryKeys;
pub use moves::Move;
pub use plan::{
    ACCESS_SPACES, CREATORS_SPACE, CatalogLimit, Evacuation, NewPartitions, NewTopic,
    PartitionQuota, Planner,
};
pub use roles::{NodeRole, OLDEST_MEMBER_VERSION};
pub use snapshot::{CatalogSnapshot, Node, Topic};
pub use state::{Applied, Catalog, CatalogFault};
pub use tiers::{
    TIER_BOUNDS_KEY, TIER_CLAIM_KEY, TIER_DELETED_SPACE, TIER_NAMES_KEY, TIER_NEXT_KEY, TIER_SPACE,
};
pub use topic_name::{
    AUDIT_TOPIC, METADATA_TOPIC, MIRROR_TOPIC, MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC,
    OFFSETS_TOPIC, ROLLBACK_TOPIC, SCHEMA_REGISTRY_CONFIG, SCHEMAS_TOPIC, TRANSACTIONS_TOPIC,
    TRANSFORMS_TOPIC, check_topic_name, collision_key, is_bookkeeping, is_internal,
};

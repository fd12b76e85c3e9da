//! The kinds of object that share the pool, and how each is treated.

use super::prices::HTTP_CONNECTION_BYTES;

/// HTTP connections that any pool keeps memory for.
const HTTP_CONNECTIONS_MIN: u64 = 16;

/// What memory is reserved for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The topics of users, and their partitions on this node.
    Partitions,
    /// The broker's own topics.
    InternalTopics,
    /// The lanes of mirrors and downlinks and the cursors of bridges, one for each partition.
    Readers,
    /// The queues of mirrors and bridges, and further lanes for the keys of a partition.
    Uplinks,
    /// Code, instances and lanes.
    Transforms,
    /// MQTT connections with their sockets, wills and subscriptions.
    MqttClients,
    /// With their sockets.
    KafkaConnections,
    /// With their sockets.
    HttpConnections,
    /// The Kafka connections of the owner's commands.
    Administration,
    /// Persistent MQTT sessions, with the subscriptions of those that are offline.
    Sessions,
    /// The index of retained topics, and its cache.
    Retained,
    /// The index of desired values, and its cache.
    Desired,
    /// The kernel's pages in the sockets of MQTT clients that do not read.
    Unsent,
    /// Consumer groups with their members and committed offsets.
    Groups,
    /// Idempotent producers, beyond one for each partition.
    Producers,
    /// Those in use and the idle ones.
    TransactionalIds,
    /// The index of the schema registry, and the caches of the shards.
    Schemas,
    /// The last activity of MQTT topics and clients.
    Activity,
    /// The topic aliases of MQTT 5 clients.
    TopicAliases,
    /// One check of the most expensive argon2id hash that a user has.
    PasswordCheck,
}

impl Kind {
    /// In the order of the declaration.
    pub const ALL: [Self; 20] = [
        Self::Partitions,
        Self::InternalTopics,
        Self::Readers,
        Self::Uplinks,
        Self::Transforms,
        Self::MqttClients,
        Self::KafkaConnections,
        Self::HttpConnections,
        Self::Administration,
        Self::Sessions,
        Self::Retained,
        Self::Desired,
        Self::Unsent,
        Self::Groups,
        Self::Producers,
        Self::TransactionalIds,
        Self::Schemas,
        Self::Activity,
        Self::TopicAliases,
        Self::PasswordCheck,
    ];

    /// Its label in the metrics, and its name in a sentence.
    pub const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Partitions => ("partitions", "partitions"),
            Self::InternalTopics => ("internal_topics", "internal topics"),
            Self::Readers => ("readers", "the forwarding of partitions"),
            Self::Uplinks => ("uplinks", "mirrors and bridges"),
            Self::Transforms => ("transforms", "transforms"),
            Self::MqttClients => ("mqtt_clients", "MQTT clients"),
            Self::KafkaConnections => ("kafka_connections", "Kafka connections"),
            Self::HttpConnections => ("http_connections", "HTTP connections"),
            Self::Administration => ("administration", "administration"),
            Self::Sessions => ("sessions", "MQTT sessions"),
            Self::Retained => ("retained", "retained topics"),
            Self::Desired => ("desired", "desired values"),
            Self::Unsent => ("unsent", "unsent MQTT messages"),
            Self::Groups => ("groups", "consumer groups"),
            Self::Producers => ("producers", "idempotent producers"),
            Self::TransactionalIds => ("transactional_ids", "transactional ids"),
            Self::Schemas => ("schemas", "schemas"),
            Self::Activity => ("activity", "the tables of MQTT activity"),
            Self::TopicAliases => ("topic_aliases", "MQTT topic aliases"),
            Self::PasswordCheck => ("password_check", "argon2id logins"),
        }
    }

    /// What the operator can do if it is the largest user of the pool, beside raising `memory`.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::Partitions => "delete topics",
            Self::Readers => "forward fewer topics",
            Self::Transforms => "lower the memory limits of transforms",
            Self::MqttClients => "connect fewer MQTT clients",
            Self::KafkaConnections | Self::HttpConnections => "close unused connections",
            Self::Sessions => "give MQTT clients fixed identifiers or clean sessions",
            Self::Retained => "clear unused retained messages",
            Self::Desired => "delete unused desired values",
            Self::Groups => "delete unused groups",
            Self::Schemas => "delete unused schema versions permanently",
            Self::PasswordCheck => "set the argon2id passwords again with `sluice user create`",
            Self::InternalTopics
            | Self::Uplinks
            | Self::Administration
            | Self::Unsent
            | Self::Producers
            | Self::TransactionalIds
            | Self::Activity
            | Self::TopicAliases => "remove what the site does not need",
        }
    }

    /// What no other kind can take from it, in a pool of this size.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most kinds have none")]
    pub(super) fn minimum_bytes(self, pool_bytes: u64) -> u64 {
        match self {
            Self::MqttClients => pool_bytes >> 5,
            Self::KafkaConnections => pool_bytes >> 7,
            Self::HttpConnections => HTTP_CONNECTIONS_MIN * HTTP_CONNECTION_BYTES,
            Self::InternalTopics
            | Self::Administration
            | Self::Sessions
            | Self::Retained
            | Self::Desired => pool_bytes >> 8,
            _ => 0,
        }
    }

    /// Whether it may take the memory that partitions which are not forwarded have left free.
    pub(super) const fn serves_clients(self) -> bool {
        !matches!(
            self,
            Self::Partitions
                | Self::Readers
                | Self::Uplinks
                | Self::Transforms
                | Self::Retained
                | Self::PasswordCheck
        )
    }

    /// Whether it has a limit of its own, and is charged even if the pool is full. Such a charge
    /// refuses new objects of other kinds, but nothing that exists gives way to it.
    pub(super) const fn is_auxiliary(self) -> bool {
        matches!(
            self,
            Self::Groups
                | Self::Producers
                | Self::TransactionalIds
                | Self::Schemas
                | Self::Activity
                | Self::TopicAliases
                | Self::PasswordCheck
        )
    }
}

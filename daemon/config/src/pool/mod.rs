//! The pool of memory from which everything that stays reserves its price.
//!
//! Traffic has the budgets of [`crate::plan`] instead. [`prices`] says what each object takes,
//! [`forwarding`] what is forwarded if a stored site does not fit, and [`record`] what the MQTT
//! home stores so that its memory is kept while it does not run.
//!
//! Invariants        1. a reservation never makes the claims of all kinds exceed the pool. Only
//!                      charges for what exists already can.
//!                   2. a kind can always use what is kept for it, whatever the others have.

pub mod forwarding;
pub mod prices;
pub mod record;
#[cfg(test)]
mod tests;

use kafka_lite::order::StableSort;

use self::prices::HTTP_CONNECTION_BYTES;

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
    /// Persistent MQTT sessions.
    Sessions,
    /// The index of retained topics, and its cache.
    Retained,
    /// The index of desired values, and its cache.
    Desired,
    /// The kernel's pages in the sockets of MQTT clients that do not read.
    Unsent,
}

impl Kind {
    /// In the order of the declaration.
    pub const ALL: [Self; 13] = [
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
        }
    }

    /// What no other kind can take from it, in a pool of this size.
    fn minimum_bytes(self, pool_bytes: u64) -> u64 {
        match self {
            Self::MqttClients => pool_bytes >> 5,
            Self::KafkaConnections => pool_bytes >> 7,
            Self::HttpConnections => HTTP_CONNECTIONS_MIN * HTTP_CONNECTION_BYTES,
            Self::InternalTopics
            | Self::Administration
            | Self::Sessions
            | Self::Retained
            | Self::Desired => pool_bytes >> 8,
            Self::Partitions | Self::Readers | Self::Uplinks | Self::Transforms | Self::Unsent => 0,
        }
    }

    /// Whether it may take the memory that partitions which are not forwarded have left free.
    const fn serves_clients(self) -> bool {
        !matches!(
            self,
            Self::Partitions | Self::Readers | Self::Uplinks | Self::Transforms | Self::Retained
        )
    }
}

/// A value for each [`Kind`].
#[derive(Clone, Debug, Default)]
pub struct ByKind<T>([T; Kind::ALL.len()]);

#[expect(clippy::indexing_slicing, reason = "there is an element for each kind")]
impl<T> std::ops::Index<Kind> for ByKind<T> {
    type Output = T;

    fn index(&self, kind: Kind) -> &T {
        &self.0[kind as usize]
    }
}

#[expect(clippy::indexing_slicing, reason = "there is an element for each kind")]
impl<T> std::ops::IndexMut<Kind> for ByKind<T> {
    fn index_mut(&mut self, kind: Kind) -> &mut T {
        &mut self.0[kind as usize]
    }
}

/// The accounts of a process.
#[derive(Clone, Debug)]
pub struct Ledger {
    pool_bytes: u64,
    used_bytes: ByKind<u64>,
    /// For objects that are stored but not loaded, and for clients that will reconnect.
    kept_bytes: ByKind<u64>,
    is_forwarding_limited: bool,
}

impl Ledger {
    /// A pool of which nothing is used.
    pub fn new(pool_bytes: u64) -> Self {
        Self {
            pool_bytes,
            used_bytes: ByKind::default(),
            kept_bytes: ByKind::default(),
            is_forwarding_limited: false,
        }
    }

    /// The size of the pool.
    pub const fn pool_bytes(&self) -> u64 {
        self.pool_bytes
    }

    /// The prices of the objects that exist.
    pub fn used_bytes(&self, kind: Kind) -> u64 {
        self.used_bytes[kind]
    }

    /// What a kind uses, or what is kept for it if that is more.
    pub fn claimed_bytes(&self, kind: Kind) -> u64 {
        let minimum_bytes = kind.minimum_bytes(self.pool_bytes);
        (self.used_bytes[kind].max(self.kept_bytes[kind])).max(minimum_bytes)
    }

    /// What no kind has claimed.
    pub fn unclaimed_bytes(&self) -> u64 {
        let claims = Kind::ALL.map(|kind| self.claimed_bytes(kind));
        self.pool_bytes.saturating_sub(claims.iter().sum())
    }

    /// What no kind uses now. Bytes that wait in sockets for a moment may borrow it.
    pub fn unused_bytes(&self) -> u64 {
        self.pool_bytes
            .saturating_sub(self.used_bytes.0.iter().sum())
    }

    /// What a kind may still reserve.
    pub fn free_bytes(&self, kind: Kind) -> u64 {
        let own_bytes = self.claimed_bytes(kind) - self.used_bytes[kind];
        match self.is_forwarding_limited && !kind.serves_clients() {
            true => own_bytes,
            false => own_bytes + self.unclaimed_bytes(),
        }
    }

    /// Reserves for a new object. False if that does not fit; nothing has changed then.
    pub fn try_reserve(&mut self, kind: Kind, bytes: u64) -> bool {
        let fits = bytes <= self.free_bytes(kind);
        if fits {
            self.used_bytes[kind] += bytes;
        }
        fits
    }

    /// Changes the charge of an object that cannot be refused.
    ///
    /// # Panics
    /// If less than `old_bytes` is charged.
    pub fn replace(&mut self, kind: Kind, old_bytes: u64, new_bytes: u64) {
        let used_bytes = &mut self.used_bytes[kind];
        assert!(old_bytes <= *used_bytes, "only a charge is given back");
        *used_bytes = *used_bytes - old_bytes + new_bytes;
    }

    /// Keeps so much for a kind, whether it uses that or not.
    pub fn keep(&mut self, kind: Kind, bytes: u64) {
        self.kept_bytes[kind] = bytes;
    }

    /// What the present MQTT clients need to reconnect, without the `anonymous_bytes` of those that
    /// have not logged in. The margin is for clients whose old connection is still open.
    pub fn reconnect_bytes(&self, anonymous_bytes: u64) -> u64 {
        let used_bytes = self.used_bytes[Kind::MqttClients].saturating_sub(anonymous_bytes);
        let available_bytes = self.claimed_bytes(Kind::MqttClients) + self.unclaimed_bytes();
        (used_bytes + (self.pool_bytes >> 7)).min(available_bytes)
    }

    /// Keeps [`Self::reconnect_bytes`], unless more is kept already. Returns what is kept.
    pub fn remember_clients(&mut self, anonymous_bytes: u64) -> u64 {
        let bytes = self.reconnect_bytes(anonymous_bytes);
        let kept_bytes = &mut self.kept_bytes[Kind::MqttClients];
        *kept_bytes = bytes.max(*kept_bytes);
        *kept_bytes
    }

    /// While partitions are not forwarded for lack of memory, only clients get more of it.
    pub fn set_forwarding_limited(&mut self, is_limited: bool) {
        self.is_forwarding_limited = is_limited;
    }

    /// By how much what exists already may exceed the pool before it has to give way. Charges that
    /// cannot be refused take a site that was accepted a little beyond the pool.
    pub const fn tolerance_bytes(&self) -> u64 {
        self.pool_bytes >> 4
    }

    /// Whether half of that tolerance is left for what the broker needs to keep records moving.
    pub fn has_tolerance_left(&self) -> bool {
        let claims = Kind::ALL.map(|kind| self.claimed_bytes(kind));
        claims.iter().sum::<u64>() <= self.pool_bytes + (self.tolerance_bytes() >> 1)
    }

    /// What the kinds need that cannot give way, except for `own`. Without `counts_kept`, that
    /// leaves out the memory for a failover.
    pub fn needed_bytes_beside(&self, own: Kind, counts_kept: bool) -> u64 {
        let counts = |kind: &Kind| ![own, Kind::Readers, Kind::Unsent].contains(kind);
        let bytes = |kind| match counts_kept {
            true => self.claimed_bytes(kind),
            false => self.used_bytes[kind],
        };
        Kind::ALL.into_iter().filter(counts).map(bytes).sum()
    }

    /// The most that a stored kind may have when it is loaded. Forwarding gives way to it.
    pub fn load_bytes_max(&self, kind: Kind) -> u64 {
        let others_bytes = self.needed_bytes_beside(kind, false);
        let left_bytes = (self.pool_bytes + self.tolerance_bytes()).saturating_sub(others_bytes);
        left_bytes.max(self.pool_bytes >> 3)
    }

    /// The kinds that have claimed more than their minimum, the largest first.
    pub fn largest_users(&self) -> Vec<Kind> {
        let is_large =
            |kind: &Kind| self.claimed_bytes(*kind) > kind.minimum_bytes(self.pool_bytes);
        let mut kinds = Vec::from_iter(Kind::ALL.into_iter().filter(is_large));
        kinds.stable_sort_by_key(|kind| std::cmp::Reverse(self.claimed_bytes(*kind)));
        kinds
    }
}

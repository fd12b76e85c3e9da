//! The pool of memory from which everything that stays reserves its price.
//!
//! Traffic has the budgets of [`crate::plan`] instead. [`prices`] says what each object takes,
//! [`forwarding`] what is forwarded if a stored site does not fit, and [`record`] what the MQTT
//! home stores so that its memory is kept while it does not run.
//!
//! Invariants        1. a reservation never makes the claims of all kinds exceed the pool. Only
//!                      charges for what exists already can, and clients that may be returning.
//!                   2. a kind can always use what is kept for it, whatever the others have.
//!                   3. auxiliary kinds change nothing about what is forwarded or loaded.

pub mod forwarding;
mod kind;
pub mod prices;
pub mod record;
#[cfg(test)]
mod tests;

use kafka_lite::order::StableSort;

pub use self::kind::Kind;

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

    /// The claims of all kinds, or of all but the auxiliary ones.
    fn total_claimed_bytes(&self, counts_auxiliary: bool) -> u64 {
        let counts = |kind: &Kind| counts_auxiliary || !kind.is_auxiliary();
        let kinds = Kind::ALL.into_iter().filter(counts);
        kinds.map(|kind| self.claimed_bytes(kind)).sum()
    }

    /// What no kind has claimed.
    pub fn unclaimed_bytes(&self) -> u64 {
        (self.pool_bytes).saturating_sub(self.total_claimed_bytes(true))
    }

    /// What no kind uses now. Bytes that wait in sockets for a moment may borrow it.
    pub fn unused_bytes(&self) -> u64 {
        self.pool_bytes
            .saturating_sub(self.used_bytes.0.iter().sum())
    }

    /// What a kind may still reserve.
    ///
    /// Auxiliary kinds can fill the pool of a site that was working, as after an upgrade. A Kafka
    /// or HTTP client that returns looks like a new one, so they do not count against those. A
    /// device whose session has expired does too, so they leave sessions a sixteenth of the pool.
    pub fn free_bytes(&self, kind: Kind) -> u64 {
        if matches!(kind, Kind::KafkaConnections | Kind::HttpConnections) {
            return self.free_bytes_for_existing(kind);
        }
        let free_bytes = self.free_bytes_with(kind, self.unclaimed_bytes());
        if kind != Kind::Sessions {
            return free_bytes;
        }
        let allowance_bytes = (self.pool_bytes >> 4).saturating_sub(self.used_bytes[kind]);
        free_bytes.max(allowance_bytes.min(self.free_bytes_for_existing(kind)))
    }

    /// What a kind may take for objects that the site has already, which auxiliary kinds do not
    /// reduce.
    pub fn free_bytes_for_existing(&self, kind: Kind) -> u64 {
        let unclaimed_bytes = (self.pool_bytes).saturating_sub(self.total_claimed_bytes(false));
        self.free_bytes_with(kind, unclaimed_bytes)
    }

    /// What new sessions or retained topics may take. One client can create any number of both,
    /// so once they hold an eighth of the pool together, they must leave an eighth free.
    ///
    /// A kind that holds less than an eighth may use a quarter of that margin, so that a flood of
    /// the other kind does not refuse the next real device.
    pub fn free_bytes_for_new(&self, kind: Kind) -> u64 {
        let eighth_bytes = self.pool_bytes >> 3;
        let minimum_bytes = eighth_bytes >> 2;
        let used_bytes = self.used_bytes[kind];
        let both_bytes = self.used_bytes[Kind::Sessions] + self.used_bytes[Kind::Retained];
        let within_bytes = eighth_bytes.saturating_sub(both_bytes);
        let within_bytes = within_bytes.max(minimum_bytes.saturating_sub(used_bytes));
        let margin_bytes = match used_bytes < eighth_bytes {
            true => eighth_bytes - minimum_bytes,
            false => eighth_bytes,
        };
        let spare_bytes = self.unclaimed_bytes().saturating_sub(margin_bytes);
        let beyond_bytes = self.free_bytes_with(kind, spare_bytes);
        within_bytes.min(self.free_bytes(kind)).max(beyond_bytes)
    }

    /// The unused reserve of a kind, and `shared_bytes` if it may have those.
    fn free_bytes_with(&self, kind: Kind, shared_bytes: u64) -> u64 {
        let own_bytes = self.claimed_bytes(kind) - self.used_bytes[kind];
        match self.is_forwarding_limited && !kind.serves_clients() {
            true => own_bytes,
            false => own_bytes + shared_bytes,
        }
    }

    /// Whether groups or topic aliases must take no new entry. They may use the tolerance, and a
    /// few always fit.
    pub fn is_exhausted_for(&self, kind: Kind) -> bool {
        self.used_bytes[kind] >= self.pool_bytes >> 7
            && self.total_claimed_bytes(true) >= self.pool_bytes + self.tolerance_bytes()
    }

    /// Whether a client that connects is offered topic aliases. That ends well before
    /// [`Self::is_exhausted_for`], so that one which was disconnected for them returns without.
    pub fn offers_topic_aliases(&self) -> bool {
        self.used_bytes[Kind::TopicAliases] < self.pool_bytes >> 8 || self.unclaimed_bytes() > 0
    }

    /// The most memory that the check of a newly imported password hash may take.
    pub fn password_check_bytes_max(&self) -> u64 {
        self.used_bytes[Kind::PasswordCheck] + self.free_bytes(Kind::PasswordCheck)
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
        self.total_claimed_bytes(false) <= self.pool_bytes + (self.tolerance_bytes() >> 1)
    }

    /// What the kinds need that cannot give way, except for `own` and the auxiliary ones. Without
    /// `counts_kept`, that leaves out the memory for a failover.
    pub fn needed_bytes_beside(&self, own: Kind, counts_kept: bool) -> u64 {
        let counts = |kind: &Kind| {
            !kind.is_auxiliary() && ![own, Kind::Readers, Kind::Unsent].contains(kind)
        };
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

//! The check of a node's memory: what uses the pool, and what does not fit into it.

use storage_policy::readers::{Reader, ReaderKind};

use crate::text::{count, size};
use crate::{Facts, Finding};

/// Users of the pool that a finding names.
const NAMED_USERS_MAX: usize = 3;

/// The memory for everything that stays.
#[derive(Clone, Debug, Default)]
pub struct Pool {
    /// Its size.
    pub bytes: u64,
    /// What is neither used nor kept in reserve.
    pub free_bytes: u64,
    /// The largest first.
    pub users: Vec<User>,
    /// The uplinks that lack the memory for some partitions.
    pub left_out: Vec<LeftOut>,
}

/// One kind of object.
#[derive(Clone, Debug)]
pub struct User {
    /// Such as "retained topics".
    pub name: &'static str,
    /// For those that exist on this node.
    pub used_bytes: u64,
    /// With what is kept for clients that reconnect, or for a failover.
    pub claimed_bytes: u64,
    /// How to reduce it, such as "delete topics".
    pub remedy: &'static str,
    /// The kind is MQTT clients.
    pub is_of_clients: bool,
    /// It is shown even if it is small, or the pool is nearly empty. If it is large, a full pool
    /// advises its remedy beside that of the largest user.
    pub is_always_named: bool,
}

/// What one uplink does not forward.
#[derive(Clone, Debug)]
pub struct LeftOut {
    /// The mirror or bridge.
    pub reader: Reader,
    /// How many partitions.
    pub partition_count: u64,
    /// Of how many topics.
    pub topic_count: u64,
    /// Some of their names.
    pub first_topics: Vec<String>,
}

impl Pool {
    fn has_reserve(&self, user: &User) -> bool {
        user.claimed_bytes - user.used_bytes > self.bytes >> 5
    }

    /// Such as "50 MB for partitions, 21 MB for MQTT clients (20 MB in reserve)".
    #[must_use]
    pub fn largest_users(&self) -> String {
        let describe = |user: &User| {
            let text = format!("{} for {}", size(user.claimed_bytes), user.name);
            let kept_bytes = user.claimed_bytes - user.used_bytes;
            match self.has_reserve(user) {
                true => format!("{text} ({} in reserve)", size(kept_bytes)),
                false => text,
            }
        };
        let largest = self.users.iter().take(NAMED_USERS_MAX);
        let others = self.users.iter().skip(NAMED_USERS_MAX);
        let named = largest.chain(others.filter(|user| user.is_always_named));
        Vec::from_iter(named.map(describe)).join(", ")
    }

    /// How to reduce its largest user.
    fn remedy(&self) -> &'static str {
        let largest = self.users.first();
        largest.map_or("remove what the site does not need", |user| user.remedy)
    }
}

impl LeftOut {
    fn describe(&self) -> String {
        let kind = match self.reader.kind {
            ReaderKind::Bridge => "bridge",
            ReaderKind::Mirror | ReaderKind::Upload | ReaderKind::Transform => "mirror",
        };
        let mut topics = self.first_topics.join(", ");
        let further = (self.topic_count).saturating_sub(self.first_topics.len() as u64);
        if further > 0 {
            topics = format!("{topics} and {}", count(further, "other topic"));
        }
        let (name, partitions) = (&self.reader.name, count(self.partition_count, "partition"));
        format!("{kind} {name} does not forward {partitions} of {topics}")
    }
}

pub(crate) fn examine(facts: &Facts) -> Finding {
    let mut detail = format!("{} resident", size(facts.process.resident_bytes));
    if let Some(limit) = facts.setting("memory") {
        let shards = facts.shards.len() + facts.silent_shards.len();
        let (shards, driver) = (count(shards as u64, "shard"), facts.process.driver);
        detail = format!("{detail} of {limit}; {shards} on {driver}");
    }
    if let Some(pool) = facts.shards.iter().find_map(|shard| shard.pool.as_ref()) {
        let users = pool.largest_users();
        if !pool.left_out.is_empty() {
            let uplinks = Vec::from_iter(pool.left_out.iter().map(LeftOut::describe)).join("; ");
            let detail = format!("the site does not fit into memory: {uplinks}; {users}");
            let advice = format!("raise `memory`, or {}", pool.remedy());
            return Finding::warning("memory", detail).advise(advice);
        }
        if pool.free_bytes < pool.bytes >> 8 {
            let detail = format!("memory is full, so new topics and clients are refused: {users}");
            let is_for_absent = |user: &User| user.is_of_clients && pool.has_reserve(user);
            let mut advice = format!("raise `memory`, or {}", pool.remedy());
            let is_large = |user: &&User| user.claimed_bytes > pool.bytes >> 3;
            let mut further = pool.users.iter().skip(1).filter(is_large);
            if let Some(user) = further.find(|user| user.is_always_named) {
                advice = format!("{advice}, or {}", user.remedy);
            }
            if pool.users.iter().any(is_for_absent) {
                advice.push_str("; if MQTT clients are gone for good, lower mqtt.connections.max");
            }
            return Finding::warning("memory", detail).advise(advice);
        }
        let has_named_user = pool.users.iter().any(|user| user.is_always_named);
        if has_named_user || pool.free_bytes < pool.bytes - (pool.bytes >> 2) {
            detail = format!("{detail}; {users}, {} free", size(pool.free_bytes));
        }
    }
    if facts.shards.iter().any(|shard| shard.is_memory_tight) {
        let detail = format!("memory is short, so requests are throttled: {detail}");
        return Finding::warning("memory", detail).advise("raise `memory`");
    }
    Finding::ok("memory", detail)
}

//! The count of each user's connections on this node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use daemon_node::shard::{Process, Protocol};
use security::user::default_share;

use super::lock;
use super::ticket::shared_count;

static KAFKA: Mutex<Counts> = Mutex::new(Counts::NONE);
static MQTT: Mutex<Counts> = Mutex::new(Counts::NONE);
static HTTP: Mutex<Counts> = Mutex::new(Counts::NONE);

#[derive(Debug)]
struct Counts {
    total: u64,
    by_user: BTreeMap<Arc<str>, u64>,
}

impl Counts {
    const NONE: Self = Self {
        total: 0,
        by_user: BTreeMap::new(),
    };
}

/// One connection in the count of its user, until it is dropped.
#[derive(Debug)]
pub(super) struct UserTicket {
    user: Arc<str>,
    protocol: Protocol,
}

fn counts(protocol: Protocol) -> &'static Mutex<Counts> {
    match protocol {
        Protocol::Kafka => &KAFKA,
        Protocol::Mqtt | Protocol::MqttWebSocket => &MQTT,
        Protocol::Http | Protocol::Schemas => &HTTP,
    }
}

impl UserTicket {
    pub(super) fn issue(user: &Arc<str>, protocol: Protocol) -> Self {
        let mut counts = lock(counts(protocol));
        counts.total += 1;
        *counts.by_user.entry(Arc::clone(user)).or_default() += 1;
        let user = Arc::clone(user);
        Self { user, protocol }
    }

    /// The connections of its user, and how many it may have.
    pub(super) fn count_and_limit(&self, process: &Process) -> (u64, u64) {
        let total_max = shared_count(process, self.protocol);
        let total_max = total_max.min(process.open_files >> 1);
        let counts = lock(counts(self.protocol));
        let count = counts.by_user.get(&self.user).copied().unwrap_or(0);
        let limit = match process.config.max_connections_per_user {
            None => default_share(total_max, counts.total - count),
            Some(limit) => limit,
        };
        (count, limit)
    }
}

impl Drop for UserTicket {
    fn drop(&mut self) {
        let mut counts = lock(counts(self.protocol));
        counts.total -= 1;
        match counts.by_user.get_mut(&self.user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.by_user.remove(&self.user)),
        }
    }
}

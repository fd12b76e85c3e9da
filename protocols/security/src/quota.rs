//! Limits on bytes per second, by user and client id.
//!
//! What it is        which quota applies to a client, and how long a client that exceeds it has to
//!                   pause. Each node counts for itself, as in Kafka.
//! Source            KIP-13, KIP-55 (precedence), KIP-219 (respond first, then pause).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_lite::catalog::{ACCESS_SPACES, CatalogSnapshot};
use kafka_lite::shared_rate::SharedRate;

use crate::limits::{NAME_BYTES_MAX, QUOTA_BURST, QUOTA_CLIENTS_MAX};

/// The space of the catalog in which each key is one [`Direction`] of one [`Entity`].
pub const SPACE: &str = ACCESS_SPACES[2];

/// Which bytes are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// What a client writes.
    Produce,
    /// What a client reads.
    Fetch,
}

/// The user or the client id of an [`Entity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part<'a> {
    /// Not a part of it: all share the quota.
    Absent,
    /// Each one that has no quota under its name.
    Default,
    /// This one.
    Named(&'a str),
}

/// Whom a quota is set for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entity<'a> {
    /// The user.
    pub user: Part<'a>,
    /// The client id.
    pub client_id: Part<'a>,
}

/// The quota that applies to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota {
    bytes_per_second: u64,
    /// Clients with the same account share the quota.
    account: String,
}

/// The accounts of a node. A connection needs it only to open its [`Account`].
#[derive(Debug, Default)]
pub struct Usage {
    accounts: BTreeMap<String, Arc<SharedRate>>,
    /// Accounts that were in debt at the last sweep, or were opened since.
    active_count: usize,
    /// Shared by all accounts that did not fit.
    overflow: Arc<SharedRate>,
    next_sweep: Duration,
}

/// What the connections with the same quota have used of it, on any shard.
#[derive(Debug)]
pub struct Account {
    rate: Arc<SharedRate>,
    bytes_per_second: u64,
    /// For the overflow account: when to ask for an own one again.
    expires_at: Option<Duration>,
}

impl Direction {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Produce, Self::Fetch];

    /// Kafka's name of the quota.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Produce => "producer_byte_rate",
            Self::Fetch => "consumer_byte_rate",
        }
    }

    /// The direction of a quota's name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.name() == name)
    }
}

impl<'a> Part<'a> {
    fn encode(self) -> [&'a str; 2] {
        match self {
            Self::Absent => ["", ""],
            Self::Default => ["*", ""],
            Self::Named(name) => ["=", name],
        }
    }

    fn decode(text: &'a str) -> Option<Self> {
        match text {
            "" => Some(Self::Absent),
            "*" => Some(Self::Default),
            _ => text.strip_prefix('=').map(Self::Named),
        }
    }
}

impl<'a> Entity<'a> {
    /// The key of its entry in the catalog.
    #[must_use]
    pub fn key(&self, direction: Direction) -> String {
        let (user, client_id) = (
            self.user.encode().concat(),
            self.client_id.encode().concat(),
        );
        format!("{user}\t{client_id}\t{}", direction.name())
    }

    /// Every quota of the catalog, in bytes per second. Those of one entity follow each other.
    pub fn all(catalog: &'a CatalogSnapshot) -> impl Iterator<Item = (Self, Direction, u64)> {
        catalog.entries(SPACE).filter_map(|(key, value)| {
            let mut fields = key.split('\t');
            let entity = Self {
                user: Part::decode(fields.next()?)?,
                client_id: Part::decode(fields.next()?)?,
            };
            Some((
                entity,
                Direction::from_name(fields.next()?)?,
                rate_of(value)?,
            ))
        })
    }
}

/// The start of a client id by which quotas tell clients apart; it bounds their memory.
#[must_use]
pub fn significant(client_id: &str) -> &str {
    let mut ends = (0..=NAME_BYTES_MAX.min(client_id.len())).rev();
    ends.find_map(|end| client_id.get(..end))
        .unwrap_or_default()
}

fn rate_of(stored: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(stored.try_into().ok()?))
}

impl Quota {
    /// The most specific quota for a client, if there is any.
    #[must_use]
    pub fn find(
        catalog: &CatalogSnapshot,
        direction: Direction,
        user: &str,
        client_id: &str,
    ) -> Option<Self> {
        let own = Entity {
            user: Part::Named(user),
            client_id: Part::Named(significant(client_id)),
        };
        let mut candidates = [own.user, Part::Default, Part::Absent]
            .into_iter()
            .flat_map(|user| {
                [own.client_id, Part::Default, Part::Absent]
                    .map(|client_id| Entity { user, client_id })
            });
        candidates.find_map(|entity| {
            let bytes_per_second = rate_of(catalog.entry(SPACE, &entity.key(direction))?)?;
            let account = Entity {
                user: if entity.user == Part::Absent {
                    Part::Absent
                } else {
                    own.user
                },
                client_id: if entity.client_id == Part::Absent {
                    Part::Absent
                } else {
                    own.client_id
                },
            };
            // With the rate in it, a quota that is raised takes effect at once.
            let account = format!("{bytes_per_second}\t{}", account.key(direction));
            Some(Self {
                bytes_per_second,
                account,
            })
        })
    }
}

impl Usage {
    /// The account of a quota. It is kept while it is held or in debt.
    pub fn open(&mut self, now: Duration, quota: &Quota) -> Account {
        if !self.accounts.contains_key(&quota.account) {
            self.sweep(now);
            if self.active_count < QUOTA_CLIENTS_MAX {
                self.active_count += 1;
                self.accounts.insert(quota.account.clone(), Arc::default());
            }
        }
        let own = self.accounts.get(&quota.account);
        Account {
            rate: Arc::clone(own.unwrap_or(&self.overflow)),
            bytes_per_second: quota.bytes_per_second,
            expires_at: own.is_none().then(|| now + QUOTA_BURST),
        }
    }

    fn sweep(&mut self, now: Duration) {
        if now < self.next_sweep {
            return;
        }
        self.next_sweep = now + QUOTA_BURST;
        let is_in_debt = |rate: &SharedRate| rate.paid_until() > now;
        (self.accounts).retain(|_, rate| Arc::strong_count(rate) > 1 || is_in_debt(rate));
        let accounts = self.accounts.values();
        self.active_count = accounts.filter(|rate| is_in_debt(rate)).count();
    }
}

impl Account {
    /// Counts bytes and returns how long the client has to pause.
    pub fn handle_bytes(&self, now: Duration, bytes: u64) -> Duration {
        let paid_until = self.rate.spend(now, bytes, self.bytes_per_second);
        paid_until.saturating_sub(now + QUOTA_BURST)
    }

    /// When it has to be opened again, if ever.
    #[must_use]
    pub fn expires_at(&self) -> Option<Duration> {
        self.expires_at
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{QUOTA_CLIENTS_MAX, Quota, Usage};

    fn quota(account: impl ToString) -> Quota {
        Quota {
            bytes_per_second: 1000,
            account: account.to_string(),
        }
    }

    #[test]
    fn a_client_that_obeys_the_pauses_gets_its_rate_and_one_second_more() {
        let (mut usage, mut now) = (Usage::default(), Duration::from_secs(100));
        for _ in 0..100 {
            now += usage.open(now, &quota("a")).handle_bytes(now, 300);
        }
        assert_eq!(now, Duration::from_secs(129));
        assert_eq!(
            usage.open(now, &quota("b")).handle_bytes(now, 1000),
            Duration::ZERO
        );
        // An hour of silence earns no more than the burst.
        let later = now + Duration::from_secs(3600);
        assert_eq!(
            usage.open(later, &quota("a")).handle_bytes(later, 3000),
            Duration::from_secs(2)
        );
    }

    #[test]
    fn ever_new_client_ids_share_one_allowance() {
        let mut usage = Usage::default();
        let send = |number| {
            usage
                .open(Duration::ZERO, &quota(number))
                .handle_bytes(Duration::ZERO, 1000)
        };
        let pauses: Duration = (0..QUOTA_CLIENTS_MAX + 3).map(send).sum();
        assert_eq!(pauses, Duration::from_secs(3));
        assert_eq!(usage.accounts.len(), QUOTA_CLIENTS_MAX);
    }

    #[test]
    fn idle_connections_keep_their_accounts_and_leave_space_for_others() {
        let (mut usage, second) = (Usage::default(), Duration::from_secs(1));
        let open = |number| usage.open(Duration::ZERO, &quota(number));
        let held: Vec<_> = (0..=QUOTA_CLIENTS_MAX).map(open).collect();
        assert_eq!(held[QUOTA_CLIENTS_MAX].expires_at(), Some(second));
        let renewed = usage.open(second, &quota(QUOTA_CLIENTS_MAX));
        assert_eq!(renewed.expires_at(), None);
        // The sweep has not separated a later connection from an idle one of the same account.
        assert_eq!(held[0].handle_bytes(second, 1000), Duration::ZERO);
        let later = usage.open(second, &quota(0));
        assert_eq!(later.handle_bytes(second, 1000), second);
        drop((held, renewed, later));
        usage.open(second * 9, &quota("new"));
        assert_eq!(usage.accounts.len(), 1);
    }
}

//! When each MQTT topic last had a message, and when and why each client left.
//!
//! [`events`] has the records of `mqtt.events.topic`. The rest of the crate has two tables.
//!
//! Topics are found by reading the log, so publishing does no work for them, and nothing is known
//! that a transform on ingest has removed. The tables hold no payloads, only offsets.
//!
//! Every node has the tables of the whole site. Nodes exchange [`Page`]s, and of two entries with
//! one name the higher version wins. A file is a sequence of such pages.
//!
//! In the daemon, shard 0 keeps the tables, exchanges them outside Raft, and saves them without a
//! flush. A request reads the values from the log. For a list, the shard only copies slices of a
//! table, and the main thread filters, sorts and folds them.
//!
//! Invariant: a cursor is merged only after the topics that were found below it.
//!
//! Layout: `docs/formats/mqtt-activity.md`.
#![forbid(unsafe_code)]

mod cadence;
mod clients;
mod cursor;
pub mod events;
mod origin;
mod stored;
mod table;
#[cfg(test)]
mod tests;
mod topics;

use std::collections::BTreeMap;

use mqtt_mapping::partition::PartitionName;
use serde::{Deserialize, Serialize};

pub use self::cadence::Cadence;
pub use self::clients::{Client, Departure, Starts};
use self::cursor::Cursor;
pub use self::cursor::Extent;
pub use self::origin::{Connections, Origin};
pub use self::stored::Saver;
use self::table::{Dropped, Table, Versioned};
pub use self::topics::{Listed, Topic};

const DAY_MS: i64 = 86_400_000;

/// Age at which an offline client is forgotten, and a topic whose last record is deleted.
const FORGET_AFTER_MS: i64 = 90 * DAY_MS;

/// The most memory that a table takes, however much there is.
pub const TABLE_BYTES_MAX: usize = 16 << 20;

/// The age of a timestamp in ms; `None` if the clock was set in between.
pub type Age<'a> = &'a dyn Fn(i64) -> Option<i64>;

/// One of the two tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Part {
    /// The topics, with the cursors.
    Topics,
    /// The clients.
    Clients,
}

/// Some entries of one table, in the order of their names.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Page {
    /// The `since` that asks for the changes after this page.
    pub next_change: u64,
    /// The `after` of the next page; `None` on the last.
    pub next: Option<String>,
    full_at_ms: Option<i64>,
    cursors: Cursors,
    topics: Vec<(Box<str>, Versioned<Topic>)>,
    clients: Vec<(Box<str>, Versioned<Client>)>,
}

/// What follows a page, with one element for each of its entries. Release 0.7.0 ignores it.
type Supplement = (Vec<Origin>, Vec<Starts>);

/// The cursors of a first page, which wait for the last.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Cursors(Vec<(PartitionName, Versioned<Cursor>)>);

/// The tables of one node.
#[derive(Debug)]
pub struct Activity {
    topics: Table<Topic>,
    clients: Table<Client>,
    cursors: BTreeMap<PartitionName, Versioned<Cursor>>,
}

impl Page {
    /// Its form on a link and in a file.
    ///
    /// # Panics
    /// Never: it encodes into memory.
    #[must_use]
    #[expect(clippy::expect_used, reason = "postcard writes a page without failing")]
    pub fn encode(&self) -> Vec<u8> {
        let origins = self.topics.iter().map(|(_, topic)| topic.value.origin);
        let starts = self.clients.iter().map(|(_, it)| it.value.starts_ms);
        let supplement: Supplement = (origins.collect(), starts.collect());
        postcard::to_vec(&(self, supplement)).expect("a vector takes everything")
    }

    /// Reads that form.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Self::take(bytes, true)
            .or_else(|| Self::take(bytes, false))
            .map(|(page, _)| page)
    }

    /// Reads a page, and returns what follows it.
    fn take(bytes: &[u8], has_supplement: bool) -> Option<(Self, &[u8])> {
        let (mut page, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        if !has_supplement {
            return Some((page, rest));
        }
        let ((origins, starts), rest) = postcard::take_from_bytes::<Supplement>(rest).ok()?;
        for ((_, topic), origin) in page.topics.iter_mut().zip(origins) {
            topic.value.origin = origin;
        }
        for ((_, client), starts_ms) in page.clients.iter_mut().zip(starts) {
            client.value.starts_ms = starts_ms;
        }
        Some((page, rest))
    }
}

impl Activity {
    /// Empty tables for a process with this memory limit.
    #[must_use]
    pub fn new(memory_bytes: u64) -> Self {
        let memory_bytes = usize::try_from(memory_bytes).unwrap_or(usize::MAX);
        let share = |parts| memory_bytes.div_euclid(parts).min(TABLE_BYTES_MAX);
        Self {
            topics: Table::new(share(32)),
            clients: Table::new(share(64)),
            cursors: BTreeMap::new(),
        }
    }

    /// The memory of both tables.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.topics.bytes + self.clients.bytes
    }

    /// When a table last left something out for lack of space.
    #[must_use]
    pub fn full_at_ms(&self, part: Part) -> Option<i64> {
        match part {
            Part::Topics => self.topics.full_at_ms,
            Part::Clients => self.clients.full_at_ms,
        }
    }

    /// A number that grows with every change of a table.
    #[must_use]
    pub fn changes(&self, part: Part) -> u64 {
        match part {
            Part::Topics => self.topics.changes,
            Part::Clients => self.clients.changes,
        }
    }

    /// The entries after the name `after` that this node has changed from `since` on. With a
    /// `since` of 0, also those that it has merged.
    #[must_use]
    pub fn page(&self, part: Part, since: u64, after: &str) -> Page {
        let mut page = Page {
            next_change: self.changes(part) + 1,
            full_at_ms: self.full_at_ms(part),
            ..Page::default()
        };
        match part {
            Part::Topics => (page.topics, page.next) = self.topics.page(since, after),
            Part::Clients => (page.clients, page.next) = self.clients.page(since, after),
        }
        if part == Part::Topics && after.is_empty() {
            let changed = self.cursors.iter().filter(|(_, one)| one.change >= since);
            page.cursors.0 = changed.map(|(name, one)| (*name, one.clone())).collect();
        }
        page
    }

    /// Takes the next page of another node or of a file. `waiting` is empty before the first.
    pub fn merge(&mut self, part: Part, page: Page, waiting: &mut Cursors, now_ms: i64) {
        match part {
            Part::Topics => self.topics.merge(page.topics, page.full_at_ms, now_ms),
            Part::Clients => self.clients.merge(page.clients, page.full_at_ms, now_ms),
        }
        waiting.0.extend(page.cursors.0);
        if page.next.is_some() {
            return;
        }
        for (name, cursor) in waiting.0.drain(..) {
            let own = self.cursors.get(&name);
            if own.is_none_or(|own| own.version < cursor.version) {
                self.cursors.insert(name, cursor.merged());
            }
        }
    }

    /// Forgets what is old, and the messages of Kafka topics that do not exist. Returns whether
    /// there were any of the latter.
    pub fn sweep(&mut self, exists: &dyn Fn(PartitionName) -> bool, age: Age<'_>) -> bool {
        if self.unread_records() == 0 {
            self.topics.dropped = Dropped::default();
        }
        let is_old = |time_ms| age(time_ms).is_some_and(|age_ms| age_ms > FORGET_AFTER_MS);
        let (cursors, mut has_unknown) = (&mut self.cursors, false);
        cursors.retain(|name, _| exists(*name));
        self.topics.retain(&mut |topic| {
            let cursor = cursors.get(&topic.partition);
            let is_unknown = cursor.is_none() && !exists(topic.partition);
            let is_deleted = cursor.is_some_and(|one| topic.offset < one.value.extent.start);
            has_unknown |= is_unknown;
            !(is_unknown || is_deleted && is_old(topic.time_ms))
        });
        self.clients
            .retain(&mut |client| client.departure.is_none() || !is_old(client.time_ms));
        for full_at_ms in [&mut self.topics.full_at_ms, &mut self.clients.full_at_ms] {
            full_at_ms.take_if(|time_ms| is_old(*time_ms));
        }
        has_unknown
    }
}

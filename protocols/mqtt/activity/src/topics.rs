//! The last message and the rate of each topic, and lists of topics.

use std::ops::Bound;

use kafka_lite::wall_clock::elapsed_ms;
use mqtt_mapping::partition::PartitionName;
use serde::{Deserialize, Serialize};

use super::table::{Value, Version};
use super::{Activity, Age, Cadence, Extent, Origin};

/// A timestamp further ahead of the clock is wrong, and does not keep later messages out.
const CLOCK_SKEW_MS: i64 = 60_000;

/// What is known of one MQTT topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Where its last message is stored.
    pub partition: PartitionName,
    /// The offset of that message; -1 if the log has lost it.
    pub offset: i64,
    /// Its timestamp.
    pub time_ms: i64,
    /// The gaps between its messages.
    pub cadence: Cadence,
    /// Who has sent that message. A page has it in its supplement.
    #[serde(skip)]
    pub origin: Origin,
}

/// The client of a message.
#[derive(Clone, Copy)]
struct Sender<'a> {
    client_id: &'a str,
    /// When the connection of the message began, if that is known.
    began_ms: Option<i64>,
    /// That connection still lasts.
    is_connected: bool,
}

/// A topic in a list.
#[derive(Clone, Debug)]
pub struct Listed {
    /// Its name.
    pub name: String,
    /// Its entry.
    pub topic: Topic,
    /// The age of its last message.
    pub age_ms: Option<i64>,
    /// The offsets of that message's partition.
    pub extent: Extent,
}

impl Value for Topic {
    fn time_ms(&self) -> i64 {
        self.time_ms
    }

    fn is_one_off(&self) -> bool {
        self.cadence.interval_ms().is_none()
    }

    fn heap_bytes(&self) -> usize {
        0
    }
}

impl Topic {
    /// Counts a message, which may be older than the last.
    fn add(&mut self, message: &Self, sender: Sender<'_>, now_ms: i64) {
        let is_newer = match message.partition == self.partition {
            true if message.offset == self.offset => return,
            true => message.offset > self.offset,
            false => message.time_ms >= self.time_ms || self.time_ms > now_ms + CLOCK_SKEW_MS,
        };
        let gap = |from_ms, to_ms| elapsed_ms(from_ms, to_ms).filter(|gap_ms| *gap_ms >= 0);
        if !is_newer {
            self.origin.add_earlier(sender.client_id, sender.began_ms);
            if let Some(distance_ms) = gap(message.time_ms, self.time_ms) {
                self.cadence.add_earlier(distance_ms);
            }
            return;
        }
        // A hub that repeats a dead sensor's state at each start would make those gaps usual.
        let may_repeat = self.origin.add(sender.client_id, sender.began_ms) && sender.is_connected;
        if let Some(gap_ms) = gap(self.time_ms, message.time_ms)
            && !(may_repeat && self.cadence.is_quiet(Some(gap_ms)))
        {
            self.cadence.add(gap_ms);
        }
        *self = Self {
            cadence: self.cadence,
            origin: self.origin,
            ..*message
        };
    }
}

impl Activity {
    /// Takes a message from the log, with its client id or "". It allocates only for a new topic.
    pub fn handle_message(
        &mut self,
        (name, client_id): (&str, &str),
        (partition, offset): (PartitionName, i64),
        time_ms: i64,
        now_ms: i64,
    ) {
        let client = self.client(client_id);
        let began_ms = client.and_then(|client| client.connection_at(time_ms));
        let sender = Sender {
            client_id,
            began_ms,
            is_connected: client
                .is_some_and(|it| it.departure.is_none() && began_ms == Some(it.time_ms)),
        };
        let mut message = Topic {
            partition,
            offset,
            time_ms: time_ms.max(0),
            cadence: Cadence::default(),
            origin: Origin::default(),
        };
        // By the message's time, so that a node which reads old records outdates nothing newer.
        let version = Version::at(0, time_ms.min(now_ms));
        match self.topics.entries.get_mut(name) {
            Some(entry) => {
                entry.value.add(&message, sender, now_ms);
                entry.touch(version, &mut self.topics.changes);
            }
            None if self.topics.dropped.may_have_newer(name, time_ms) => {}
            None => {
                message.origin.add(client_id, began_ms);
                self.topics.put(name, message, version, now_ms);
            }
        }
    }

    /// The message that [`Self::handle_message`] has just taken deletes a retained one. If it is
    /// the topic's last, no further one is expected, so the topic does not become quiet.
    pub fn handle_cleared(&mut self, name: &str, position: (PartitionName, i64)) {
        if let Some(entry) = self.topics.entries.get_mut(name)
            && (entry.value.partition, entry.value.offset) == position
        {
            entry.value.cadence = Cadence::default();
        }
    }

    /// The topics after a name, in the order of their bytes.
    pub fn topics_after<'a>(
        &'a self,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Topic)> + use<'a> {
        let bounds = (Bound::Excluded(after), Bound::Unbounded);
        let rest = self.topics.entries.range::<str, _>(bounds);
        rest.map(|(name, entry)| (&**name, &entry.value))
    }

    /// One topic, with what is needed to read its last message.
    #[must_use]
    pub fn listed(&self, name: &str, age: Age<'_>) -> Option<Listed> {
        let topic = self.topics.entries.get(name)?.value;
        let cursor = self.cursors.get(&topic.partition);
        Some(Listed {
            name: name.to_owned(),
            topic,
            age_ms: age(topic.time_ms),
            extent: cursor.map(|cursor| cursor.value.extent).unwrap_or_default(),
        })
    }
}

//! Who causes the writes that wear flash.

use std::net::IpAddr;
use std::sync::Arc;

use crate::text::printable;

/// Writers that a [`Tally`] tells apart. One with over an eighth of the total is always among them.
const WRITERS_MAX: usize = 8;

/// A longer name is cut in a finding.
const NAME_CHARACTERS_MAX: usize = 100;

/// What a name stands for. It decides the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterKind {
    /// Named by its client identifier and its address.
    Mqtt,
    /// The same with QoS 2 in a persistent session.
    MqttExactlyOnce,
    /// Named by its `client.id` and its address.
    Producer,
    /// Named by its `transactional.id`.
    Transaction,
    /// A consumer group that commits offsets.
    Group,
    /// Named by its address.
    Http,
    /// All who write to a topic.
    Topic,
}

/// A client or a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterName(pub WriterKind, pub Arc<str>);

/// The largest contributors to a sum, in bounded memory: Space-Saving, by Metwally and others.
#[derive(Clone, Debug, Default)]
pub struct Tally(Vec<Entry>);

#[derive(Clone, Debug)]
struct Entry {
    writer: WriterName,
    /// What it has certainly contributed, and what the writers that it has displaced had.
    amount: u64,
    inherited: u64,
}

/// The writers of a shard or of a node during some time.
#[derive(Clone, Debug, Default)]
pub struct Writers {
    /// Flushes that clients have asked for by waiting.
    pub flushes: Tally,
    /// Bytes that topics have received.
    pub bytes: Tally,
}

impl WriterName {
    /// Many clients have a default or a random identifier, so the address is part of the name.
    pub fn of_client(kind: WriterKind, id: &str, address: IpAddr) -> Self {
        Self(kind, format!("{id} at {address}").into())
    }

    /// Such as `consumer group 'billing'`.
    pub(crate) fn describe(&self, hides_clients: bool) -> String {
        let (article, noun) = match self.0 {
            WriterKind::Mqtt | WriterKind::MqttExactlyOnce => ("an", "MQTT client"),
            WriterKind::Producer => ("a", "Kafka producer"),
            WriterKind::Transaction => ("a", "transactional producer"),
            WriterKind::Group => ("a", "consumer group"),
            WriterKind::Http => ("an", "HTTP client"),
            WriterKind::Topic => ("a", "topic"),
        };
        if hides_clients {
            return format!("{article} {noun}");
        }
        let name: String = self.1.chars().take(NAME_CHARACTERS_MAX).collect();
        format!("{noun} '{}'", printable(&name))
    }

    pub(crate) fn remedy(&self) -> &'static str {
        match self.0 {
            WriterKind::Mqtt => {
                "let the client publish without waiting for each acknowledgement, and raise its \
                 limit of messages in flight"
            }
            WriterKind::MqttExactlyOnce => {
                "let the client publish with QoS 1 and without waiting for each acknowledgement, \
                 and raise its limit of messages in flight"
            }
            WriterKind::Producer => "let the producer send without waiting for each record",
            WriterKind::Transaction => "let the producer put more records into each transaction",
            WriterKind::Group => {
                "let the consumer commit less often, or set offsets.commit.early = true"
            }
            WriterKind::Http => "let the client send several records in each request",
            WriterKind::Topic => {
                "set the topic's compression.type to gzip, or write less (`sluice mqtt topics` \
                 shows the rates of MQTT devices)"
            }
        }
    }
}

impl Tally {
    /// Counts an amount for a writer.
    pub fn add(&mut self, writer: WriterName, amount: u64) {
        if let Some(entry) = self.0.iter_mut().find(|entry| entry.writer == writer) {
            entry.amount += amount;
        } else if self.0.len() < WRITERS_MAX {
            self.0.push(Entry {
                writer,
                amount,
                inherited: 0,
            });
        } else if let Some(least) = self.0.iter_mut().min_by_key(|entry| entry.total()) {
            *least = Entry {
                writer,
                amount,
                inherited: least.total(),
            };
        }
    }

    fn merge(&mut self, other: &Self) {
        for added in &other.0 {
            self.add(added.writer.clone(), added.amount);
            if let Some(entry) = self.0.iter_mut().find(|entry| entry.writer == added.writer) {
                entry.inherited += added.inherited;
            }
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.iter().map(Entry::total).sum()
    }

    /// The largest contributor, and the least that it has contributed.
    pub(crate) fn largest(&self) -> Option<(&WriterName, u64)> {
        let entry = self.0.iter().max_by_key(|entry| entry.amount)?;
        Some((&entry.writer, entry.amount))
    }
}

impl Entry {
    fn total(&self) -> u64 {
        self.amount + self.inherited
    }
}

impl Writers {
    /// Adds those of another shard or time.
    pub fn merge(&mut self, other: &Self) {
        self.flushes.merge(&other.flushes);
        self.bytes.merge(&other.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::{Tally, WRITERS_MAX, WriterKind, WriterName};

    #[test]
    fn the_largest_writer_is_found_among_thousands() {
        let named = |name: &str| WriterName(WriterKind::Mqtt, name.into());
        let mut tally = Tally::default();
        for number in 0..5000 {
            tally.add(named(&number.to_string()), 3);
            tally.add(named("flow"), 1);
        }
        let mut merged = tally.clone();
        merged.merge(&tally);
        assert_eq!(merged.0.len(), WRITERS_MAX);
        assert_eq!(merged.total(), 40_000);
        assert_eq!(merged.largest().unwrap().0, &named("flow"));
    }
}

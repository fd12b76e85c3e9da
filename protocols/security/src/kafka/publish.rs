//! The MQTT topics under which a Kafka producer's records would reach subscribers.
//!
//! Invariants        1. a topic that a header chooses needs the permission to publish to it.
//!                   2. a topic that the operator's rule builds from the key needs only the right
//!                      to the Kafka topic, but a denial of it holds.
//!                   3. topics are found by the functions that delivery uses, so both agree.

use std::sync::Arc;

use kafka_lite::record_batch::{BatchReadError, BatchView, DecompressLimits, Record};
use mqtt_mapping::commands::inherited::has_headers_of_reading;
use mqtt_mapping::mapping::OutgoingRule;
use mqtt_mapping::record::StoredMessage;

use crate::access::Access;
use crate::acl::Operation;

/// A producer has no MQTT client id. No topic contains this one, so rules with `%c` match nothing.
const NO_CLIENT_ID: &str = "\0";

/// A Kafka topic that MQTT subscribers read.
#[derive(Clone, Debug)]
pub struct SubscribedTopic<'a> {
    name: &'a str,
    rules: Vec<Option<OutgoingRule>>,
}

impl<'a> SubscribedTopic<'a> {
    /// `rules` has the topic's publish rule, or none, in each set of rules that may apply.
    #[must_use]
    pub fn new(name: &'a str, mut rules: Vec<Option<OutgoingRule>>) -> Self {
        rules.dedup();
        Self { name, rules }
    }

    /// The first MQTT topic in a batch to which the producer may not publish.
    ///
    /// # Errors
    /// The records cannot be read, and therefore not be checked.
    pub fn first_denied(
        &self,
        access: &Access,
        batch: &BatchView<'_>,
        limits: &DecompressLimits,
    ) -> Result<Option<Arc<str>>, BatchReadError> {
        let mut scratch = Vec::new();
        for record in batch.records(limits, &mut scratch)? {
            let (record, mut rules) = (record?, self.rules.iter());
            if let Some(topic) = rules.find_map(|one| self.denied(access, one.as_ref(), &record)) {
                return Ok(Some(topic));
            }
        }
        Ok(None)
    }

    fn denied(
        &self,
        access: &Access,
        rule: Option<&OutgoingRule>,
        record: &Record<'_>,
    ) -> Option<Arc<str>> {
        // The value does not choose the topic, and would be copied.
        let record = Record {
            value: None,
            ..*record
        };
        let by_header = StoredMessage::read(&record).map(|stored| stored.message.topic);
        let by_rule = rule.and_then(|rule| rule.message(self.name, &record));
        let by_rule = by_rule.map(|stored| stored.message.topic);
        match by_header.filter(|topic| Some(topic) != by_rule.as_ref()) {
            Some(topic) if !access.allows_mqtt(Operation::Write, NO_CLIENT_ID, &topic) => {
                Some(topic)
            }
            // The headers of a reading may be inherited, so either topic can be used.
            Some(_) if !has_headers_of_reading(&record) => None,
            Some(_) | None => {
                by_rule.filter(|one| access.denies_mqtt(Operation::Write, NO_CLIENT_ID, one))
            }
        }
    }
}

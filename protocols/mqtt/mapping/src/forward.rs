//! Which messages a bridge forwards to its broker.
//!
//! What it is not    their delivery: that is the crate `bridge`.
//! Invariants        1. a message that came from a broker is never forwarded to it, so no loop
//!                      depends on recognising an echo.

use std::sync::Arc;

use kafka_lite::wall_clock::ExpiryClock;
use mqtt_wire::filter::{covers, matches};

use crate::record::StoredMessage;

/// What a bridge forwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Filters over the local topics; empty if the bridge forwards nothing.
    pub filters: Vec<String>,
    /// Stands before each topic at the broker.
    pub prefix: String,
    /// The most bytes of payload and properties that the broker takes.
    pub payload_bytes_max: Option<u64>,
    /// The broker refuses the retain flag.
    pub clears_retain: bool,
    /// The MQTT 5 properties of messages are not sent.
    pub drops_properties: bool,
    /// The user property that gets the time of each message.
    pub time_property: Option<Arc<str>>,
    /// Those of `filters` that have `qos=0`.
    pub live_filters: Vec<String>,
}

/// What becomes of a stored message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selected {
    /// No filter matches it.
    Other,
    /// It came from this broker.
    Loop,
    /// Its message expiry has passed.
    Expired,
    /// It goes to this topic, unless there is a reason why it cannot.
    Forward(Arc<str>, Option<String>),
}

impl Selection {
    /// Whether a filter with `qos=0` matches a local topic, and no narrower one without it does.
    #[must_use]
    pub fn is_live_only(&self, topic: &str) -> bool {
        let has_exception = |live: &str| {
            self.filters.iter().any(|filter| {
                matches(filter, topic)
                    && covers(live, filter)
                    && !self.live_filters.contains(filter)
            })
        };
        self.live_filters
            .iter()
            .any(|live| matches(live, topic) && !has_exception(live))
    }

    /// Why a payload of this size is not sent.
    #[must_use]
    pub fn refusal(&self, bytes: usize) -> Option<String> {
        let most = self.payload_bytes_max.filter(|most| bytes as u64 > *most)?;
        Some(format!(
            "the payload has {bytes} bytes, above forward.message.max.bytes ({most})"
        ))
    }

    /// `own_clients` are the identifiers of the bridges that subscribe at the same broker.
    #[must_use]
    pub fn select(
        &self,
        stored: &StoredMessage,
        own_clients: &[String],
        clock: impl ExpiryClock,
    ) -> Selected {
        let (message, client_id) = (&stored.message, stored.client_id.as_deref());
        if !self.filters.iter().any(|one| matches(one, &message.topic)) {
            return Selected::Other;
        }
        if own_clients.iter().any(|own| Some(&**own) == client_id) {
            return Selected::Loop;
        }
        if stored.expiry_left(clock).is_err() {
            return Selected::Expired;
        }
        let refusal = self.refusal(message.payload.len());
        let topic = match self.prefix.is_empty() {
            true => Arc::clone(&message.topic),
            false => [&self.prefix, &*message.topic].concat().into(),
        };
        Selected::Forward(topic, refusal)
    }
}

#[cfg(test)]
mod tests {
    use mqtt_wire::message::{Message, MessageProperties};

    use super::{Selected, Selection};
    use crate::record::StoredMessage;

    #[test]
    fn a_message_is_forwarded_unless_it_came_from_there_or_has_expired() {
        let selection = Selection {
            filters: vec!["plant/#".to_owned()],
            prefix: "north/".to_owned(),
            payload_bytes_max: Some(3),
            ..Selection::default()
        };
        let select = |topic: &str, payload: &'static str, client_id: &str, expiry_seconds| {
            let properties = MessageProperties {
                expiry_seconds,
                ..MessageProperties::default()
            };
            let stored = StoredMessage {
                provenance: crate::record::Provenance::Local,
                message: Message {
                    topic: topic.into(),
                    payload: payload.into(),
                    properties: properties.boxed(),
                    ..Message::default()
                },
                client_id: Some(client_id.into()),
                timestamp_ms: 1_795_000_000_000,
            };
            selection.select(&stored, &["bridge".to_owned()], 1_795_000_010_000)
        };
        let forward = Selected::Forward("north/plant/a".into(), None);
        assert_eq!(select("plant/a", "123", "sensor", Some(11)), forward);
        assert_eq!(select("plant/a", "1", "sensor", Some(9)), Selected::Expired);
        assert_eq!(select("plant/a", "1", "bridge", None), Selected::Loop);
        assert_eq!(select("office/a", "1", "sensor", None), Selected::Other);
        let large = select("plant/a", "1234", "sensor", None);
        assert!(matches!(large, Selected::Forward(_, Some(_))));
    }
}

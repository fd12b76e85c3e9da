//! A message as a Kafka record, and back.
//!
//! What it is        the value is the payload as it came; what MQTT knows beside it stands in
//!                   headers whose names begin with `mqtt.`; user properties are headers under
//!                   their own names.
//! What it is not    the choice of topic and key: that is the mapping's.
//! Layout            docs/reference/mqtt.md#a-message-as-a-record.

use std::io::{Cursor, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BuildError, Record, RecordHeader};
use kafka_lite::wall_clock::{ARRIVAL_HEADER, ClockTag, ExpiryClock, arrival_ms};
use mqtt_wire::filter::{is_clean, is_topic_name};
use mqtt_wire::message::{Message, MessageProperties, Qos};
use mqtt_wire::view::MessageView;
use smallvec::SmallVec;

use crate::commands::expiry::{age_ms, shorter};
use crate::mapping::Target;

/// Full MQTT topic.
pub const TOPIC: &[u8] = b"mqtt.topic";
/// Client identifier of the publisher.
pub const CLIENT: &[u8] = b"mqtt.client";
/// Quality of service: `0`, `1` or `2`.
pub const QOS: &[u8] = b"mqtt.qos";
/// `true`; absent otherwise.
pub const RETAIN: &[u8] = b"mqtt.retain";
/// Name of the exactly-once publish, for recovery.
pub const DELIVERY: &[u8] = b"mqtt.delivery";
const CONTENT_TYPE: &[u8] = b"mqtt.content_type";
const RESPONSE_TOPIC: &[u8] = b"mqtt.response_topic";
const CORRELATION: &[u8] = b"mqtt.correlation";
const EXPIRY: &[u8] = b"mqtt.expiry";
const UTF8: &[u8] = b"mqtt.utf8";
/// The downlink's mark on a command that an earlier gateway of the site may have delivered.
const REPEAT: &[u8] = b"mqtt.repeat";
/// The header that a mirror or a downlink adds.
pub(crate) const ORIGIN: &[u8] = b"_o";

/// Names of our own headers begin with this; a user property of such a name is not taken over.
pub(crate) const RESERVED: &[u8] = b"mqtt.";

/// Everything that the record of a message is made of.
#[derive(Clone, Copy, Debug)]
pub struct RecordParts<'a> {
    /// The message.
    pub message: MessageView<'a>,
    /// Who has published it.
    pub client_id: &'a str,
    /// The key and the headers of its rule. Without one, the key is the topic name.
    pub target: Option<&'a Target>,
    /// The record has no value.
    pub is_tombstone: bool,
    /// The value of [`DELIVERY`].
    pub delivery: Option<&'a [u8; 16]>,
    /// When it arrived, in ms since 1970. That is its timestamp, unless the target has a time.
    pub timestamp_ms: i64,
}

impl RecordParts<'_> {
    /// The tag of a batch that may hold the record, given that of the broker's clock. A device's
    /// time is a producer's, which no correction of that clock may move.
    #[must_use]
    #[inline]
    pub fn clock_tag(&self, own_tag: ClockTag) -> ClockTag {
        match self.device_ms() {
            Some(_) => ClockTag::NONE,
            None => own_tag,
        }
    }

    #[inline]
    fn device_ms(&self) -> Option<i64> {
        self.target?.time.found_ms()
    }

    /// Adds the record to a batch.
    ///
    /// # Errors
    /// It is too large for the format.
    pub fn append_to(&self, builder: &mut BatchBuilder) -> Result<(), BuildError> {
        self.append_within(builder, usize::MAX).map(drop)
    }

    /// Adds the record unless the batch might then exceed `bytes_max`. Returns whether it did.
    ///
    /// # Errors
    /// It is too large for the format.
    pub fn append_within(
        &self,
        builder: &mut BatchBuilder,
        bytes_max: usize,
    ) -> Result<bool, BuildError> {
        let (message, qos) = (&self.message, [b'0' + self.message.qos.level()]);
        let mut digits = Cursor::new([0; 10]);
        let mut arrival = itoa::Buffer::new();
        // Space for the most that a client and a rule can add.
        let mut headers = SmallVec::<RecordHeader<'_>, 96>::new();
        headers.push(header(TOPIC, message.topic.as_bytes()));
        headers.push(header(CLIENT, self.client_id.as_bytes()));
        headers.push(header(QOS, &qos));
        if message.retain {
            headers.push(header(RETAIN, b"true"));
        }
        if message.may_have_properties() {
            let start = headers.len();
            let single = message.properties(&mut |name, value| {
                if !name.as_bytes().starts_with(RESERVED) {
                    headers.push(header(name.as_bytes(), value.as_bytes()));
                }
            });
            let written = single
                .expiry_seconds
                .map(|seconds| write!(digits, "{seconds}"));
            let length = written.and_then(|_| usize::try_from(digits.position()).ok());
            let is_utf8 = single
                .payload_is_utf8
                .map(|is| if is { "true" } else { "false" });
            let fields = [
                (CONTENT_TYPE, single.content_type.map(str::as_bytes)),
                (RESPONSE_TOPIC, single.response_topic.map(str::as_bytes)),
                (CORRELATION, single.correlation_data),
                (
                    EXPIRY,
                    length.and_then(|length| digits.get_ref().get(..length)),
                ),
                (UTF8, is_utf8.map(str::as_bytes)),
            ];
            for (key, value) in fields
                .into_iter()
                .rev()
                .filter(|(_, value)| value.is_some())
            {
                headers.insert(start, RecordHeader { key, value });
            }
        }
        if let Some(target) = self.target {
            for (name, value) in target.headers.iter() {
                headers.push(header(name.as_bytes(), value.as_bytes()));
            }
        }
        let device_ms = self.device_ms();
        if device_ms.is_some() {
            headers.push(header(
                ARRIVAL_HEADER,
                arrival.format(self.timestamp_ms).as_bytes(),
            ));
        }
        if let Some(delivery) = self.delivery {
            headers.push(header(DELIVERY, delivery));
        }
        let key = self.target.map_or(message.topic, |target| &target.key);
        let sizes = headers
            .iter()
            .map(|one| one.key.len() + one.value.map_or(0, <[u8]>::len) + 6);
        let bytes = key.len() + message.payload.len() + sizes.sum::<usize>() + 32;
        if builder.uncompressed_bytes() + bytes > bytes_max {
            return Ok(false);
        }
        let value = (!self.is_tombstone).then_some(message.payload);
        let timestamp_ms = device_ms.unwrap_or(self.timestamp_ms);
        builder.append(timestamp_ms, Some(key.as_bytes()), value, &headers)?;
        Ok(true)
    }
}

const fn header<'a>(key: &'a [u8], value: &'a [u8]) -> RecordHeader<'a> {
    RecordHeader {
        key,
        value: Some(value),
    }
}

/// Where a record was first stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// At this site.
    Local,
    /// In another cluster, so its timestamp is not that of this site's clock.
    Remote {
        /// Its publish rule has an expiry.
        has_rule_expiry: bool,
    },
    /// In another cluster, and the site may have had it before. It is not delivered.
    Repeated,
    /// It does not matter: the record is a desired value, which neither expires nor is held.
    Desired,
}

/// A message read from a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    /// The message.
    pub message: Message,
    /// Who published it; `None` for a record of a Kafka client.
    pub client_id: Option<Arc<str>>,
    /// When it was published, ms since 1970. It is never the time in its payload.
    pub timestamp_ms: i64,
    /// Where its record was first stored.
    pub provenance: Provenance,
}

impl StoredMessage {
    /// Reads the message of a record that names an MQTT topic; `None` for any other record. MQTT
    /// always says the quality; a Kafka client that does not means QoS 1.
    #[must_use]
    pub fn read(record: &Record<'_>) -> Option<Self> {
        let stored = Self::collect(record, Qos::AtLeastOnce);
        (!stored.message.topic.is_empty()).then_some(stored)
    }

    /// The message that a record of a Kafka client becomes under this topic, with this quality
    /// unless a header says another; its headers are user properties, or the properties of their
    /// `mqtt.` names. A record without value has an empty payload.
    #[must_use]
    pub fn of_kafka(record: &Record<'_>, topic: Arc<str>, qos: Qos) -> Self {
        let mut stored = Self::collect(record, qos);
        stored.client_id = None;
        stored.message = Message {
            topic,
            retain: false,
            ..stored.message
        };
        stored
    }

    /// Everything that a record says; the topic is empty when it names none.
    fn collect(record: &Record<'_>, qos: Qos) -> Self {
        let mut stored = Self {
            message: Message {
                payload: Bytes::copy_from_slice(record.value.unwrap_or_default()),
                qos,
                ..Message::default()
            },
            client_id: None,
            timestamp_ms: record.timestamp,
            provenance: Provenance::Local,
        };
        let mut properties = MessageProperties::default();
        for header in record.headers {
            let value = header.value.unwrap_or_default();
            if header.key == ORIGIN && stored.provenance == Provenance::Local {
                stored.provenance = Provenance::Remote {
                    has_rule_expiry: false,
                };
            }
            if header.key == TOPIC {
                let topic = std::str::from_utf8(value).ok();
                let topic = topic.filter(|topic| is_topic_name(topic));
                stored.message.topic = topic.unwrap_or_default().into();
            } else if header.key == ARRIVAL_HEADER {
                stored.timestamp_ms = arrival_ms(record);
            } else {
                stored.read_header(&mut properties, header.key, value);
            }
        }
        stored.message.properties = properties.boxed();
        stored
    }

    fn read_header(&mut self, properties: &mut MessageProperties, name: &[u8], value: &[u8]) {
        let text = || std::str::from_utf8(value).ok();
        // What is sent to subscribers as an MQTT string.
        let string = |bytes| {
            let text = std::str::from_utf8(bytes).ok();
            text.filter(|text| is_clean(text) && u16::try_from(text.len()).is_ok())
        };
        if name == CLIENT {
            self.client_id = text().map(Arc::from);
        } else if name == QOS {
            let level = value.first().map(|digit| digit.wrapping_sub(b'0'));
            self.message.qos = level.and_then(Qos::from_level).unwrap_or(self.message.qos);
        } else if name == RETAIN {
            self.message.retain = true;
        } else if name == CONTENT_TYPE {
            properties.content_type = string(value).map(Arc::from);
        } else if name == RESPONSE_TOPIC {
            let topic = text().filter(|topic| is_topic_name(topic));
            properties.response_topic = topic.map(Arc::from);
        } else if name == CORRELATION {
            properties.correlation_data = Some(Bytes::copy_from_slice(value));
        } else if name == EXPIRY {
            properties.expiry_seconds = text().and_then(|text| text.parse().ok());
        } else if name == REPEAT {
            self.provenance = Provenance::Repeated;
        } else if name == UTF8 {
            properties.payload_is_utf8 = Some(value == b"true");
        } else if !name.starts_with(RESERVED)
            && let (Some(name), Some(value)) = (string(name), string(value))
        {
            properties.user_properties.push((name.into(), value.into()));
        }
    }

    /// Bytes of memory that it takes, roughly.
    #[must_use]
    #[inline]
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.client_id.as_deref().map_or(0, str::len) + self.content_bytes()
    }

    /// Bytes of its topic, payload and properties: roughly what a subscriber is sent.
    #[must_use]
    #[inline]
    pub fn content_bytes(&self) -> usize {
        self.message.content_bytes()
    }

    /// Applies the expiry of a publish rule, unless the record has a shorter one.
    pub(crate) fn limit_expiry(&mut self, seconds: u32) {
        let properties = self.message.properties.get_or_insert_default();
        properties.expiry_seconds = shorter(properties.expiry_seconds, Some(seconds));
        if let Provenance::Remote { has_rule_expiry } = &mut self.provenance {
            *has_rule_expiry = true;
        }
    }

    /// Whether its publish rule has `retain=true`.
    #[must_use]
    pub fn is_desired(&self) -> bool {
        self.provenance == Provenance::Desired
    }

    /// Its whole expiry.
    #[must_use]
    pub fn expiry_seconds(&self) -> Option<u32> {
        self.message.properties.as_ref()?.expiry_seconds
    }

    /// Whether it can be neither delivered nor dropped yet. `stored_ms` gives the least time for
    /// which the site has had it.
    pub fn awaits_time(&self, clock: impl ExpiryClock, stored_ms: impl FnOnce() -> i64) -> bool {
        self.expiry_seconds().is_some_and(|seconds| {
            age_ms(&clock, self).is_none() && stored_ms() < i64::from(seconds) * 1000
        })
    }

    /// Seconds of message expiry that are left, unless it [awaits the time](Self::awaits_time).
    ///
    /// # Errors
    /// [`Expired`].
    pub fn expiry_left(&self, clock: impl ExpiryClock) -> Result<Option<u32>, Expired> {
        let Some(seconds) = self.expiry_seconds() else {
            return Ok(None);
        };
        let passed_ms = age_ms(&clock, self).ok_or(Expired)?.max(0);
        let passed = u32::try_from(passed_ms.div_euclid(1000)).unwrap_or(u32::MAX);
        match seconds.checked_sub(passed) {
            Some(left) if left > 0 => Ok(Some(left)),
            _ => Err(Expired),
        }
    }
}

/// The message is not to be delivered any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message has expired")]
pub struct Expired;

#[cfg(test)]
mod tests {
    use mqtt_wire::message::{Message, MessageProperties, Qos};

    use super::{Expired, StoredMessage};
    use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView, DecompressLimits};

    fn stored(message: &Message) -> StoredMessage {
        let published = StoredMessage {
            message: message.clone(),
            client_id: Some("sensor-1".into()),
            timestamp_ms: 1_000,
            provenance: super::Provenance::Local,
        };
        let mut builder = BatchBuilder::new(BatchOptions::default());
        crate::packed::Packer::default()
            .pack_stored(&published)
            .retained_record()
            .append_to(&mut builder)
            .unwrap();
        let batch = builder.finish().unwrap();
        let (view, _) = BatchView::split_first(&batch).unwrap().unwrap();
        let mut scratch = Vec::new();
        let mut records = view
            .records(&DecompressLimits::default(), &mut scratch)
            .unwrap();
        StoredMessage::read(&records.next().unwrap().unwrap()).unwrap()
    }

    #[test]
    fn a_message_survives_the_log() {
        let message = Message {
            topic: "plant/7/temperature".into(),
            payload: b"21.5"[..].into(),
            qos: Qos::ExactlyOnce,
            retain: true,
            properties: MessageProperties {
                payload_is_utf8: Some(true),
                expiry_seconds: Some(10),
                content_type: Some("text/plain".into()),
                response_topic: Some("back".into()),
                correlation_data: Some(b"\0\x01"[..].into()),
                user_properties: vec![("site".into(), "7".into()), ("site".into(), "8".into())],
            }
            .boxed(),
        };
        let found = stored(&message);
        assert_eq!(found.message, message);
        assert_eq!(found.client_id.as_deref(), Some("sensor-1"));
        assert_eq!(found.expiry_left(1_500), Ok(Some(10)));
        assert_eq!(found.expiry_left(10_500), Ok(Some(1)));
        assert_eq!(found.expiry_left(11_000), Err(Expired));
        let is_set = found.expiry_left(1_790_000_000_000);
        assert_eq!(is_set, Ok(Some(10)), "stored before the clock was set");
    }

    #[test]
    fn a_user_property_cannot_pretend_to_be_ours() {
        let message = Message {
            topic: "a".into(),
            properties: MessageProperties {
                user_properties: vec![("mqtt.client".into(), "somebody".into())],
                ..MessageProperties::default()
            }
            .boxed(),
            ..Message::default()
        };
        let found = stored(&message);
        assert_eq!(found.client_id.as_deref(), Some("sensor-1"));
        assert_eq!(found.message.properties, None);
    }
}

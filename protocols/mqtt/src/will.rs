//! A last will with all that its publication needs, and its form in `__mqtt_sessions`.
//!
//! Layout            `docs/formats/mqtt-sessions.md`.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use kafka_lite::record_batch::Record;
use mqtt_mapping::record::StoredMessage;
use mqtt_wire::message::{Message, MessageProperties, Qos};
use serde::{Deserialize, Serialize};

use crate::session::{SessionFormatError, decode, encode};

/// A will that does not depend on its connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LastWill {
    /// What is published.
    pub message: Message,
    /// The Will Delay Interval, or the session's expiry if that is shorter.
    pub delay_seconds: u32,
    /// Who set it, if the client has logged in.
    pub user: Option<Box<WillUser>>,
    /// Present if `message` is the output of a transform on ingest.
    pub transformed: Option<Box<Transformed>>,
}

/// What is needed to check a user's rights without a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WillUser {
    /// The authenticated name.
    pub name: String,
    /// How it was proved.
    pub login: LoginKind,
    /// The client's address, for ACLs that name a host.
    pub address: IpAddr,
    /// The first catalog version after the user's last disconnect; a later one ends the will.
    pub valid_since: u64,
    /// Fingerprints of the password or of the certificates; the will ends with any of them.
    pub credentials: Vec<[u8; 32]>,
}

/// Where a user is defined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginKind {
    /// In the catalog.
    Password,
    /// By a client certificate.
    Certificate,
    /// In `mqtt.password.file`.
    PasswordFile,
}

/// The rest of the record that a transform has made of a will. Its value is the payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transformed {
    /// Id of the transform's deployment.
    pub deployment: u64,
    /// The record's key.
    pub key: Option<Vec<u8>>,
    /// Whether the record has a value, which may be empty.
    pub has_value: bool,
    /// The record's headers.
    pub headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

#[derive(Serialize, Deserialize)]
struct Fields<'a> {
    topic: &'a str,
    payload: &'a [u8],
    qos: u8,
    retain: bool,
    delay_seconds: u32,
    payload_is_utf8: Option<bool>,
    expiry_seconds: Option<u32>,
    content_type: Option<&'a str>,
    response_topic: Option<&'a str>,
    correlation_data: Option<&'a [u8]>,
    user_properties: Vec<(&'a str, &'a str)>,
    user: Option<Box<WillUser>>,
    transformed: Option<Box<Transformed>>,
}

impl LastWill {
    /// The authenticated name of its client.
    #[must_use]
    pub fn user_name(&self) -> Option<&str> {
        self.user.as_ref().map(|user| &*user.name)
    }

    /// The will as a transform has written it. `None` if the record no longer names the will's
    /// topic, without which the user's rights cannot be checked.
    #[must_use]
    pub fn as_transformed(&self, deployment: u64, record: &Record<'_>) -> Option<Self> {
        let topic = &self.message.topic;
        let stored = match StoredMessage::read(record) {
            Some(stored) if stored.message.topic == *topic => stored,
            _ if record.key != Some(topic.as_bytes()) => return None,
            _ => StoredMessage::of_kafka(record, Arc::clone(topic), self.message.qos),
        };
        let headers = record.headers;
        let headers = headers.map(|one| (one.key.to_vec(), one.value.map(<[u8]>::to_vec)));
        Some(Self {
            message: stored.message,
            delay_seconds: self.delay_seconds,
            user: self.user.clone(),
            transformed: Some(Box::new(Transformed {
                deployment,
                key: record.key.map(<[u8]>::to_vec),
                has_value: record.value.is_some(),
                headers: headers.collect(),
            })),
        })
    }

    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (message, none) = (&self.message, MessageProperties::default());
        let properties = message.properties.as_deref().unwrap_or(&none);
        let pairs = properties.user_properties.iter();
        encode(&Fields {
            topic: &message.topic,
            payload: &message.payload,
            qos: message.qos.level(),
            retain: message.retain,
            delay_seconds: self.delay_seconds,
            payload_is_utf8: properties.payload_is_utf8,
            expiry_seconds: properties.expiry_seconds,
            content_type: properties.content_type.as_deref(),
            response_topic: properties.response_topic.as_deref(),
            correlation_data: properties.correlation_data.as_deref(),
            user_properties: pairs.map(|(name, value)| (&**name, &**value)).collect(),
            user: self.user.clone(),
            transformed: self.transformed.clone(),
        })
    }

    /// Reads a value.
    ///
    /// # Errors
    /// [`SessionFormatError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, SessionFormatError> {
        let fields: Fields<'_> = decode(bytes)?;
        let pairs = fields.user_properties.into_iter();
        let pairs = pairs.map(|(name, value)| (name.into(), value.into()));
        let properties = MessageProperties {
            payload_is_utf8: fields.payload_is_utf8,
            expiry_seconds: fields.expiry_seconds,
            content_type: fields.content_type.map(Arc::from),
            response_topic: fields.response_topic.map(Arc::from),
            correlation_data: fields.correlation_data.map(Bytes::copy_from_slice),
            user_properties: pairs.collect(),
        };
        Ok(Self {
            message: Message {
                topic: fields.topic.into(),
                payload: Bytes::copy_from_slice(fields.payload),
                qos: Qos::from_level(fields.qos).ok_or(SessionFormatError::Value)?,
                retain: fields.retain,
                properties: properties.boxed(),
            },
            delay_seconds: fields.delay_seconds,
            user: fields.user,
            transformed: fields.transformed,
        })
    }
}

#[cfg(test)]
mod tests {
    use mqtt_wire::message::{Message, MessageProperties, Qos};

    use super::{LastWill, LoginKind, Transformed, WillUser};
    use crate::session::SessionKey;

    #[test]
    fn the_bytes_are_those_of_the_byte_table() {
        let will = LastWill {
            message: Message {
                topic: "t".into(),
                payload: b"p"[..].into(),
                qos: Qos::AtLeastOnce,
                retain: true,
                properties: MessageProperties {
                    payload_is_utf8: Some(true),
                    expiry_seconds: Some(9),
                    content_type: Some("c".into()),
                    response_topic: Some("r".into()),
                    correlation_data: Some(b"d"[..].into()),
                    user_properties: vec![("n".into(), "v".into())],
                }
                .boxed(),
            },
            delay_seconds: 128,
            user: Some(Box::new(WillUser {
                name: "u".to_owned(),
                login: LoginKind::PasswordFile,
                address: [10, 0, 0, 7].into(),
                valid_since: 4,
                credentials: vec![[6; 32]],
            })),
            transformed: Some(Box::new(Transformed {
                deployment: 5,
                key: Some(b"k".to_vec()),
                has_value: true,
                headers: vec![(b"h".to_vec(), None)],
            })),
        };
        let expected = [
            &b"\x01\x01t\x01p\x01\x01\x80\x01"[..],
            b"\x01\x01\x01\x09\x01\x01c\x01\x01r\x01\x01d\x01\x01n\x01v",
            b"\x01\x01u\x02\x00\x0a\x00\x00\x07\x04\x01",
            &[6; 32],
            b"\x01\x05\x01\x01k\x01\x01\x01h\x00",
        ]
        .concat();
        assert_eq!(will.encode(), expected);
        assert_eq!(LastWill::decode(&expected), Ok(will));
        for length in 0..expected.len() {
            LastWill::decode(&expected[..length]).unwrap_err();
        }
        let key = SessionKey::Will("c".to_owned());
        assert_eq!(key.encode(), b"Lc");
        assert_eq!(SessionKey::decode(b"Lc"), Ok(key));
    }
}

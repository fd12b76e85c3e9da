//! Messages that borrow their bytes, so that a publish reaches its batch without an allocation.
//!
//! [`PublishView::parse`] only recognises valid packets. Everything else goes to
//! [`crate::framing::decode`], which names the fault. The fuzzer checks that the two agree.
//!
//! Source: MQTT 5.0 §3.3.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::filter::is_topic_name;
use crate::framing::{CONNECT, header_bytes};
use crate::limits::{PROPERTY_BYTES_MAX, USER_PROPERTIES_MAX};
use crate::message::{Message, MessageProperties, Qos, effective_expiry};
use crate::packet::{Publish, Version};

/// A borrowed [`Message`].
#[derive(Clone, Copy, Debug)]
pub struct MessageView<'a> {
    /// Topic name.
    pub topic: &'a str,
    /// Payload.
    pub payload: &'a [u8],
    /// The QoS of the publish.
    pub qos: Qos,
    /// Retain flag.
    pub retain: bool,
    /// MQTT 5 properties.
    pub properties: Properties<'a>,
}

/// The MQTT 5 properties of a [`MessageView`].
#[derive(Clone, Copy, Debug)]
pub enum Properties<'a> {
    /// Valid properties, as in a packet.
    Encoded(&'a [u8]),
    /// Those of a [`Message`].
    Decoded(&'a MessageProperties),
}

/// The properties that a message has at most once.
#[derive(Default, PartialEq)]
pub struct SingleProperties<'a> {
    /// Whether the payload is UTF-8 text.
    pub payload_is_utf8: Option<bool>,
    /// The Message Expiry Interval.
    pub expiry_seconds: Option<u32>,
    /// MIME type.
    pub content_type: Option<&'a str>,
    /// The topic for a response.
    pub response_topic: Option<&'a str>,
    /// Relates a response to its request.
    pub correlation_data: Option<&'a [u8]>,
    topic_alias: Option<u16>,
}

/// A borrowed [`Publish`].
#[derive(Clone, Copy, Debug)]
pub struct PublishView<'a> {
    /// The message. Its topic is empty if only the alias names it.
    pub message: MessageView<'a>,
    /// The DUP flag.
    pub dup: bool,
    /// `None` with QoS 0.
    pub packet_id: Option<u16>,
    /// The Topic Alias of MQTT 5.
    pub topic_alias: Option<u16>,
}

impl SingleProperties<'_> {
    /// Whether there is none that is stored.
    #[inline]
    pub fn is_empty(&self) -> bool {
        *self
            == Self {
                topic_alias: self.topic_alias,
                ..Self::default()
            }
    }
}

impl Message {
    /// Borrows the message.
    #[must_use]
    #[inline]
    pub fn view(&self) -> MessageView<'_> {
        let properties = self.properties.as_deref();
        MessageView {
            topic: &self.topic,
            payload: &self.payload,
            qos: self.qos,
            retain: self.retain,
            properties: properties.map_or(Properties::Encoded(&[]), Properties::Decoded),
        }
    }
}

impl<'a> MessageView<'a> {
    /// Copies the message.
    #[must_use]
    pub fn to_message(&self) -> Message {
        let mut user_properties = Vec::new();
        let single =
            self.properties(&mut |name, value| user_properties.push((name.into(), value.into())));
        let properties = MessageProperties {
            payload_is_utf8: single.payload_is_utf8,
            expiry_seconds: single.expiry_seconds,
            content_type: single.content_type.map(Arc::from),
            response_topic: single.response_topic.map(Arc::from),
            correlation_data: single.correlation_data.map(Bytes::copy_from_slice),
            user_properties,
        };
        Message {
            topic: self.topic.into(),
            payload: Bytes::copy_from_slice(self.payload),
            qos: self.qos,
            retain: self.retain,
            properties: properties.boxed(),
        }
    }

    /// False if it has no MQTT 5 properties.
    #[must_use]
    #[inline]
    pub fn may_have_properties(&self) -> bool {
        !matches!(self.properties, Properties::Encoded([]))
    }

    /// Visits the user properties in order, and returns the others.
    pub fn properties(&self, visit: &mut dyn FnMut(&'a str, &'a str)) -> SingleProperties<'a> {
        let all = match self.properties {
            Properties::Encoded(bytes) => return read_properties(bytes, visit).unwrap_or_default(),
            Properties::Decoded(all) => all,
        };
        for (name, value) in &all.user_properties {
            visit(name, value);
        }
        SingleProperties {
            payload_is_utf8: all.payload_is_utf8,
            expiry_seconds: effective_expiry(all.expiry_seconds),
            content_type: all.content_type.as_deref(),
            response_topic: all.response_topic.as_deref(),
            correlation_data: all.correlation_data.as_deref(),
            topic_alias: None,
        }
    }
}

impl<'a> PublishView<'a> {
    /// Reads a complete frame. `None` unless it is a valid PUBLISH.
    #[must_use]
    #[inline]
    pub fn parse(version: Version, frame: &'a [u8]) -> Option<Self> {
        let flags = *frame.first().filter(|first| *first & 0xf0 == 0x30)?;
        let (qos, dup) = (Qos::from_level((flags >> 1) & 3)?, flags & 8 != 0);
        let mut rest = frame.get(header_bytes(frame)..)?;
        let topic = std::str::from_utf8(take_binary(&mut rest)?).ok()?;
        let packet_id = match qos {
            Qos::AtMostOnce => None,
            Qos::AtLeastOnce | Qos::ExactlyOnce => Some(u16::from_be_bytes(take(&mut rest)?)),
        };
        let (mut properties, mut topic_alias) = (&[][..], None);
        if version == Version::V5 {
            let length = take_length(&mut rest).filter(|length| *length <= PROPERTY_BYTES_MAX)?;
            (properties, rest) = rest.split_at_checked(length)?;
            let mut count = 0;
            let single = read_properties(properties, &mut |_, _| count += 1)?;
            if count > USER_PROPERTIES_MAX || !single.response_topic.is_none_or(is_topic_name) {
                return None;
            }
            topic_alias = single.topic_alias;
        }
        let is_named = is_topic_name(topic) || (topic.is_empty() && topic_alias.is_some());
        let is_valid = is_named && packet_id.map_or(!dup, |id| id != 0);
        is_valid.then_some(Self {
            message: MessageView {
                topic,
                payload: rest,
                qos,
                retain: flags & 1 != 0,
                properties: Properties::Encoded(properties),
            },
            dup,
            packet_id,
            topic_alias,
        })
    }

    /// Borrows a packet.
    pub fn of(publish: &'a Publish) -> Self {
        Self {
            message: publish.message.view(),
            dup: publish.dup,
            packet_id: publish.packet_id,
            topic_alias: publish.topic_alias,
        }
    }

    /// Copies the packet.
    #[must_use]
    pub fn to_publish(&self) -> Publish {
        Publish {
            message: self.message.to_message(),
            dup: self.dup,
            packet_id: self.packet_id,
            topic_alias: self.topic_alias,
        }
    }
}

/// `None` if a property is malformed, repeated or not allowed in a client's PUBLISH.
fn read_properties<'a>(
    mut bytes: &'a [u8],
    visit: &mut dyn FnMut(&'a str, &'a str),
) -> Option<SingleProperties<'a>> {
    let (mut found, rest) = (SingleProperties::default(), &mut bytes);
    let mut subscription_id = None;
    while let Some([identifier]) = take(rest) {
        match identifier {
            0x01 => {
                let [format] = take(rest).filter(|[format]| *format <= 1)?;
                set_once(&mut found.payload_is_utf8, format == 1)?;
            }
            0x02 => set_once(&mut found.expiry_seconds, u32::from_be_bytes(take(rest)?))?,
            0x03 => set_once(&mut found.content_type, take_string(rest)?)?,
            0x08 => set_once(&mut found.response_topic, take_string(rest)?)?,
            0x09 => set_once(&mut found.correlation_data, take_binary(rest)?)?,
            0x0b => set_once(&mut subscription_id, take_length(rest)?)?,
            0x23 => set_once(&mut found.topic_alias, u16::from_be_bytes(take(rest)?))?,
            0x26 => visit(take_string(rest)?, take_string(rest)?),
            _ => return None,
        }
    }
    found.expiry_seconds = effective_expiry(found.expiry_seconds);
    found.response_topic.take_if(|topic| topic.is_empty());
    Some(found)
}

/// The payload of an MQTT 5 PUBLISH, or that of the will in a CONNECT, as a range of its frame.
pub(crate) fn payload_range(frame: &[u8]) -> Option<Range<usize>> {
    let first = *frame.first()?;
    let rest = &mut frame.get(header_bytes(frame)..)?;
    // The topic of a PUBLISH, or the protocol name.
    take_binary(rest)?;
    if first != CONNECT {
        let has_packet_id = first & 0x06 != 0;
        rest.split_off(..2 * usize::from(has_packet_id))?;
        skip_properties(rest)?;
        return Some(frame.len() - rest.len()..frame.len());
    }
    let _level_flags_and_keep_alive: [u8; 4] = take(rest)?;
    skip_properties(rest)?;
    let _client_id = take_binary(rest)?;
    skip_properties(rest)?;
    let _will_topic = take_binary(rest)?;
    let payload = take_binary(rest)?;
    let end = frame.len() - rest.len();
    Some(end - payload.len()..end)
}

fn skip_properties(rest: &mut &[u8]) -> Option<()> {
    let length = take_length(rest)?;
    rest.split_off(..length).map(drop)
}

fn set_once<T>(slot: &mut Option<T>, value: T) -> Option<()> {
    slot.replace(value).is_none().then_some(())
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (first, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(*first)
}

pub(crate) fn take_binary<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::from(u16::from_be_bytes(take(rest)?));
    rest.split_off(..length)
}

fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    let bytes = take_binary(rest).filter(|bytes| !bytes.contains(&0))?;
    std::str::from_utf8(bytes).ok()
}

/// A Variable Byte Integer in its shortest form [MQTT-1.5.5-1].
fn take_length(rest: &mut &[u8]) -> Option<usize> {
    let mut length = 0;
    for shift in [0, 7, 14, 21] {
        let [byte] = take(rest)?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return (byte > 0 || shift == 0).then_some(length);
        }
    }
    None
}

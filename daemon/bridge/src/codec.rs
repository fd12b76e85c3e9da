//! The packets of a bridge in MQTT 5 and 3.1.1, through `rumqttc`'s codecs.
//!
//! Its event loop is not used: that reads up to ten packets ahead, each of any size, and gives up
//! on a late PINGRESP while a large message arrives. Reason codes are read here, because it rejects
//! a packet with one that the standard does not list, as Mosquitto's PUBACK for a large message.

use bridge::echo::is_origin;
use bridge::inbound::{Request, RequestKind};
use bytes::{Bytes, BytesMut};
use daemon_config::mqtt_bridge::{BridgeConfig, Protocol};
use mqtt_mapping::renaming::BridgeFilter;
use mqtt_wire::message::{Message, MessageProperties, Qos};
use rumqttc::QoS as Qos3;
use rumqttc::mqttbytes::v4;
use rumqttc::v5::mqttbytes::{QoS as Qos5, v5};
use storage_policy::losses::Cause;

use super::transport::{Frame, variable_integer};
use crate::limits::MQTT_BRIDGE_RECEIVE_MAX;

/// The packet identifier of the one open [`Request`]. Forwarded messages have higher ones.
const REQUEST_ID: u16 = 1;

/// The packet identifier of an UNSUBSCRIBE whose response does not matter.
const UNANSWERED_ID: u16 = u16::MAX;

/// The protocol level with which Mosquitto's bridges connect in MQTT 3.1.1.
const BRIDGE_LEVEL: u8 = 0x84;

/// The payloads in `will.topic`, as those of Mosquitto's bridges.
const CONNECTED: &str = "1";
const GONE: &str = "0";

/// A packet for the broker. Those without properties are the same in both versions.
pub(super) enum Packet {
    V3(v4::Packet),
    /// A CONNECT in MQTT 3.1.1 that says that it comes from a bridge.
    BridgeConnect(v4::Connect),
    V5(Box<v5::Packet>),
    /// A DISCONNECT in MQTT 5 with a Session Expiry Interval of 0.
    EndSession,
}

/// A packet of the broker.
pub(super) enum Received {
    /// The reason codes for the open [`Request`].
    Response(Vec<u8>),
    Published(Inbound),
    /// PUBACK for a forwarded message, with its reason code.
    Acknowledged(u16, u8),
    /// PUBREL
    Released(u16),
    /// PINGRESP
    Pong,
    /// DISCONNECT, with its reason code.
    Disconnected(u8),
    /// Nothing that the bridge has to know.
    Nothing,
}

/// A PUBLISH of the broker.
pub(super) struct Inbound {
    /// `None` with QoS 0.
    pub(super) packet_id: Option<u16>,
    pub(super) is_duplicate: bool,
    /// Only its topic and flags if there is a `defect`.
    pub(super) message: Message,
    /// The user property [`bridge::echo::ORIGIN`].
    pub(super) origin: Option<String>,
    /// Why it cannot be stored.
    pub(super) defect: Option<(Cause, String)>,
}

impl Packet {
    pub(super) fn write(&self, buffer: &mut BytesMut) -> Result<(), String> {
        let written = match self {
            Self::EndSession => {
                buffer.extend_from_slice(&[0xe0, 7, 0, 5, 0x11, 0, 0, 0, 0]);
                return Ok(());
            }
            Self::BridgeConnect(connect) => {
                let mut bytes = BytesMut::new();
                let written = connect.write(&mut bytes);
                // The level follows the fixed header and the protocol name.
                let length = bytes.get(1..).and_then(variable_integer);
                let index = length.map(|(length_bytes, _)| 1 + length_bytes + 6);
                if let Some(level) = index.and_then(|index| bytes.get_mut(index)) {
                    *level = BRIDGE_LEVEL;
                }
                buffer.extend_from_slice(&bytes);
                written.map_err(|error| error.to_string())
            }
            Self::V3(packet) => packet
                .write(buffer, usize::MAX)
                .map_err(|error| error.to_string()),
            Self::V5(packet) => packet
                .write(buffer, None)
                .map_err(|error| error.to_string()),
        };
        written
            .map(drop)
            .map_err(|error| format!("failed to encode a packet: {error}"))
    }
}

/// `is_bridge` asks a broker that speaks MQTT 3.1.1 for No Local and Retain As Published.
pub(super) fn connect(
    protocol: Protocol,
    is_bridge: bool,
    config: &BridgeConfig,
    (client_id, password): (&str, &str),
    will_topic: Option<&str>,
) -> Packet {
    let (client_id, is_clean) = (client_id.to_owned(), !config.keeps_session());
    let keep_alive = u16::try_from(config.keep_alive.as_secs()).unwrap_or(u16::MAX);
    let (user, retain) = (config.username.as_deref(), config.retains_will);
    if protocol == Protocol::V3 {
        let connect = v4::Connect {
            keep_alive,
            clean_session: is_clean,
            last_will: will_topic
                .map(|topic| v4::LastWill::new(topic, GONE, Qos3::AtLeastOnce, retain)),
            login: user.map(|user| v4::Login::new(user, password)),
            ..v4::Connect::new(client_id)
        };
        return match is_bridge {
            true => Packet::BridgeConnect(connect),
            false => Packet::V3(v4::Packet::Connect(connect)),
        };
    }
    // No Maximum Packet Size: the broker would drop larger messages without a trace here.
    let properties = (!is_clean).then(|| v5::ConnectProperties {
        session_expiry_interval: Some(u32::MAX),
        receive_maximum: Some(MQTT_BRIDGE_RECEIVE_MAX),
        ..v5::ConnectProperties::new()
    });
    Packet::V5(Box::new(v5::Packet::Connect(
        v5::Connect {
            keep_alive,
            client_id,
            clean_start: is_clean,
            properties,
        },
        will_topic.map(|topic| v5::LastWill::new(topic, GONE, Qos5::AtLeastOnce, retain, None)),
        user.map(|user| v5::Login::new(user, password)),
    )))
}

/// An UNSUBSCRIBE in MQTT 3.1.1 that directly precedes the subscriptions of a request.
pub(super) fn clear_subscriptions(request: &Request) -> Packet {
    let filters = request.filters.iter();
    Packet::V3(v4::Packet::Unsubscribe(v4::Unsubscribe {
        pkid: UNANSWERED_ID,
        topics: filters.map(|filter| filter.filter.clone()).collect(),
    }))
}

pub(super) fn request(protocol: Protocol, request: &Request, retain: bool) -> Packet {
    let (pkid, filters) = (REQUEST_ID, request.filters.iter());
    let names = Vec::from_iter(filters.clone().map(|one| one.filter.clone()));
    let in_v3 = |one: &BridgeFilter| v4::SubscribeFilter {
        path: one.filter.clone(),
        qos: if one.qos == Qos::AtMostOnce {
            Qos3::AtMostOnce
        } else {
            Qos3::AtLeastOnce
        },
    };
    let in_v5 = |one: &BridgeFilter| v5::Filter {
        path: one.filter.clone(),
        qos: if one.qos == Qos::AtMostOnce {
            Qos5::AtMostOnce
        } else {
            Qos5::AtLeastOnce
        },
        // [MQTT-3.8.3-4]
        nolocal: !one.filter.starts_with("$share/"),
        preserve_retain: true,
        retain_forward_rule: match request.kind == RequestKind::Renew {
            true => v5::RetainForwardRule::OnNewSubscribe,
            false => v5::RetainForwardRule::OnEverySubscribe,
        },
    };
    match (request.kind, protocol) {
        (RequestKind::Announce, _) => publish(
            protocol,
            pkid,
            (&names.concat(), CONNECTED.into()),
            retain,
            MessageProperties::default(),
        ),
        (RequestKind::Unsubscribe, Protocol::V3) => {
            Packet::V3(v4::Packet::Unsubscribe(v4::Unsubscribe {
                pkid,
                topics: names,
            }))
        }
        (RequestKind::Unsubscribe, Protocol::V5) => {
            let unsubscribe = v5::Unsubscribe {
                pkid,
                filters: names,
                properties: None,
            };
            Packet::V5(Box::new(v5::Packet::Unsubscribe(unsubscribe)))
        }
        (RequestKind::Subscribe | RequestKind::Renew, Protocol::V3) => {
            let filters = filters.map(in_v3).collect();
            Packet::V3(v4::Packet::Subscribe(v4::Subscribe { pkid, filters }))
        }
        (RequestKind::Subscribe | RequestKind::Renew, Protocol::V5) => {
            let subscribe = v5::Subscribe {
                pkid,
                filters: filters.map(in_v5).collect(),
                properties: None,
            };
            Packet::V5(Box::new(v5::Packet::Subscribe(subscribe)))
        }
    }
}

/// A PUBLISH with QoS 1, or with QoS 0 if its packet identifier is 0.
pub(super) fn publish(
    protocol: Protocol,
    pkid: u16,
    (topic, payload): (&str, Bytes),
    retain: bool,
    properties: MessageProperties,
) -> Packet {
    if protocol == Protocol::V3 {
        let qos = if pkid == 0 {
            Qos3::AtMostOnce
        } else {
            Qos3::AtLeastOnce
        };
        let publish = v4::Publish::from_bytes(topic, qos, payload);
        return Packet::V3(v4::Packet::Publish(v4::Publish {
            pkid,
            retain,
            ..publish
        }));
    }
    let pairs = properties.user_properties.iter();
    let properties = Some(v5::PublishProperties {
        payload_format_indicator: properties.payload_is_utf8.map(u8::from),
        message_expiry_interval: properties.expiry_seconds,
        content_type: properties.content_type.as_deref().map(str::to_owned),
        response_topic: properties.response_topic.as_deref().map(str::to_owned),
        correlation_data: properties.correlation_data,
        user_properties: pairs
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect(),
        ..v5::PublishProperties::default()
    });
    let qos = if pkid == 0 {
        Qos5::AtMostOnce
    } else {
        Qos5::AtLeastOnce
    };
    let publish = v5::Publish::new(topic, qos, payload, properties);
    Packet::V5(Box::new(v5::Packet::Publish(v5::Publish {
        pkid,
        retain,
        ..publish
    })))
}

/// What a reason code of a CONNACK in either version, or of a DISCONNECT, means.
pub(super) fn explain(code: u8) -> String {
    let reason = match code {
        0 | 0x8b | 0x98 => "the broker has ended the connection",
        1 | 0x84 => "the broker does not speak this version of MQTT",
        2 | 0x85 => "the broker refuses the client identifier",
        3 | 0x88 | 0x89 => "the broker says that it is not available",
        4 | 0x86 => "the broker refuses user name or password",
        5 | 0x87 => {
            "the broker refuses this client: user name, password or certificate (not authorized)"
        }
        0x8a => "the broker has banned this client",
        0x8e => "another client has connected with the same client.id",
        0x90 => "the broker refuses a topic name",
        0x95 => "the broker refuses a packet as too large",
        0x96 | 0x97 | 0x9f => "a rate or a quota of the broker is exceeded",
        0x9a => "the broker takes no retained messages",
        0x9c | 0x9d => "the broker refers to another server",
        _ => return format!("the broker has ended the connection with reason code {code:#04x}"),
    };
    reason.to_owned()
}

/// Errors: why the connection cannot be used any more.
pub(super) fn decode(protocol: Protocol, frame: Frame) -> Result<Received, String> {
    let (header, body) = frame.bytes.split_at(frame.header_bytes);
    let first = header.first().copied().unwrap_or(0);
    let malformed = || format!("malformed packet of type {}", first >> 4);
    let numbered = body
        .split_first_chunk()
        .map(|(id, rest)| (u16::from_be_bytes(*id), rest));
    let code = |bytes: &[u8]| bytes.first().copied().unwrap_or(0);
    Ok(match (first >> 4, numbered) {
        (3, _) => Received::Published(inbound(protocol, first, frame).ok_or_else(malformed)?),
        (4, Some((REQUEST_ID, rest))) => Received::Response(vec![code(rest)]),
        (4, Some((packet_id, rest))) => Received::Acknowledged(packet_id, code(rest)),
        (6, Some((packet_id, _))) => Received::Released(packet_id),
        (11, Some((UNANSWERED_ID, _))) => Received::Nothing,
        (9 | 11, Some((_, rest))) => {
            let properties = match protocol {
                Protocol::V3 => Some(0),
                Protocol::V5 => variable_integer(rest).map(|(bytes, length)| bytes + length),
            };
            let codes = properties.and_then(|bytes| rest.get(bytes..));
            Received::Response(codes.ok_or_else(malformed)?.to_vec())
        }
        (13, _) => Received::Pong,
        (14, _) => Received::Disconnected(code(body)),
        _ => return Err(malformed()),
    })
}

/// `None` if it has no packet identifier where it should.
fn inbound(protocol: Protocol, first: u8, frame: Frame) -> Option<Inbound> {
    let (length, rest) = frame.bytes.get(frame.header_bytes..)?.split_first_chunk()?;
    let (topic, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    let qos = Qos::from_level(first >> 1 & 3)?;
    let packet_id = match qos {
        Qos::AtMostOnce => None,
        Qos::AtLeastOnce | Qos::ExactlyOnce => Some(u16::from_be_bytes(*rest.first_chunk()?)),
    };
    let is_named = str::from_utf8(topic)
        .is_ok_and(|name| !name.is_empty() && !name.contains(['+', '#', '\0']));
    let message = Message {
        topic: String::from_utf8_lossy(topic).into(),
        qos,
        retain: first & 1 != 0,
        ..Message::default()
    };
    let mut inbound = Inbound {
        packet_id,
        is_duplicate: first & 8 != 0,
        message,
        origin: None,
        defect: None,
    };
    inbound.defect = match frame.oversize {
        Some(bytes) => {
            let reason = format!("a packet of {bytes} bytes is larger than mqtt.packet.max.bytes");
            Some((Cause::TooLarge, reason))
        }
        None if !is_named => Some((Cause::Invalid, "its topic is not a valid name".to_owned())),
        None => inbound
            .read(protocol, frame.bytes)
            .err()
            .map(|error| (Cause::Invalid, format!("malformed packet: {error}"))),
    };
    Some(inbound)
}

impl Inbound {
    fn read(
        &mut self,
        protocol: Protocol,
        mut bytes: BytesMut,
    ) -> Result<(), Box<dyn std::error::Error>> {
        if protocol == Protocol::V3 {
            if let v4::Packet::Publish(publish) = v4::Packet::read(&mut bytes, usize::MAX)? {
                self.message.payload = publish.payload;
            }
        } else if let v5::Packet::Publish(publish) = v5::Packet::read(&mut bytes, None)? {
            self.message.payload = publish.payload;
            let mut properties = publish.properties.unwrap_or_default();
            let origins = properties
                .user_properties
                .extract_if(.., |(name, value)| is_origin(name, value));
            self.origin = origins.last().map(|(_, value)| value);
            let pairs = properties.user_properties.into_iter();
            let kept = MessageProperties {
                payload_is_utf8: properties
                    .payload_format_indicator
                    .map(|format| format == 1),
                expiry_seconds: properties.message_expiry_interval,
                content_type: properties.content_type.map(Into::into),
                response_topic: properties.response_topic.map(Into::into),
                correlation_data: properties.correlation_data,
                user_properties: pairs
                    .map(|(name, value)| (name.into(), value.into()))
                    .collect(),
            };
            self.message.properties = kept.boxed();
        }
        Ok(())
    }
}

//! The MQTT topic of a Sparkplug B message: `[PREFIX]spBv1.0/GROUP/TYPE/NODE[/DEVICE]`.

use kafka_lite::record_batch::Record;

const NODE_TYPES: [&str; 4] = ["NBIRTH", "NDATA", "NCMD", "NDEATH"];
const DEVICE_TYPES: [&str; 4] = ["DBIRTH", "DDATA", "DCMD", "DDEATH"];

/// The parts of a topic whose messages have a Protobuf payload, which `STATE` has not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topic<'a> {
    /// What a bridge has put in front of the namespace; usually empty.
    pub prefix: &'a str,
    /// The group.
    pub group: &'a str,
    /// The message type, such as `DDATA`.
    pub kind: &'a str,
    /// The edge node.
    pub node: &'a str,
    /// The device, for the types that begin with `D`.
    pub device: Option<&'a str>,
}

impl<'a> Topic<'a> {
    /// The record header in which the broker stores a message's MQTT topic.
    pub const HEADER: &'static [u8] = b"mqtt.topic";

    /// `None` for any other topic.
    #[must_use]
    pub fn parse(text: &'a [u8]) -> Option<Self> {
        let (prefix, levels) = str::from_utf8(text).ok()?.split_once("spBv1.0/")?;
        let mut levels = levels.split('/');
        let topic = Self {
            prefix,
            group: levels.next()?,
            kind: levels.next()?,
            node: levels.next()?,
            device: levels.next(),
        };
        let kinds = topic.device.map_or(NODE_TYPES, |_| DEVICE_TYPES);
        (kinds.contains(&topic.kind) && levels.next().is_none()).then_some(topic)
    }

    /// The topic in the record's header `mqtt.topic`, or else in its key.
    #[must_use]
    pub fn of(record: &Record<'a>) -> Option<Self> {
        let mut headers = record.headers;
        let header = headers.find(|header| header.key == Self::HEADER);
        Self::parse(header.map_or(record.key, |header| header.value)?)
    }

    /// Whether the message declares the metrics of its node or device.
    #[must_use]
    pub fn is_birth(&self) -> bool {
        self.kind.ends_with("BIRTH")
    }
}

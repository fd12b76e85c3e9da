//! What is kept of a client between its connections, and its form in `__mqtt_sessions`.
//!
//! Layout            `docs/formats/mqtt-sessions.md`.
//! Invariants        1. what encodes decodes to the same. 2. bytes of a later version are refused.
//! Source            MQTT 5.0 §4.1.

use kafka_lite::record_batch::{BatchBuilder, BuildError};
use kafka_lite::serialize::append_postcard;
use kafka_lite::wall_clock::ExpiryClock;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::filter::is_shared;
use mqtt_wire::message::Qos;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use thiserror::Error;

use crate::limits::SEND_WINDOW_OWN;

/// First byte of every value.
const VERSION: u8 = 1;

/// First byte of the key of a session.
const SESSION: u8 = b'S';

/// First byte of the key of an intent.
const INTENT: u8 = b'I';

/// First byte of the key of a group.
const GROUP: u8 = b'G';

/// First byte of the key of a send window.
const WINDOW: u8 = b'W';

/// First byte of the key of a last will.
const WILL: u8 = b'L';

/// First byte of the key of a bridge's cursor.
const FORWARD: u8 = b'F';

/// First byte of the key of the partitions that were found for a subscriber.
const DISCOVERED: u8 = b'D';

/// First byte of the key of a position of the scan that finds them.
const SCANNED: u8 = b'P';

/// First byte of the key of a session's gaps.
const GAPS: u8 = b'X';

/// A session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// Seconds that it outlives its connection; `u32::MAX` is for ever.
    pub expiry_seconds: u32,
    /// When the last connection ended, ms since 1970; `None` while there is one.
    pub ended_at_ms: Option<i64>,
    /// What the client has subscribed to.
    pub subscriptions: Vec<Subscription>,
    /// Where its messages go on.
    pub cursors: Vec<Cursor>,
    /// Messages that were sent and not acknowledged.
    pub in_flight: Vec<InFlight>,
    /// Filters of which the client may not have all that is retained, each with the first topic
    /// that may be missing. They stand behind the other fields, where versions that do not know
    /// them pass them over.
    #[serde(skip)]
    pub retained: Vec<(String, String)>,
    /// Version of the catalog that the cursors go by: what was made behind it and has no cursor is
    /// read from its beginning. Behind the other fields as well.
    #[serde(skip)]
    pub catalog_version: u64,
    /// Where new subscriptions begin, in the order in which they were made. Behind the other fields
    /// as well.
    #[serde(skip)]
    pub begins: Vec<Begin>,
    /// The state of deliveries with QoS 2. Behind the other fields as well.
    #[serde(skip)]
    pub exact: ExactDeliveries,
    /// The user that it belongs to, if its client logged in. It is the last field of the record.
    #[serde(skip)]
    pub user: Option<String>,
    /// The name with which its client logged in against the password file. No ACL applies to that
    /// name, so it is not the `user`. It is stored in the place of that field.
    #[serde(skip)]
    pub password_user: Option<String>,
}

/// Precedes [`Session::password_user`]. No text has this byte, so no release takes it for a user.
const PASSWORD_USER_MARK: &[u8] = &[0xff];

/// What a session needs beside its messages in flight to deliver exactly once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExactDeliveries {
    /// Identifiers of those messages in flight that have QoS 2.
    pub awaiting_pubrec: Vec<u16>,
    /// Identifiers for which PUBREL is sent until PUBCOMP arrives.
    pub awaiting_pubcomp: Vec<u16>,
    /// Per partition, an offset below which only messages in flight are sent again, even if the
    /// cursor is lower. It is at least the offset after the last delivery with QoS 2.
    pub sent: Vec<Cursor>,
}

/// The part of a session that is stored before each PUBLISH with QoS 2 and each PUBREL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendWindow {
    /// As [`Session::in_flight`].
    pub in_flight: Vec<InFlight>,
    /// As [`Session::exact`].
    pub exact: ExactDeliveries,
}

impl SendWindow {
    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a value.
    ///
    /// # Errors
    /// [`SessionFormatError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, SessionFormatError> {
        decode(bytes)
    }
}

/// One subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The filter.
    pub filter: String,
    /// Granted quality: 0, 1 or 2.
    pub qos: u8,
    /// Own messages are not wanted.
    pub no_local: bool,
    /// The retain flag is kept as published.
    pub retain_as_published: bool,
    /// Identifier of MQTT 5.
    pub identifier: Option<u32>,
}

impl Subscription {
    /// The memory in bytes of a subscription to this filter, in a session.
    #[must_use]
    pub fn size_bytes(filter: &str) -> usize {
        size_of::<Self>() + filter.len()
    }

    /// Granted quality.
    #[must_use]
    pub fn quality(&self) -> Qos {
        Qos::from_level(self.qos).unwrap_or_default()
    }

    /// Whether it is shared with other clients: `$share/GROUP/FILTER`.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        is_shared(&self.filter)
    }
}

/// The first offset of a partition that the client does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The partition.
    pub name: PartitionName,
    /// First offset not delivered and acknowledged.
    pub offset: i64,
}

/// Where new subscriptions begin in a partition whose older messages still waited for earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begin {
    /// The partition.
    pub name: PartitionName,
    /// First offset that is for them.
    pub offset: i64,
    /// How many earlier subscriptions there are: they stand in front.
    pub earlier: usize,
}

/// How many subscriptions, from the first one on, were made before a message was published.
#[must_use]
pub fn subscriptions_before(begins: &[Begin], name: PartitionName, offset: i64) -> usize {
    let mut begins = begins.iter();
    let later = begins.find(|begin| begin.name == name && offset < begin.offset);
    later.map_or(usize::MAX, |begin| begin.earlier)
}

/// A message on its way to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InFlight {
    /// Packet identifier.
    pub packet_id: u16,
    /// Where the message stands.
    pub name: PartitionName,
    /// Its offset.
    pub offset: i64,
}

/// A message with QoS 2 that is about to be appended, or was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// Where it goes.
    pub name: PartitionName,
    /// The record stands at this offset or behind it, or nowhere.
    pub offset: i64,
    /// What stands in its header `mqtt.delivery`.
    pub delivery: [u8; 16],
}

/// A group of clients that share a subscription, of which a session has one member at least.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Where its messages go on.
    pub cursors: Vec<Cursor>,
    /// As that of a [`Session`].
    #[serde(skip)]
    pub catalog_version: u64,
}

/// Key of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionKey {
    /// Of a session.
    Session(String),
    /// Of an intent: client identifier and packet identifier.
    Intent(String, u16),
    /// Of a group: its filter, `$share/GROUP/FILTER`.
    Group(String),
    /// Of a send window: the client identifier.
    Window(String),
    /// Of [`crate::gaps::Gaps`]: the client identifier.
    Gaps(String),
    /// Of a last will: the client identifier.
    Will(String),
    /// Of how far a bridge has forwarded a partition: its name.
    Forward(String, PartitionName),
    /// Of a member of [`crate::routing::Discovery`]: its name.
    Discovered(String),
    /// Of how far a partition is scanned for these members.
    Scanned(PartitionName),
}

/// Why a record cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SessionFormatError {
    /// The key is none of ours.
    #[error("unknown record key")]
    Key,
    /// Written by a later version.
    #[error("unknown format version {0}")]
    Version(u8),
    /// The value does not parse.
    #[error("corrupt record value")]
    Value,
}

impl SessionKey {
    /// The name whose owner keeps it: a client identifier, the filter of a group, or a bridge.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Session(name)
            | Self::Intent(name, _)
            | Self::Group(name)
            | Self::Window(name)
            | Self::Gaps(name)
            | Self::Forward(name, _)
            | Self::Will(name) => name,
            Self::Discovered(_) | Self::Scanned(_) => "",
        }
    }

    /// The bytes of the key.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Session(client_id) => [&[SESSION], client_id.as_bytes()].concat(),
            Self::Intent(client_id, packet_id) => {
                let packet_id = packet_id.to_be_bytes();
                [&[INTENT][..], &packet_id, client_id.as_bytes()].concat()
            }
            Self::Window(client_id) => [&[WINDOW], client_id.as_bytes()].concat(),
            Self::Gaps(client_id) => [&[GAPS], client_id.as_bytes()].concat(),
            Self::Will(client_id) => [&[WILL], client_id.as_bytes()].concat(),
            Self::Forward(bridge, name) => {
                let partition = name.partition.to_be_bytes();
                [
                    &[FORWARD][..],
                    &name.topic_id,
                    &partition,
                    bridge.as_bytes(),
                ]
                .concat()
            }
            Self::Group(filter) => [&[GROUP], filter.as_bytes()].concat(),
            Self::Discovered(name) => [&[DISCOVERED], name.as_bytes()].concat(),
            Self::Scanned(name) => {
                let partition = name.partition.to_be_bytes();
                [&[SCANNED][..], &name.topic_id, &partition].concat()
            }
        }
    }

    /// Reads a key.
    ///
    /// # Errors
    /// [`SessionFormatError::Key`].
    pub fn decode(bytes: &[u8]) -> Result<Self, SessionFormatError> {
        let text = |bytes: &[u8]| {
            let text = std::str::from_utf8(bytes).map_err(|_| SessionFormatError::Key);
            text.map(str::to_owned)
        };
        match bytes {
            [SESSION, client_id @ ..] => Ok(Self::Session(text(client_id)?)),
            [INTENT, high, low, client_id @ ..] => {
                let packet_id = u16::from_be_bytes([*high, *low]);
                Ok(Self::Intent(text(client_id)?, packet_id))
            }
            [WINDOW, client_id @ ..] => Ok(Self::Window(text(client_id)?)),
            [GAPS, client_id @ ..] => Ok(Self::Gaps(text(client_id)?)),
            [WILL, client_id @ ..] => Ok(Self::Will(text(client_id)?)),
            [kind @ (FORWARD | SCANNED), rest @ ..] => {
                let (topic_id, rest) = rest.split_first_chunk().ok_or(SessionFormatError::Key)?;
                let (index, bridge) = rest.split_first_chunk().ok_or(SessionFormatError::Key)?;
                let name = PartitionName {
                    topic_id: *topic_id,
                    partition: i32::from_be_bytes(*index),
                };
                match *kind {
                    SCANNED => Ok(Self::Scanned(name)),
                    _ => Ok(Self::Forward(text(bridge)?, name)),
                }
            }
            [DISCOVERED, name @ ..] => Ok(Self::Discovered(text(name)?)),
            [GROUP, filter @ ..] => Ok(Self::Group(text(filter)?)),
            _ => Err(SessionFormatError::Key),
        }
    }
}

impl Session {
    /// Whether it is over.
    #[must_use]
    pub fn is_expired(&self, clock: impl ExpiryClock) -> bool {
        let Some(ended_at_ms) = self.ended_at_ms else {
            return false;
        };
        let lives_ms = i64::from(self.expiry_seconds).saturating_mul(1000);
        let is_over = clock
            .age_ms(ended_at_ms)
            .is_some_and(|passed| passed >= lives_ms);
        self.expiry_seconds != u32::MAX && is_over
    }

    /// Lets the session end now if it ended before the clock was set, so that its time counts from
    /// here.
    pub fn begin_anew_after_setting(&mut self, clock: impl ExpiryClock) {
        let is_unknown = |ended_at_ms: &i64| clock.age_ms(*ended_at_ms).is_none();
        if self.ended_at_ms.as_ref().is_some_and(is_unknown) {
            self.ended_at_ms = Some(clock.now_ms());
        }
    }

    /// Whether it has subscriptions, or deliveries to complete.
    #[must_use]
    pub fn has_deliveries(&self) -> bool {
        !self.subscriptions.is_empty()
            || !self.in_flight.is_empty()
            || !self.retained.is_empty()
            || self.exact != ExactDeliveries::default()
    }

    /// Replaces the state of its deliveries.
    pub fn set_window(&mut self, window: SendWindow) {
        self.in_flight = window.in_flight;
        self.exact = window.exact;
    }

    /// The places that it takes of the send window that subscribers share.
    #[must_use]
    pub fn shared_window_count(&self) -> usize {
        (self.in_flight.len() + self.exact.awaiting_pubcomp.len()).saturating_sub(SEND_WINDOW_OWN)
    }

    /// Forgets the identifiers of all but the first messages in flight, unless QoS 2 needs them.
    /// The cursors are not above those messages, so they are sent again as new ones.
    pub fn release_shared_window(&mut self) {
        if self.exact.sent.is_empty() && self.exact.awaiting_pubrec.is_empty() {
            self.in_flight.truncate(SEND_WINDOW_OWN);
            self.in_flight.shrink_to_fit();
        }
    }

    /// Bytes of memory that its lists take.
    #[must_use]
    pub fn list_bytes(&self) -> usize {
        let subscriptions = self.subscriptions.iter();
        let filters = subscriptions.map(|one| Subscription::size_bytes(&one.filter));
        let retained = self.retained.iter();
        let retained = retained.map(|one| size_of_val(one) + one.0.len() + one.1.len());
        let places = size_of_val(&self.cursors[..]) + size_of_val(&self.begins[..]);
        filters.chain(retained).sum::<usize>() + places + size_of_val(&self.exact.sent[..])
    }

    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let retained = self.retained.iter().map(|(filter, from)| (filter, from));
        let (filters, topics): (Vec<_>, Vec<_>) = retained.unzip();
        let later = (self.catalog_version, &self.begins, topics);
        let marked = |name: &String| [PASSWORD_USER_MARK, name.as_bytes()].concat();
        let login = self.user.clone().map(String::into_bytes);
        match login.or_else(|| self.password_user.as_ref().map(marked)) {
            Some(login) => encode(&(self, filters, later, &self.exact, login)),
            None => encode(&(self, filters, later, &self.exact)),
        }
    }

    /// Reads a value.
    ///
    /// # Errors
    /// [`SessionFormatError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, SessionFormatError> {
        type Later = (u64, Vec<Begin>, Vec<String>);
        // Earlier versions wrote fewer fields.
        let mut exact = ExactDeliveries::default();
        let (mut session, filters, later) = decode::<(Self, Vec<String>, Later, _)>(bytes)
            .map(|(one, filters, later, last)| {
                exact = last;
                (one, filters, later)
            })
            .or_else(|_| decode(bytes))
            .or_else(|_| decode(bytes).map(|(one, filters)| (one, filters, Later::default())))
            .or_else(|_| decode(bytes).map(|one| (one, Vec::new(), Later::default())))?;
        let (catalog_version, begins, topics) = later;
        let topics = topics.into_iter().chain(std::iter::repeat(String::new()));
        session.retained = filters.into_iter().zip(topics).collect();
        session.catalog_version = catalog_version;
        session.begins = begins;
        session.exact = exact;
        if let Ok((.., login)) =
            decode::<(Self, Vec<String>, Later, ExactDeliveries, Vec<u8>)>(bytes)
        {
            match login.strip_prefix(PASSWORD_USER_MARK) {
                Some(name) => session.password_user = String::from_utf8(name.to_vec()).ok(),
                None => session.user = String::from_utf8(login).ok(),
            }
        }
        Ok(session)
    }
}

impl Group {
    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(&(self, self.catalog_version))
    }

    /// Reads a value.
    ///
    /// # Errors
    /// [`SessionFormatError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, SessionFormatError> {
        // Earlier versions wrote the cursors alone.
        let (group, catalog_version) =
            decode(bytes).or_else(|_| decode(bytes).map(|group| (group, 0)))?;
        Ok(Self {
            catalog_version,
            ..group
        })
    }
}

impl Intent {
    /// Adds the record of an intent to a batch, or with `None` its tombstone.
    ///
    /// # Errors
    /// The batch is too large for the format.
    pub fn append_to(
        builder: &mut BatchBuilder,
        (client_id, packet_id): (&str, u16),
        intent: Option<&Self>,
        now_ms: i64,
    ) -> Result<(), BuildError> {
        let mut key = SmallVec::<u8, 512>::from([INTENT]);
        key.extend(packet_id.to_be_bytes());
        key.extend(client_id.as_bytes());
        let head = SmallVec::<u8, 64>::from([VERSION]);
        let value = intent.map(|intent| append_postcard(head, intent));
        builder.append(now_ms, Some(&key), value.as_deref(), &[])
    }

    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a value.
    ///
    /// # Errors
    /// [`SessionFormatError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, SessionFormatError> {
        decode(bytes)
    }
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64);
    bytes.push(VERSION);
    append_postcard(bytes, value)
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, SessionFormatError> {
    match bytes {
        [VERSION, rest @ ..] => postcard::from_bytes(rest).map_err(|_| SessionFormatError::Value),
        [version, ..] => Err(SessionFormatError::Version(*version)),
        [] => Err(SessionFormatError::Value),
    }
}

#[cfg(test)]
mod tests {
    use mqtt_mapping::partition::PartitionName;

    use super::{
        Begin, Cursor, ExactDeliveries, Group, InFlight, Intent, SendWindow, Session,
        SessionFormatError, SessionKey, Subscription, subscriptions_before,
    };

    const NAME: PartitionName = PartitionName {
        topic_id: [7; 16],
        partition: 3,
    };

    fn session() -> Session {
        Session {
            expiry_seconds: 60,
            ended_at_ms: Some(1_000),
            subscriptions: vec![Subscription {
                filter: "a/+".to_owned(),
                qos: 1,
                no_local: true,
                retain_as_published: false,
                identifier: Some(9),
            }],
            cursors: vec![Cursor {
                name: NAME,
                offset: 77,
            }],
            in_flight: vec![InFlight {
                packet_id: 5,
                name: NAME,
                offset: 78,
            }],
            retained: vec![("a/+".to_owned(), "a/b".to_owned())],
            catalog_version: 300,
            begins: vec![Begin {
                name: NAME,
                offset: 80,
                earlier: 1,
            }],
            exact: ExactDeliveries {
                awaiting_pubrec: vec![5],
                awaiting_pubcomp: vec![4],
                sent: vec![Cursor {
                    name: NAME,
                    offset: 79,
                }],
            },
            user: None,
            password_user: None,
        }
    }

    #[test]
    fn what_is_stored_is_read_again() {
        let intent = Intent {
            name: NAME,
            offset: 4,
            delivery: [1; 16],
        };
        assert_eq!(Session::decode(&session().encode()), Ok(session()));
        let owned = Session {
            user: Some("ada".to_owned()),
            ..session()
        };
        assert_eq!(Session::decode(&owned.encode()).as_ref(), Ok(&owned));
        let protected = Session {
            password_user: Some("ada".to_owned()),
            ..session()
        };
        assert_eq!(
            Session::decode(&protected.encode()).as_ref(),
            Ok(&protected)
        );
        assert_eq!(Intent::decode(&intent.encode()), Ok(intent));
        let group = Group {
            cursors: session().cursors,
            catalog_version: 300,
        };
        assert_eq!(Group::decode(&group.encode()), Ok(group));
        for key in [
            SessionKey::Group("$share/g/a/#".to_owned()),
            SessionKey::Session("c".to_owned()),
            SessionKey::Session(String::new()),
            SessionKey::Window("c".to_owned()),
            SessionKey::Discovered("Sc".to_owned()),
            SessionKey::Gaps("c".to_owned()),
            SessionKey::Scanned(NAME),
            SessionKey::Intent("c".to_owned(), 0x5349),
        ] {
            assert_eq!(SessionKey::decode(&key.encode()), Ok(key));
        }
    }

    #[test]
    fn versions_without_the_last_fields_read_the_others() {
        let mut known = Session {
            retained: Vec::new(),
            catalog_version: 0,
            begins: Vec::new(),
            exact: ExactDeliveries::default(),
            ..session()
        };
        let later = (300_u64, session().begins, ["a/b"].to_vec());
        let without_qos_2 = super::encode(&(session(), ["a/+"].to_vec(), later));
        let expected = Session {
            exact: ExactDeliveries::default(),
            ..session()
        };
        assert_eq!(Session::decode(&without_qos_2), Ok(expected));
        assert_eq!(super::decode(&session().encode()), Ok(known.clone()));
        assert_eq!(
            Session::decode(&super::encode(&session())),
            Ok(known.clone())
        );
        known.retained = vec![("a/+".to_owned(), String::new())];
        let earlier = super::encode(&(session(), ["a/+"].to_vec()));
        assert_eq!(Session::decode(&earlier), Ok(known));
        let group = Group {
            cursors: session().cursors,
            catalog_version: 0,
        };
        assert_eq!(Group::decode(&super::encode(&group)), Ok(group));
    }

    #[test]
    fn a_subscription_begins_behind_what_was_there() {
        let begin = |offset, earlier| Begin {
            name: NAME,
            offset,
            earlier,
        };
        let begins = [begin(80, 1), begin(90, 3)];
        let before = |offset| subscriptions_before(&begins, NAME, offset);
        assert_eq!([79, 80, 89, 90].map(before), [1, 3, 3, usize::MAX]);
        let other = PartitionName {
            partition: 4,
            ..NAME
        };
        assert_eq!(subscriptions_before(&begins, other, 0), usize::MAX);
    }

    #[test]
    fn the_bytes_are_those_of_the_byte_table() {
        let intent = Intent {
            name: PartitionName {
                topic_id: [2; 16],
                partition: -1,
            },
            offset: 64,
            delivery: [3; 16],
        };
        let expected = [&[1][..], &[2; 16], &[1], &[0x80, 1], &[3; 16]].concat();
        assert_eq!(intent.encode(), expected);
        let key = SessionKey::Intent("c".to_owned(), 258);
        assert_eq!(key.encode(), b"I\x01\x02c");
        let key = SessionKey::Group("$share/g/a".to_owned());
        assert_eq!(key.encode(), b"G$share/g/a");
        let group = Group {
            cursors: vec![Cursor {
                name: NAME,
                offset: 64,
            }],
            catalog_version: 5,
        };
        let expected = [&[1, 1][..], &[7; 16], &[6], &[0x80, 1], &[5]].concat();
        assert_eq!(group.encode(), expected);
        assert_eq!(SessionKey::Window("c".to_owned()).encode(), b"Wc");
        let window = SendWindow {
            in_flight: session().in_flight,
            exact: session().exact,
        };
        let exact = [&[1, 5, 1, 4, 1][..], &[7; 16], &[6, 0x9e, 1]].concat();
        let expected = [&[1, 1, 5][..], &[7; 16], &[6, 0x9c, 1], &exact].concat();
        assert_eq!(window.encode(), expected);
        assert!(session().encode().ends_with(&exact));
    }

    #[test]
    fn foreign_bytes_are_refused() {
        let mut bytes = session().encode();
        bytes[0] = 2;
        assert_eq!(Session::decode(&bytes), Err(SessionFormatError::Version(2)));
        assert_eq!(Session::decode(&[]), Err(SessionFormatError::Value));
        assert_eq!(Session::decode(&[1, 0xff]), Err(SessionFormatError::Value));
        for bad in [&b""[..], b"Z", b"I", b"I\x01", b"S\xff"] {
            assert_eq!(
                SessionKey::decode(bad),
                Err(SessionFormatError::Key),
                "{bad:?}"
            );
        }
    }

    #[test]
    fn a_session_ends_its_time_after_its_connection() {
        let mut session = session();
        assert!(!session.is_expired(60_999) && session.is_expired(61_000));
        session.ended_at_ms = None;
        assert!(!session.is_expired(i64::MAX));
        session.ended_at_ms = Some(0);
        session.expiry_seconds = u32::MAX;
        assert!(!session.is_expired(i64::MAX));
        session.expiry_seconds = 0;
        assert!(session.is_expired(0));
    }

    #[test]
    fn a_session_that_ended_before_the_clock_was_set_lives_its_time_from_then_on() {
        let mut session = session();
        session.ended_at_ms = Some(1_000);
        let set_ms = 1_790_000_000_000;
        assert!(!session.is_expired(set_ms));
        session.begin_anew_after_setting(set_ms);
        session.begin_anew_after_setting(set_ms + 59_000);
        assert!(!session.is_expired(set_ms + 59_999) && session.is_expired(set_ms + 60_000));
    }
}

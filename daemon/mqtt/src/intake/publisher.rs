//! A connection, as the messages see it that it has published.

use std::cell::{Cell, OnceCell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use cluster::forward::Sequence;
use daemon_mqtt_storage::base::limits::MQTT_EXACT_TOPICS_BYTES_MAX;
use daemon_mqtt_storage::base::turn::UnderWay;
use daemon_node::cadence::WriteCadence;
use daemon_node::shard::Shard;
use mqtt::inbound::PublishToken;
use mqtt::ordering::{Turn, Turns};
use mqtt::store::Intents;
use mqtt_wire::filter::{matches, split_shared};
use mqtt_wire::packet::Subscribe;
use mqtt_wire::reason::ReasonCode;

/// The unfinished publishes of one connection.
#[derive(Default)]
pub(crate) struct Publishes {
    exact: OnceCell<Box<ExactPublishes>>,
    /// Other publishes whose outcome is not known yet.
    pub(crate) appends: UnderWay,
    /// Keeps its messages from overtaking one that the client has to send again.
    pub(crate) sequence: Sequence,
    /// A full disk has refused one of its messages, which could not be kept.
    pub(crate) must_resend: Cell<bool>,
    /// How long its writes may wait for others on flash.
    pub(crate) cadence: WriteCadence,
}

/// The publishes with QoS 2 of a persistent session.
#[derive(Default)]
pub(crate) struct ExactPublishes {
    /// Their steps that are under way.
    pub(crate) steps: UnderWay,
    /// Orders their appends.
    pub(crate) turns: Turns,
    /// The MQTT topics of these turns, each followed by a line feed. Empty if they are too many.
    topics: RefCell<String>,
    /// Those of its session, from CONNACK to its end.
    pub(crate) intents: RefCell<Intents>,
}

impl Publishes {
    /// Its publishes with QoS 2; allocated at the first call.
    pub(crate) fn exact(&self) -> &ExactPublishes {
        self.exact.get_or_init(Box::default)
    }

    /// The same, if it has had any.
    pub(crate) fn exact_if_any(&self) -> Option<&ExactPublishes> {
        self.exact.get().map(Box::as_ref)
    }

    /// Whether a publish with QoS 2 is not appended yet.
    pub(crate) fn awaits_intent(&self) -> bool {
        self.exact.get().is_some_and(|exact| !exact.turns.is_idle())
    }

    /// A publish with QoS 2 waits for its intent, and takes effect in this turn.
    pub(super) fn take_exact_turn(&self, topic: &str) -> Turn {
        let mut topics = self.exact().topics.borrow_mut();
        let is_first = !self.awaits_intent();
        if is_first || topics.len() > MQTT_EXACT_TOPICS_BYTES_MAX {
            topics.clear();
        }
        if is_first || !topics.is_empty() {
            topics.push_str(topic);
            topics.push('\n');
        }
        self.exact().turns.take()
    }

    /// Whether a subscription that starts now might get such an earlier publish.
    pub(crate) fn may_match_exact(&self, packet: &Subscribe) -> bool {
        if !self.awaits_intent() {
            return false;
        }
        let topics = self.exact().topics.borrow();
        let may_match =
            |filter: &str| topics.is_empty() || topics.lines().any(|topic| matches(filter, topic));
        let mut filters = packet
            .filters
            .iter()
            .flat_map(|request| split_shared(&request.filter));
        filters.any(|(_, filter)| may_match(filter))
    }
}

/// Receives the outcomes of its publishes.
pub(crate) trait PublishingClient {
    fn publishes(&self) -> &Publishes;

    fn client_id(&self) -> Arc<str>;

    fn proven_user(&self, shard: &Shard) -> Option<Arc<str>>;

    fn peer(&self) -> SocketAddr;

    fn is_closed(&self) -> bool;

    /// Whether a message that can never be stored is acknowledged and dropped.
    fn drops_unstorable(&self) -> bool;

    /// Publishes are committed, or refused.
    fn handle_outcome(
        self: Rc<Self>,
        shard: &Rc<Shard>,
        tokens: &mut dyn Iterator<Item = PublishToken>,
        outcome: ReasonCode,
    );

    /// The packet identifier of a QoS 2 publish is free, or that has failed.
    fn handle_released(
        self: Rc<Self>,
        shard: &Rc<Shard>,
        packet_id: u16,
        result: Result<(), ReasonCode>,
    );
}

//! A connection, as the messages see it that it has published.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use mqtt::filter::{matches, split_shared};
use mqtt::inbound::PublishToken;
use mqtt::ordering::{Turn, Turns};
use mqtt::packet::Subscribe;
use mqtt::reason::ReasonCode;
use mqtt::store::Intents;
use node::cadence::WriteCadence;
use node::peers::Sequence;
use node::shard::Shard;

use crate::base::limits::MQTT_EXACT_TOPICS_BYTES_MAX;
use crate::base::turn::UnderWay;

/// The unfinished publishes of one connection.
#[derive(Default)]
pub(crate) struct Publishes {
    /// Steps of publishes with QoS 2 that are under way.
    pub(crate) exact: UnderWay,
    /// Orders the appends of publishes with QoS 2.
    pub(crate) exact_turns: Turns,
    /// The MQTT topics of these turns, each followed by a line feed. Empty if they are too many.
    exact_topics: RefCell<String>,
    /// Those of its session, from CONNACK to its end.
    pub(crate) intents: RefCell<Intents>,
    /// Other publishes whose outcome is not known yet.
    pub(crate) appends: UnderWay,
    /// Keeps its messages from overtaking one that the client has to send again.
    pub(crate) sequence: Sequence,
    /// A full disk has refused one of its messages, which could not be kept.
    pub(crate) must_resend: Cell<bool>,
    /// How long its writes may wait for others on flash.
    pub(crate) cadence: WriteCadence,
}

impl Publishes {
    /// A publish with QoS 2 waits for its intent, and takes effect in this turn.
    pub(super) fn take_exact_turn(&self, topic: &str) -> Turn {
        let mut topics = self.exact_topics.borrow_mut();
        let is_first = self.exact_turns.is_idle();
        if is_first || topics.len() > MQTT_EXACT_TOPICS_BYTES_MAX {
            topics.clear();
        }
        if is_first || !topics.is_empty() {
            topics.push_str(topic);
            topics.push('\n');
        }
        self.exact_turns.take()
    }

    /// Whether a subscription that starts now might get such an earlier publish.
    pub(crate) fn may_match_exact(&self, packet: &Subscribe) -> bool {
        let topics = self.exact_topics.borrow();
        let may_match =
            |filter: &str| topics.is_empty() || topics.lines().any(|topic| matches(filter, topic));
        let mut filters = packet
            .filters
            .iter()
            .flat_map(|request| split_shared(&request.filter));
        !self.exact_turns.is_idle() && filters.any(|(_, filter)| may_match(filter))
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

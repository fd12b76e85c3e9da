//! A connection, as the messages see it that it has published.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use mqtt::inbound::PublishToken;
use mqtt::ordering::Turns;
use mqtt::reason::ReasonCode;
use mqtt::store::Intents;
use node::cadence::WriteCadence;
use node::peers::Sequence;
use node::shard::Shard;

use crate::base::turn::UnderWay;

/// The unfinished publishes of one connection.
#[derive(Default)]
pub(crate) struct Publishes {
    /// Steps of publishes with QoS 2 that are under way.
    pub(crate) exact: UnderWay,
    /// Orders the appends of publishes with QoS 2.
    pub(crate) exact_turns: Turns,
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

//! Which messages of the broker are news, and which of them are retained here.
//!
//! A subscription brings the broker's retained messages, the site's own among them. In MQTT 5 those
//! carry their origin. Without one, a retained message is dropped if the site has the same value or
//! is about to replace it, and in MQTT 3.1.1 if the site has any value of its own.
//!
//! A broker that takes a connection in MQTT 3.1.1 for a bridge also marks new messages as retained.
//! There, the messages of a subscription have ended when a ping returns with none before it.
//! The session's queued messages look the same, so they are taken before it subscribes again.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bridge::echo::origin;
use bridge::inbound::BridgeState;
use bridge::limits::BRIDGE_ECHOES_MAX;
use crc32c::crc32c;
use daemon_config::mqtt_bridge::{BridgeConfig, Protocol};
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_node::shard::Shard;
use mqtt_wire::filter::{matches, overlap};
use mqtt_wire::message::Message;

use super::BridgeTask;
use super::client::Terms;
use super::codec::Inbound;
use crate::append::{self, Outcomes};
use crate::limits::MQTT_BRIDGE_SNAPSHOT_TIME;

/// What one connection knows of the messages that the site has forwarded.
pub(super) struct OwnMessages<'a> {
    bridge: &'a BridgeTask,
    protocol: Protocol,
    /// See [`Terms::is_bridge`].
    is_bridge: bool,
    snapshot: Snapshot,
    /// The `snapshot` is that of the session's queue, and no subscription has been sent yet.
    is_queue_arriving: bool,
    /// In MQTT 5: the session is new, and its subscriptions may bring newer values of the retained
    /// messages that the site is about to resend.
    precedes_resend: bool,
    connected_at: Instant,
    /// When retained messages were last asked for.
    subscribed_at: Option<Instant>,
    /// In MQTT 3.1.1: hashes of the topics whose retained message this connection has replaced.
    replaced: BTreeSet<u32>,
}

/// Whether the retained messages of a subscription are arriving, where that matters.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Snapshot {
    Arriving,
    /// A ping was sent, and none has arrived since.
    Pinged,
    Ended,
}

/// What the retained messages of this site have to decide about a message.
pub(super) enum Check {
    None,
    /// MQTT 3.1.1 clears the retain flag of updates. So a message is retained if the last one was.
    MayBeUpdate,
    /// A subscription in MQTT 3.1.1 has brought it, perhaps not for the first time. It may be any
    /// earlier value of this local topic, if one is forwarded to it.
    MayBeOld(Option<String>),
    /// A broker that is slow to send the messages of a subscription may have brought it. It is
    /// old if it equals the value of its topic, or of this local topic that is forwarded to it.
    MayBeKnown(Option<String>),
    /// It may have been forwarded from this local topic without an origin.
    MayBeOwn(String),
}

impl<'a> OwnMessages<'a> {
    pub(super) fn new(bridge: &'a BridgeTask, terms: &Terms) -> Self {
        if let Some(forward) = &bridge.forward {
            forward
                .echoes()
                .handle_connected(bridge.now_ms(), terms.session_present);
        }
        let is_queue_arriving = terms.is_bridge
            && terms.session_present
            && bridge.core().setup.has_pending_subscription();
        Self {
            bridge,
            protocol: terms.protocol,
            is_bridge: terms.is_bridge,
            snapshot: match is_queue_arriving {
                true => Snapshot::Arriving,
                false => Snapshot::Ended,
            },
            is_queue_arriving,
            precedes_resend: precedes_resend(&bridge.config, terms),
            connected_at: Instant::now(),
            subscribed_at: (!terms.session_present).then(Instant::now),
            replaced: BTreeSet::new(),
        }
    }

    pub(super) fn expect_retained(&mut self) {
        self.subscribed_at = Some(Instant::now());
        self.is_queue_arriving = false;
        if self.is_bridge || self.precedes_resend {
            self.snapshot = Snapshot::Arriving;
        }
    }

    /// Whether requests have to wait for the messages that the session has queued.
    pub(super) fn awaits_queue(&self) -> bool {
        self.is_queue_arriving
            && self.snapshot != Snapshot::Ended
            && self.connected_at.elapsed() < MQTT_BRIDGE_SNAPSHOT_TIME
    }

    /// Whether a resend has to wait for the broker's retained messages.
    pub(super) fn delays_resend(&self) -> bool {
        self.precedes_resend
            && (self.bridge.core().state() == BridgeState::Connecting
                || self.snapshot != Snapshot::Ended && self.has_just_subscribed())
    }

    /// Whether to send a ping now that all messages are acknowledged.
    pub(super) fn poll_snapshot_ping(&mut self) -> bool {
        let is_due = self.snapshot == Snapshot::Arriving
            && (self.has_just_subscribed() || self.awaits_queue());
        if is_due {
            self.snapshot = Snapshot::Pinged;
        }
        is_due
    }

    pub(super) fn handle_received(&mut self, message: &Message) {
        if (message.retain || self.is_queue_arriving) && self.snapshot == Snapshot::Pinged {
            self.snapshot = Snapshot::Arriving;
        }
    }

    pub(super) fn handle_pong(&mut self) {
        if self.snapshot == Snapshot::Pinged {
            self.snapshot = Snapshot::Ended;
            self.replaced.clear();
        }
    }

    fn has_just_subscribed(&self) -> bool {
        (self.subscribed_at).is_some_and(|at| at.elapsed() < MQTT_BRIDGE_SNAPSHOT_TIME)
    }

    /// Whether it is MQTT 3.1.1 as the standard has it, with echoes and cleared retain flags.
    fn is_plain(&self) -> bool {
        self.protocol == Protocol::V3 && !self.is_bridge
    }

    pub(super) fn handle_progress(&self) {
        if let Some(forward) = &self.bridge.forward {
            forward.echoes().handle_progress(self.bridge.now_ms());
        }
    }

    /// A message is forwarded. Returns its origin, if it could come back.
    pub(super) fn handle_sent(&mut self, message: &bridge::Message) -> Option<String> {
        let (bridge, topic) = (self.bridge, &*message.topic);
        if self.protocol == Protocol::V5 {
            let mut filters = bridge.siblings.iter().flat_map(|(_, filters)| filters);
            let may_return = message.is_retained || filters.any(|one| matches(&one.filter, topic));
            return may_return.then(|| origin(&bridge.client_id(), topic, &message.payload));
        }
        if bridge
            .config
            .filters
            .iter()
            .any(|one| matches(&one.filter, topic))
        {
            if self.is_plain() {
                let mut echoes = bridge.forward.as_ref()?.echoes();
                echoes.handle_sent(bridge.now_ms(), topic, &message.payload);
            }
            let may_meet_older = self.is_plain() || self.snapshot != Snapshot::Ended;
            if message.is_retained && may_meet_older && self.replaced.len() < BRIDGE_ECHOES_MAX {
                self.replaced.insert(crc32c(topic.as_bytes()));
            }
        }
        None
    }

    /// Whether it may have been retained before the subscription.
    fn may_be_old(&self, message: &Message) -> bool {
        message.retain && (self.is_plain() || self.has_just_subscribed())
    }

    /// Whether a message is the site's own, or an older value than the site is sending.
    pub(super) fn contains(&self, inbound: &Inbound) -> bool {
        let (bridge, Message { topic, payload, .. }) = (self.bridge, &inbound.message);
        if bridge.config.will_topic.as_deref() == Some(&**topic) {
            return true;
        }
        if let Some(named) = &inbound.origin {
            return bridge
                .link()
                .own_clients
                .iter()
                .any(|one| origin(one, topic, payload) == *named);
        }
        let Some(forward) = bridge
            .forward
            .as_ref()
            .filter(|_| self.local_topic(topic).is_some())
        else {
            return false;
        };
        let core = forward.core();
        let mut waiting = core.waiting().filter(|one| one.topic == *topic);
        if self.may_be_old(&inbound.message) {
            return self.replaced.contains(&crc32c(topic.as_bytes()))
                || waiting.any(|one| one.is_retained);
        }
        // After a crash, the session holds the echoes of messages that are sent again.
        let is_early = self.is_plain() && self.connected_at.elapsed() < MQTT_BRIDGE_SNAPSHOT_TIME;
        forward
            .echoes()
            .take(bridge.now_ms(), topic, payload, inbound.is_duplicate)
            || is_early && waiting.any(|one| one.payload == *payload)
    }

    /// Whether the site is about to replace the broker's retained message of `remote` with that of
    /// `local`. Retaining the broker's would leave each side with the value of the other.
    pub(super) fn replaces(&self, remote: &str, local: &str) -> bool {
        let is_newer = |one: &bridge::Message| one.is_retained && &*one.topic == remote;
        self.local_topic(remote) == Some(local)
            && (self.bridge.forward.as_ref()).is_some_and(|one| one.core().waiting().any(is_newer))
    }

    /// The topic whose messages are forwarded to this one.
    fn local_topic<'t>(&self, remote: &'t str) -> Option<&'t str> {
        let selection = &self.bridge.config.forward.selection;
        let local = remote.strip_prefix(&selection.prefix)?;
        selection
            .filters
            .iter()
            .any(|one| matches(one, local))
            .then_some(local)
    }

    /// One for each message of a batch.
    pub(super) fn checks(&self, messages: &[Message]) -> Vec<Check> {
        let is_v3 = self.protocol == Protocol::V3;
        let check = |message: &Message| {
            if !self.may_be_old(message) {
                return self.is_plain().then_some(Check::MayBeUpdate);
            }
            let remote = self.bridge.config.renaming().remote(&message.topic)?;
            let topic = self.local_topic(&remote).map(str::to_owned);
            Some(if self.is_bridge && self.snapshot == Snapshot::Ended {
                Check::MayBeKnown(topic)
            } else if is_v3 {
                Check::MayBeOld(topic)
            } else {
                Check::MayBeOwn(topic?)
            })
        };
        messages
            .iter()
            .map(|one| check(one).unwrap_or(Check::None))
            .collect()
    }
}

/// Whether the subscriptions of a new session in MQTT 5 may match topics that are forwarded. In
/// MQTT 3.1.1 the site's value wins in any case.
pub(super) fn precedes_resend(config: &BridgeConfig, terms: &Terms) -> bool {
    let selection = &config.forward.selection;
    let is_subscribed = |forwarded: &String| {
        // A prefix that ends within a level makes no filter with a leading wildcard.
        let remote = match selection.prefix.is_empty() || selection.prefix.ends_with('/') {
            true => format!("{}{forwarded}", selection.prefix),
            false => "#".to_owned(),
        };
        let mut filters = config.filters.iter();
        filters.any(|subscription| overlap(&subscription.filter, &remote))
    };
    terms.protocol == Protocol::V5
        && !terms.session_present
        && selection.filters.iter().any(is_subscribed)
}

/// The retained message of a topic, or its desired value.
pub(super) async fn retained_of(shard: &Rc<Shard>, topic: &str) -> Option<Arc<Deliverable>> {
    if let Some(value) = Box::pin(daemon_mqtt_storage::state::desired::current(shard, topic)).await
    {
        return Some(value);
    }
    daemon_mqtt_storage::state::retained::wait_until_loaded(shard).await;
    daemon_mqtt_storage::state::retained::read(
        shard,
        daemon_mqtt_storage::state::retained::list_retained(shard, topic, "", 1)
            .await
            .pop()?,
    )
    .await
}

/// Of a large payload only the size and the beginning are compared.
pub(super) fn has_payload(retained: &Deliverable, payload: &[u8]) -> bool {
    let (head, tail) = (&retained.stored.message.payload, retained.tail());
    payload.starts_with(head) && payload.len() == head.len() + tail.map_or(0, |tail| tail.bytes)
}

/// Appends those messages that are news; the others count as stored.
pub(super) async fn store(
    shard: &Rc<Shard>,
    client_id: &Arc<str>,
    messages: Vec<Message>,
    checks: Vec<Check>,
) -> Outcomes {
    let (mut news, mut are_old) = (Vec::<Message>::new(), Vec::new());
    let is_bridged = |one: &Deliverable| one.stored.client_id.as_ref() == Some(client_id);
    for (mut message, check) in messages.into_iter().zip(checks) {
        let is_any_own_old = matches!(check, Check::MayBeOld(_));
        let is_old = match check {
            Check::None => false,
            Check::MayBeUpdate => {
                message.retain = news
                    .iter()
                    .any(|one| one.retain && one.topic == message.topic)
                    || retained_of(shard, &message.topic)
                        .await
                        .is_some_and(|one| is_bridged(&one));
                false
            }
            Check::MayBeOld(local) | Check::MayBeKnown(local) => {
                let own = match local {
                    Some(topic) => retained_of(shard, &topic).await,
                    None => None,
                };
                let known = retained_of(shard, &message.topic).await;
                // A large one cannot be compared whole.
                let is_known = known
                    .is_some_and(|one| one.tail().is_none() && has_payload(&one, &message.payload));
                own.is_some_and(|one| {
                    !is_bridged(&one) && (is_any_own_old || has_payload(&one, &message.payload))
                }) || is_known && news.iter().all(|one| one.topic != message.topic)
            }
            Check::MayBeOwn(topic) => retained_of(shard, &topic)
                .await
                .is_some_and(|one| !is_bridged(&one) && has_payload(&one, &message.payload)),
        };
        are_old.push(is_old);
        news.extend((!is_old).then_some(message));
    }
    let mut outcomes = append::append_all(shard, client_id, &mut news)
        .await
        .into_iter();
    are_old
        .into_iter()
        .map_while(|is_old| {
            if is_old {
                Some(Ok(()))
            } else {
                outcomes.next()
            }
        })
        .collect()
}

//! Moves the MQTT home, and so its bridges, to a node that reaches a broker which this one
//! cannot. The rule is the mirror's: `mirror_policy::handover`.

use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bridge::inbound::BridgeState;
use bytes::Bytes;
use daemon_mqtt_storage::base::limits::{MQTT_LEADER_POLL_INTERVAL, MQTT_STATUS_TIMEOUT};
use daemon_node::append::Location;
use daemon_node::peers::{self, Call, CallError};
use daemon_node::shard::Shard;
use daemon_node::shard::control::Control;
use daemon_runtime::lock::lock;
use daemon_runtime::task;
use kafka_lite::catalog::MQTT_SESSIONS_TOPIC;
use mirror_policy::handover::{Handover, Step, Uplink};
use mirror_policy::limits::{LINK_CHECK_TIME, LINK_PROOF_TIME};
use mirror_policy::refusal::Streak;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::warn;

use super::BridgeTask;
use super::state::forwarding;
use crate::limits::MQTT_FORWARD_UPLINK_INTERVAL;

/// What a bridge knows of the uplinks of the nodes. Shards use it too.
#[derive(Default)]
pub(super) struct Uplinks {
    handover: Mutex<Handover>,
    /// When the broker last accepted a connection of this node.
    accepted_at: Mutex<Option<Duration>>,
    check_wanted: Notify,
}

/// Asks a node to connect to the broker of a bridge. The response is `None` without that bridge.
#[derive(Serialize, Deserialize)]
struct CheckBroker {
    bridge: String,
}

impl Call for CheckBroker {
    const ID: u16 = 71;
    type Response = Option<bool>;
}

impl BridgeTask {
    /// The broker has accepted a connection.
    pub(super) fn handle_accepted(&self) {
        *lock(&self.uplinks.accepted_at) = Some(self.started.elapsed());
    }

    fn has_uplink(&self) -> bool {
        let is_recent = |at| self.started.elapsed() < at + LINK_PROOF_TIME;
        let is_connected = matches!(
            self.core().state(),
            BridgeState::Running | BridgeState::Paused
        );
        is_connected || lock(&self.uplinks.accepted_at).is_some_and(is_recent)
    }

    /// Connects once whenever a check is wanted, for ever. Checks that keep having the same result
    /// become rarer, since they cost bytes.
    pub(super) async fn check_on_request(self: Arc<Self>) {
        let (mut streak, mut was_accepted) = (Streak::default(), false);
        loop {
            self.uplinks.check_wanted.notified().await;
            if self.has_uplink() {
                continue;
            }
            let (before, is_accepted) = (self.meter.totals(), self.check().await.is_ok());
            if is_accepted {
                self.handle_accepted();
                self.dial_wanted.notify_waiters();
            }
            if std::mem::replace(&mut was_accepted, is_accepted) != is_accepted {
                streak = Streak::default();
            }
            tokio::time::sleep(self.price_since(before, &mut streak)).await;
        }
    }

    /// Watches the uplink while this node is the home.
    pub(super) async fn watch_uplink(self: &Arc<Self>, control: &Control) {
        // An outage of an earlier term does not count.
        lock(&self.uplinks.handover).poll(self.started.elapsed(), false);
        loop {
            tokio::time::sleep(MQTT_FORWARD_UPLINK_INTERVAL).await;
            let is_cut_off = !self.has_uplink();
            let step = lock(&self.uplinks.handover).poll(self.started.elapsed(), is_cut_off);
            if step == Step::Redial {
                self.uplinks.check_wanted.notify_one();
            }
            if step != Step::Wait {
                let bridge = Arc::clone(self);
                let taken = control.ask(self.shard, |shard| take_step(shard, bridge, step));
                // The next step follows in any case.
                let _silent = taken.await;
            }
        }
    }
}

/// Goes to the shard that leads `__mqtt_sessions`, and asks the other nodes or hands over there.
fn take_step(shard: &Rc<Shard>, bridge: Arc<BridgeTask>, step: Step) {
    let catalog = shard.catalog();
    let topic = catalog.topic(MQTT_SESSIONS_TOPIC);
    let Some(place) = topic.and_then(|topic| Location::find(shard, topic, 0)) else {
        return;
    };
    shard.send(place.shard, move |there| {
        let Some(partition) = there.state().partitions().get(place.topic_id, 0) else {
            return;
        };
        let catalog = there.catalog();
        let all = catalog.nodes().keys().copied();
        let nodes = Vec::from_iter(all.filter(|node| partition.can_hand_over_to(*node)));
        if let Step::HandOver(heirs) = step
            && let Some(node) = partition.hand_over_to(&heirs)
        {
            let bridge = &bridge.config.name;
            warn!(%bridge, node, "this node cannot reach the broker; moving the MQTT home");
        }
        for node in nodes {
            if lock(&bridge.uplinks.handover).poll_ask(bridge.started.elapsed(), node) {
                task::spawn(ask(Rc::clone(there), Arc::clone(&bridge), node));
            }
        }
    });
}

/// A node has the uplink only if it also reaches the brokers that are connected here. Otherwise two
/// bridges with their uplinks on different nodes would keep disconnecting all clients. Forwarding
/// ranks above subscribing.
async fn ask(shard: Rc<Shard>, task: Arc<BridgeTask>, node: i32) {
    let mut others = forwarding(&shard).bridges.borrow().clone();
    others.retain(|one| {
        !task.has_uplink() && one.has_uplink() && (one.forward.is_some() || task.forward.is_none())
    });
    let mut uplink = Uplink::Down;
    for bridge in std::iter::once(&task).chain(&others) {
        let (bridge, timeout) = (
            bridge.config.name.clone(),
            LINK_CHECK_TIME + MQTT_STATUS_TIMEOUT,
        );
        let called = peers::call(&shard, node, CheckBroker { bridge }, Bytes::new(), timeout).await;
        uplink = match called {
            Ok((has_uplink, _)) => Uplink::reported(has_uplink),
            Err(CallError::NotSent) if peers::is_up(&shard, node) && others.is_empty() => {
                Uplink::Unknown
            }
            Err(_) => Uplink::Down,
        };
        if !matches!(called, Ok((Some(true), _))) {
            break;
        }
    }
    lock(&task.uplinks.handover).handle_report(task.started.elapsed(), node, uplink);
}

/// Serves the checks that other nodes ask for.
pub(super) fn register(shard: &Shard) {
    peers::serve(shard, |shard, _from, call: CheckBroker, _| async move {
        let bridges = forwarding(&shard).bridges.borrow().clone();
        let Some(bridge) = bridges.iter().find(|one| one.config.name == call.bridge) else {
            return (None, Bytes::new());
        };
        bridge.uplinks.check_wanted.notify_one();
        let deadline = bridge.started.elapsed() + LINK_CHECK_TIME;
        while !bridge.has_uplink() && bridge.started.elapsed() < deadline {
            task::sleep(MQTT_LEADER_POLL_INTERVAL).await;
        }
        (Some(bridge.has_uplink()), Bytes::new())
    });
}

//! The home node: in a cluster, the leader of `__mqtt_sessions` serves all MQTT clients.
//!
//! What it is        loading the state when this node becomes the home, dropping it when it stops
//!                   being that, and appends that name the home's term.
//! What it is not    active on a single node, which always serves.
//! Invariants        1. no client is admitted before every shard has loaded and knows the term.
//!                   2. state is dropped only after the connections of the last term are gone.
//!                   3. a batch that found no leader counts as unknown, like one that may still be
//!                      committed: its connection closes and the client sends it again.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::catalog::{MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC, Topic};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use mqtt::reason::ReasonCode;
use node::append::{Location, append_request, own_request};
use node::controller;
use node::partition::{AppendFault, AppendRequest, AppendResult, Author, Leadership, Partition};
use node::peers::{FencedWriter, Order, Sequence, append_fenced};
use node::route::{Route, route};
use node::shard::Shard;
use node::state::{self, Acks};
use runtime::promise::Promise;
use runtime::task;
use tracing::info;

use super::limits::{MQTT_HOME_RETRY_PAUSE, MQTT_LEADER_POLL_INTERVAL};
use super::rules::Appending;
use super::turn::Turn;
use super::{MqttService, refusals, retained, sessions, shares, wills};

/// What one shard knows of this node's role.
#[derive(Default)]
pub(super) struct Home {
    /// The term of `__mqtt_sessions` whose state is loaded.
    term: Cell<Option<u32>>,
    admits_clients: Cell<bool>,
    /// Orders loading and dropping, on the shard of `__mqtt_sessions`.
    last_change: RefCell<Option<Promise<()>>>,
}

fn home(shard: &Shard) -> &Home {
    &shard.service::<MqttService>().home
}

/// The term in which this node is the home; `None` on a single node too.
pub(super) fn term(shard: &Shard) -> Option<u32> {
    home(shard).term.get()
}

/// Whether this shard's sessions and retained messages are the current ones.
pub(super) fn is_loaded(shard: &Shard) -> bool {
    !shard.is_clustered() || term(shard).is_some()
}

/// Whether this node serves clients and runs the bridges.
pub fn is_here(shard: &Shard) -> bool {
    !shard.is_clustered() || home(shard).admits_clients.get()
}

/// The node that is the home, or is about to be.
pub fn node(shard: &Shard) -> Option<i32> {
    match route(shard, shard.catalog().topic(MQTT_SESSIONS_TOPIC)?, 0) {
        Route::Here(_) => Some(shard.node_id()),
        Route::At(node) => Some(node),
        Route::NoLeader | Route::Absent => None,
    }
}

/// Gives a cluster a home when its first client or bridge needs one.
pub(crate) async fn establish(shard: &Rc<Shard>) {
    if let Err(code) = controller::ensure_internal_topic(shard, MQTT_SESSIONS_TOPIC).await {
        let cause = code.name();
        refusals::NO_HOME.reached(format_args!("creating {MQTT_SESSIONS_TOPIC}: {cause}"));
    }
}

/// The reason for a client whose message or session could not be stored for a cause that is not
/// known. In a cluster it may be stored after all, so the connection closes.
pub(super) fn failure_reason(shard: &Shard, on_single_node: ReasonCode) -> ReasonCode {
    match shard.is_clustered() {
        true => ReasonCode::ServerUnavailable,
        false => on_single_node,
    }
}

/// Finds a partition. In a cluster each access finds the leader anew, so the shard is always 0.
pub(super) fn locate(shard: &Shard, topic: &Topic, index: i32) -> Option<Location> {
    if !shard.is_clustered() {
        return Location::find(shard, topic, index);
    }
    topic.partition(index).map(|_| Location {
        shard: 0,
        topic_id: Uuid(topic.topic_id),
        index,
    })
}

/// Appends clients' messages, on whichever node leads the partition; `then` gets the result.
pub(super) fn append(
    shard: &Rc<Shard>,
    place: Location,
    sequence: &Sequence,
    batch: impl Into<Bytes>,
    then: impl FnOnce(AppendResult) + 'static,
) {
    append_as(shard, place, (Author::MqttClient, sequence), batch, then);
}

/// As [`append`]. A transform on ingest does not see the batches of [`Author::Broker`].
pub(super) fn append_as(
    shard: &Rc<Shard>,
    place: Location,
    (author, sequence): (Author, &Sequence),
    batch: impl Into<Bytes>,
    then: impl FnOnce(AppendResult) + 'static,
) {
    let appending = Appending::new(shard);
    let then = move |result: AppendResult| {
        drop(appending);
        then(result);
    };
    if !shard.is_clustered() {
        return node::append::append(shard, place, author, batch, then);
    }
    forward(
        shard,
        place,
        (author, Order::Sequence(sequence.clone())),
        batch.into(),
        then,
    );
}

/// Appends in a cluster, under the home's fence. The caller holds an [`Appending`].
pub(super) fn forward(
    shard: &Rc<Shard>,
    place: Location,
    (author, order): (Author, Order),
    batch: Bytes,
    then: impl FnOnce(AppendResult) + 'static,
) {
    let then = |result: AppendResult| then(result.map_err(as_unknown_if_retriable));
    let Some(term) = term(shard) else {
        return then(Err(AppendFault::code(ErrorCode::NotLeaderOrFollower)));
    };
    append_fenced(
        shard,
        place,
        FencedWriter {
            term,
            author,
            order,
        },
        batch,
        then,
    );
}

/// Appends to this node's replica of `__mqtt_sessions`, only in the term that is loaded.
pub(super) fn append_sessions(
    shard: &Rc<Shard>,
    place: Option<Location>,
    (batch, urgency): (Vec<u8>, storage::Urgency),
    then: impl FnOnce(AppendResult) + 'static,
) {
    let Some(place) = place.filter(|_| is_loaded(shard)) else {
        return then(Err(AppendFault::code(ErrorCode::NotLeaderOrFollower)));
    };
    let request = AppendRequest {
        term: term(shard),
        urgency,
        ..own_request(shard, Author::Broker, batch)
    };
    append_request(shard, place, request, then);
}

fn as_unknown_if_retriable(fault: AppendFault) -> AppendFault {
    if !fault.is_unknown && fault.error != ErrorCode::NotLeaderOrFollower {
        return fault;
    }
    let cause = fault.message.unwrap_or_else(|| fault.error.name().into());
    AppendFault {
        is_unknown: true,
        ..AppendFault::with_message(ErrorCode::RequestTimedOut, cause)
    }
}

/// This shard leads `__mqtt_sessions`: loads everything, then admits clients.
pub(super) fn take_over(shard: &Rc<Shard>, partition: &Rc<Partition>, leadership: Leadership) {
    let mut turn = Turn::behind(&home(shard).last_change);
    let (shard, partition) = (Rc::clone(shard), Rc::clone(partition));
    task::spawn(async move {
        turn.come().await;
        let (term, leads) = (leadership.term, || {
            partition.leadership() == Some(leadership)
        });
        while leads()
            && let Err(cause) = load(&shard, &partition, leadership).await
        {
            if leads() {
                refusals::NO_HOME.reached(cause);
            }
            task::sleep(MQTT_HOME_RETRY_PAUSE).await;
        }
        for admits_clients in [false, true] {
            for id in 0..shard.shard_count() {
                if !leads() {
                    return;
                }
                let told = shard.call(id, move |there| {
                    home(there).term.set(Some(term));
                    home(there).admits_clients.set(admits_clients);
                    there.service::<MqttService>().rules.changed.notify();
                    if admits_clients {
                        wills::begin_grace(there);
                    }
                });
                told.await;
            }
        }
        info!(term, "this node is the MQTT home");
    });
}

async fn load(
    shard: &Rc<Shard>,
    partition: &Partition,
    leadership: Leadership,
) -> Result<(), String> {
    let term = leadership.term;
    let of_controller = |code: ErrorCode| format!("reading the catalog: {}", code.name());
    // Sessions name topics, and a missing one counts as deleted.
    controller::catch_up(shard).await.map_err(of_controller)?;
    let created = controller::ensure_internal_topic(shard, MQTT_RETAINED_TOPIC).await;
    created.map_err(|code| format!("creating {MQTT_RETAINED_TOPIC}: {}", code.name()))?;
    unload(shard).await;
    let retained = shard.call_async(0, move |zero| retained::load_as_home(zero, term));
    let log = state::open(shard, partition, leadership, Acks::All);
    let has_sessions = sessions::load(Rc::clone(shard), log).await;
    match (has_sessions, retained.await) {
        (true, true) => Ok(()),
        (false, _) => Err(format!("failed to read {MQTT_SESSIONS_TOPIC}")),
        (_, false) => Err(format!("failed to read {MQTT_RETAINED_TOPIC}")),
    }
}

/// This shard no longer leads `__mqtt_sessions`: closes all connections and frees the state.
pub(super) fn resign(shard: &Rc<Shard>) {
    if term(shard).is_some() {
        info!("this node is no longer the MQTT home; its clients have to reconnect");
    }
    shard.service::<MqttService>().sessions.log.take();
    for id in 0..shard.shard_count() {
        shard.send(id, |there| {
            home(there).term.set(None);
            home(there).admits_clients.set(false);
            there.service::<MqttService>().rules.changed.notify();
            wills::resign(there);
            for connection in there.service::<MqttService>().connections() {
                connection.give_up(there);
            }
        });
    }
    let mut turn = Turn::behind(&home(shard).last_change);
    let shard = Rc::clone(shard);
    task::spawn(async move {
        turn.come().await;
        unload(&shard).await;
    });
}

async fn unload(shard: &Rc<Shard>) {
    for id in 0..shard.shard_count() {
        let drained = shard.call_async(id, |there| async move {
            while !there.service::<MqttService>().is_empty() {
                task::sleep(MQTT_LEADER_POLL_INTERVAL).await;
            }
        });
        drained.await;
    }
    for id in 0..shard.shard_count() {
        let unloaded = shard.call(id, |there| {
            sessions::unload(there);
            shares::unload(there);
            retained::unload(there);
        });
        unloaded.await;
    }
}

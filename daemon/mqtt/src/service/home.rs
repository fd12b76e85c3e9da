//! The home node: in a cluster, the leader of `__mqtt_sessions` serves all MQTT clients.
//!
//! What it is        the steps of [`mqtt::ordering::home`] on shards, and appends that name the
//!                   home's term.
//! What it is not    active on a single node, which always serves.
//! Invariant         a batch that found no leader counts as unknown, like one that may still be
//!                   committed: its connection closes and the client sends it again.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::catalog::{MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC, Topic};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use mqtt::ordering::home::{Role, Shards, Tenure};
use mqtt::ordering::{self, Turns};
use mqtt::reason::ReasonCode;
use node::append::{Location, append_request, own_request};
use node::controller;
use node::partition::{AppendFault, AppendRequest, AppendResult, Author, Leadership, Partition};
use node::peers::{FencedWriter, OnAccepted, Order, append_fenced};
use node::route::{Route, route};
use node::shard::Shard;
use node::state::{self, Acks};
use runtime::task;
use storage::Urgency;
use tracing::{info, warn};

use crate::MqttService;
use crate::base::limits::{MQTT_HAND_OVER_WAIT, MQTT_HOME_RETRY_PAUSE, MQTT_LEADER_POLL_INTERVAL};
use crate::base::refusals;
use crate::client::wills;
use crate::routing::shares;
use crate::state::host::ShardHost;
use crate::state::{retained, sessions};

/// What one shard knows of this node's role.
#[derive(Default)]
pub(crate) struct Home {
    role: Cell<Role>,
    /// Orders loading and dropping, on the shard of `__mqtt_sessions`.
    changes: Turns,
}

fn home(shard: &Shard) -> &Home {
    &shard.service::<MqttService>().home
}

pub(crate) fn role(shard: &Shard) -> Role {
    match shard.is_clustered() {
        true => home(shard).role.get(),
        false => Role::Single,
    }
}

/// The term in which this node is the home; `None` on a single node too.
pub fn term(shard: &Shard) -> Option<u32> {
    role(shard).term()
}

/// Whether this shard's sessions and retained messages are the current ones.
pub fn is_loaded(shard: &Shard) -> bool {
    role(shard).is_loaded()
}

/// Whether this node serves clients and runs the bridges.
pub fn is_here(shard: &Shard) -> bool {
    role(shard).admits_clients()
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
pub async fn establish(shard: &Rc<Shard>) {
    if let Err(code) = controller::ensure_internal_topic(shard, MQTT_SESSIONS_TOPIC).await {
        let cause = code.name();
        refusals::NO_HOME.reached(format_args!("creating {MQTT_SESSIONS_TOPIC}: {cause}"));
    }
}

/// See [`Role::failure_reason`].
pub(crate) fn failure_reason(shard: &Shard, on_single_node: ReasonCode) -> ReasonCode {
    role(shard).failure_reason(on_single_node)
}

/// Finds a partition. In a cluster each access finds the leader anew, so the shard is always 0.
pub(crate) fn locate(shard: &Shard, topic: &Topic, index: i32) -> Option<Location> {
    if !shard.is_clustered() {
        return Location::find(shard, topic, index);
    }
    topic.partition(index).map(|_| Location {
        shard: 0,
        topic_id: Uuid(topic.topic_id),
        index,
    })
}

/// Appends in a cluster, under the home's fence.
pub(crate) fn forward(
    shard: &Rc<Shard>,
    place: Location,
    (author, order, on_accepted): (Author, Order, Option<OnAccepted>),
    batch: Bytes,
    urgency: Urgency,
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
            on_accepted,
        },
        batch,
        urgency,
        then,
    );
}

/// Appends to this node's replica of `__mqtt_sessions`, only in the term that is loaded.
pub(crate) fn append_sessions(
    shard: &Rc<Shard>,
    place: Option<Location>,
    (batch, urgency): (Vec<u8>, Urgency),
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
pub(crate) fn take_over(shard: &Rc<Shard>, partition: &Rc<Partition>, leadership: Leadership) {
    let turn = home(shard).changes.take();
    let tenure = SessionsLeader {
        shard: Rc::clone(shard),
        partition: Rc::clone(partition),
        leadership,
    };
    task::spawn(async move {
        if ordering::home::take_over(&ShardHost::new(&tenure.shard), &tenure, turn).await {
            info!(term = leadership.term, "this node is the MQTT home");
        }
    });
}

/// This shard no longer leads `__mqtt_sessions`: closes all connections and frees the state.
pub(crate) fn resign(shard: &Rc<Shard>) {
    if term(shard).is_some() {
        info!("this node is no longer the MQTT home; its clients have to reconnect");
    }
    shard.service::<MqttService>().sessions.log.take();
    let turn = home(shard).changes.take();
    task::spawn(ordering::home::resign(ShardHost::new(shard), turn));
}

/// The node is about to stop. If it is the home of a cluster, this shard disconnects its clients and
/// stores their sessions, which it could not do after the leadership has moved.
pub async fn prepare_hand_over(shard: Rc<Shard>) {
    let Role::Serving(term) = role(&shard) else {
        return;
    };
    home(&shard).role.set(Role::Loaded(term));
    shard.service::<MqttService>().begin_stop(&shard);
    let host = ShardHost::new(&shard);
    if task::timeout(MQTT_HAND_OVER_WAIT, host.drained(shard.id()))
        .await
        .is_err()
    {
        warn!("timeout while storing the MQTT sessions; clients may get their last messages again");
    }
}

struct SessionsLeader {
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    leadership: Leadership,
}

impl Tenure for SessionsLeader {
    fn term(&self) -> u32 {
        self.leadership.term
    }

    fn lasts(&self) -> bool {
        self.partition.leadership() == Some(self.leadership)
    }

    async fn catch_up(&self) -> Result<(), String> {
        let caught_up = controller::catch_up(&self.shard).await;
        caught_up.map_err(|code| format!("reading the catalog: {}", code.name()))?;
        let created = controller::ensure_internal_topic(&self.shard, MQTT_RETAINED_TOPIC).await;
        created.map_err(|code| format!("creating {MQTT_RETAINED_TOPIC}: {}", code.name()))?;
        Ok(())
    }

    async fn load(&self) -> Result<(), String> {
        let (shard, term) = (&self.shard, self.term());
        let retained = shard.call_async(0, move |zero| retained::load_as_home(zero, term));
        let log = state::open(shard, &self.partition, self.leadership, Acks::All);
        let has_sessions = sessions::load(Rc::clone(shard), log).await;
        match (has_sessions, retained.await) {
            (true, true) => Ok(()),
            (false, _) => Err(format!("failed to read {MQTT_SESSIONS_TOPIC}")),
            (_, false) => Err(format!("failed to read {MQTT_RETAINED_TOPIC}")),
        }
    }

    async fn pause(&self, cause: String) {
        if self.lasts() {
            refusals::NO_HOME.reached(cause);
        }
        task::sleep(MQTT_HOME_RETRY_PAUSE).await;
    }
}

impl Shards for ShardHost {
    fn count(&self) -> u16 {
        self.0.shard_count()
    }

    fn set_role(&self, shard: u16, role: Role) -> impl Future<Output = ()> {
        self.0.call(shard, move |there| {
            let service = there.service::<MqttService>();
            service.home.role.set(role);
            service.rules.changed.notify();
            if role.admits_clients() {
                wills::begin_grace(there);
            } else if role == Role::Away {
                wills::resign(there);
                for connection in service.connections() {
                    connection.give_up(there);
                }
            }
        })
    }

    async fn drained(&self, shard: u16) {
        let drained = self.0.call_async(shard, |there| async move {
            while !there.service::<MqttService>().is_empty() {
                task::sleep(MQTT_LEADER_POLL_INTERVAL).await;
            }
        });
        drained.await;
    }

    async fn unload(&self, shard: u16) {
        let unloaded = self.0.call(shard, |there| {
            sessions::unload(there);
            shares::unload(there);
            retained::unload(there);
        });
        unloaded.await;
    }
}

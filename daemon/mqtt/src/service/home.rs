//! The home node: in a cluster, the leader of `__mqtt_sessions` serves all MQTT clients.
//!
//! These are the steps of [`mqtt::ordering::home`] on shards. A single node always serves.

use std::rc::Rc;

use cluster::Leadership;
use daemon_mqtt_storage::base::limits::{
    MQTT_HAND_OVER_WAIT, MQTT_HOME_RETRY_PAUSE, MQTT_LEADER_POLL_INTERVAL,
};
use daemon_mqtt_storage::base::role::term;
use daemon_mqtt_storage::base::{BaseState, refusals, role};
use daemon_mqtt_storage::log::LogState;
use daemon_mqtt_storage::state::{StoredState, retained, sessions};
use daemon_node::controller;
use daemon_node::partition::Partition;
use daemon_node::route::{Route, route};
use daemon_node::shard::Shard;
use daemon_node::state::{self, Acks};
use daemon_runtime::task;
use kafka_lite::catalog::{MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC};
use mqtt::ordering::home::{Role, Shards, Tenure};
use mqtt::ordering::{self};
use tracing::{info, warn};

use crate::client::{ClientState, wills};
use crate::service::{MqttService, events};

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

/// This shard leads `__mqtt_sessions`: loads everything, then admits clients.
pub(crate) fn take_over(shard: &Rc<Shard>, partition: &Rc<Partition>, leadership: Leadership) {
    let turn = shard.service::<MqttService>().home_changes.take();
    let tenure = SessionsLeader {
        shard: Rc::clone(shard),
        partition: Rc::clone(partition),
        leadership,
    };
    task::spawn(async move {
        if ordering::home::take_over(&NodeShards(Rc::clone(&tenure.shard)), &tenure, turn).await {
            info!(term = leadership.term, "this node is the MQTT home");
        }
    });
}

/// This shard no longer leads `__mqtt_sessions`: closes all connections and frees the state.
pub(crate) fn resign(shard: &Rc<Shard>) {
    if term(shard).is_some() {
        info!("this node is no longer the MQTT home; its clients have to reconnect");
    }
    StoredState::of(shard).sessions.log.take();
    let turn = shard.service::<MqttService>().home_changes.take();
    task::spawn(ordering::home::resign(NodeShards(Rc::clone(shard)), turn));
}

/// The node is about to stop. If it is the home of a cluster, this shard disconnects its clients
/// and stores their sessions, which it could not do after the leadership has moved.
pub async fn prepare_hand_over(shard: Rc<Shard>) {
    let Role::Serving(term) = role::current(&shard) else {
        return;
    };
    BaseState::of(&shard).role.set(Role::Loaded(term));
    shard.service::<MqttService>().begin_stop(&shard);
    let shards = NodeShards(Rc::clone(&shard));
    if task::timeout(MQTT_HAND_OVER_WAIT, shards.drained(shard.id()))
        .await
        .is_err()
    {
        warn!("timeout while storing the MQTT sessions; clients may get their last messages again");
    }
    events::flush(&shard).await;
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

struct NodeShards(Rc<Shard>);

impl Shards for NodeShards {
    fn count(&self) -> u16 {
        self.0.shard_count()
    }

    fn set_role(&self, shard: u16, role: Role) -> impl Future<Output = ()> {
        self.0.call(shard, move |there| {
            BaseState::of(there).role.set(role);
            LogState::of(there).rules.changed.notify();
            if role.admits_clients() {
                wills::begin_grace(there);
            } else if role == Role::Away {
                wills::resign(there);
                for connection in ClientState::of(there).connections() {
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
            retained::unload(there);
        });
        unloaded.await;
    }
}

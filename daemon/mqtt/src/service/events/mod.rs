//! Connection events: the tasks around [`mqtt_activity::events`].
//!
//! Every shard reports its connections to shard 0, whose [`writer`] stores them while this node is
//! the home. No connection waits for that.
//!
//! A *generation* lasts while the topic and the home stay the same. It begins with an empty queue
//! and a report of each open connection, so it does not depend on what came before. Its
//! records carry a random *run*, by which the centre tells them from all earlier ones.

mod load;
mod writer;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use daemon_mqtt_storage::base::role;
use daemon_mqtt_storage::log::LogState;
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use health::flows::{Cause, Flow, Kind, Refusal};
use mqtt_activity::events::{Change, Connection, Event, EventQueue};
use mqtt_wire::reason::ReasonCode;
use storage_segments::disk::Clock as _;
use tracing::warn;

use self::writer::Writer;
use crate::client::ClientState;
use crate::client::connection::MqttConnection;
use crate::service::MqttService;

/// The shard that has the queue.
const SHARD: ShardId = 0;

/// Time in which the last events have to be stored, at a stop or a change of the topic.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(1500);

/// A failure that lasts this long is more than the election of a leader, and draws a warning.
const FAILURE_WARNING_DELAY: Duration = Duration::from_secs(15);

/// The password file puts no limit on the length of a user name.
const USER_CHARACTERS_MAX: usize = 256;

/// One shard's part. All but the generation is used on [`SHARD`] only.
#[derive(Default)]
pub(crate) struct EventState {
    /// `None` while events are off.
    generation: Cell<Option<u64>>,
    is_started: Cell<bool>,
    queue: RefCell<EventQueue>,
    /// Events are appended and committed without a delay.
    is_flushing: Cell<bool>,
    /// The queue or `is_flushing` has changed.
    changed: Notify,
    stored_count: Cell<u64>,
    omitted_count: Cell<u64>,
    /// Since when events cannot be stored, and the last cause.
    failure: RefCell<Option<(Duration, String)>>,
}

impl EventState {
    /// The first generation needs no announcement, so it has the first clients too.
    pub(crate) fn new(shard: &Shard) -> Self {
        Self {
            generation: Cell::new(configured_topic(shard).map(|_| 0)),
            ..Self::default()
        }
    }

    fn count_omitted(&self, count: usize) {
        self.omitted_count.update(|total| total + count as u64);
    }
}

fn state(shard: &Shard) -> &EventState {
    &shard.service::<MqttService>().events
}

fn configured_topic(shard: &Shard) -> Option<String> {
    shard.settings().mqtt_events_topic.clone()
}

/// Starts the writer, unless it runs.
pub(crate) fn start(shard: &Rc<Shard>) {
    if shard.id() == SHARD && !state(shard).is_started.replace(true) {
        task::spawn(run(Rc::clone(shard)));
    }
}

async fn run(shard: Rc<Shard>) {
    let state = state(&shard);
    let mut writer = Writer::new(&shard);
    for generation in 0.. {
        let topic = configured_topic(&shard);
        announce(&shard, topic.as_ref().map(|_| generation)).await;
        let is_replaced = || configured_topic(&shard) != topic;
        let replaced = async {
            LogState::of(&shard).rules.changed.until(is_replaced).await;
            flush_queue(&shard).await;
        };
        match &topic {
            None => replaced.await,
            Some(topic) => task::select! {
                () = replaced => {}
                () = task::boxed(writer.serve(topic)) => {}
            },
        }
        state.generation.set(None);
        shard.events_run.set(None);
        state.queue.take();
        state.is_flushing.set(false);
        state.failure.take();
        state.changed.notify();
        if is_replaced() {
            state.stored_count.set(0);
            state.omitted_count.set(0);
        }
    }
}

/// Has all shards report to this generation, and returns when their open connections are queued.
async fn announce(shard: &Rc<Shard>, generation: Option<u64>) {
    // This shard is the first, because it drops the reports of any other generation.
    for target in 0..shard.shard_count() {
        let announced = shard.call(target, move |there| {
            if state(there).generation.replace(generation) == generation {
                return;
            }
            for connection in ClientState::of(there).connections() {
                if !connection.is_closed() {
                    send(there, &connection, Change::Ongoing);
                }
            }
        });
        announced.await;
    }
    if generation.is_some() {
        for target in 0..shard.shard_count() {
            let passed = shard.call_async(target, |there| async move { pass_owners(&there).await });
            passed.await;
        }
        pass_owners(shard).await;
    }
}

/// Returns when all shards have received what this one has sent them, and the reverse.
async fn pass_owners(shard: &Rc<Shard>) {
    for owner in 0..shard.shard_count() {
        shard.call(owner, |_| ()).await;
    }
}

/// A client has been accepted or, with a reason, has left.
pub(crate) fn report(shard: &Rc<Shard>, connection: &MqttConnection, reason: Option<ReasonCode>) {
    let change = reason.map_or(Change::Connected, Change::Disconnected);
    send(shard, connection, change);
}

/// The report goes through the owner of the client id. So the end of a connection arrives before
/// the start of its successor, which that owner admits only afterwards.
fn send(shard: &Rc<Shard>, connection: &MqttConnection, change: Change) {
    let generation = state(shard).generation.get();
    let client_id = connection.client_id();
    // A connection gets its client id when it is accepted.
    if generation.is_none() || client_id.is_empty() {
        return;
    }
    let shortened = |user: &str| String::from_iter(user.chars().take(USER_CHARACTERS_MAX));
    let connection = Arc::new(Connection {
        user: connection.proven_user(shard).as_deref().map(shortened),
        address: connection.peer().to_string(),
        listener: connection.session.listener.config.name.clone(),
    });
    shard.send(owner_of(shard, &client_id), move |owner| {
        owner.send(SHARD, move |there| {
            let event = Event {
                client_id,
                connection,
                change,
                time: there.clock().now(),
            };
            receive(state(there), generation, event);
        });
    });
}

fn receive(state: &EventState, generation: Option<u64>, event: Event) {
    if state.generation.get() == generation {
        state.count_omitted(state.queue.borrow_mut().push(event));
        state.changed.notify();
    }
}

/// Before a stop or a handover: stores the events of this shard's connections. Every shard calls
/// it, because the topic's partition has to stay open until then.
pub async fn flush(shard: &Rc<Shard>) {
    if state(shard).generation.get().is_some() {
        pass_owners(shard).await;
        let flushed = shard.call_async(SHARD, |there| async move {
            pass_owners(&there).await;
            flush_queue(&there).await;
        });
        flushed.await;
    }
}

async fn flush_queue(shard: &Rc<Shard>) {
    let state = state(shard);
    state.is_flushing.set(true);
    state.changed.notify();
    let is_done = || !role::is_loaded(shard) || state.queue.borrow().count() == 0;
    let flushed = task::timeout(FLUSH_TIMEOUT, state.changed.until(is_done));
    if flushed.await.is_err() {
        let events = state.queue.borrow().count();
        warn!(events, "failed to store the last connection events");
    }
}

/// Adds the flow of the events, if they are on.
pub(crate) fn report_flow(shard: &Shard, flows: &mut Vec<Flow>) {
    let Some(topic) = configured_topic(shard).filter(|_| shard.id() == SHARD) else {
        return;
    };
    let state = state(shard);
    let mut flow = Flow::new(Kind::Events, "", "", &format!("connections -> {topic}"));
    flow.passed = state.stored_count.get();
    flow.add_waiting(state.queue.borrow().count() as u64);
    flow.add_missed(Cause::Storm, state.omitted_count.get());
    if let Some((since, cause)) = &*state.failure.borrow() {
        let delay = FAILURE_WARNING_DELAY / shard.config().timeout_divisor();
        flow.delay = Some(cause.clone());
        let is_lasting = shard.clock().now() >= *since + delay;
        flow.refusal = is_lasting.then(|| Refusal::of_events(&topic, cause));
    }
    flow.targets.push(topic);
    flows.push(flow);
}

//! QoS 2 publishes of persistent sessions: the tasks and appends of [`mqtt::ordering::exact`].
//!
//! Each publish and each release runs on a [`Worker`], a task that then waits for the next one.
//! Intents and messages join the shard's shared batches. So no step allocates for a message.

mod intents;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use backpressure::memory_budget::Reservation;
use daemon_mqtt_storage::base::limits::MQTT_IDLE_WORKERS_MAX;
use daemon_mqtt_storage::base::partitions::{PartitionRef, name_of};
use daemon_mqtt_storage::base::stall;
use daemon_mqtt_storage::log::offsets;
use daemon_mqtt_storage::log::rules::Appending;
use daemon_mqtt_storage::state::host::ShardHost;
use daemon_mqtt_storage::state::retained::Retaining;
use daemon_node::shard::Shard;
use daemon_node_base::append::AppendResult;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use health::writers::{WriterKind, WriterName};
use mqtt::inbound::PublishToken;
use mqtt::ordering::exact::{self, Publisher};
use mqtt::ordering::{Appended, Publication, Turn};
use mqtt::session::Intent;
use mqtt::store::{Intents, Outcome};
use mqtt_mapping::mapping::Target;
use mqtt_mapping::packed::PackedMessage;
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::RecordParts;
use mqtt_wire::reason::ReasonCode;
use storage_journal::flush::Urgency;
use tracing::warn;

pub(crate) use self::intents::run;
use crate::intake::IntakeState;
use crate::intake::batcher::Member;
use crate::intake::faults::outcome_of;
use crate::intake::publisher::PublishingClient;

/// What the QoS 2 publishes of one shard share.
#[derive(Default)]
pub(crate) struct ExactState {
    idle: RefCell<Vec<Rc<Worker>>>,
    started_count: Cell<u64>,
    ended_count: Cell<u64>,
    intents: intents::IntentWriter,
}

/// A message that can be appended once it has an intent.
pub(crate) struct Ready {
    pub(crate) place: PartitionRef,
    pub(crate) message: PackedMessage,
    pub(crate) is_tombstone: bool,
    pub(crate) retained: Option<Retaining>,
}

/// The inputs of a task. It waits for one of them at a time.
#[derive(Default)]
pub(crate) struct Worker {
    job: RefCell<Option<Job>>,
    urgency: Cell<Urgency>,
    target: RefCell<Target>,
    /// Whether its intent or tombstone is committed.
    is_written: Cell<Option<bool>>,
    /// The result of its message's batch, if that was sent: its first offset, or its fate.
    appended: Cell<Option<Result<i64, Outcome>>>,
    /// Follows that, when the message is retained too.
    outcome: Cell<Option<ReasonCode>>,
    changed: Notify,
}

struct Job {
    connection: Rc<dyn PublishingClient>,
    packet_id: u16,
    /// `None` for a release.
    publish: Option<Publish>,
}

struct Publish {
    token: PublishToken,
    turn: Turn,
    ready: Ready,
    held: (Appending, Reservation),
}

/// A connection during one publish or release.
struct Client<'a> {
    shard: &'a Rc<Shard>,
    connection: &'a Rc<dyn PublishingClient>,
    worker: &'a Rc<Worker>,
}

struct ExactMessage<'a> {
    client: &'a Client<'a>,
    place: PartitionRef,
    ready: &'a mut Option<Ready>,
}

fn state(shard: &Shard) -> &ExactState {
    &IntakeState::of(shard).exact
}

/// The number of jobs that have ended; `None` if all have.
pub(crate) fn progress(shard: &Shard) -> Option<u64> {
    let ended_count = state(shard).ended_count.get();
    (ended_count < state(shard).started_count.get()).then_some(ended_count)
}

/// Appends the message exactly once; the connection gets the outcome.
pub(crate) fn start(
    shard: &Rc<Shard>,
    connection: Rc<dyn PublishingClient>,
    (token, packet_id): (PublishToken, u16),
    (ready, target): (Ready, &Target),
    memory: Reservation,
) {
    let (held, turn) = (
        (Appending::new(shard), memory),
        connection
            .publishes()
            .take_exact_turn(ready.message.view().topic),
    );
    let address = connection.peer().ip();
    let name = || {
        WriterName::of_client(
            WriterKind::MqttExactlyOnce,
            &connection.client_id(),
            address,
        )
    };
    let urgency = connection
        .publishes()
        .cadence
        .begin(shard, address, 1, &name);
    let publish = Some(Publish {
        token,
        turn,
        ready,
        held,
    });
    let worker = submit(
        shard,
        urgency,
        Job {
            connection,
            packet_id,
            publish,
        },
    );
    worker.target.borrow_mut().copy_from(target);
}

/// Frees a packet identifier; the connection sends PUBCOMP, or closes.
pub(crate) fn release(shard: &Rc<Shard>, connection: Rc<dyn PublishingClient>, packet_id: u16) {
    let urgency = connection.publishes().cadence.step();
    let job = Job {
        connection,
        packet_id,
        publish: None,
    };
    submit(shard, urgency, job);
}

/// The job starts after the present task.
fn submit(shard: &Rc<Shard>, urgency: Urgency, job: Job) -> Rc<Worker> {
    job.connection.publishes().exact().steps.begin();
    state(shard).started_count.update(|count| count + 1);
    stall::handle_writing(shard);
    let worker = state(shard).idle.borrow_mut().pop().unwrap_or_else(|| {
        let worker = Rc::default();
        task::spawn(work(ShardHost::new(shard), Rc::clone(&worker)));
        worker
    });
    worker.urgency.set(urgency);
    worker.job.replace(Some(job));
    worker.changed.notify();
    worker
}

async fn work(host: ShardHost, worker: Rc<Worker>) {
    let (shard, worker) = (&host.0, &worker);
    loop {
        worker.changed.until(|| worker.job.borrow().is_some()).await;
        let Some(Job {
            connection,
            packet_id,
            publish,
        }) = worker.job.take()
        else {
            continue;
        };
        let client = &Client {
            shard,
            connection: &connection,
            worker,
        };
        if let Some(Publish {
            token,
            turn,
            ready,
            held,
        }) = publish
        {
            let (place, mut ready) = (ready.place, Some(ready));
            let message = ExactMessage {
                client,
                place,
                ready: &mut ready,
            };
            let outcome = exact::publish(&host, client, (packet_id, turn), message).await;
            drop((ready, held));
            // Otherwise it stays in the client's window until its release.
            if outcome.is_error() {
                connection.publishes().cadence.end(shard, 1);
            }
            Rc::clone(&connection).handle_outcome(shard, &mut std::iter::once(token), outcome);
        } else {
            let released = exact::release(client, packet_id).await;
            connection.publishes().cadence.end(shard, 1);
            Rc::clone(&connection).handle_released(shard, packet_id, released);
        }
        connection.publishes().exact().steps.end();
        state(shard).ended_count.update(|count| count + 1);
        if state(shard).idle.borrow().len() >= MQTT_IDLE_WORKERS_MAX {
            return;
        }
        state(shard).idle.borrow_mut().push(Rc::clone(worker));
    }
}

impl Worker {
    pub(crate) fn urgency(&self) -> Urgency {
        self.urgency.get()
    }

    /// The batch with its message has a result.
    pub(crate) fn handle_appended(&self, result: &AppendResult) {
        self.appended.set(Some(
            result
                .as_ref()
                .map(|batch| batch.base_offset)
                .map_err(outcome_of),
        ));
    }

    /// Its message was taken out of its batch.
    pub(crate) fn handle_withdrawn(&self) {
        self.appended.set(Some(Err(Outcome::Absent)));
    }

    /// What a publish with QoS 1 would be answered.
    pub(crate) fn handle_outcome(&self, outcome: ReasonCode) {
        self.outcome.set(Some(outcome));
        self.changed.notify();
    }
}

impl Publisher for Client<'_> {
    fn intents(&self) -> &RefCell<Intents> {
        &self.connection.publishes().exact().intents
    }

    fn write(&self, packet_id: u16, intent: Option<Intent>) -> impl Future<Output = bool> {
        let worker = self.worker;
        intents::write(
            self.shard,
            (self.connection.client_id(), packet_id),
            intent,
            worker,
        );
        async move {
            worker
                .changed
                .until(|| worker.is_written.get().is_some())
                .await;
            worker.is_written.take() == Some(true)
        }
    }

    fn abort(&self) {
        self.connection.publishes().sequence.abort();
    }
}

impl Publication for ExactMessage<'_> {
    type Refusal = ReasonCode;

    fn partition(&self) -> PartitionName {
        name_of(self.place)
    }

    fn append(&mut self, delivery: [u8; 16]) {
        let Client {
            shard,
            connection,
            worker,
        } = *self.client;
        let Some(ready) = self.ready.take() else {
            return;
        };
        let target = worker.target.borrow();
        let record = RecordParts {
            message: ready.message.view(),
            client_id: ready.message.client_id().unwrap_or_default(),
            target: Some(&target),
            is_tombstone: ready.is_tombstone,
            delivery: Some(&delivery),
            timestamp_ms: shard.wall_clock_ms(),
        };
        let member = Member {
            is_kept: false,
            connection: Rc::clone(connection),
            token: None,
            retained: ready.retained,
            worker: Some(Rc::clone(worker)),
            memory: None,
        };
        let batcher = &IntakeState::of(shard).batcher;
        if let Err(error) = batcher.add(shard, self.place, &record, member) {
            warn!(%error, "failed to encode an MQTT message as a record");
            worker.appended.set(Some(Err(Outcome::Absent)));
            worker.handle_outcome(ReasonCode::ImplementationSpecific);
        }
    }

    async fn appended(&mut self) -> Appended<ReasonCode> {
        let worker = self.client.worker;
        worker
            .changed
            .until(|| worker.outcome.get().is_some())
            .await;
        match worker.appended.take().zip(worker.outcome.take()) {
            Some((Ok(offset), ReasonCode::Success)) => {
                offsets::handle_committed(self.client.shard, self.place, offset);
                Appended::At(offset)
            }
            Some((Err(_), reason @ ReasonCode::Success) | (Err(Outcome::Absent), reason)) => {
                Appended::Refused(reason)
            }
            Some(_) | None => Appended::Unknown,
        }
    }

    /// The batcher has done that before the outcome.
    async fn retain(&mut self, _offset: i64) -> bool {
        true
    }
}

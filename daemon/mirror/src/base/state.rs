//! The progress of mirrors: `__sluice_mirror` on its leader, and requests to it from any shard of
//! any node. The rules are [`StateKeeper`]'s.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use backpressure::memory_budget::MemoryBudget;
use bytes::Bytes;
use cluster::{Leadership, OnCorruption, StateError, StateLog, StateRecord};
use daemon_node::leader_call::{Answered, LeaderCall, serve_leader};
use daemon_node::partition::Partition;
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use daemon_node::state::{self, Acks};
use daemon_runtime::task;
use kafka_lite::catalog::{CatalogSnapshot, MIRROR_TOPIC};
use mirror_state::progress::{
    Admitted, Sender, StateKeeper, StateRequest, StateResponse, WriterId,
};
use serde::{Deserialize, Serialize};
use storage_journal::flush::Urgency;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use tracing::warn;

use crate::base::limits::{
    MIRROR_CALL_TIMEOUT, MIRROR_LEADER_TIMEOUT, MIRROR_STATE_REQUESTS_MAX, MIRROR_STATE_RETRY,
};
use crate::base::{BaseState, names};

/// The state partition, as one shard sees it.
#[derive(Default)]
pub(crate) struct MirrorState {
    /// While this shard leads the partition.
    led: RefCell<Option<Rc<Led>>>,
    /// Sequence number of this shard's next request.
    next_sequence: Cell<u64>,
    /// Counts the claims and writes under way, not bytes.
    turns: OnceCell<Rc<MemoryBudget>>,
    /// The same for registrations. Until a topic's registration is stored, removing its mirror
    /// would release its records, so it must not queue after the claims of other topics.
    registration_turns: OnceCell<Rc<MemoryBudget>>,
}

struct Led {
    log: Rc<StateLog>,
    keeper: RefCell<StateKeeper>,
}

#[derive(Clone, Serialize, Deserialize)]
struct StateCall {
    /// The leader epoch of the state partition that the sender means; -1 outside a cluster.
    epoch: i32,
    sender: Sender,
    request: StateRequest,
    #[serde(deserialize_with = "Urgency::if_present")]
    urgency: Urgency,
}

impl Call for StateCall {
    const ID: u16 = 60;
    type Response = Option<StateResponse>;
}

impl LeaderCall for StateCall {
    const LEADER_TIMEOUT: Duration = MIRROR_LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = MIRROR_CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = false;

    fn partition(&self, catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        let (topic_id, partition) = (catalog.topic(MIRROR_TOPIC)?.topic_id, 0);
        Some(LogKey {
            topic_id,
            partition,
        })
    }

    async fn handle(self, shard: &Rc<Shard>, _: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        let led = BaseState::of(shard).state.led.borrow().clone();
        match led {
            Some(led) => (led.handle(shard, self).await, Vec::new()),
            None => (None, Vec::new()),
        }
    }

    fn needs_confirmation(&self) -> bool {
        false
    }

    fn set_epoch(&mut self, epoch: i32) {
        self.epoch = epoch;
    }
}

impl MirrorState {
    /// Loads the partition, then serves requests until the leadership ends. Lost progress
    /// makes the mirrors send records again, which they count.
    pub(crate) fn lead(&self, shard: &Rc<Shard>, partition: &Partition, leadership: Leadership) {
        let led = Rc::new(Led {
            log: state::open(shard, partition, leadership, Acks::Majority),
            keeper: RefCell::default(),
        });
        state::keep_copies(shard, &led.log, StateKeeper::is_irreplaceable);
        self.led.replace(Some(Rc::clone(&led)));
        task::spawn(async move {
            let mut last_loss = None;
            let mut follow_losses = |loss: Option<i64>| {
                if std::mem::replace(&mut last_loss, loss) != loss {
                    led.keeper.borrow_mut().load_lost_records();
                }
            };
            let loaded = led.log.load(OnCorruption::Fail, |record| {
                follow_losses(led.log.last_loss_before(record.offset));
                if let Some(key) = record.key {
                    led.keeper.borrow_mut().load(key, record.value);
                }
                Ok(())
            });
            match loaded.await {
                Ok(()) => follow_losses(led.log.last_loss()),
                Err(_) => drop(led.keeper.take()),
            }
        });
    }

    pub(crate) fn resign(&self) {
        self.led.replace(None);
    }
}

impl Led {
    async fn handle(self: Rc<Self>, shard: &Rc<Shard>, call: StateCall) -> Option<StateResponse> {
        self.log.ready().await.ok()?;
        if call.epoch >= 0 && call.epoch.unsigned_abs() != self.log.term() {
            return None;
        }
        let now = shard.clock().now();
        let admitted = (self.keeper.borrow_mut()).admit(now, call.sender, &call.request);
        match admitted {
            Admitted::Refused => return None,
            Admitted::Read => self.log.confirm().await.ok()?,
            Admitted::Store(record) => self.store(record, call.urgency).await.ok()?,
        }
        let keeper = self.keeper.borrow();
        Some(keeper.respond(call.sender.writer, &call.request))
    }

    /// Commits a record. The keeper gets the records in the order of the log.
    async fn store(
        self: &Rc<Self>,
        record: mirror_state::progress::StateRecord,
        urgency: Urgency,
    ) -> Result<(), StateError> {
        let (led, (key, value)) = (Rc::clone(self), record.clone());
        let apply = move || led.keeper.borrow_mut().load(&key, Some(&value));
        let record = StateRecord::new(&record.0, Some(&record.1));
        let committed = self.log.commit_with(record, urgency, apply).await;
        if let Err(StateError::Append(code)) = &committed {
            let error = code.name();
            warn!(error, "failed to store the progress of a mirror");
        }
        committed.map(drop)
    }
}

/// Serves the requests of other nodes, also on a node that has no mirror itself.
pub(crate) fn serve(shard: &Shard) {
    serve_leader::<StateCall>(shard);
}

/// Reads the state on the shard that leads it. Mirrors have their [stored names](names) there.
pub(crate) async fn with_keeper<T>(
    shard: Rc<Shard>,
    read: impl FnOnce(&StateKeeper) -> T,
) -> Result<T, String> {
    let led = BaseState::of(&shard).state.led.borrow().clone();
    let led = led.ok_or("it is not loaded")?;
    led.log.ready().await.map_err(|error| error.to_string())?;
    Ok(read(&led.keeper.borrow()))
}

/// This shard as a writer of state records.
pub(crate) fn writer(shard: &Shard) -> WriterId {
    WriterId {
        node: shard.is_clustered().then(|| shard.node_id()),
        shard: shard.id(),
    }
}

/// Sends a request to the leader of the state partition, and waits briefly if there is none. `None`
/// if it was refused or its outcome is unknown.
pub(crate) async fn request(shard: &Rc<Shard>, request: StateRequest) -> Option<StateResponse> {
    request_with(shard, request, Urgency::Prompt).await
}

async fn request_with(
    shard: &Rc<Shard>,
    request: StateRequest,
    urgency: Urgency,
) -> Option<StateResponse> {
    let turns = &BaseState::of(shard).state.turns;
    let turns = turns.get_or_init(|| MemoryBudget::new("mirror state", MIRROR_STATE_REQUESTS_MAX));
    let _turn = match matches!(request, StateRequest::Claim { .. } | StateRequest::Write(_)) {
        true => Some(turns.reserve(1).await),
        false => None,
    };
    // Other writes may be waiting for a turn.
    let urgency = turns.try_reserve(1).map_or(Urgency::Prompt, |_| urgency);
    Box::pin(send(shard, request, urgency)).await
}

async fn send(
    shard: &Rc<Shard>,
    mut request: StateRequest,
    urgency: Urgency,
) -> Option<StateResponse> {
    request.translate(&names::load(shard));
    // Now, so that the numbers follow the order of the calls also for requests that have to wait.
    let sequence = &BaseState::of(shard).state.next_sequence;
    let endpoint = shard.process().endpoint.as_ref();
    let sender = Sender {
        writer: writer(shard),
        process: endpoint.map_or(0, |endpoint| endpoint.process_id()),
        sequence: sequence.replace(sequence.get() + 1),
    };
    let call = StateCall {
        epoch: -1,
        sender,
        request,
        urgency,
    };
    daemon_node::call_leader(shard, call, Bytes::new())
        .await
        .ok()?
        .0
}

/// Makes a state record durable; returns whether it is known to be.
pub(crate) async fn write_state(shard: &Rc<Shard>, key: Vec<u8>, value: Vec<u8>) -> bool {
    write_state_with(shard, (key, value), Urgency::Prompt).await
}

/// As [`write_state`], for a [`StateKeeper::registration`].
pub(crate) async fn write_registration(
    shard: &Rc<Shard>,
    record: mirror_state::progress::StateRecord,
) -> bool {
    let turns = &BaseState::of(shard).state.registration_turns;
    let new = || MemoryBudget::new("mirror registrations", MIRROR_STATE_REQUESTS_MAX);
    let _turn = turns.get_or_init(new).reserve(1).await;
    let written = Box::pin(send(shard, StateRequest::Write(record), Urgency::Prompt));
    written.await.is_some()
}

/// As [`write_state`], for a record that may wait for other appends on flash.
pub(crate) async fn write_state_with(
    shard: &Rc<Shard>,
    record: mirror_state::progress::StateRecord,
    urgency: Urgency,
) -> bool {
    let written = request_with(shard, StateRequest::Write(record), urgency);
    written.await.is_some()
}

/// The value in a [`StateResponse::Found`].
pub(crate) async fn stored(shard: &Rc<Shard>, request: StateRequest) -> Option<Vec<u8>> {
    match self::request(shard, request).await {
        Some(StateResponse::Found(value)) => Some(value),
        Some(_) | None => None,
    }
}

/// The value of a state record, or an empty one. It waits while the state is not available.
pub(crate) async fn read(shard: &Rc<Shard>, key: Vec<u8>) -> Vec<u8> {
    loop {
        match stored(shard, StateRequest::Get(key.clone())).await {
            Some(value) => return value,
            None => task::sleep(MIRROR_STATE_RETRY).await,
        }
    }
}

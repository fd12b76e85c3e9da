//! The progress of mirrors: `__sluice_mirror` on its leader, and requests to it from any shard of
//! any node. The rules are [`StateKeeper`]'s.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::catalog::MIRROR_TOPIC;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView, DecompressLimits};
use mirror::{Admitted, Sender, StateKeeper, StateRecord, StateRequest, StateResponse, WriterId};
use node::append::{Location, append_request, own_request};
use node::controller;
use node::partition::{AppendRequest, Author, Leadership, Partition};
use node::peers::{self, Call};
use node::route;
use node::shard::Shard;
use runtime::notify::Step;
use runtime::promise::promise;
use serde::{Deserialize, Serialize};
use storage::disk::Clock;
use storage::join_parts;
use tracing::warn;

use super::MirrorService;
use super::limits::{
    MIRROR_CALL_TIMEOUT, MIRROR_LEADER_POLL_INTERVAL, MIRROR_LEADER_TIMEOUT,
    MIRROR_STATE_READ_BYTES, MIRROR_STATE_RETRY,
};

/// The state partition, as one shard sees it.
#[derive(Default)]
pub(super) struct MirrorState {
    /// While this shard leads the partition.
    led: RefCell<Option<Rc<Led>>>,
    /// Sequence number of this shard's next request.
    next_sequence: Cell<u64>,
}

struct Led {
    partition: Rc<Partition>,
    leadership: Leadership,
    keeper: RefCell<StateKeeper>,
    loaded: Step,
}

#[derive(Serialize, Deserialize)]
struct StateCall {
    /// The leader epoch of the state partition that the sender means; -1 outside a cluster.
    epoch: i32,
    sender: Sender,
    request: StateRequest,
}

impl Call for StateCall {
    const ID: u16 = 60;
    type Response = Option<StateResponse>;
}

impl MirrorState {
    /// Replays the partition, then serves requests until the leadership ends.
    pub(super) fn lead(&self, partition: &Rc<Partition>, leadership: Leadership) {
        let led = Rc::new(Led {
            partition: Rc::clone(partition),
            leadership,
            keeper: RefCell::default(),
            loaded: Step::default(),
        });
        self.led.replace(Some(Rc::clone(&led)));
        drop(monoio::spawn(async move {
            while let Err(reason) = led.replay().await
                && led.is_current()
            {
                if !led.partition.hand_over() {
                    warn!(
                        reason,
                        "the mirror state is corrupt; only the records before the corrupt one were loaded"
                    );
                    break;
                }
                // With a part of the progress, the mirrors would send records again.
                warn!(
                    reason,
                    "failed to read the mirror state; handing it to another node"
                );
                monoio::time::sleep(MIRROR_STATE_RETRY).await;
                led.keeper.take();
            }
            led.loaded.take();
        }));
    }

    pub(super) fn resign(&self) {
        self.led.replace(None);
    }
}

impl Led {
    /// An only replica has no successor, also when its log has failed.
    fn is_current(&self) -> bool {
        !self.partition.replica().has_peers()
            || self.partition.leadership() == Some(self.leadership)
    }

    async fn replay(&self) -> Result<(), String> {
        let log = self.partition.log();
        let (mut offset, end) = (log.log_start_offset(), self.leadership.own_offset);
        while offset < end {
            let pieces = log
                .read(offset, end, MIRROR_STATE_READ_BYTES, true)
                .await
                .map_err(|error| error.to_string())?;
            let before = offset;
            for piece in &join_parts(pieces) {
                offset = self.replay_batches(piece)?.unwrap_or(offset);
            }
            if offset == before {
                break;
            }
        }
        Ok(())
    }

    /// Takes the records of whole batches; returns the offset after them.
    fn replay_batches(&self, bytes: &[u8]) -> Result<Option<i64>, String> {
        let mut next_offset = None;
        let mut rest = bytes;
        let mut scratch = Vec::new();
        while let Some((view, after)) =
            BatchView::split_first(rest).map_err(|error| error.to_string())?
        {
            rest = after;
            if self.partition.replica().has_peers() {
                view.check_crc().map_err(|error| error.to_string())?;
            }
            next_offset = Some(view.header().next_offset());
            let records = view
                .records(&DecompressLimits::default(), &mut scratch)
                .map_err(|error| error.to_string())?;
            for record in records {
                let record = record.map_err(|error| error.to_string())?;
                if let Some(key) = record.key {
                    self.keeper.borrow_mut().load(key, record.value);
                }
            }
        }
        Ok(next_offset)
    }

    async fn handle(self: Rc<Self>, shard: &Rc<Shard>, call: StateCall) -> Option<StateResponse> {
        self.loaded.taken().await;
        let is_meant = call.epoch < 0 || call.epoch.unsigned_abs() == self.leadership.term;
        if !is_meant || !self.is_current() {
            return None;
        }
        let now = shard.clock().now();
        let admitted = (self.keeper.borrow_mut()).admit(now, call.sender, &call.request);
        match admitted {
            Admitted::Refused => return None,
            Admitted::Read => {}
            Admitted::Store(record) => self.store(shard, record).await?,
        }
        let keeper = self.keeper.borrow();
        Some(keeper.respond(call.sender.writer, &call.request))
    }

    /// Commits a record. The keeper gets the records in the order of the log.
    async fn store(self: &Rc<Self>, shard: &Rc<Shard>, (key, value): StateRecord) -> Option<()> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let built = builder.append(shard.wall_clock_ms(), Some(&key), Some(&value), &[]);
        let batch = built.and_then(|()| builder.finish()).ok()?;
        let request = AppendRequest {
            term: Some(self.leadership.term),
            // A majority, so that the outcome is unknown only when the leadership is over.
            acks_all: false,
            ..own_request(shard, Author::Broker, batch)
        };
        let (led, (fulfil, result)) = (Rc::clone(self), promise());
        let location = Location::of(shard, &self.partition);
        append_request(shard, location, request, move |result| {
            if result.is_ok() {
                led.keeper.borrow_mut().load(&key, Some(&value));
            }
            fulfil.fulfil(result);
        });
        let fault = result.await.err();
        if let Some(fault) = fault.as_ref().filter(|_| self.is_current()) {
            let error = fault.error.name();
            warn!(error, "failed to store the progress of a mirror");
        }
        fault.is_none().then_some(())
    }
}

/// Serves the requests of other nodes, also on a node that has no mirror itself.
pub(super) fn serve(shard: &Shard) {
    peers::serve(
        shard,
        |shard, _from, call: StateCall, _payload| async move {
            (handle_here(&shard, call).await, Bytes::new())
        },
    );
}

async fn handle_here(shard: &Rc<Shard>, call: StateCall) -> Option<StateResponse> {
    let owner = controller::place(shard, shard.catalog().topic(MIRROR_TOPIC)?, 0)?;
    let handled = shard.call_async(owner, |there| async move {
        let led = there.service::<MirrorService>().state.led.borrow().clone();
        led?.handle(&there, call).await
    });
    handled.await
}

/// This shard as a writer of state records.
pub(super) fn writer(shard: &Shard) -> WriterId {
    WriterId {
        node: shard.is_clustered().then(|| shard.node_id()),
        shard: shard.id(),
    }
}

/// Sends a request to the leader of the state partition, and waits briefly if there is none. `None`
/// if it was refused or its outcome is unknown.
pub(super) async fn request(shard: &Rc<Shard>, request: StateRequest) -> Option<StateResponse> {
    // Now, so that the numbers follow the order of the calls also for requests that have to wait.
    let sequence = &shard.service::<MirrorService>().state.next_sequence;
    let endpoint = shard.process().endpoint.as_ref();
    let sender = Sender {
        writer: writer(shard),
        process: endpoint.map_or(0, |endpoint| endpoint.process_id()),
        sequence: sequence.replace(sequence.get() + 1),
    };
    let deadline = shard.clock().now() + MIRROR_LEADER_TIMEOUT;
    let leader = loop {
        match route::leader(shard, shard.catalog().topic(MIRROR_TOPIC)?, 0) {
            Some(leader) => break leader,
            None if shard.clock().now() >= deadline => return None,
            None => {}
        }
        monoio::time::sleep(MIRROR_LEADER_POLL_INTERVAL).await;
    };
    let call = StateCall {
        epoch: leader.epoch,
        sender,
        request,
    };
    if leader.node == shard.node_id() {
        return handle_here(shard, call).await;
    }
    let called = peers::call(shard, leader.node, call, Bytes::new(), MIRROR_CALL_TIMEOUT);
    called.await.ok()?.0
}

/// Makes a state record durable; returns whether it is known to be.
pub(super) async fn write_state(shard: &Rc<Shard>, key: Vec<u8>, value: Vec<u8>) -> bool {
    let written = request(shard, StateRequest::Write((key, value)));
    written.await.is_some()
}

//! The state partition: calls to its leader over the faulty links, and the `StateKeeper` there.
//!
//! A call may be lost, overtake another, or arrive long after its sender has given up or died.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use cluster::{Conditions, Leadership};
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView, DecompressLimits};
use mirror::{Admitted, Sender, StateKeeper, StateRecord, StateRequest, StateResponse};
use storage::notify::{Changes, unless};

use super::runner::{Runner, writer};
use super::{Mirroring, Mistake, STATE_PARTITION};
use crate::append::Batch;
use crate::node::Hosted;
use crate::scenario::ms;
use crate::world::World;

const CALL_TIMEOUT: Duration = ms(1500);
/// Space in the log that is awaited for one record.
const RECORD_BYTES_MAX: usize = 1024;

/// The state partition, as one process sees it.
#[derive(Default)]
pub(super) struct State {
    led: RefCell<Option<Rc<Led>>>,
    next_sequence: Cell<u64>,
}

/// One leadership of the state partition.
struct Led {
    hosted: Rc<Hosted>,
    leadership: Leadership,
    /// `None` until the log is replayed.
    keeper: RefCell<Option<StateKeeper>>,
    /// Records that were appended and not yet given to the keeper, with their offsets.
    uncommitted: RefCell<VecDeque<(i64, StateRecord)>>,
}

struct Call {
    term: u32,
    sender: Sender,
    request: StateRequest,
    response: RefCell<Option<StateResponse>>,
    answered: Changes,
}

impl Runner {
    /// Asks a node that takes itself for the leader. `None` if refused or unknown.
    pub(super) async fn request(&self, request: StateRequest) -> Option<StateResponse> {
        let (world, from) = (&self.world, self.process.node);
        let sequence = &self.state.next_sequence;
        let sender = Sender {
            writer: writer(&self.process),
            process: self.process.id,
            sequence: sequence.replace(sequence.get() + 1),
        };
        let replicas = world.nodes.iter().filter_map(|n| n.hosted(STATE_PARTITION));
        let leaders = replicas.filter_map(|one| Some((one.node, one.replica.leadership()?.term)));
        let leaders: Vec<(usize, u32)> = leaders.collect();
        if leaders.is_empty() {
            return None;
        }
        let (to, term) = *world.choose(&leaders);
        let call = Rc::new(Call {
            term,
            sender,
            request,
            response: RefCell::default(),
            answered: Changes::default(),
        });
        world.spawn(|world| deliver(world, from, to, call.clone()));
        let answered = unless(world.sleep(CALL_TIMEOUT), call.answered.wait()).await;
        if answered.is_none() {
            world.count("unknown state writes");
        }
        call.response.take()
    }

    /// The current leadership of the state partition; its first use starts the replay.
    fn led(self: &Rc<Self>) -> Option<Rc<Led>> {
        let hosted = self.world.nodes[self.process.node].hosted(STATE_PARTITION)?;
        let leadership = hosted.replica.leadership()?;
        let mut led = self.state.led.borrow_mut();
        if led.as_ref().is_none_or(|led| led.leadership != leadership) {
            let new = Rc::new(Led {
                hosted,
                leadership,
                keeper: RefCell::default(),
                uncommitted: RefCell::default(),
            });
            *led = Some(new.clone());
            self.spawn(|runner| async move {
                while new.is_current() && new.replay().await.is_none() {
                    runner.world.sleep(ms(100)).await;
                }
            });
        }
        led.clone()
    }
}

/// Whether a message gets from one node to another. A blocked link holds it or loses it.
async fn travel(world: &World, from: usize, to: usize) -> bool {
    if from == to {
        return true;
    }
    let link = world.link(from, to);
    let delay_ms = 5 + link.extra_delay_ms.get() + if world.happens(5) { 3000 } else { 0 };
    world.sleep(world.spread_ms(delay_ms)).await;
    let is_lost = world.happens(link.loss_percent.get()) || link.is_blocked() && world.happens(50);
    while link.is_blocked() {
        world.sleep(ms(20)).await;
    }
    !is_lost
}

async fn deliver(world: Rc<World>, from: usize, to: usize, call: Rc<Call>) {
    if !travel(&world, from, to).await {
        return;
    }
    let Some(runner) = Mirroring::of(&world).runner(to) else {
        return;
    };
    runner.spawn(|runner| async move {
        let response = match runner.led() {
            Some(led) => led.handle(&world, &call).await,
            None => None,
        };
        if travel(&world, to, from).await {
            call.response.replace(response);
            call.answered.notify();
        }
    });
}

impl Led {
    fn is_current(&self) -> bool {
        self.hosted.replica.leadership() == Some(self.leadership)
    }

    /// `None` if a read fails.
    async fn replay(&self) -> Option<()> {
        let log = self.hosted.replica.log();
        let (mut offset, end) = (log.log_start_offset(), self.leadership.own_offset);
        let (mut keeper, mut scratch) = (StateKeeper::default(), Vec::new());
        while offset < end {
            let bytes = log.read(offset, end, 16 * 1024, true).await.ok()?.concat();
            if bytes.is_empty() {
                break;
            }
            let mut rest = &bytes[..];
            while let Some((batch, after)) = BatchView::split_first(rest).unwrap() {
                (offset, rest) = (batch.header().next_offset(), after);
                let records = batch.records(&DecompressLimits::default(), &mut scratch);
                for record in records.unwrap().map(Result::unwrap) {
                    keeper.load(record.key.unwrap(), record.value);
                }
            }
        }
        self.keeper.replace(Some(keeper));
        Some(())
    }

    /// `None` if the leadership ends first.
    async fn wait_until(&self, world: &World, is_done: impl Fn() -> bool) -> Option<()> {
        while self.is_current() && !is_done() {
            world.sleep(ms(2)).await;
        }
        self.is_current().then_some(())
    }

    fn with_keeper<T>(&self, change: impl FnOnce(&mut StateKeeper) -> T) -> T {
        change(self.keeper.borrow_mut().as_mut().unwrap())
    }

    async fn handle(&self, world: &World, call: &Call) -> Option<StateResponse> {
        let replica = &self.hosted.replica;
        self.wait_until(world, || self.keeper.borrow().is_some())
            .await?;
        replica.log().wait_room(RECORD_BYTES_MAX).await.ok()?;
        if call.term != self.leadership.term || !self.is_current() {
            return None;
        }
        let admit =
            |keeper: &mut StateKeeper| keeper.admit(world.now(), call.sender, &call.request);
        let mut admitted = self.with_keeper(admit);
        if Mirroring::of(world).mistake == Some(Mistake::StoresRefusedWrites)
            && let StateRequest::Write(record) = &call.request
        {
            admitted = Admitted::Store(record.clone());
        }
        match admitted {
            Admitted::Refused => {
                world.report("refused state writes", call.sender);
                return None;
            }
            Admitted::Read => {}
            Admitted::Store(record) => {
                let offset = self.append(world, record)?;
                self.wait_until(world, || replica.high_watermark() > offset)
                    .await?;
                let mut uncommitted = self.uncommitted.borrow_mut();
                let count = uncommitted.partition_point(|(at, _)| *at <= offset);
                for (_, (key, value)) in uncommitted.drain(..count) {
                    self.with_keeper(|keeper| keeper.load(&key, Some(&value)));
                }
            }
        }
        Some(self.with_keeper(|keeper| keeper.respond(call.sender.writer, &call.request)))
    }

    /// Returns the record's offset, unless the replica refuses it.
    fn append(&self, world: &World, record: StateRecord) -> Option<i64> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let added = builder.append(1_000, Some(&record.0), Some(&record.1), &[]);
        added.unwrap();
        let batch = Rc::new(Batch::decode(builder.finish().unwrap().into()));
        assert!(batch.bytes.len() <= RECORD_BYTES_MAX);
        let conditions = Conditions {
            term: Some(self.leadership.term),
            copies: 1,
        };
        let (offset, _) = self.hosted.append(world, &batch, conditions).ok()?;
        self.uncommitted.borrow_mut().push_back((offset, record));
        Some(offset)
    }
}

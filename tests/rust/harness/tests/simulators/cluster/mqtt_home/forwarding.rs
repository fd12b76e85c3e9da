//! Records on their way to a leader: the real `cluster::forward`, over calls that are lost, delayed
//! and reordered.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use cluster::forward::{ChainPosition, Chains, Forwarded, Pipeline, Sequence, Step, Verdict};
use cluster::{Conditions, Outcome};
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use mqtt::ordering::{Appended, Host, Publication, Turns};
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::reason::ReasonCode;
use storage_segments::disk::Clock;
use storage_segments::notify::{Changes, unless};

use super::history::{History, Value};
use super::service::Service;
use super::{Mqtt, Slot};
use crate::cluster::append::{Batch, Waiter};
use crate::cluster::calls::call;
use crate::cluster::node::Hosted;
use crate::cluster::scenario::{DATA_PARTITIONS, log_key, ms};
use crate::cluster::world::World;

/// An offset, or why there is none.
type AppendResult = Result<i64, Verdict>;

/// A value with its delivery id and its fence.
type Sent = (Value, [u8; 16], u64);

#[derive(Default)]
pub(super) struct Forwarding {
    pipelines: [(RefCell<Pipeline<Waiting>>, Changes); DATA_PARTITIONS],
    unknown_outcomes: Cell<u32>,
    chains: RefCell<Chains<(usize, usize)>>,
    /// Each partition's queue of batches that wait for space or for a transform.
    queues: [Turns; DATA_PARTITIONS],
}

impl Forwarding {
    pub(super) fn fence(&self, term: u32) -> u64 {
        cluster::forward::fence(term, self.unknown_outcomes.get())
    }
}

struct Waiting {
    value: Value,
    delivery: [u8; 16],
    term: u32,
    deadline: Duration,
    sequence: Sequence,
    result: Rc<Slot<AppendResult>>,
}

impl Forwarded for Waiting {
    type Result = AppendResult;

    fn verdict(result: &AppendResult) -> Verdict {
        result.err().unwrap_or(Verdict::Final)
    }

    /// So large that the window fills.
    fn size_bytes(&self) -> usize {
        200_000
    }

    fn may_retry(&self, now: Duration) -> bool {
        now < self.deadline
    }

    fn prepare(&mut self) -> bool {
        !self.sequence.is_aborted()
    }
}

/// A message or a will.
pub(super) struct Record {
    service: Rc<Service>,
    partition: usize,
    value: Value,
    sequence: Sequence,
    result: Rc<Slot<AppendResult>>,
}

impl Record {
    pub(super) fn new(
        service: &Rc<Service>,
        partition: usize,
        value: Value,
        sequence: Sequence,
    ) -> Self {
        Self {
            service: service.clone(),
            partition,
            value,
            sequence,
            result: Slot::new(),
        }
    }
}

impl Publication for Record {
    type Refusal = ReasonCode;

    fn partition(&self) -> PartitionName {
        let key = log_key(self.partition);
        PartitionName {
            topic_id: key.topic_id,
            partition: key.partition,
        }
    }

    fn append(&mut self, delivery: [u8; 16]) {
        let Some(term) = self.service.role().term() else {
            return self.result.put(Err(Verdict::Refused));
        };
        let (pipeline, changed) = &self.service.forwarding.pipelines[self.partition];
        pipeline.borrow_mut().push(Waiting {
            value: self.value,
            delivery,
            term,
            deadline: self.service.executor.now() + ms(1500),
            sequence: self.sequence.clone(),
            result: self.result.clone(),
        });
        changed.notify();
    }

    async fn appended(&mut self) -> Appended<ReasonCode> {
        match self.result.clone().take().await {
            Ok(offset) => Appended::At(offset),
            Err(Verdict::Final | Verdict::Unavailable) => {
                Appended::Refused(ReasonCode::ImplementationSpecific)
            }
            Err(Verdict::Refused | Verdict::Unknown) => Appended::Unknown,
        }
    }

    /// Retained messages are simulated only as a step that may fail.
    async fn retain(&mut self, _offset: i64) -> bool {
        !self.service.world.happens(3)
    }
}

/// Forwards the records of one partition.
pub(super) async fn run(service: Rc<Service>, partition: usize) {
    let (world, forwarding) = (&service.world, &service.forwarding);
    let (pipeline, changed) = &forwarding.pipelines[partition];
    loop {
        let leader = service.find_leader(partition);
        let leader_id = leader.map(|node| i32::try_from(node).unwrap());
        let new_chain = || Mqtt::of(world).new_id();
        let step = pipeline
            .borrow_mut()
            .poll(service.executor.now(), leader_id, new_chain);
        match step {
            Step::Finish(waiting, result) => {
                let is_unknown = result == Err(Verdict::Unknown);
                forwarding
                    .unknown_outcomes
                    .update(|count| count + u32::from(is_unknown));
                waiting.sequence.handle_verdict(Waiting::verdict(&result));
                waiting.result.put(result);
            }
            Step::Withdraw(waiting) => waiting.result.put(Err(Verdict::Refused)),
            Step::Send(position) => {
                let sent = |one: &Waiting| (one.value, one.delivery, forwarding.fence(one.term));
                let records = pipeline.borrow().last_call().iter().map(sent).collect();
                service.executor.spawn(send(
                    service.clone(),
                    (partition, leader),
                    position,
                    records,
                ));
            }
            Step::Wait(Some(pause)) => service.executor.sleep(pause).await,
            Step::Wait(None) | Step::Idle => changed.wait().await,
        }
    }
}

async fn send(
    service: Rc<Service>,
    (partition, leader): (usize, Option<usize>),
    position: ChainPosition,
    records: Vec<Sent>,
) {
    let (world, from, count) = (service.world.clone(), service.node, records.len());
    let mut results = Some(None);
    if let Some(to) = leader {
        world.count(match position.number {
            0 => "chains",
            _ => "pipelined calls",
        });
        let called = call(&service.world, (from, to), async move |process| {
            if !world.is_healing.get() && world.happens(4) {
                process.executor.sleep(world.between_ms(1000, 3000)).await;
            }
            let leader = Mqtt::of(&world).service(to)?;
            serve(&leader, (from, partition), position, records).await
        });
        results = called.await;
    }
    let failure = if results.is_some() {
        Verdict::Refused
    } else {
        Verdict::Unknown
    };
    let results = results
        .flatten()
        .unwrap_or_else(|| vec![Err(failure); count]);
    let (pipeline, changed) = &service.forwarding.pipelines[partition];
    pipeline.borrow_mut().handle_results(position, results);
    changed.notify();
}

/// `None` if the whole call is refused.
async fn serve(
    leader: &Service,
    (from, partition): (usize, usize),
    position: ChainPosition,
    records: Vec<Sent>,
) -> Option<Vec<AppendResult>> {
    let (world, forwarding) = (&leader.world, &leader.forwarding);
    let hosted = world.nodes[leader.node].hosted(partition)?;
    let admitted = forwarding
        .chains
        .borrow_mut()
        .admit((from, partition), position);
    let Some(sequence) = admitted else {
        world.count("calls refused by their chain");
        return None;
    };
    let (turn, mut slots) = (forwarding.queues[partition].take(), Vec::new());
    turn.wait().await;
    for record in records {
        let appended = append(world, &hosted, &sequence, record).await;
        let (slot, sequence) = (Slot::new(), sequence.clone());
        slots.push(slot.clone());
        let report = move |result| {
            sequence.handle_verdict(Waiting::verdict(&result));
            slot.put(result);
        };
        match appended {
            Ok((offset, index)) => {
                let waiter = move |outcome| {
                    report(
                        (outcome == Outcome::Committed)
                            .then_some(offset)
                            .ok_or(Verdict::Unknown),
                    )
                };
                hosted
                    .replica
                    .wait(index, 1, Waiter::Immediate(Box::new(waiter)));
            }
            Err(verdict) => report(Err(verdict)),
        }
    }
    drop(turn);
    let mut results = Vec::new();
    for slot in slots {
        results.push(slot.take().await);
    }
    Some(results)
}

async fn append(
    world: &World,
    hosted: &Hosted,
    sequence: &Sequence,
    (value, delivery, fence): Sent,
) -> Result<(i64, u64), Verdict> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let encoded = postcard::to_vec(&value).unwrap();
    builder
        .append(1_000, Some(&delivery), Some(&encoded), &[])
        .unwrap();
    let batch = Rc::new(Batch {
        fence: Some(fence),
        ..Batch::decode(builder.finish().unwrap().into())
    });
    let replica = &hosted.replica;
    let deposed = replica.until(|| replica.leadership().is_none());
    let space = unless(deposed, replica.log().wait_room(batch.bytes.len())).await;
    if !matches!(space, Some(Ok(()))) || sequence.is_aborted() {
        return Err(Verdict::Refused);
    }
    if let Value::Message { reading, .. } = value {
        if reading.is_invalid() {
            world.count("rejected messages");
            return Err(Verdict::Final);
        }
        if reading.is_exact {
            History::of(world).check_intent(reading, delivery);
        }
    }
    world.note(format_args!(
        "{hosted:?} gets {value:?} with fence {fence:x}"
    ));
    let conditions = Conditions {
        term: None,
        copies: 1,
        is_client: true,
    };
    hosted
        .append(world, &batch, conditions)
        .map_err(|_| Verdict::Refused)
}

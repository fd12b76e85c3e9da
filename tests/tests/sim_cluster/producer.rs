//! Idempotent producers: up to five batches in flight, resent to any node until acknowledged.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use cluster::{Admission, Conditions, Outcome};
use kafka_lite::record_batch::{BatchBuilder, BatchHeader, BatchOptions, BatchProducer};
use storage::notify::{Changes, unless};

use crate::node::Hosted;
use crate::scenario::{DIRECT_BYTES, ms};
use crate::world::World;

/// Kafka's `max.in.flight.requests.per.connection`.
const IN_FLIGHT_MAX: usize = 5;

pub(crate) struct Batch {
    pub(crate) producer: usize,
    pub(crate) sequence: i32,
    /// Keys and values; a tombstone has no value.
    pub(crate) records: Vec<(u8, Option<Bytes>)>,
    pub(crate) bytes: Bytes,
    pub(crate) is_acknowledged: Cell<bool>,
}

impl Batch {
    /// The number of offsets that it takes.
    pub(crate) fn length(&self) -> i64 {
        i64::try_from(self.records.len()).unwrap()
    }
}

pub(crate) struct Producer {
    number: usize,
    pub(crate) partition: usize,
    /// From the oldest batch that is not acknowledged on.
    window: RefCell<VecDeque<Rc<Batch>>>,
    next_sequence: Cell<i32>,
    acknowledged: Cell<u64>,
}

/// The batches that a producer has sent to one node at once.
#[derive(Default)]
pub(crate) struct Request {
    unanswered: Cell<usize>,
    has_failed: Cell<bool>,
    answered: Changes,
}

/// A batch that waits for its commit.
pub(crate) struct Waiter {
    request: Rc<Request>,
    batch: Rc<Batch>,
    base_offset: i64,
    /// The replica's count of waiters.
    waiting: Rc<Cell<usize>>,
}

pub(crate) type Response = (Waiter, Outcome);

impl Request {
    fn answer(&self, is_acknowledged: bool) {
        self.unanswered.set(self.unanswered.get() - 1);
        self.has_failed
            .set(self.has_failed.get() || !is_acknowledged);
        if self.unanswered.get() == 0 {
            self.answered.notify();
        }
    }
}

impl Producer {
    pub(crate) fn new(number: usize, partition: usize) -> Self {
        Self {
            number,
            partition,
            window: RefCell::default(),
            next_sequence: Cell::new(0),
            acknowledged: Cell::new(0),
        }
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.get()
    }

    /// Gives up the batches in flight, and goes on with `sequence`.
    pub(crate) fn restart(&self, sequence: i32) {
        self.window.borrow_mut().clear();
        self.next_sequence.set(sequence);
        self.acknowledged.set(0);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.window.borrow().is_empty()
    }

    pub(crate) async fn run(&self, world: &Rc<World>) {
        let mut target = world.scenario.partitions[self.partition].founders[0];
        loop {
            let batches = self.refill(world);
            if batches.is_empty() {
                world.sleep(world.between_ms(20, 200)).await;
                continue;
            }
            let request = Rc::new(Request::default());
            request.unanswered.set(batches.len());
            let Some(hosted) = world.nodes[target].hosted(self.partition) else {
                target = world.between(0, world.nodes.len() - 1);
                world.sleep(world.between_ms(5, 50)).await;
                continue;
            };
            let handling = produce(world.clone(), hosted.clone(), request.clone(), batches);
            world.nodes[target].executor().spawn(handling);
            let timeout = world.sleep(world.between_ms(200, 1500));
            let is_answered = unless(timeout, request.answered.wait()).await.is_some();
            if is_answered && !request.has_failed.get() {
                world.sleep(world.spread_ms(1500)).await;
                continue;
            }
            let leader = hosted.replica.leader().filter(|_| is_answered);
            drop(hosted);
            let any = world.between(0, world.nodes.len() - 1);
            target = leader.map_or(any, |id| id.0 as usize);
            world.sleep(world.spread_ms(400)).await;
        }
    }

    /// Adds new batches to the window; returns all that are not acknowledged.
    fn refill(&self, world: &World) -> Vec<Rc<Batch>> {
        let mut window = self.window.borrow_mut();
        while window
            .front()
            .is_some_and(|first| first.is_acknowledged.get())
        {
            window.pop_front();
            self.acknowledged.set(self.acknowledged.get() + 1);
        }
        // A partition takes any sequence from a producer that it does not know yet.
        let limit = if self.acknowledged() == 0 {
            1
        } else {
            IN_FLIGHT_MAX
        };
        for _ in 0..*world.choose(&[1, 1, 1, 2, IN_FLIGHT_MAX]) {
            if window.len() < limit && world.is_loaded.get() {
                window.push_back(Rc::new(self.new_batch(world)));
            }
        }
        let open = window.iter().filter(|batch| !batch.is_acknowledged.get());
        open.cloned().collect()
    }

    fn new_batch(&self, world: &World) -> Batch {
        let sequence = self.next_sequence.get();
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(BatchProducer {
                id: i64::try_from(self.number).unwrap(),
                epoch: 0,
                base_sequence: sequence,
            }),
            ..BatchOptions::default()
        });
        let has_many_keys = world.scenario.has_many_keys;
        let mut value_bytes = *world.choose(&[10, 10, 10, 10, 100, 100, 400, DIRECT_BYTES]);
        let mut records = Vec::new();
        for _ in 0..world.between(1, 3) + if has_many_keys { 3 } else { 0 } {
            let mut value = format!("{}/{}", self.number, self.next_sequence.get()).into_bytes();
            value.resize(value_bytes, b'.');
            value_bytes = value_bytes.min(100);
            self.next_sequence.set(self.next_sequence.get() + 1);
            // A few keys change all the time, so there is much to compact. Others rest long enough
            // for their tombstones to be removed.
            let last_key = if has_many_keys {
                255
            } else {
                *world.choose(&[3, 60])
            };
            let key = u8::try_from(world.between(0, last_key)).unwrap();
            let value = (!world.happens(25)).then(|| Bytes::from(value));
            let added = builder.append(1_000, Some(&[key]), value.as_deref(), &[]);
            added.unwrap();
            records.push((key, value));
        }
        Batch {
            producer: self.number,
            sequence,
            records,
            bytes: builder.finish().unwrap().into(),
            is_acknowledged: Cell::new(false),
        }
    }
}

/// What the daemon does with the batches of one connection.
async fn produce(
    world: Rc<World>,
    hosted: Rc<Hosted>,
    request: Rc<Request>,
    batches: Vec<Rc<Batch>>,
) {
    for batch in batches {
        if world.happens(50) {
            world.sleep(world.spread_ms(5)).await;
        }
        let log = hosted.replica.log();
        let waiting = log.wait_room(batch.bytes.len());
        let has_room = unless(world.sleep(ms(500)), waiting).await == Some(Ok(()));
        if !has_room || !append(&world, &hosted, &request, batch) {
            world.count("refused batches");
            request.answer(false);
        }
    }
}

/// Returns whether the batch now waits for its commit.
fn append(world: &World, hosted: &Hosted, request: &Rc<Request>, batch: Rc<Batch>) -> bool {
    let replica = &hosted.replica;
    let header = BatchHeader::decode(&batch.bytes).unwrap();
    let copies = *world.choose(&[1, 1, 1, 1, 1, 2, 2, 3]);
    let conditions = Conditions { term: None, copies };
    let (base_offset, last_index) = match replica.admit(&header, conditions) {
        Err(_) => return false,
        Ok(Admission::Duplicate {
            base_offset,
            last_index,
            ..
        }) => {
            world.count("recognised retries");
            (base_offset, last_index)
        }
        Ok(Admission::New) => {
            let Ok(appended) = replica.append(batch.bytes.clone()) else {
                return false;
            };
            let mut model = world.models[hosted.partition].borrow_mut();
            model.handle_appended(appended.base_offset, replica.term(), &batch);
            world.count(match batch.bytes.len() >= DIRECT_BYTES {
                true => "direct batches",
                false => "journaled batches",
            });
            (appended.base_offset, appended.last_index)
        }
    };
    world.note(format_args!(
        "p{} n{} has sequence {} of producer {} at {base_offset}",
        hosted.partition, hosted.node, batch.sequence, batch.producer
    ));
    hosted.waiting.set(hosted.waiting.get() + 1);
    let waiter = Waiter {
        request: request.clone(),
        batch,
        base_offset,
        waiting: hosted.waiting.clone(),
    };
    replica.wait(last_index, copies, waiter);
    true
}

impl World {
    /// Checks the outcomes of the last event, and hands most of them to their producers.
    pub(crate) fn deliver_responses(&self) {
        for (waiter, outcome) in self.responses.take() {
            let batch = &waiter.batch;
            waiter.waiting.set(waiter.waiting.get() - 1);
            let mut is_acknowledged = outcome == Outcome::Committed;
            self.count(match outcome {
                Outcome::Committed => "acknowledgements",
                Outcome::Unknown(_) => "unknown outcomes",
                Outcome::TooFewCopies => "outcomes with too few copies",
            });
            if is_acknowledged {
                let model = self.models[self.producers[batch.producer].partition].borrow();
                model.check_acknowledged(batch, waiter.base_offset);
                self.record((batch.producer, batch.sequence, waiter.base_offset));
                // The response may be lost on its way.
                is_acknowledged = !self.happens(4);
            }
            batch
                .is_acknowledged
                .set(batch.is_acknowledged.get() || is_acknowledged);
            waiter.request.answer(is_acknowledged);
        }
    }
}

//! Idempotent producers: up to five batches in flight, resent to any node until acknowledged.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use cluster::{Conditions, Outcome};
use kafka_lite::producer::Watermark;
use kafka_lite::record_batch::{BatchBuilder, BatchHeader, BatchOptions, BatchProducer};
use storage_segments::notify::{Changes, unless};

use crate::cluster::append::Batch;
use crate::cluster::node::Hosted;
use crate::cluster::scenario::{DIRECT_BYTES, ms};
use crate::cluster::world::World;

/// Kafka's `max.in.flight.requests.per.connection`.
const IN_FLIGHT_MAX: usize = 5;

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
struct Request {
    unanswered: Cell<usize>,
    has_failed: Cell<bool>,
    answered: Changes,
}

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
            let value = (!world.happens(25)).then_some(value);
            let added = builder.append(1_000, Some(&[key]), value.as_deref(), &[]);
            added.unwrap();
        }
        Batch::decode(builder.finish().unwrap().into())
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
    let copies = *world.choose(&[1, 1, 1, 1, 1, 2, 2, 3]);
    let conditions = Conditions {
        term: None,
        copies,
        is_client: true,
    };
    check_reserved_id(hosted, &batch, conditions);
    let (base_offset, last_index) = match hosted.append(world, &batch, conditions) {
        Ok(appended) => appended,
        Err(refusal) => {
            world.note(format_args!(
                "{hosted:?} refuses sequence {} of producer {:?}: {refusal:?}",
                batch.sequence, batch.producer
            ));
            return false;
        }
    };
    world.note(format_args!(
        "{hosted:?} has sequence {} of producer {:?} at {base_offset}",
        batch.sequence, batch.producer
    ));
    let (request, partition) = (request.clone(), hosted.partition);
    hosted.wait(last_index, copies, move |world, outcome| {
        let mut is_acknowledged = outcome == Outcome::Committed;
        world.count(match outcome {
            Outcome::Committed => "acknowledgements",
            Outcome::Unknown(_) => "unknown outcomes",
            Outcome::TooFewCopies => "outcomes with too few copies",
        });
        if is_acknowledged {
            let model = world.models[partition].borrow();
            model.check_acknowledged(&batch, base_offset);
            world.record((batch.producer, batch.sequence, base_offset));
            // The response may be lost on its way.
            is_acknowledged = !world.happens(4);
        }
        batch
            .is_acknowledged
            .set(batch.is_acknowledged.get() || is_acknowledged);
        request.answer(is_acknowledged);
    });
    true
}

/// The same batch under a transform's producer id would move that transform's watermark.
fn check_reserved_id(hosted: &Hosted, batch: &Batch, conditions: Conditions) {
    let mut header = BatchHeader::decode(&batch.bytes).unwrap();
    header.producer_id = Watermark::producer_id(header.producer_id.cast_unsigned());
    let admitted = hosted.replica.admit(&header, conditions);
    assert!(
        admitted.is_err(),
        "[watermark] {hosted:?} admits {header:?} from a client"
    );
}

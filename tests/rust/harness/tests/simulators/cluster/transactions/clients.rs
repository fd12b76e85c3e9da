//! Transactional producers. They commit, abort with batches in flight, stall past their timeout,
//! and are replaced by a successor while they go on as zombies.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use cluster::Writer;
use kafka_coordinator::transaction::{
    Producer, Reply, Request, TopicPartition, Transaction, TransactionError,
};
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchProducer};

use super::history::Intent;
use super::service::{Service, TIMEOUT_MS, call_leader};
use super::{OFFSETS_PARTITION, Transactions};
use crate::cluster::append::Batch;
use crate::cluster::scenario::{DATA_PARTITIONS, DIRECT_BYTES, log_key, ms};
use crate::cluster::world::World;

/// The number of transactional ids.
pub(super) const CLIENTS: usize = 4;
/// How often a request is sent before its producer gives up and begins anew.
const ATTEMPTS: usize = 6;

/// One transactional id.
pub(super) struct Client {
    world: Rc<World>,
    index: usize,
    id: String,
    is_v2: bool,
    pub(super) commits: Cell<u64>,
    pub(super) is_idle: Cell<bool>,
    /// The newest producer that InitProducerId has returned; all older ones are fenced.
    newest: Cell<(i64, i16)>,
    /// The number of the newest transaction.
    current: Cell<usize>,
    /// The last transaction whose EndTxn has reached a coordinator.
    ended: Cell<Option<usize>>,
}

/// A producer with its next sequence in each partition.
#[derive(Clone)]
struct Session {
    producer: Producer,
    sequences: RefCell<[i32; DATA_PARTITIONS]>,
}

pub(super) fn start(world: &Rc<World>) -> Vec<Rc<Client>> {
    let start = |number: usize| {
        let client = Rc::new(Client {
            world: world.clone(),
            index: number,
            id: format!("producer-{number}"),
            is_v2: number % 2 == 1,
            commits: Cell::new(0),
            is_idle: Cell::new(false),
            newest: Cell::new((0, 0)),
            current: Cell::new(0),
            ended: Cell::new(None),
        });
        world.executor.spawn(client.clone().run());
        client
    };
    (0..CLIENTS).map(start).collect()
}

impl Session {
    fn new(producer: Producer) -> Self {
        Self {
            producer,
            sequences: RefCell::default(),
        }
    }
}

impl Client {
    async fn run(self: Rc<Self>) {
        let mut current = None;
        loop {
            self.pause().await;
            let request = Request::Init {
                timeout_ms: TIMEOUT_MS,
                current: current.take(),
            };
            let Some(producer) = self.ask(request, None).await else {
                continue;
            };
            self.newest.set((producer.id, producer.epoch));
            let mut session = Session::new(producer);
            current = loop {
                self.pause().await;
                match self.transact(&session).await {
                    Ok(next) if next == session.producer => {}
                    Ok(next) => session = Session::new(next),
                    Err(recovering) => break recovering,
                }
            };
        }
    }

    async fn pause(&self) {
        self.is_idle.set(true);
        self.world.sleep(self.world.spread_ms(400)).await;
        while !self.world.is_loaded.get() {
            self.world.sleep(ms(100)).await;
        }
        self.is_idle.set(false);
    }

    /// Runs one transaction. Returns the producer for the next one, or else what InitProducerId is
    /// to be told.
    async fn transact(self: &Rc<Self>, session: &Session) -> Result<Producer, Option<Producer>> {
        let (world, producer) = (&self.world, session.producer);
        let number = (Transactions::of(world).history.borrow_mut()).begin(self.is_v2);
        self.current.set(number);
        let mut is_complete = true;
        for _ in 0..world.between(1, 3) {
            is_complete = is_complete && self.write(session, number).await;
        }
        if is_complete && world.happens(4) {
            let (this, session) = (self.clone(), session.clone());
            world.spawn(|world| async move {
                world.sleep(world.spread_ms(1000)).await;
                if world.happens(50) || this.write(&session, number).await {
                    this.end(session.producer, number, true).await;
                }
            });
            return Err(None);
        }
        if is_complete && world.happens(8) {
            // The abort races with this batch.
            let (this, session) = (self.clone(), session.clone());
            world.spawn(|_| async move {
                this.write(&session, number).await;
            });
            world.sleep(world.spread_ms(30)).await;
            is_complete = false;
        }
        if world.happens(2) && !world.is_healing.get() {
            world.sleep(ms(3000)).await;
        }
        let is_commit = is_complete && world.happens(65);
        let next = self.end(producer, number, is_commit).await;
        // A version 1 producer needs a new epoch after a batch of unknown outcome (KIP-360).
        next.filter(|_| is_complete || self.is_v2)
            .ok_or(Some(producer))
    }

    async fn end(
        self: &Rc<Self>,
        producer: Producer,
        number: usize,
        is_commit: bool,
    ) -> Option<Producer> {
        let history = &Transactions::of(&self.world).history;
        let is_fenced = (producer.id, producer.epoch) < self.newest.get();
        if is_fenced {
            self.world.count("fenced producers");
        } else if is_commit {
            history.borrow_mut().set_intent(number, Intent::Commit);
        }
        let request = Request::End {
            producer,
            is_commit,
            is_v2: self.is_v2,
            connection: 0,
        };
        let next = self.ask(request, Some(number)).await?;
        (self.world).note(format_args!(
            "transaction {number} ended, commit: {is_commit}"
        ));
        if is_commit {
            assert!(
                !is_fenced,
                "[fenced] transaction {number} of {producer:?} was committed"
            );
            history.borrow_mut().set_intent(number, Intent::Confirmed);
            self.commits.set(self.commits.get() + 1);
        }
        self.world.count(match is_commit {
            true => "committed transactions",
            false => "aborted transactions",
        });
        Some(next)
    }

    /// Repeats a request to the coordinator until it has a final response. `ending` is the
    /// transaction of an EndTxn.
    async fn ask(self: &Rc<Self>, request: Request, ending: Option<usize>) -> Option<Producer> {
        let (world, this) = (&self.world, self.clone());
        let handler = async move |world: Rc<World>, service: Rc<Service>| {
            // Version 1 cannot tell a delayed EndTxn from that of the next transaction.
            if !this.is_v2 && ending.is_some_and(|number| number != this.current.get()) {
                return None;
            }
            this.ended.set(ending.max(this.ended.get()));
            let ended = this.ended.get().filter(|one| *one == this.current.get());
            if let (Request::Add { .. }, Some(ended)) = (&request, ended) {
                // In version 1, a delayed addition begins a transaction with the same epoch.
                let history = &Transactions::of(&world).history;
                history.borrow_mut().allow_reopening(ended);
            }
            let response = service.submit(&this.id, request).await;
            if let Ok(Reply::Producer(producer)) = response {
                let is_stored = this.is_stored(&world, producer, |_| true);
                assert!(is_stored, "[early response] {producer:?} is not committed");
            }
            Some(response)
        };
        for _ in 0..ATTEMPTS {
            let route = self.route(Transactions::of(world).state_partition);
            let response = call_leader(world, route, handler.clone()).await;
            match response.unwrap_or(Err(TransactionError::Unavailable)) {
                Ok(Reply::Producer(producer)) => return Some(producer),
                Ok(reply) => panic!("[transactions] a client got {reply:?}"),
                Err(error) if error.is_retriable() => world.sleep(world.between_ms(5, 200)).await,
                Err(_) => break,
            }
        }
        None
    }

    /// Whether the coordinator has committed a later epoch, or this one with a state that `holds`.
    fn is_stored(
        &self,
        world: &World,
        producer: Producer,
        holds: impl Fn(&Transaction) -> bool,
    ) -> bool {
        let state = Transactions::of(world).committed_state(world, &self.id);
        state.is_some_and(|state| {
            (state.producer.id, state.producer.epoch) > (producer.id, producer.epoch)
                || state.producer == producer && holds(&state)
        })
    }

    /// A client shares the links of some node.
    fn route(&self, partition: usize) -> (usize, usize) {
        (self.world.between(0, self.world.nodes.len() - 1), partition)
    }

    /// Writes one batch or offset; returns whether it was acknowledged.
    async fn write(self: &Rc<Self>, session: &Session, number: usize) -> bool {
        let (world, producer) = (&self.world, session.producer);
        let partition = *world.choose(&Transactions::of(world).written_partitions());
        if !self.is_v2 && self.ask(add(producer, partition), None).await.is_none() {
            return false;
        }
        if partition == OFFSETS_PARTITION {
            return self.commit_offset(producer, number).await;
        }
        let batch = Rc::new(self.new_batch(session, partition, number));
        let history = &Transactions::of(world).history;
        history.borrow_mut().handle_sent(number, &batch);
        let writer = self.writer(producer);
        let (this, sent) = (self.clone(), batch.clone());
        let handler = async move |world: Rc<World>, service: Rc<Service>| {
            let offset = service.produce(&world, (partition, writer), sent).await?;
            this.check_registered(&world, producer, partition);
            Some(offset)
        };
        for _ in 0..ATTEMPTS {
            if let Some(offset) = call_leader(world, self.route(partition), handler.clone()).await {
                (world.models[partition].borrow()).check_acknowledged(&batch, offset);
                return true;
            }
            world.sleep(world.between_ms(5, 200)).await;
        }
        false
    }

    /// Sends the transaction's number as its offset; returns whether that was acknowledged.
    async fn commit_offset(self: &Rc<Self>, producer: Producer, number: usize) -> bool {
        let world = &self.world;
        let history = &Transactions::of(world).history;
        history.borrow_mut().handle_offset_sent(number, self.index);
        // Offsets have no sequence, so version 1 cannot tell a delayed request from one of the next
        // transaction. Its requests hold this while they are served, and are lost once it is gone.
        let connection = Rc::new(());
        let (this, weak_connection) = (self.clone(), Rc::downgrade(&connection));
        let handler = async move |world: Rc<World>, service: Rc<Service>| {
            let _held = match this.is_v2 {
                true => None,
                false => Some(weak_connection.upgrade()?),
            };
            let (writer, offset) = (this.writer(producer), (this.index, number));
            service.commit_offset(&world, writer, offset).await?;
            this.check_registered(&world, producer, OFFSETS_PARTITION);
            Some(())
        };
        for _ in 0..ATTEMPTS {
            let route = self.route(OFFSETS_PARTITION);
            if call_leader(world, route, handler.clone()).await.is_some() {
                while Rc::strong_count(&connection) > 1 {
                    world.sleep(ms(10)).await;
                }
                return true;
            }
            world.sleep(world.between_ms(5, 200)).await;
        }
        false
    }

    fn writer(&self, producer: Producer) -> Writer {
        Writer {
            transactional_id: self.id.clone(),
            producer_id: producer.id,
            epoch: producer.epoch,
            adds_partition: self.is_v2,
        }
    }

    fn check_registered(&self, world: &World, producer: Producer, partition: usize) {
        let added = topic_partition(partition);
        let is_added = |state: &Transaction| !self.is_v2 || state.partitions.contains(&added);
        assert!(
            self.is_stored(world, producer, is_added),
            "[early acknowledgement] p{partition} is not registered for {producer:?}"
        );
    }

    fn new_batch(&self, session: &Session, partition: usize, number: usize) -> Batch {
        let (world, sequence) = (&self.world, &mut session.sequences.borrow_mut()[partition]);
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(BatchProducer {
                id: session.producer.id,
                epoch: session.producer.epoch,
                base_sequence: *sequence,
            }),
            is_transactional: true,
            ..BatchOptions::default()
        });
        for _ in 0..world.between(1, 2) {
            let mut value = format!("{number}/").into_bytes();
            value.resize(
                *world.choose(&[10, 10, 10, 10, 100, 400, DIRECT_BYTES]),
                b'.',
            );
            let value = (!world.happens(10)).then_some(&value[..]);
            let key = [b't', u8::try_from(world.between(0, 9)).unwrap()];
            builder.append(1_000, Some(&key), value, &[]).unwrap();
            *sequence += 1;
        }
        Batch::decode(builder.finish().unwrap().into())
    }
}

fn add(producer: Producer, partition: usize) -> Request {
    Request::Add {
        producer,
        partitions: vec![topic_partition(partition)],
        connection: 0,
    }
}

fn topic_partition(partition: usize) -> TopicPartition {
    let key = log_key(partition);
    TopicPartition {
        topic_id: key.topic_id,
        topic: "sim".to_owned(),
        index: key.partition,
    }
}

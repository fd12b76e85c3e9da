//! Appends to one of MQTT's internal topics, in reused buffers.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use bytes::{Bytes, BytesMut};
use cluster::forward::Sequence;
use daemon_node::append::{Appends, Location, append_remote, verdict};
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_node_base::append::{AppendObserver, AppendRequest, AppendResult};
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BuildError};

use crate::base::limits::MQTT_SHARED_BATCH_BYTES;

/// The callbacks of [`AppendObserver`], with the number of the append.
#[derive(Clone, Copy)]
pub struct Handler {
    /// A batch has passed its transform and its schema.
    pub accepted: fn(&Rc<Shard>, usize, &Bytes),
    /// An append has its result.
    pub result: fn(&Rc<Shard>, usize, AppendResult),
}

impl Handler {
    /// A handler that takes only results.
    pub fn of(result: fn(&Rc<Shard>, usize, AppendResult)) -> Self {
        Self {
            accepted: |_, _, _| {},
            result,
        }
    }
}

/// The batches of one writer. `T` is what waits for the result of one.
#[derive(Default)]
pub struct Appender<T> {
    buffers: RefCell<Option<(BatchBuilder, BytesMut)>>,
    sent: RefCell<VecDeque<(usize, T)>>,
    /// Used on a single node.
    pub route: LocalRoute,
}

/// Appends to the partitions of this node, always for the same handler.
#[derive(Default)]
pub struct LocalRoute(OnceCell<Rc<Observer>>);

struct Observer(Weak<Shard>, Handler);

impl AppendObserver for Observer {
    fn handle_accepted(&self, number: usize, batch: &Bytes) {
        if let Some(shard) = self.0.upgrade() {
            (self.1.accepted)(&shard, number, batch);
        }
    }

    fn handle_append(&self, number: usize, result: AppendResult) {
        if let Some(shard) = self.0.upgrade() {
            (self.1.result)(&shard, number, result);
        }
    }
}

impl LocalRoute {
    /// The handler may run before this returns.
    pub fn append(
        &self,
        shard: &Rc<Shard>,
        place: Location,
        request: AppendRequest,
        (handler, number): (Handler, usize),
    ) {
        if place.shard != shard.id() {
            return append_remote(shard, place, request, move |back, result| {
                (handler.result)(back, number, result)
            });
        }
        let observer = self
            .0
            .get_or_init(|| Rc::new(Observer(Rc::downgrade(shard), handler)));
        let mut appends = Appends::new(shard, Rc::<Observer>::clone(observer));
        appends.add(number, place, request);
        appends.send();
    }
}

/// On the partition's shard, for a writer on another one.
struct RemoteObserver {
    owner: Rc<Shard>,
    writer: ShardId,
    handler: Handler,
    sequence: Option<Sequence>,
}

impl AppendObserver for RemoteObserver {
    fn handle_accepted(&self, number: usize, batch: &Bytes) {
        let accepted = self.handler.accepted;
        let batch = batch.clone();
        self.owner
            .send(self.writer, move |back| accepted(back, number, &batch));
    }

    fn handle_append(&self, number: usize, result: AppendResult) {
        if let Some(sequence) = &self.sequence {
            sequence.handle_verdict(verdict(&result));
        }
        let handle = self.handler.result;
        self.owner
            .send(self.writer, move |back| handle(back, number, result));
    }
}

/// Appends to a partition of another shard, at the cost of a message for [`Handler::accepted`].
pub fn append_observed(
    shard: &Rc<Shard>,
    place: Location,
    request: AppendRequest,
    (handler, number): (Handler, usize),
) {
    let writer = shard.id();
    shard.send(place.shard, move |there| {
        let observer = RemoteObserver {
            owner: Rc::clone(there),
            writer,
            handler,
            sequence: request.sequence.clone(),
        };
        let mut appends = Appends::new(there, Rc::new(observer));
        appends.add(number, place, request);
        appends.send();
    });
}

impl<T> Appender<T> {
    /// The batch of the records that `fill` adds.
    ///
    /// # Errors
    /// The error of `fill`, or the batch is too large.
    pub fn encode(
        &self,
        fill: impl FnOnce(&mut BatchBuilder) -> Result<(), BuildError>,
    ) -> Result<Bytes, BuildError> {
        let new = || (BatchBuilder::new(BatchOptions::default()), BytesMut::new());
        let (mut builder, mut encoded) = self.buffers.take().unwrap_or_else(new);
        fill(&mut builder)?;
        let length = builder.uncompressed_bytes();
        if length > MQTT_SHARED_BATCH_BYTES {
            return builder.finish().map(Bytes::from);
        }
        if !encoded.try_reclaim(length) {
            encoded = BytesMut::with_capacity(length);
        }
        let batch = builder.drain_into(&mut encoded);
        self.buffers.replace(Some((builder, encoded)));
        batch
    }

    /// Returns the number for an append.
    pub fn begin(&self, waiting: T) -> usize {
        let mut sent = self.sent.borrow_mut();
        let number = sent.back().map_or(0, |last| last.0.wrapping_add(1));
        sent.push_back((number, waiting));
        number
    }

    /// An append has its result.
    pub fn end(&self, number: usize) -> Option<T> {
        let mut sent = self.sent.borrow_mut();
        let index = sent.iter().position(|one| one.0 == number)?;
        sent.remove(index).map(|one| one.1)
    }
}

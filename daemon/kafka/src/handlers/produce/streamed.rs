//! A Produce request that is too large for memory, whose batches are appended as they arrive.
//!
//! franz-go and Sarama put a batch for every partition into one request, of up to 100 MiB, and
//! repeat that same request until it succeeds.
//!
//! Invariants        1. a batch holds its memory until it has a result, or this request has ended.
//!                   2. a batch without a result is reported as `REQUEST_TIMED_OUT`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use backpressure::memory_budget::Reservation;
use bytes::Bytes;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendObserver, AppendResult};
use daemon_runtime::notify::Notify;
use kafka_lite::api::ApiKey;
use kafka_lite::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use kafka_lite::produce_splitter::ProduceHead;
use storage_journal::flush::Urgency;

use super::outcomes::Outcomes;
use super::pending::{Expire, deadline};
use super::{append_all, check_batch_size};
use crate::connection::Connection;
use crate::handlers::{Reply, RequestContext};

/// A request of which some batches have arrived.
pub(crate) struct StreamedProduce {
    /// Its frame is empty.
    context: RequestContext,
    /// The topics and partitions so far, without their batches.
    request: ProduceRequest<'static>,
    results: Rc<Results>,
}

#[derive(Default)]
struct Results {
    /// One entry for each partition, in the order of the request.
    by_place: RefCell<Vec<Option<AppendResult>>>,
    /// The memory of the batches that have no result yet.
    in_flight: RefCell<BTreeMap<usize, Reservation>>,
    in_flight_bytes: Cell<u64>,
    changed: Notify,
}

impl StreamedProduce {
    pub(crate) fn new(connection: Rc<Connection>, head: ProduceHead) -> Self {
        let context = RequestContext {
            key: ApiKey::Produce,
            version: head.version,
            correlation_id: head.correlation_id,
            connection,
            frame: Bytes::new(),
            client_id: None,
            body_start: 0,
        };
        Self {
            context,
            request: head.request,
            results: Rc::default(),
        }
    }

    /// The time that the client allows for an append.
    pub(crate) fn timeout(&self) -> Duration {
        deadline(Duration::ZERO, self.request.timeout_ms)
    }

    pub(crate) fn add_topic(&mut self, topic: TopicProduceData<'static>) {
        self.request.topic_data.push(topic);
    }

    /// Adds a partition to the last topic. False if its batch is refused for its size.
    pub(crate) fn add_partition(&mut self, shard: &Shard, index: i32, batch_bytes: usize) -> bool {
        let topic = self.request.topic_data.last_mut();
        let records = None;
        if let Some(topic) = topic {
            (topic.partition_data).push(PartitionProduceData { index, records });
        }
        let refusal = check_batch_size(shard, batch_bytes).err();
        let is_accepted = refusal.is_none();
        self.results.by_place.borrow_mut().push(refusal.map(Err));
        is_accepted
    }

    /// Appends the batch of the partition that was added last.
    pub(crate) fn append(&self, shard: &Rc<Shard>, index: i32, batch: Bytes, memory: Reservation) {
        let Some(topic) = self.request.topic_data.last() else {
            return;
        };
        let context = RequestContext {
            frame: batch,
            ..self.context.clone()
        };
        let records = Some(context.body());
        let topic = TopicProduceData {
            name: (&*topic.name).into(),
            topic_id: topic.topic_id,
            partition_data: [PartitionProduceData { index, records }].into(),
        };
        let body = ProduceRequest {
            transactional_id: self.request.transactional_id.as_deref().map(Into::into),
            acks: self.request.acks,
            timeout_ms: self.request.timeout_ms,
            topic_data: [topic].into(),
        };
        let results = &self.results;
        let place = results.by_place.borrow().len() - 1;
        (results.in_flight_bytes).update(|bytes| bytes + memory.bytes());
        results.in_flight.borrow_mut().insert(place, memory);
        let observer = Rc::clone(results) as Rc<dyn AppendObserver>;
        // The rest of the request waits for this batch, so its flush must not be delayed.
        append_all(shard, &context, &body, Urgency::Prompt, (&observer, place));
    }

    /// Waits until the batches without a result hold no more than `bytes_max`.
    pub(crate) async fn wait_for_results(&self, bytes_max: u64) {
        let results = &self.results;
        let is_below = || results.in_flight_bytes.get() <= bytes_max;
        results.changed.until(is_below).await;
    }

    /// Responds with the results so far. `sequence` is the request's place on its connection.
    pub(crate) fn respond(self, shard: &Rc<Shard>, sequence: u64) {
        let outcomes = Outcomes::default();
        outcomes.begin(shard, &self.request, Reply::new(&self.context, sequence));
        for (place, result) in self.results.by_place.take().into_iter().enumerate() {
            if let Some(result) = result {
                outcomes.handle_append(place, result);
            }
        }
        outcomes.expire();
    }
}

impl Drop for StreamedProduce {
    fn drop(&mut self) {
        self.results.in_flight.take();
        self.results.by_place.take();
    }
}

impl AppendObserver for Results {
    fn handle_append(&self, place: usize, result: AppendResult) {
        if let Some(entry) = self.by_place.borrow_mut().get_mut(place) {
            *entry = Some(result);
        }
        let memory = self.in_flight.borrow_mut().remove(&place);
        let released = memory.map_or(0, |memory| memory.bytes());
        self.in_flight_bytes.update(|bytes| bytes - released);
        self.changed.notify();
    }
}

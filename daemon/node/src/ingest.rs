//! A client's batch in the hands of a service that transforms it before it is stored.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use daemon_config::Config;
use daemon_node_base::append::{
    AppendFault, AppendObserver, AppendRequest, AppendResult, AppendedBatch, Author,
};
use kafka_lite::catalog::Topic;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::ProduceFault;
use kafka_lite::topic_config::SchemaValidation;
use security::kafka::publish::SubscribedTopic;

use crate::partition::Partition;
use crate::shard::Shard;
use crate::shard::service::Preview;

/// The base offset in the result of a batch of which nothing was stored.
pub const DISCARDED_OFFSET: i64 = -1;

/// Whether what a client writes to a topic, or has just written, may be stored in another form.
pub fn is_transformed(shard: &Rc<Shard>, topic_id: Uuid) -> bool {
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(&topic_id.0);
    topic.is_some_and(|topic| is_name_transformed(shard, &topic.name))
}

/// Whether one record of a client may get its batch refused, by a transform or a schema.
pub fn judges_records(shard: &Rc<Shard>, topic_id: Uuid) -> bool {
    let catalog = shard.catalog();
    let is_validated = |topic: &Arc<Topic>| SchemaValidation::may_be_set(&topic.configs);
    catalog.topic_by_id(&topic_id.0).is_some_and(is_validated) || is_transformed(shard, topic_id)
}

/// As [`is_transformed`], for a topic that need not exist.
pub fn is_name_transformed(shard: &Rc<Shard>, topic: &str) -> bool {
    let transforms = shard.transforms();
    transforms.is_some_and(|transforms| transforms.may_transform_ingest(shard, topic))
}

/// The id of the chain that transforms what clients write to a topic.
pub fn deployment(shard: &Rc<Shard>, topic: &str) -> Option<u64> {
    shard.transforms()?.ingest_deployment(shard, topic)
}

/// A transform that records are meant to pass before they are stored, or before they leave.
pub struct TopicTransform {
    /// Its name.
    pub name: String,
    /// Its input.
    pub topic: String,
    /// The topics with a transform that does at least the same.
    pub covered_topics: Vec<String>,
    /// It also applies to the messages that a change moves to another topic.
    pub follows_messages: bool,
}

/// Those that are deployed, or that `settings` declare.
pub fn topic_transforms(shard: &Shard, settings: &Config) -> Vec<TopicTransform> {
    let transforms = shard.transforms();
    transforms.map_or_else(Vec::new, |all| all.topic_transforms(shard, settings))
}

/// `None` if a producer's records in this topic cannot reach MQTT subscribers.
pub fn subscribed_topic<'a>(shard: &Shard, topic: &'a str) -> Option<SubscribedTopic<'a>> {
    let mut services = shard.services();
    services.find_map(|one| one.subscribed_topic(shard, topic))
}

/// What the [`deployment`] of a topic makes of a batch; `None` if there is none.
pub fn preview(shard: &Rc<Shard>, topic: &str, batch: &Bytes) -> Option<Preview> {
    shard.transforms()?.preview_ingest(shard, topic, batch)
}

/// A batch on the leader of its partition. Each method that takes `self` gives it its one result.
#[must_use = "the writer waits for a result"]
pub struct Incoming {
    /// Where it goes.
    pub partition: Rc<Partition>,
    /// As the client sent it.
    pub request: AppendRequest,
    pub(crate) observer: Rc<dyn AppendObserver>,
    pub(crate) number: usize,
}

impl Incoming {
    /// Appends the batch as it is, if it is what its topic requires.
    pub fn append(self) {
        let is_of_client = self.request.author != Author::Broker && self.partition.is_ready();
        let Some(shard) = self.partition.shard().filter(|_| is_of_client) else {
            return self.append_validated();
        };
        let mut services = shard.services();
        match services.find(|one| one.validates_ingest(&shard, &self.partition)) {
            Some(service) => service.handle_validation(&shard, self),
            None => self.append_validated(),
        }
    }

    /// Appends the batch without a check against schemas.
    pub fn append_validated(self) {
        // A replica that does not lead has checked nothing.
        if self.partition.is_ready() {
            self.observer
                .handle_accepted(self.number, &self.request.batch);
        }
        if self.observer.is_dry_run() {
            return self.refuse(AppendFault::code(ErrorCode::KafkaStorageError));
        }
        (self.partition).append(self.request, self.observer, self.number);
    }

    /// Appends `batch`, which may have gaps, in its place; `on_result` gets its base offset, or
    /// `None` if the append fails.
    pub fn append_instead(mut self, batch: Bytes, on_result: impl FnOnce(Option<i64>) + 'static) {
        self.request.batch = batch;
        self.request.has_gaps = true;
        self.observer = Rc::new(Watched {
            observer: self.observer,
            on_result: Cell::new(Some(on_result)),
        });
        self.append();
    }

    /// Reports success and stores nothing.
    pub fn discard(self) {
        let appended = AppendedBatch {
            base_offset: DISCARDED_OFFSET,
            log_append_time_ms: None,
            log_start_offset: self.partition.first_offset(),
        };
        self.observer.handle_append(self.number, Ok(appended));
    }

    /// Reports a fault and stores nothing.
    pub fn refuse(self, fault: AppendFault) {
        self.observer.handle_append(self.number, Err(fault));
    }

    /// Refuses the batch as a follower would, so that the producer also retries its next ones.
    pub fn refuse_as_follower(mut self) {
        // No leadership has term 0.
        self.request.term = Some(0);
        (self.partition).append(self.request, self.observer, self.number);
    }

    /// Counts and describes a rule that the batch breaks, as the partition would.
    pub fn fault_of(&self, fault: &ProduceFault) -> AppendFault {
        self.partition.refuse_batch(fault)
    }
}

struct Watched<F> {
    observer: Rc<dyn AppendObserver>,
    on_result: Cell<Option<F>>,
}

impl<F: FnOnce(Option<i64>)> AppendObserver for Watched<F> {
    fn handle_accepted(&self, number: usize, batch: &Bytes) {
        self.observer.handle_accepted(number, batch);
    }

    fn is_dry_run(&self) -> bool {
        self.observer.is_dry_run()
    }

    fn handle_append(&self, number: usize, result: AppendResult) {
        if let Some(on_result) = self.on_result.take() {
            on_result(result.as_ref().ok().map(|appended| appended.base_offset));
        }
        self.observer.handle_append(number, result);
    }
}

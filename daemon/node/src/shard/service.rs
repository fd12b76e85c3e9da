//! How features attach to a shard without the shard knowing them.
//!
//! A [`Service`] is the per-shard state of one feature (the Kafka API, MQTT, mirrors). The process
//! registers its services when it builds a shard. The shard calls their hooks in the order of
//! registration, and a feature finds its own state with [`Shard::service`].

use std::any::{Any, TypeId};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::Leadership;
use daemon_config::Config;
use daemon_runtime::metrics::Collector;
use kafka_lite::catalog::{CatalogSnapshot, Topic};
use kafka_lite::record_batch::TimestampedOffset;
use routes::TransformList;
use security::kafka::publish::SubscribedTopic;
use storage_policy::readers::Report;
use tier::extent::Batches;
use tier::{State, TierError};

use super::Shard;
use crate::ingest::{Incoming, TopicTransform};
use crate::partition::Partition;
use crate::readers::PositionStore;

/// Loading that must finish before the shard continues to open or to apply a catalog change.
pub type Loading = Pin<Box<dyn Future<Output = ()>>>;

/// Pieces that each hold whole batches, or why there are none.
pub type Reading = Pin<Box<dyn Future<Output = Result<Vec<Bytes>, String>>>>;

/// The batch as a transform would store it, `None` if it drops all records, or why it fails.
pub type Preview = Pin<Box<dyn Future<Output = Result<Option<Bytes>, String>>>>;

/// What a mirror wants of a source partition.
pub struct MirrorRead<'a> {
    /// Name of the mirror.
    pub mirror: &'a str,
    /// The partition.
    pub partition: &'a Rc<Partition>,
    /// The offsets.
    pub range: Range<i64>,
    /// About how many bytes are wanted.
    pub bytes_max: usize,
    /// The mirror will not ask for offsets below this one again.
    pub acknowledged_offset: i64,
    /// The read returns nothing rather than evict cached records, which other lanes still need.
    pub is_optional: bool,
    /// It sends its own dead letters again.
    pub is_retry: bool,
}

/// The state of one feature on one shard. Every hook does nothing by default.
pub trait Service: 'static {
    /// All partitions of the shard are open: spawn tasks and register metrics.
    fn start(&self, _shard: &Rc<Shard>) {}

    /// This shard leads a partition. A service that stores its state there loads it.
    fn handle_leadership_gained(
        &self,
        _shard: &Rc<Shard>,
        _partition: &Rc<Partition>,
        _leadership: Leadership,
    ) -> Option<Loading> {
        None
    }

    /// That leadership is over: another node may lead, or the topic was deleted. A load may still
    /// be running.
    fn handle_leadership_lost(&self, _shard: &Rc<Shard>, _partition: &Partition) {}

    /// Whether a leadership may return by itself to `node`, the preferred leader.
    fn may_return_leadership(&self, _shard: &Shard, _partition: &Partition, _node: i32) -> bool {
        true
    }

    /// A topic was created, or has more partitions.
    fn handle_topic_created(&self, _shard: &Rc<Shard>, _topic: &Arc<Topic>) {}

    /// A topic was deleted, and its partitions on this shard are closed.
    fn handle_topic_deleted(&self, _shard: &Rc<Shard>, _topic: &Topic) {}

    /// The shard has applied a change of the catalog.
    fn handle_catalog_changed(&self) {}

    /// Other partitions are [left out](crate::memory::left_out) than before.
    fn handle_left_out_changed(&self) {}

    /// Starts to store the positions that wait for [`crate::cadence::position_delay`].
    fn store_positions(&self) {}

    /// The site settings are about to become `next`: stop what changes, and store its progress.
    /// The change follows once all shards have finished, so this must end within about a second,
    /// also without a quorum or an uplink. Changes never overlap, and come only after `start`.
    fn prepare_settings(&self, _shard: &Rc<Shard>, _next: &Arc<Config>) -> Option<Loading> {
        None
    }

    /// [`Shard::settings`] has just changed. No task has run since. Before [`Self::start`], this
    /// reports the settings of the catalog, without [`Self::prepare_settings`].
    fn handle_settings_changed(&self, _shard: &Rc<Shard>, _previous: &Config) {}

    /// Adds what the service knows on this shard to the facts of the health checks.
    fn report_health(&self, _shard: &Rc<Shard>, _facts: &mut health::ShardFacts) {}

    /// Adds each of its configured flows, with what that has done on this shard.
    fn report_flows(&self, _shard: &Shard, _flows: &mut Vec<health::flows::Flow>) {}

    /// Adds the metrics that depend on the lags of this shard's readers. Other metrics come from
    /// [`Shard::register_collector`].
    fn report_metrics(&self, _lags: &Report, _collector: &mut Collector) {}

    /// Logins may have been revoked: a front end closes their connections.
    fn handle_rights_changed(&self, _shard: &Rc<Shard>) {}

    /// Whether clients' batches for this partition go to [`Self::handle_validation`], after any
    /// transform. It is asked for every batch.
    fn validates_ingest(&self, _shard: &Shard, _partition: &Partition) -> bool {
        false
    }

    /// Takes a client's batch. Batches of one partition must be passed on in their order.
    fn handle_validation(&self, _shard: &Rc<Shard>, incoming: Incoming) {
        incoming.append_validated();
    }

    /// See [`crate::ingest::subscribed_topic`].
    fn subscribed_topic<'a>(&self, _shard: &Shard, _topic: &'a str) -> Option<SubscribedTopic<'a>> {
        None
    }

    /// The transforms, if this service runs them.
    fn transforms(&self) -> Option<&dyn Transforms> {
        None
    }

    /// The service's readers of partitions, if it has any.
    fn position_store(&self) -> Option<&dyn PositionStore> {
        None
    }

    /// The offset below which the service was asked to send a partition's dead letters again.
    fn retried_end(&self, _partition: &Partition) -> Option<i64> {
        None
    }

    /// The bucket, if this service provides it.
    fn remote_log(&self) -> Option<&dyn RemoteLog> {
        None
    }

    /// Each mirror of `settings` with a private topic that its wildcard leaves out.
    fn left_out_topics(&self, _shard: &Shard, _settings: &Config) -> Vec<(String, String)> {
        Vec::new()
    }

    /// The link of the mirror of this name, if this service runs it.
    fn shared_link(&self, _mirror: &str) -> Option<Rc<dyn SharedLink>> {
        None
    }
}

/// The transforms on ingest and on mirrors. Each topic has one chain of them in each place.
pub trait Transforms {
    /// Whether clients' batches for this partition go to [`Self::handle_ingest`]. It is asked for
    /// every batch.
    fn transforms_ingest(&self, shard: &Rc<Shard>, partition: &Partition) -> bool;

    /// Whether a batch for this topic that is under way may be, or have been, transformed. This
    /// stays true for a while after a transform is deleted.
    fn may_transform_ingest(&self, shard: &Rc<Shard>, topic: &str) -> bool;

    /// The id of the chain that transforms what clients write to this topic.
    fn ingest_deployment(&self, shard: &Rc<Shard>, topic: &str) -> Option<u64>;

    /// Runs that chain on a batch of the broker's making, and stores nothing.
    fn preview_ingest(&self, shard: &Rc<Shard>, topic: &str, batch: &Bytes) -> Option<Preview>;

    /// Takes a client's batch. Batches of one partition must be passed on in their order.
    fn handle_ingest(&self, shard: &Rc<Shard>, incoming: Incoming);

    /// The transforms that these settings declare or this catalog has, with each chain in order.
    fn transform_list(&self, settings: &Config, catalog: &CatalogSnapshot) -> TransformList;

    /// See [`crate::ingest::topic_transforms`].
    fn topic_transforms(&self, shard: &Shard, settings: &Config) -> Vec<TopicTransform>;

    /// Whether [`Self::read_for_mirror`] may drop records of a topic.
    fn transforms_for_mirror(&self, shard: &Rc<Shard>, mirror: &str, topic: &str) -> bool;

    /// The batches that a mirror forwards in the place of the stored ones, if they are transformed.
    /// They have the stored offsets.
    fn read_for_mirror(&self, shard: &Rc<Shard>, read: &MirrorRead<'_>) -> Option<Reading>;
}

impl Shard {
    /// The transforms, if a service runs them.
    pub fn transforms(&self) -> Option<&dyn Transforms> {
        self.services().find_map(Service::transforms)
    }
}

/// A search by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSearch {
    /// For the first record with at least this timestamp.
    At(i64),
    /// For the record with the largest timestamp.
    Max,
}

/// A record and its leader epoch, if one is found.
pub type Searching =
    Pin<Box<dyn Future<Output = Result<Option<(TimestampedOffset, i32)>, TierError>>>>;

/// The remote tier of the partitions that a shard leads. `state` is the partition's.
pub trait RemoteLog {
    /// Downloaded batches, by a limit in bytes and whether the first batch may exceed it. `None`
    /// starts a download, whose end signals the partition's watchers. For an empty range, the
    /// next offset is the end of what is downloaded.
    ///
    /// # Errors
    /// That of the last download.
    fn read(
        &self,
        partition: &Partition,
        state: &State,
        offsets: Range<i64>,
        limits: (usize, bool),
    ) -> Result<Option<Batches>, TierError>;

    /// Searches at least the records below the local start.
    fn search(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        state: State,
        search: TimeSearch,
    ) -> Searching;

    /// The offset below which records are uploaded, committed or not.
    fn uploaded_end(&self, partition: &Partition, state: &State) -> i64;

    /// The uncompressed size of those that are retained; 0 if that is not known yet.
    fn uploaded_bytes(&self, partition: &Partition, state: &State) -> u64;

    /// Whether an object that `state` lacks may hold `offset`, so that readers must not skip it.
    fn may_have(&self, partition: &Partition, state: &State, offset: i64) -> bool;

    /// Whether another broker has claimed the site, so that its objects may disappear.
    fn is_fenced(&self) -> bool;

    /// Whether a request to the bucket is overdue.
    fn is_silent(&self) -> bool;

    /// Whether the bucket was seen to lack or to withhold uploaded records that are still local.
    fn is_in_doubt(&self, partition: &Partition) -> bool;

    /// Has the records below `offset` read back from the bucket, and then evicted.
    fn request_eviction(&self, partition: &Partition, offset: i64);

    /// Whether such a request is likely to be carried out soon.
    fn can_evict(&self, partition: &Partition) -> bool;

    /// Whether waiting for the partition's uploads will free space soon.
    fn is_uploading(&self, partition: &Partition) -> bool;
}

/// The limits of a mirror's link, for other traffic on it.
pub trait SharedLink {
    /// Until when it may not be used, by the shard's clock.
    fn closed_until(&self) -> Option<Duration>;

    /// Whether nothing but its rate limits it now.
    fn is_open(&self) -> bool;

    /// Whether the mirror has something to send.
    fn is_busy(&self) -> bool;

    /// Counts bytes towards its rate and its monthly cap.
    fn charge(self: Rc<Self>, sent: u64, received: u64);
}

/// The services of one shard.
#[derive(Default)]
pub struct Services {
    registered: Vec<Registered>,
    /// Each is an `Rc` of the type with that id.
    states: Vec<(TypeId, Box<dyn Any>)>,
}

struct Registered {
    type_id: TypeId,
    /// The service's `Rc`, with its concrete type.
    typed: Box<dyn Any>,
    hooks: Rc<dyn Service>,
}

impl Services {
    /// Adds a service after those that are registered.
    #[must_use]
    pub fn with<S: Service>(mut self, service: Rc<S>) -> Self {
        self.registered.push(Registered {
            type_id: TypeId::of::<S>(),
            typed: Box::new(Rc::clone(&service)),
            hooks: service,
        });
        self
    }

    /// Adds a part of a service's state, which its modules can reach without the service's type.
    #[must_use]
    pub fn with_state<S: 'static>(mut self, state: Rc<S>) -> Self {
        self.states.push((TypeId::of::<S>(), Box::new(state)));
        self
    }

    pub(super) fn state<S: 'static>(&self) -> Option<&Rc<S>> {
        let (_, state) = self
            .states
            .iter()
            .find(|(id, _)| *id == TypeId::of::<S>())?;
        state.downcast_ref()
    }

    pub(super) fn get<S: Service>(&self) -> Option<&Rc<S>> {
        let found = self
            .registered
            .iter()
            .find(|one| one.type_id == TypeId::of::<S>())?;
        found.typed.downcast_ref()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &dyn Service> {
        self.registered.iter().map(|one| &*one.hooks)
    }
}

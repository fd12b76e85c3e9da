//! How features attach to a shard without the shard knowing them.
//!
//! A [`Service`] is the per-shard state of one feature (the Kafka API, MQTT, mirrors). The process
//! registers its services when it builds a shard. The shard calls their hooks in the order of
//! registration, and a feature finds its own state with [`Shard::service`].

use std::any::{Any, TypeId};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use kafka_lite::catalog::Topic;
use storage::room::Unmirrored;

use super::Shard;
use crate::partition::{Leadership, Partition};

/// Loading that must finish before the shard continues to open or to apply a catalog change.
pub type Loading = Pin<Box<dyn Future<Output = ()>>>;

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

    /// A topic was created, or has more partitions.
    fn handle_topic_created(&self, _shard: &Rc<Shard>, _topic: &Arc<Topic>) {}

    /// A topic was deleted, and its partitions on this shard are closed.
    fn handle_topic_deleted(&self, _shard: &Rc<Shard>, _topic: &Topic) {}

    /// The shard has applied a change of the catalog.
    fn handle_catalog_changed(&self) {}

    /// The service's claim on records that retention would delete, if it has one.
    fn retention_hold(&self) -> Option<&dyn RetentionHold> {
        None
    }
}

/// Keeps records from deletion until a service has processed them.
pub trait RetentionHold {
    /// First offset that the service has not processed; `None` if it does not read the partition.
    fn hold_from(&self, shard: &Shard, partition: &Partition) -> Option<i64>;

    /// First offset that retention by time or size must keep; at most [`Self::hold_from`].
    fn keep_from(&self, shard: &Shard, partition: &Partition) -> Option<i64>;

    /// Whether held records may be deleted when nothing else frees disk space.
    fn when_full(&self, shard: &Shard, partition: &Partition) -> Unmirrored;
}

/// The services of one shard.
#[derive(Default)]
pub struct Services(Vec<Registered>);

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
        self.0.push(Registered {
            type_id: TypeId::of::<S>(),
            typed: Box::new(Rc::clone(&service)),
            hooks: service,
        });
        self
    }

    pub(super) fn get<S: Service>(&self) -> Option<&Rc<S>> {
        let found = self.0.iter().find(|one| one.type_id == TypeId::of::<S>())?;
        found.typed.downcast_ref()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &dyn Service> {
        self.0.iter().map(|one| &*one.hooks)
    }
}

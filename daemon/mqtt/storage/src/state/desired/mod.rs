//! Desired state: the Kafka topics whose publish rule has `retain=true`.
//!
//! Invariants:
//! 1. A subscriber gets a record only while it is the last of its MQTT topic.
//! 2. A new or restored copy of the centre's topic is withheld until the downlink has caught up.

mod index;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use kafka_lite::catalog::Topic;
use mqtt::commands::restore::{Lineage, SPACE, entry_key};
use mqtt::mapping::OutgoingRule;
use mqtt::retained::{DesiredPage, DesiredValue};
use mqtt::session::{Cursor, PartitionName};
use node::shard::Shard;

pub(crate) use self::index::DesiredIndex;
use self::index::query;
use crate::base::limits::{MQTT_RETAINED_PAGE_BYTES, MQTT_RETAINED_PER_STEP};
use crate::base::partitions::locate;
use crate::base::refusals;
use crate::log::messages::{self, Deliverable, Read};
use crate::log::rules;
use crate::state::retained::LoadedPage;

/// The moment at which a subscriber could not get all its values.
pub struct Withheld {
    /// See [`generation`].
    pub generation: u64,
    /// It gets the records from these offsets on from the log.
    ends: BTreeMap<PartitionName, i64>,
}

impl Withheld {
    fn includes(&self, value: DesiredValue) -> bool {
        self.ends
            .get(&value.partition)
            .is_none_or(|end| value.offset < *end)
    }
}

/// The Kafka topics with desired state.
fn topics(shard: &Shard) -> Vec<Arc<Topic>> {
    let history = rules::history(shard);
    let outgoing = &history.rules().outgoing;
    if !outgoing.rules().iter().any(OutgoingRule::retains) {
        return Vec::new();
    }
    let catalog = shard.catalog();
    let is_desired = |topic: &&Arc<Topic>| !topic.is_internal() && outgoing.retains(&topic.name);
    catalog.topics().filter(is_desired).cloned().collect()
}

/// Those of them that may have values for a filter.
pub fn sources(shard: &Shard, filter: &str) -> Vec<Arc<Topic>> {
    let mut topics = topics(shard);
    topics.retain(|topic| {
        rules::history(shard)
            .rules()
            .outgoing
            .may_feed(&topic.name, filter)
    });
    topics
}

/// Whether devices may have had later values than this copy of the centre's partition has.
fn may_be_outdated(shard: &Shard, topic: &Topic, partition: i32) -> bool {
    let settings = shard.settings();
    let mut downlinks = settings.mirrors.iter().flat_map(|mirror| &mirror.brought);
    let key = entry_key(PartitionName {
        topic_id: topic.topic_id,
        partition,
    });
    let lineage = Lineage::decode(shard.catalog().entry(SPACE, &key));
    // A member of a cluster gets the present records from the others.
    let is_copy =
        !shard.is_clustered() && lineage.is_copy(shard.node_id(), shard.process().directory_id);
    (is_copy || lineage.may_have_predecessor)
        && downlinks.any(|downlink| downlink.centre_of(&topic.name).is_some())
}

/// It rises when withheld values have become available.
pub async fn generation(shard: &Rc<Shard>) -> u64 {
    query(shard, |index| index.generation.get()).await
}

/// The messages of a partition that no later value has replaced; `None` while that is not known.
pub async fn latest(
    shard: &Rc<Shard>,
    name: PartitionName,
    mut messages: Vec<Read>,
) -> Option<Vec<Read>> {
    let select = move |index: &DesiredIndex| {
        let core = index.core.borrow();
        messages.retain(|(offset, message)| {
            let stored = &message.stored;
            let record = Cursor {
                name,
                offset: *offset,
            };
            !stored.is_desired() || !core.is_replaced(&stored.message.topic, record)
        });
        let is_available = !index.unavailable.borrow().contains(&name.topic_id);
        is_available.then_some(messages)
    };
    query(shard, select).await
}

/// Adds up to `count` desired values to a page of clients' retained messages that begins at `from`.
/// With `earlier`, it adds only those that existed then. The result says whether some are withheld.
pub async fn complete_page(
    shard: &Rc<Shard>,
    filter: &Arc<str>,
    from: &Arc<str>,
    count: usize,
    earlier: Option<&Withheld>,
    page: &mut LoadedPage,
) -> Option<Withheld> {
    let sources = sources(shard, filter);
    if sources.is_empty() {
        return None;
    }
    let filter = Arc::clone(filter);
    let from = Arc::clone(from);
    let search = move |index: &DesiredIndex| {
        let found = index
            .core
            .borrow()
            .page(&filter, &from, MQTT_RETAINED_PER_STEP, count);
        let withheld = Withheld {
            generation: index.generation.get(),
            ends: index.ends.borrow().clone(),
        };
        (found, index.unavailable.borrow().clone(), withheld)
    };
    let (found, unavailable, withheld) = query(shard, search).await;
    remove_owned(shard, &sources, &found, page);
    let mut next = page.next.take().into_iter().chain(found.next).min();
    let mut read_bytes = 0;
    for (topic, value) in found.values {
        if next.as_ref().is_some_and(|next| topic >= *next) {
            break;
        }
        if read_bytes >= MQTT_RETAINED_PAGE_BYTES {
            next = Some(topic);
            break;
        }
        if !value.is_cleared
            && earlier.is_none_or(|earlier| earlier.includes(value))
            && !unavailable.contains(&value.partition.topic_id)
            && let Some(message) = read(shard, &topic, value).await
        {
            read_bytes +=
                message.stored.content_bytes() + message.tail.map_or(0, |tail| tail.bytes);
            let position = page
                .messages
                .partition_point(|other| other.stored.message.topic < topic);
            page.messages.insert(position, message);
        }
    }
    if let Some(next) = &next {
        page.messages
            .retain(|message| message.stored.message.topic < *next);
    }
    page.next = next;
    let is_withheld = sources
        .iter()
        .any(|topic| unavailable.contains(&topic.topic_id));
    is_withheld.then_some(withheld)
}

/// Removes what clients have retained on the topics of the rules.
fn remove_owned(shard: &Shard, sources: &[Arc<Topic>], found: &DesiredPage, page: &mut LoadedPage) {
    let history = rules::history(shard);
    let outgoing = &history.rules().outgoing;
    page.messages.retain(|message| {
        let topic = &message.stored.message.topic;
        let is_owned = found
            .values
            .binary_search_by_key(&topic, |(name, _)| name)
            .is_ok()
            || sources
                .iter()
                .any(|source| outgoing.owns(&source.name, topic));
        if is_owned {
            refusals::RETAINED_OWNED.reached(format_args!("topic {topic:?}"));
        }
        !is_owned
    });
}

/// If compaction has just removed the record, the subscriber gets its successor from the log.
async fn read(shard: &Rc<Shard>, topic: &str, value: DesiredValue) -> Option<Arc<Deliverable>> {
    shard.yield_if_due().await;
    let name = value.partition;
    let place = locate(
        shard,
        shard.catalog().topic_by_id(&name.topic_id)?,
        name.partition,
    )?;
    let read = messages::read_one(shard, place, value.offset).await;
    if read.is_err() {
        refusals::RETAINED_UNSERVED.reached(format_args!("topic {topic:?}: failed to read it"));
    }
    read.ok()?
        .filter(|message| *message.stored.message.topic == *topic)
}

/// Reports the topics that are not compacted or are withheld, as far as this shard has them.
pub fn report_health(shard: &Shard, facts: &mut health::tables::Tables) {
    let topics = topics(shard);
    if topics.is_empty() {
        return;
    }
    for partition in shard.state().partitions().all() {
        let Some(topic) = topics
            .iter()
            .find(|topic| topic.topic_id == partition.topic_id().0)
        else {
            continue;
        };
        if !partition.config().cleanup_policy.is_compact {
            facts.add(&topic.name, health::tables::Problem::NotCompacted);
        }
        if partition.high_watermark() > 0 && may_be_outdated(shard, topic, partition.index()) {
            facts.add(&topic.name, health::tables::Problem::Withheld);
        }
    }
}

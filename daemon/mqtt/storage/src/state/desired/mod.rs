//! Desired state: the Kafka topics whose publish rule has `retain=true`.
//!
//! Invariants:
//! 1. A subscriber or a bridge gets a record only while it is the last of its MQTT topic.
//! 2. A new or restored copy of the centre's topic is withheld until the downlink has caught up.

mod index;
pub(super) mod values;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_node::shard::Shard;
use kafka_lite::catalog::Topic;
use mqtt::retained::{DesiredPage, DesiredValue};
use mqtt::session::Cursor;
use mqtt_mapping::commands::restore::{Lineage, SPACE, entry_key};
use mqtt_mapping::mapping::OutgoingRule;
use mqtt_mapping::partition::PartitionName;

pub(crate) use self::index::DesiredIndex;
use self::index::query;
use self::values::{Following, Source};
use crate::base::limits::{MQTT_RETAINED_PAGE_BYTES, MQTT_RETAINED_PER_STEP};
use crate::base::refusals;
use crate::log::messages::{Deliverable, Read};
use crate::log::rules;
use crate::state::StoredState;
use crate::state::retained::LoadedPage;

/// The moment at which a subscriber could not get all its values.
pub struct Withheld {
    /// See [`generation`].
    pub generation: u64,
    /// It gets the records from these offsets on from the log.
    ends: BTreeMap<PartitionName, i64>,
}

impl Withheld {
    /// Whether the value existed at that moment.
    pub fn includes(&self, value: DesiredValue) -> bool {
        self.ends
            .get(&value.partition)
            .is_none_or(|end| value.offset < *end)
    }
}

/// The Kafka topics with desired state.
pub fn topics(shard: &Shard) -> Vec<Arc<Topic>> {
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

/// Whether devices may have had later values than this copy of the centre's topic has. Any
/// partition may have yet to get the record that replaces a value of another.
fn may_be_outdated(shard: &Shard, topic: &Topic) -> bool {
    let settings = shard.settings();
    let catalog = shard.catalog();
    let mut downlinks = settings.mirrors.iter().flat_map(|mirror| &mirror.brought);
    let is_outdated = |partition| {
        let key = entry_key(PartitionName {
            topic_id: topic.topic_id,
            partition,
        });
        let lineage = Lineage::decode(catalog.entry(SPACE, &key));
        // A member of a cluster gets the present records from the others.
        let is_copy =
            !shard.is_clustered() && lineage.is_copy(shard.node_id(), shard.process().directory_id);
        is_copy || lineage.may_have_predecessor
    };
    downlinks.any(|downlink| downlink.centre_of(&topic.name).is_some())
        && (0..).take(topic.partitions.len()).any(is_outdated)
}

/// Indexes the values that nobody has asked for yet, and charges the pool for index and cache.
pub async fn load(shard: &Rc<Shard>) {
    query(shard, |_| ()).await;
}

/// Frees the cached messages of a partition that nobody has used since the last call.
pub(super) fn remove_unused(shard: &Shard, partition: PartitionName) {
    let index = &StoredState::of(shard).desired;
    let has_removed = index.cache.borrow_mut().remove_unused(partition);
    if has_removed {
        index.settle(shard);
    }
}

/// It rises when withheld values have become available.
pub async fn generation(shard: &Rc<Shard>) -> u64 {
    query(shard, |index| index.generation.get()).await
}

/// For each record of an MQTT topic, whether a later one has replaced it; `None` while that is not
/// known.
pub async fn are_replaced(
    shard: &Rc<Shard>,
    records: Vec<(Arc<str>, Cursor)>,
) -> Option<Vec<bool>> {
    let compare = move |index: &DesiredIndex| {
        let core = index.core.borrow();
        let unavailable = index.unavailable.borrow();
        let is_replaced = |(topic, record): &(Arc<str>, Cursor)| {
            let is_known = !unavailable.contains(&record.name.topic_id);
            is_known.then(|| core.is_replaced(topic, *record))
        };
        records.iter().map(is_replaced).collect()
    };
    query(shard, compare).await
}

/// The messages of a partition that no later value has replaced; `None` while that is not known.
pub async fn latest(
    shard: &Rc<Shard>,
    name: PartitionName,
    mut messages: Vec<Read>,
) -> Option<Vec<Read>> {
    let mut records = Vec::new();
    for (offset, message) in &messages {
        if message.stored.is_desired() {
            let offset = *offset;
            records.push((
                Arc::clone(&message.stored.message.topic),
                Cursor { name, offset },
            ));
        }
    }
    let mut verdicts = are_replaced(shard, records).await?.into_iter();
    messages.retain(|(_, message)| !message.stored.is_desired() || verdicts.next() == Some(false));
    Some(messages)
}

/// The last desired value of an MQTT topic, which is empty if it was cleared.
pub async fn current(shard: &Rc<Shard>, topic: &str) -> Option<Arc<Deliverable>> {
    if sources(shard, topic).is_empty() {
        return None;
    }
    let topic = Arc::<str>::from(topic);
    let find = move |index: &DesiredIndex| {
        let value = index.core.borrow().get(&topic)?;
        Some((topic, value))
    };
    let found = query(shard, find).await?;
    values::read(shard, vec![found], None).await.pop()
}

/// A test for the MQTT topics that belong to the rules, on which a client can retain nothing.
pub fn ownership(shard: &Shard) -> impl Fn(&str) -> bool + use<> {
    let history = rules::history(shard);
    let sources = topics(shard);
    move |topic| {
        let outgoing = &history.rules().outgoing;
        let mut sources = sources.iter();
        sources.any(|source| outgoing.owns(&source.name, topic))
    }
}

/// Adds up to `count` desired values to a page of clients' retained messages that begins at `from`.
/// It adds only those that are wanted. The result says whether some are withheld.
pub async fn complete_page(
    shard: &Rc<Shard>,
    filter: &Arc<str>,
    from: &Arc<str>,
    count: usize,
    is_wanted: &dyn Fn(DesiredValue) -> bool,
    page: &mut LoadedPage,
) -> Option<Withheld> {
    let sources = sources(shard, filter);
    if sources.is_empty() {
        return None;
    }
    let searched = Arc::clone(filter);
    let from = Arc::clone(from);
    let search = move |index: &DesiredIndex| {
        let found = index
            .core
            .borrow()
            .page(&searched, &from, MQTT_RETAINED_PER_STEP, count);
        let withheld = Withheld {
            generation: index.generation.get(),
            ends: index.ends.borrow().clone(),
        };
        (found, index.unavailable.borrow().clone(), withheld)
    };
    let (found, unavailable, withheld) = query(shard, search).await;
    remove_owned(shard, &found, page);
    let mut next = page.next.take().into_iter().chain(found.next).min();
    let mut wanted = Vec::new();
    let mut read_bytes = 0;
    for (topic, value) in found.values {
        if next.as_ref().is_some_and(|next| topic >= *next) {
            break;
        }
        if read_bytes >= MQTT_RETAINED_PAGE_BYTES {
            next = Some(topic);
            break;
        }
        if is_wanted(value) && !unavailable.contains(&value.partition.topic_id) {
            read_bytes += value.size_bytes as usize;
            wanted.push((topic, value));
        }
    }
    let following = next.clone().map(|from| Following {
        source: Source::Desired,
        filter: Arc::clone(filter),
        from,
    });
    for message in values::read(shard, wanted, following).await {
        let topic = &message.stored.message.topic;
        let position = page
            .messages
            .partition_point(|other| other.stored.message.topic < *topic);
        page.messages.insert(position, message);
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
fn remove_owned(shard: &Shard, found: &DesiredPage, page: &mut LoadedPage) {
    let is_of_rule = ownership(shard);
    page.messages.retain(|message| {
        let topic = &message.stored.message.topic;
        let is_owned = found
            .values
            .binary_search_by_key(&topic, |(name, _)| name)
            .is_ok()
            || is_of_rule(topic);
        if is_owned {
            refusals::RETAINED_OWNED.reached(format_args!("topic {topic:?}"));
        }
        !is_owned
    });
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
        if partition.high_watermark() > 0 && may_be_outdated(shard, topic) {
            facts.add(&topic.name, health::tables::Problem::Withheld);
        }
    }
}

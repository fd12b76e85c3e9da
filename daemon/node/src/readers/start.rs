//! Where a mirror or a bridge with `start = "latest"` begins: the end of each partition at the
//! moment when it was first configured. So does a declared transform for alarms or commands.
//!
//! Invariants:
//! 1. The ends are stored once, in one change of the catalog, before the reader runs.
//! 2. A node measures them before it accepts clients with those settings, and repeats no
//!    measurement. What is not measured is forwarded, so a failure never skips a record.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::rc::Rc;

use bytes::Bytes;
use daemon_config::Config;
use daemon_config::transform::TransformConfig;
use daemon_config::value::LogEnd;
use daemon_node_base::limits::{POSITIONS_CALL_TIMEOUT, POSITIONS_PER_CALL, POSITIONS_RETRY_PAUSE};
use daemon_runtime::notify::Step;
use daemon_runtime::task;
use kafka_lite::catalog::{CatalogSnapshot, TopicId};
use kafka_lite::serialize::to_postcard;
use serde::{Deserialize, Serialize};
use storage_policy::readers::omitted::OmittedEnd;
use storage_policy::readers::{Reader, ReaderKind, omitted};
use storage_segments::log_key::LogKey;
use tracing::{info, warn};
use transform::progress::{IDS, Registry};

use super::load::{StoreRequest, call_store};
use super::store_of;
use crate::controller;
use crate::partition::Partition;
use crate::peers::{self, Call};
use crate::shard::Shard;

const SPACE: &str = "reader.start";

/// The last part of the key that marks the start of a transform which continues no other one.
const NEW: &str = "new";

type Ends = Vec<(LogKey, OmittedEnd)>;

/// What a shard has measured for the readers whose start is not stored yet.
#[derive(Default)]
pub(super) struct Measured(RefCell<BTreeMap<Reader, Ends>>);

/// The payload of the response is the node's [`Ends`].
#[derive(Clone, Serialize, Deserialize)]
struct EndsCall(Reader);

impl Call for EndsCall {
    const ID: u16 = 194;
    type Response = ();
}

pub(super) fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _from, EndsCall(reader), _| async move {
        // Release 0.8.0 asks this of each node that comes up, and needs only a response.
        if reader.kind == ReaderKind::Upload {
            return ((), Bytes::new());
        }
        let encoded = to_postcard(&ends_of_node(&shard, &reader).await);
        ((), Bytes::from(encoded))
    });
}

/// Whether it is decided where a reader starts.
pub fn is_stored(catalog: &CatalogSnapshot, reader: &Reader) -> bool {
    catalog.entry(SPACE, &entry_key(reader, 0)).is_some()
}

/// What a reader leaves out of a partition, whatever its settings say now.
pub fn omitted_end(catalog: &CatalogSnapshot, reader: &Reader, key: LogKey) -> Option<OmittedEnd> {
    let mut values = (0..).map_while(|part| catalog.entry(SPACE, &entry_key(reader, part)));
    values.find_map(|value| omitted::find(value, key))
}

/// The input is part of the name, because a transform is new in each input.
fn transform_reader(name: &str, input_topic: &str) -> Reader {
    Reader::new(ReaderKind::Transform, &format!("{name}/{input_topic}"))
}

fn transform_readers(settings: &Config) -> impl Iterator<Item = Reader> {
    let transforms = settings.transforms_starting_at_end();
    transforms.map(|transform| transform_reader(&transform.name, &transform.input_topic))
}

/// Whether a declared transform must not run yet, because its start is not stored.
pub fn is_awaited_by_transform(shard: &Shard, name: &str) -> bool {
    let settings = shard.settings();
    let mut transforms = settings.transforms_starting_at_end();
    transforms.any(|transform| {
        let reader = transform_reader(&transform.name, &transform.input_topic);
        transform.name == name && !is_stored(&shard.catalog(), &reader)
    })
}

/// Where a declared transform without a position begins, unless that is the start of the log.
pub fn transform_start(shard: &Shard, name: &str, input: &Partition) -> Option<i64> {
    let reader = transform_reader(name, input.topic());
    let end = omitted_end(&shard.catalog(), &reader, input.log().key())?;
    let offset = end.offset.min(input.end_of_epoch(end.leader_epoch));
    Some(offset.min(input.last_stable_offset()))
}

/// Whether a position below a transform's start was left by one that had been removed earlier.
pub fn is_new_transform(catalog: &CatalogSnapshot, name: &str, input_topic: &str) -> bool {
    let key = entry_key(&transform_reader(name, input_topic), NEW);
    catalog.entry(SPACE, &key).is_some()
}

/// Whether the `next` settings add a transform, rather than keep or rename one that has been
/// reading until now. It must be asked before [`remove_others`].
fn is_added(shard: &Shard, next: &Config, reader: &Reader) -> bool {
    let mut transforms = next.transforms_starting_at_end();
    let own = transforms.find(|it| transform_reader(&it.name, &it.input_topic) == *reader);
    let Some(own) = own else {
        return false;
    };
    let is_kept = |name: &str| next.transforms.iter().any(|it| it.definition.name == name);
    let (previous, catalog) = (shard.settings(), shard.catalog());
    if transform_readers(&previous).any(|known| known == *reader) {
        // The node is starting, so only the catalog tells what its settings were. Unless a
        // transform has been removed, the position may be that of an upgrade from release 0.8.0.
        let mut stored = catalog
            .entries(SPACE)
            .filter_map(|(key, _)| transform_of(key));
        let mut registry = Registry::default();
        for (key, value) in catalog.entries(IDS) {
            registry.add_entry(IDS, key, value);
        }
        let is_renamed = stored.any(|(name, input)| {
            input == own.input_topic
                && !is_kept(name)
                && registry.may_continue(registry.former_id(name), own)
        });
        let removal = catalog.entry(SPACE, &removal_key(&own.input_topic));
        return removal.is_some() && !is_renamed;
    }
    let is_continued = |TransformConfig { definition, .. }: &TransformConfig| {
        let mut outputs = definition.output_topics.iter();
        let shares_output = outputs.any(|topic| own.output_topics.contains(topic));
        let is_renamed = shares_output
            && !is_kept(&definition.name)
            && definition.alarm_hash() == own.alarm_hash();
        definition.input_topic == own.input_topic && (definition.name == own.name || is_renamed)
    };
    !previous.transforms.iter().any(is_continued)
}

/// The name and the input topic in a key of a transform's start.
fn transform_of(key: &str) -> Option<(&str, &str)> {
    let (kind, rest) = key.split_once('/')?;
    let (reader, _part) = rest.rsplit_once('/')?;
    (reader.split_once('/')).filter(|_| kind == ReaderKind::Transform.name())
}

/// The key that tells that a transform of this input has left the settings.
fn removal_key(input_topic: &str) -> String {
    format!("removed/{input_topic}")
}

/// Stores the start of each new reader of these settings, before they come into force. After a
/// timeout it returns, and the reader waits instead.
#[inline(never)]
pub fn store(shard: Rc<Shard>, settings: &Config) -> impl Future<Output = ()> + use<> {
    let mut steps = Vec::new();
    for reader in undecided(&shard, settings) {
        let is_added = is_added(&shard, settings, &reader);
        let shard = Rc::clone(&shard);
        let done = Rc::new(Step::default());
        steps.push(Rc::clone(&done));
        task::spawn(async move {
            store_until_done(&shard, &reader, is_added).await;
            done.take();
        });
    }
    // A transform that leaves the settings is measured again if it returns.
    let current = Vec::from_iter(transform_readers(settings));
    task::boxed(async move {
        for target in 0..shard.shard_count() {
            let current = current.clone();
            let keep_current = move |there: &Rc<Shard>| {
                let mut measured = there.readers.measured.0.borrow_mut();
                measured.retain(|known, _| {
                    known.kind != ReaderKind::Transform || current.contains(known)
                });
            };
            shard.call(target, keep_current).await;
        }
        let _elapsed = task::timeout(POSITIONS_CALL_TIMEOUT, remove_others(&shard, &current)).await;
        for done in steps {
            let _elapsed: Result<(), _> = task::timeout(POSITIONS_CALL_TIMEOUT, done.taken()).await;
        }
    })
}

/// Removes the starts of all transforms but these. After a failure, the next change does.
async fn remove_others(shard: &Rc<Shard>, transforms: &[Reader]) {
    let catalog = shard.catalog();
    let is_obsolete = |key: &&str| {
        transform_of(key).is_some_and(|(name, input)| {
            let reader = transform_reader(name, input);
            !transforms.contains(&reader)
        })
    };
    let keys = catalog.entries(SPACE).map(|(key, _)| key);
    let keys = Vec::from_iter(keys.filter(is_obsolete).map(str::to_owned));
    if keys.is_empty() || shard.config().is_witness {
        return;
    }
    let removed = controller::change(shard, move |catalog, context| {
        let layers = (catalog.view()).layers(context.node_id, &context.static_configs);
        let mut planner = context.planner(catalog, layers);
        let mut changes = BTreeMap::new();
        for key in &keys {
            changes.insert(key.clone(), None);
            if let Some((_, input)) = transform_of(key) {
                changes.insert(removal_key(input), Some(Vec::new()));
            }
        }
        let changes = changes.into_iter();
        let commands =
            changes.filter_map(|(key, value)| planner.set_entry(SPACE, &key, value).ok());
        (Vec::from_iter(commands), ())
    });
    if let Err(code) = removed.await {
        warn!(
            error = code.name(),
            "failed to remove the start of a transform"
        );
    }
}

/// Measures for the settings with which a shard starts, before the logs of a cluster catch up.
pub(super) fn measure_at_start(shard: &Shard) {
    for reader in undecided(shard, &shard.settings()) {
        ends_of_shard(shard, reader);
    }
}

fn undecided(shard: &Shard, settings: &Config) -> Vec<Reader> {
    let mut readers = Vec::new();
    for mirror in &settings.mirrors {
        if mirror.start == LogEnd::Latest {
            readers.push(Reader::new(ReaderKind::Mirror, &mirror.name));
        }
    }
    for bridge in &settings.mqtt_bridges {
        if bridge.forward_start == LogEnd::Latest && bridge.forward.is_enabled() {
            readers.push(Reader::new(ReaderKind::Bridge, &bridge.name));
        }
    }
    readers.extend(transform_readers(settings));
    readers.retain(|reader| !shard.config().is_witness && !is_stored(&shard.catalog(), reader));
    readers
}

async fn store_until_done(shard: &Rc<Shard>, reader: &Reader, is_added: bool) {
    let mut has_warned = false;
    while !shard.is_stopping() && !is_stored(&shard.catalog(), reader) {
        let Err(reason) = try_store(shard, reader, is_added).await else {
            return;
        };
        if !std::mem::replace(&mut has_warned, true) {
            warn!(%reader, reason, "failed to store where a reader starts; it waits for that");
        }
        task::sleep(POSITIONS_RETRY_PAUSE).await;
    }
}

async fn try_store(shard: &Rc<Shard>, reader: &Reader, is_added: bool) -> Result<(), String> {
    let mut ends = ends_of_node(shard, reader).await;
    let call = EndsCall(reader.clone());
    for (_, response) in peers::call_others(shard, call, POSITIONS_CALL_TIMEOUT).await {
        if let Ok(((), payload)) = response {
            ends.extend(postcard::from_bytes::<Ends>(&payload).unwrap_or_default());
        }
    }
    if reader.kind == ReaderKind::Transform {
        let input = reader.name.split_once('/').map(|(_, input)| input);
        let input_id = input.and_then(|input| Some(shard.catalog().topic(input)?.topic_id));
        ends.retain(|(key, _)| Some(key.topic_id) == input_id);
        return commit(shard, reader.clone(), omitted::encode(&ends), is_added).await;
    }
    let readers = load_readers(shard, reader.kind).await?;
    let is_new = !readers.contains_key(&reader.name);
    let values = omitted::encode(if is_new { &ends } else { &[] });
    commit(shard, reader.clone(), values, false).await?;
    match is_new {
        true => info!(%reader, "starting at the latest records"),
        false => info!(%reader, "ignoring start = \"latest\": this reader has run before"),
    }
    Ok(())
}

/// The name of each reader of a kind that has run and is not forgotten, with the ids of its topics.
///
/// # Errors
/// Why the positions cannot be loaded now.
#[inline(never)]
pub fn stored_readers(
    shard: &Rc<Shard>,
    kind: ReaderKind,
) -> impl Future<Output = Result<BTreeMap<String, Vec<TopicId>>, String>> {
    task::boxed(load_readers(shard, kind))
}

async fn load_readers(
    shard: &Rc<Shard>,
    kind: ReaderKind,
) -> Result<BTreeMap<String, Vec<TopicId>>, String> {
    let catalog = shard.catalog();
    let store = store_of(shard, kind);
    let mut readers: BTreeMap<String, Vec<TopicId>> = BTreeMap::new();
    let Some(store) = store.filter(|store| catalog.topic(store.state_topic()).is_some()) else {
        return Ok(readers);
    };
    // A reader of a topic has a position in each of its partitions.
    let keys = Vec::from_iter(catalog.topics().map(|topic| LogKey {
        topic_id: topic.topic_id,
        partition: 0,
    }));
    for chunk in keys.chunks(POSITIONS_PER_CALL) {
        let mut chunk = chunk.to_vec();
        chunk.sort_unstable();
        let positions = call_store(shard, store, StoreRequest::Load(chunk)).await?;
        for (key, name, _) in positions {
            readers.entry(name).or_default().push(key.topic_id);
        }
    }
    Ok(readers)
}

/// Stores the entries, unless another node was faster.
async fn commit(
    shard: &Rc<Shard>,
    reader: Reader,
    values: Vec<Vec<u8>>,
    is_new_transform: bool,
) -> Result<(), String> {
    let changed = controller::change(shard, move |catalog, context| {
        let view = catalog.view();
        if is_stored(view, &reader) {
            return (Vec::new(), Ok(()));
        }
        let layers = view.layers(context.node_id, &context.static_configs);
        let mut planner = context.planner(catalog, layers);
        let mut commands = Vec::new();
        let parts = values.iter().enumerate();
        let parts = parts.map(|(part, value)| (entry_key(&reader, part), value.clone()));
        let mark = is_new_transform.then(|| (entry_key(&reader, NEW), Vec::new()));
        for (key, value) in parts.chain(mark) {
            match planner.set_entry(SPACE, &key, Some(value)) {
                Ok(command) => commands.push(command),
                Err(fault) => return (Vec::new(), Err(fault.message)),
            }
        }
        (commands, Ok(()))
    });
    changed.await.map_err(|code| code.name().to_owned())?
}

async fn ends_of_node(shard: &Rc<Shard>, reader: &Reader) -> Ends {
    let mut ends = Ends::new();
    for target in 0..shard.shard_count() {
        let reader = reader.clone();
        ends.extend(
            shard
                .call(target, |there| ends_of_shard(there, reader))
                .await,
        );
    }
    ends
}

/// The first measurement for this reader.
fn ends_of_shard(shard: &Shard, reader: Reader) -> Ends {
    let mut measured = shard.readers.measured.0.borrow_mut();
    measured.retain(|known, _| *known == reader || !is_stored(&shard.catalog(), known));
    let ends = measured.entry(reader).or_insert_with(|| {
        let mut partitions = shard.state().partitions().all();
        partitions.retain(|partition| partition.may_have_readers(shard));
        partitions
            .iter()
            .filter_map(|partition| end_of(partition))
            .collect()
    });
    ends.clone()
}

/// It needs no leader: whatever a replica has was stored earlier. An open transaction is forwarded.
fn end_of(partition: &Partition) -> Option<(LogKey, OmittedEnd)> {
    let log = partition.log();
    let offset = log.last_stable_offset(log.log_end_offset());
    if offset <= partition.first_offset() {
        return None;
    }
    let last_epoch = partition.epoch_at(offset - 1).map(i32::unsigned_abs);
    let leader_epoch = last_epoch.unwrap_or_else(|| partition.replica().term());
    Some((
        log.key(),
        OmittedEnd {
            leader_epoch,
            offset,
        },
    ))
}

fn entry_key(reader: &Reader, part: impl Display) -> String {
    format!("{}/{}/{part}", reader.kind.name(), reader.name)
}

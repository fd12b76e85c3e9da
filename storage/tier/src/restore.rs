//! What a new data directory gets from the bucket: a catalog, the services' state, and for each
//! tiered log the note that names its objects. No record of a tiered log is downloaded.
//!
//! Invariants        1. every log begins in a term above all that the lost site can have had, so
//!                      readers that know a later offset find out that it is gone.
//!                   2. no stored position lies beyond the end of its log.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_coordinator::group::records::{
    RecordKey, decode_key, decode_offset_value, encode_offset_value,
};
use kafka_lite::catalog::{
    Catalog, CatalogSnapshot, Command, OFFSETS_TOPIC, TIER_CLAIM_KEY, TIER_NAMES_KEY,
    TIER_NEXT_KEY, TIER_SPACE, TRANSFORMS_TOPIC,
};
use kafka_lite::order::CollectByInsert;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, Record};
use storage_segments::log_key::LogKey;

use crate::State;
use crate::backup::{SiteState, copy_record, visit_records};
use crate::branch::Names;
use crate::claim::Ownership;
use crate::footer::ObjectRef;
use crate::key::{LogId, ObjectId, Site};
use crate::limits::{FOOTER_BYTES_MAX, LISTING_KEYS_MAX, NEIGHBOUR_FAILURES_MAX};
use crate::reader::{Footers, Object, Reader};
use crate::store::{Store, TierError};

/// Terms that the lost site may have had after it last wrote to the bucket.
const SKIPPED_TERMS: u32 = 1_000_000;

/// A site as it is restored.
#[derive(Debug)]
pub struct Restored {
    /// The controller's log.
    pub commands: Vec<Command>,
    /// The term in which every log begins.
    pub term: u32,
    /// All other logs, in the order of their names.
    pub logs: Vec<RestoredLog>,
    /// Committed offsets and checkpoints that were moved back to the end of their logs.
    pub clamped_count: usize,
    /// The objects that could not be read.
    pub problems: Vec<TierError>,
}

/// One partition.
#[derive(Debug)]
pub struct RestoredLog {
    /// Its topic's id and its number.
    pub key: LogKey,
    /// Its topic.
    pub topic: String,
    /// The shard that it belongs to if there are as many.
    pub home: u16,
    /// Its note, if it is tiered. The log begins at [`State::end_offset`].
    pub tier: Option<State>,
    /// The largest timestamp of its newest object with records.
    pub max_timestamp: Option<i64>,
    /// The highest offset that a consumer group had committed.
    pub consumed_end: Option<i64>,
    /// Batches to append.
    pub batches: Vec<Bytes>,
}

impl RestoredLog {
    /// The offset at which the local log begins.
    pub fn local_start(&self) -> i64 {
        self.tier.map_or(0, |state| state.end_offset())
    }

    /// Replaces the values for which `replace` returns one, and returns how many.
    ///
    /// # Errors
    /// `Local`, for a batch that cannot be read or built.
    pub fn rewrite(
        &mut self,
        mut replace: impl FnMut(&Record<'_>) -> Option<Bytes>,
    ) -> Result<usize, TierError> {
        let mut count = 0;
        for batch in &mut self.batches {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            visit_records(batch, |record| {
                let value = replace(record);
                count += usize::from(value.is_some());
                copy_record(&mut builder, record, value.as_deref().or(record.value))
            })?;
            let rebuilt = builder.finish();
            *batch = rebuilt
                .map_err(|error| TierError::Local(error.to_string()))?
                .into();
        }
        Ok(count)
    }
}

/// What the newest objects of a tiered log say.
#[derive(Debug, Default)]
pub struct Newest {
    head: Option<ObjectRef>,
    log_start: i64,
    max_timestamp: Option<i64>,
    /// The highest term of the objects that were tried.
    term: u32,
    problems: Vec<TierError>,
}

impl Newest {
    /// Searches the log whose keys begin with `prefix`. It writes nothing.
    ///
    /// # Errors
    /// The store's.
    pub async fn find(store: &impl Store, prefix: String) -> Result<Self, TierError> {
        let footers = &Footers::new(0);
        let reader = Reader {
            store,
            footers,
            prefix,
        };
        let (mut newest, mut withheld) = (Self::default(), Vec::new());
        if let Some((object, footer)) = newest.first_readable(&reader, &mut withheld).await? {
            (newest.head, newest.log_start) = (Some(object), footer.log_start);
            let last = footer
                .as_run(object)
                .or_else(|| footer.index.last().copied());
            newest.max_timestamp = last
                .map(|run| run.max_timestamp)
                .filter(|time| (0..i64::MAX).contains(time));
        }
        // Its offsets are not used again, and its records return when the store delivers it.
        newest.head = withheld.first().copied().or(newest.head);
        Ok(newest)
    }

    /// `withheld` gets the newer objects that exist, but are denied, archived or give errors.
    async fn first_readable<S: Store>(
        &mut self,
        reader: &Reader<'_, S>,
        withheld: &mut Vec<ObjectRef>,
    ) -> Result<Option<Object>, TierError> {
        let (mut after, mut keys_max) = (None, 1);
        loop {
            let mut page = reader.store.list(&reader.prefix, after, keys_max).await?;
            for (key, size_bytes) in &page.keys {
                let Some(id) = ObjectId::parse(key) else {
                    continue;
                };
                self.term = self.term.max(id.term);
                match reader.open(id, *size_bytes).await {
                    Err(error) if error.is_data_loss() => self.problems.push(error),
                    Err(error) => {
                        // An outage fails here.
                        reader.store.list(key, None, 1).await?;
                        self.problems.push(error.naming(key));
                        withheld.push(ObjectRef {
                            footer_bytes: FOOTER_BYTES_MAX,
                            ..ObjectRef::listed(id, *size_bytes)
                        });
                    }
                    Ok(object) => return Ok(Some(object)),
                }
                if withheld.len() > NEIGHBOUR_FAILURES_MAX {
                    return Ok(None);
                }
            }
            if !page.is_truncated {
                return Ok(None);
            }
            (after, keys_max) = (page.keys.pop().map(|(key, _)| key), LISTING_KEYS_MAX);
        }
    }
}

impl Restored {
    /// `ownership` is the claim that the new directory continues. `find_all` returns the result of
    /// [`Newest::find`] for each prefix, in their order, and may search several at once.
    ///
    /// # Errors
    /// Those of `find_all`.
    pub fn plan(
        site: &Site,
        state: &mut SiteState,
        ownership: &Ownership,
        node_id: i32,
        find_all: impl FnOnce(&[String]) -> Result<Vec<Newest>, TierError>,
    ) -> Result<Self, TierError> {
        let mut restored = Self {
            commands: state.catalog.restore_commands(node_id),
            term: state.term,
            logs: Vec::new(),
            clamped_count: 0,
            problems: std::mem::take(&mut state.problems),
        };
        for (key, value) in [
            (TIER_CLAIM_KEY, Some(ownership.encode())),
            (TIER_NAMES_KEY, Names::restored().encode()),
            (TIER_NEXT_KEY, None),
        ] {
            let (space, key) = (TIER_SPACE.to_owned(), key.to_owned());
            restored
                .commands
                .push(Command::SetEntry { space, key, value });
        }
        let mut catalog = Catalog::new();
        for command in &restored.commands {
            drop(catalog.apply(command));
        }
        let mut prefixes = Vec::new();
        for topic in catalog.view().topics_by_name() {
            let (topic_id, series) = (topic.topic_id, state.catalog.tier_series(&topic.topic_id));
            for (partition, assignment) in (0..).zip(topic.partitions.iter()) {
                let key = LogKey {
                    topic_id,
                    partition,
                };
                let mut log = RestoredLog {
                    key,
                    topic: topic.name.to_string(),
                    home: assignment.replicas.first().map_or(0, |one| one.shard),
                    tier: None,
                    max_timestamp: None,
                    consumed_end: None,
                    batches: state.batches.remove(&key).unwrap_or_default(),
                };
                if series % 2 == 1 {
                    prefixes.push(site.log(LogId {
                        topic_id,
                        series,
                        partition,
                    }));
                    log.tier = Some(State {
                        series,
                        ..State::default()
                    });
                }
                restored.logs.push(log);
            }
        }
        restored.adopt(find_all(&prefixes)?);
        restored.term = restored.term.saturating_add(SKIPPED_TERMS);
        restored.clamp_positions(catalog.view())?;
        Ok(restored)
    }

    /// `found` has the result of each tiered log, in their order.
    fn adopt(&mut self, found: Vec<Newest>) {
        let logs = self.logs.iter_mut();
        let tiered = logs.filter_map(|log| Some((log.tier.as_mut()?, &mut log.max_timestamp)));
        for ((state, max_timestamp), newest) in tiered.zip(found) {
            (state.head, state.log_start) = (newest.head, newest.log_start);
            *max_timestamp = newest.max_timestamp;
            self.term = self.term.max(newest.term);
            self.problems.extend(newest.problems);
        }
    }

    /// A mirror's cursors need nothing: it compares their terms with the log's.
    fn clamp_positions(&mut self, catalog: &CatalogSnapshot) -> Result<(), TierError> {
        let ends = self.logs.iter().map(|log| (log.key, log.local_start()));
        let ends: BTreeMap<LogKey, i64> = ends.collect_by_insert();
        let mut consumed = BTreeMap::new();
        for log in &mut self.logs {
            self.clamped_count += match log.topic.as_str() {
                OFFSETS_TOPIC => {
                    log.rewrite(|one| clamp_committed(one, catalog, &ends, &mut consumed))?
                }
                TRANSFORMS_TOPIC => log.rewrite(|one| clamp_checkpoint(one, &ends))?,
                _ => 0,
            };
        }
        for log in &mut self.logs {
            log.consumed_end = consumed.get(&log.key).copied();
        }
        Ok(())
    }
}

/// The new value of a committed offset that lies beyond the end of its log. `consumed` collects the
/// highest old one of each log.
fn clamp_committed(
    record: &Record<'_>,
    catalog: &CatalogSnapshot,
    ends: &BTreeMap<LogKey, i64>,
    consumed: &mut BTreeMap<LogKey, i64>,
) -> Option<Bytes> {
    let RecordKey::Offset {
        topic, partition, ..
    } = decode_key(record.key?).ok()?
    else {
        return None;
    };
    let topic_id = catalog.topic(&topic)?.topic_id;
    let key = LogKey {
        topic_id,
        partition,
    };
    let (end, mut committed) = (*ends.get(&key)?, decode_offset_value(record.value?).ok()?);
    let highest = consumed.entry(key).or_default();
    *highest = committed.offset.max(*highest);
    (committed.offset > end).then(|| {
        (committed.offset, committed.leader_epoch) = (end, None);
        encode_offset_value(&committed)
    })
}

/// The same for the checkpoint of a transform, as docs/formats/transforms.md describes it.
fn clamp_checkpoint(record: &Record<'_>, ends: &BTreeMap<LogKey, i64>) -> Option<Bytes> {
    let input = record.key?.strip_prefix(&[1, 1])?.get(8..)?;
    let (topic_id, partition) = input.split_first_chunk()?;
    let end = *ends.get(&LogKey {
        topic_id: *topic_id,
        partition: i32::from_be_bytes(partition.try_into().ok()?),
    })?;
    let (offset, rest) = record.value?.strip_prefix(&[1])?.split_first_chunk()?;
    (i64::from_be_bytes(*offset) > end)
        .then(|| [&[1], &end.to_be_bytes()[..], rest].concat().into())
}

/// The first sites whose keys begin with `prefix`, each without that prefix.
///
/// # Errors
/// The store's.
pub async fn site_names(
    store: &impl Store,
    prefix: &str,
    count_max: usize,
) -> Result<Vec<String>, TierError> {
    let (mut names, mut after) = (Vec::new(), None);
    while names.len() < count_max
        && let Some((key, _)) = store.list(prefix, after, 1).await?.keys.into_iter().next()
    {
        let rest = key.strip_prefix(prefix).unwrap_or(&key);
        let name = rest.split('/').next().unwrap_or(rest);
        // `0` is the character after `/`.
        after = Some(format!("{prefix}{name}0").max(key.clone()));
        names.push(name.to_owned());
    }
    Ok(names)
}

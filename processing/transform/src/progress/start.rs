//! Where a deployment starts, and the order of the writes that precede its commit.
//!
//! The daemon implements [`Host`] with shards, and the simulation with a crash at each step. A
//! deployment that fails before its commit leaves checkpoints that no transform reads, and perhaps
//! entries of the loss list, which the earlier transform withdraws as it goes on.
#![expect(async_fn_in_trait, reason = "these futures stay on one thread")]

use std::collections::BTreeSet;
use std::ops::Range;

use super::{DERIVED_BIT, Positions, Registry};
use crate::{Definition, Place, StartOffset};

/// Where a transform without a position starts, unless the request says otherwise.
const END: StartOffset = StartOffset::BeforeEnd(0);

/// The catalog, the state topic and the leaders of the input. Errors are for the operator.
pub trait Host {
    /// A random number.
    fn random(&self) -> u64;

    /// The id of a topic.
    fn topic_id(&self, name: &str) -> Option<[u8; 16]>;

    /// The checkpoints in the definition's input, and those of `id` in any topic.
    async fn positions(
        &self,
        definition: &Definition,
        id: Option<u64>,
    ) -> Result<Positions, String>;

    /// The offset that `start` means in each partition; none if the topic was deleted.
    async fn locate(&self, topic_id: [u8; 16], start: StartOffset) -> Result<Vec<i64>, String>;

    /// Adds one range of each partition to the loss list, durably.
    async fn list_skipped(
        &self,
        name: &str,
        topic_id: [u8; 16],
        ranges: Vec<Range<i64>>,
    ) -> Result<(), String>;

    /// Commits a checkpoint for each partition.
    async fn store_offsets(
        &self,
        id: u64,
        topic_id: [u8; 16],
        offsets: Vec<i64>,
    ) -> Result<(), String>;
}

/// A deployment that is ready for [`Registry::deploy`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// Its id.
    pub id: u64,
    /// The ids whose progress it ends.
    pub superseded: Vec<u64>,
    /// What the operator may not expect.
    pub notices: Vec<String>,
}

/// Decides where a deployment starts, and stores that.
///
/// It continues the transform that it replaces, or an orphan with its name or with its input and
/// output. It gets a new id only to leave a position: with `from_offset`, or after a deletion.
///
/// # Errors
/// Those of the host.
pub async fn prepare(
    host: &impl Host,
    registry: &Registry,
    definition: &Definition,
    from_offset: Option<StartOffset>,
) -> Result<Start, String> {
    let (name, input) = (&definition.name, &definition.input_topic);
    let replaced = registry.all().remove(name);
    let replaced_id = replaced.as_ref().map(|old| old.id);
    let old = replaced.map(|old| old.definition);
    let old_input = old.and_then(|old| (old.on == Place::Topic).then_some(old.input_topic));
    let is_same_input = definition.on == Place::Topic && old_input.as_ref() == Some(input);
    let new_id = host.random() & !DERIVED_BIT;
    let mut start = Start {
        id: replaced_id.unwrap_or(new_id),
        ..Start::default()
    };
    if definition.on == Place::Topic && (from_offset.is_some() || !is_same_input) {
        let own_id = replaced_id.unwrap_or_else(|| registry.former_id(name));
        let positions = host.positions(definition, Some(own_id)).await?;
        let has_position = |id: &u64| positions.progress(*id).is_some();
        let orphan = orphan(registry, own_id, &positions);
        let own = replaced_id.filter(|id| is_same_input || has_position(id));
        let resumable = own.or_else(|| orphan.filter(has_position));
        if let Some(id) = resumable.filter(|_| from_offset.is_none()) {
            start.id = id;
            let notice = format!("it continues at its earlier position in {input}");
            start.notices.push(notice);
        } else {
            let left = match resumable {
                Some(id) => Some((id, positions.topics_of(id))),
                // The backlog of a deleted transform in other topics was listed at its deletion.
                None => ended(registry, own_id, &positions).map(|id| (id, BTreeSet::new())),
            };
            // Until the commit nothing reads a new id, so a crash cannot leave half a start.
            let kept = replaced_id.or(orphan).filter(|_| left.is_none());
            start.id = kept.unwrap_or(new_id);
            let skips = from_offset.is_none() && (replaced_id.is_some() || left.is_some());
            begin(host, definition, (start.id, from_offset), &positions, left).await?;
            if skips && host.topic_id(input).is_some() {
                start.notices.push(format!(
                    "it skips the records that {input} has now; --from-offset sets an earlier start"
                ));
            }
        }
        let earlier = replaced_id.into_iter().chain(resumable);
        start.superseded = earlier.filter(|id| *id != start.id).collect();
    }
    let is_kept = |old: &String| {
        !is_same_input && start.superseded.is_empty() && host.topic_id(old).is_some()
    };
    if let Some(old) = old_input.filter(is_kept) {
        start.notices.push(format!(
            "its position in {old} is kept, and holds the records there, until `sluice transform \
             forget {name} --topic {old}`"
        ));
    }
    Ok(start)
}

/// The orphan that a new deployment continues: one with its name, or one that did its job.
fn orphan(registry: &Registry, own_id: u64, positions: &Positions) -> Option<u64> {
    let own = Some(own_id).filter(|id| !positions.topics_of(*id).is_empty());
    let candidates = own.into_iter().chain(positions.writers());
    let orphans = candidates.filter(|id| registry.is_available(*id) && registry.holds_input(*id));
    orphans.max_by_key(|id| {
        let progress = positions.progress(*id);
        (progress.is_some(), *id == own_id, progress)
    })
}

/// The id of a deleted transform with the same name or job that last read the input.
fn ended(registry: &Registry, own_id: u64, positions: &Positions) -> Option<u64> {
    let own = positions.progress(own_id).map(|_| own_id);
    let candidates = own.into_iter().chain(positions.writers());
    let ended = candidates.filter(|id| registry.is_available(*id) && !registry.holds_input(*id));
    ended.max_by_key(|id| registry.recency(*id, positions))
}

/// Lists what is skipped, and stores the first checkpoints. `left` is the id whose position in the
/// input is given up, with the other topics in which it has a backlog.
async fn begin(
    host: &impl Host,
    definition: &Definition,
    (id, from_offset): (u64, Option<StartOffset>),
    positions: &Positions,
    left: Option<(u64, BTreeSet<[u8; 16]>)>,
) -> Result<(), String> {
    let input = host.topic_id(&definition.input_topic);
    let offsets = match input {
        Some(topic_id) => host.locate(topic_id, from_offset.unwrap_or(END)).await?,
        None => Vec::new(),
    };
    if let Some((left_id, mut topics)) = left {
        topics.extend(input);
        for topic_id in topics {
            let ends = match Some(topic_id) == input {
                true => offsets.clone(),
                false => host.locate(topic_id, END).await?,
            };
            let first = |partition| positions.next_offset(left_id, topic_id, partition);
            let ranges = (0..)
                .zip(ends)
                .map(|(partition, end)| first(partition)..end);
            (host.list_skipped(&definition.name, topic_id, ranges.collect())).await?;
        }
    }
    match input {
        Some(topic_id) => host.store_offsets(id, topic_id, offsets).await,
        None => Ok(()),
    }
}

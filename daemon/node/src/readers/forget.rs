//! Ends the holds of an orphaned reader, on all nodes. It can be repeated after any failure.
//!
//! In a named topic where the reader is no orphan, it gives up the records that await an operator.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use daemon_node_base::limits::POSITIONS_CALL_TIMEOUT;
use daemon_runtime::task;
use kafka_lite::primitive::Uuid;
use kafka_lite::serialize::to_postcard;
use serde::{Deserialize, Serialize};
use storage_policy::losses::Cause;
use storage_policy::readers::{Reader, ReaderKind};
use tracing::{info, warn};

use super::load::{StoreRequest, call_store, reload};
use super::{store_of, stores};
use crate::losses;
use crate::partition::Partition;
use crate::peers::{self, Call};
use crate::route;
use crate::shard::Shard;

/// Why a reader was not forgotten.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForgetError {
    /// There is nothing to forget.
    #[error("{0} has no stored position in {1}")]
    NoPosition(Reader, String),
    /// The reader is not orphaned everywhere.
    #[error("{0} still reads topic {1} on node {2}; remove it from the settings and restart first")]
    Selected(Reader, String, i32),
    /// Some topics may be forgotten already.
    #[error("{0}; try again")]
    Unavailable(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Step {
    Survey,
    RecordLosses,
    Release,
}

/// The payload of the response is a [`Survey`].
#[derive(Clone, Serialize, Deserialize)]
struct ForgetCall {
    kind: ReaderKind,
    stored_name: String,
    topic: Option<String>,
    step: Step,
}

impl Call for ForgetCall {
    const ID: u16 = 192;
    type Response = ();
}

/// A reader's topics.
#[derive(Default, Serialize, Deserialize)]
struct Survey {
    /// With the records that wait.
    orphaned: BTreeMap<String, u64>,
    /// With a node whose settings select them.
    selected: BTreeMap<String, i32>,
    unloaded: BTreeSet<String>,
}

impl Survey {
    fn merge(&mut self, other: Self) {
        for (topic, records) in other.orphaned {
            let sum = self.orphaned.entry(topic).or_default();
            *sum = sum.saturating_add(records);
        }
        self.selected.extend(other.selected);
        self.unloaded.extend(other.unloaded);
    }
}

pub(super) fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _from, call: ForgetCall, _| async move {
        let encoded = to_postcard(&call.on_node(&shard).await);
        ((), Bytes::from(encoded))
    });
}

/// Forgets a reader in one topic, or wherever it is orphaned. Returns the records of each topic
/// that it has not delivered, which are recorded as lost.
///
/// # Errors
/// [`ForgetError`].
#[inline(never)]
pub fn forget<'a>(
    shard: &'a Rc<Shard>,
    reader: &'a Reader,
    topic: Option<String>,
) -> impl Future<Output = Result<BTreeMap<String, u64>, ForgetError>> {
    task::boxed(async move {
        let scope = topic
            .as_ref()
            .map_or_else(|| "any topic".to_owned(), |one| format!("topic {one}"));
        let no_position = || ForgetError::NoPosition(reader.clone(), scope.clone());
        let store = store_of(shard, reader.kind).ok_or_else(no_position)?;
        let stored_name = store.stored_name(&reader.name);
        let call = |topic, step| ForgetCall {
            kind: reader.kind,
            stored_name: stored_name.clone(),
            topic,
            step,
        };
        let Survey {
            orphaned,
            selected,
            unloaded,
        } = call(topic.clone(), Step::Survey).on_cluster(shard).await?;
        if let Some(topic) = unloaded.first() {
            return Err(ForgetError::Unavailable(format!(
                "the positions in topic {topic} are not loaded"
            )));
        }
        if orphaned.is_empty() && topic.is_some() {
            let given_up = call(topic.clone(), Step::RecordLosses).on_cluster(shard);
            let given_up = given_up.await?.orphaned;
            if !given_up.is_empty() {
                return Ok(given_up);
            }
        }
        let is_conflict =
            |(topic, _): &(String, i32)| orphaned.is_empty() || orphaned.contains_key(topic);
        if let Some((topic, node)) = selected.into_iter().find(is_conflict) {
            return Err(ForgetError::Selected(reader.clone(), topic, node));
        }
        if orphaned.is_empty() {
            return Err(no_position());
        }
        check_leaders(shard, &orphaned)?;
        // One call covers all topics, because each call stores the whole loss list.
        call(topic, Step::RecordLosses).on_cluster(shard).await?;
        let catalog = shard.catalog();
        for (name, records) in &orphaned {
            let Some(topic) = catalog.topic(name) else {
                continue;
            };
            let request = StoreRequest::Forget(stored_name.clone(), topic.topic_id);
            call_store(shard, store, request)
                .await
                .map_err(ForgetError::Unavailable)?;
            info!(%reader, topic = name, records, "forgot the position of a reader");
            // A node that misses this refreshes its orphans by itself.
            drop(
                call(Some(name.clone()), Step::Release)
                    .on_cluster(shard)
                    .await,
            );
        }
        Ok(orphaned)
    })
}

/// Fails if a partition of these topics has no leader, which would have to record its losses.
fn check_leaders(shard: &Shard, topics: &BTreeMap<String, u64>) -> Result<(), ForgetError> {
    let catalog = shard.catalog();
    for name in topics.keys() {
        let Some(topic) = catalog.topic(name) else {
            continue;
        };
        let mut indexes = (0..).take(topic.partitions.len());
        if let Some(index) =
            indexes.find(|index| route::leader_and_epoch(shard, topic, *index).is_none())
        {
            return Err(ForgetError::Unavailable(format!(
                "partition {name}-{index} has no leader"
            )));
        }
    }
    Ok(())
}

impl ForgetCall {
    async fn on_cluster(self, shard: &Rc<Shard>) -> Result<Survey, ForgetError> {
        let mut survey = self.on_node(shard).await;
        for (node, response) in peers::call_others(shard, self, POSITIONS_CALL_TIMEOUT).await {
            match response
                .ok()
                .and_then(|((), payload)| postcard::from_bytes(&payload).ok())
            {
                Some(part) => survey.merge(part),
                None if !peers::is_up(shard, node) => {}
                None => {
                    let reason = format!("node {node} did not respond");
                    return Err(ForgetError::Unavailable(reason));
                }
            }
        }
        Ok(survey)
    }

    async fn on_node(&self, shard: &Rc<Shard>) -> Survey {
        let mut survey = Survey::default();
        for target in (0..shard.shard_count()).filter(|_| !shard.config().is_witness) {
            let call = self.clone();
            let part = shard.call_async(target, |there| async move { call.on_shard(&there).await });
            survey.merge(part.await.unwrap_or_default());
        }
        if self.step == Step::RecordLosses {
            losses::flush(shard).await;
        }
        survey
    }

    async fn on_shard(&self, shard: &Rc<Shard>) -> Option<Survey> {
        let (store, mut survey) = (store_of(shard, self.kind)?, Survey::default());
        let reader = store.reader(&self.stored_name)?;
        // A load that is under way may still bring the position.
        let needs_reload = self.step == Step::Release && shard.readers.call_count.get() > 0;
        let (catalog, mut partitions) = (shard.catalog(), Vec::new());
        let topics = match &self.topic {
            Some(name) => Vec::from_iter(catalog.topic(name)),
            None => Vec::from_iter(catalog.topics()),
        };
        for topic in topics {
            shard.yield_if_due().await;
            let find = |index| shard.state().partitions().get(Uuid(topic.topic_id), index);
            partitions.extend((0..).take(topic.partitions.len()).filter_map(find));
            if store
                .selected(shard, &topic.name)
                .iter()
                .any(|one| one.reader == reader)
            {
                survey
                    .selected
                    .insert(String::from(&*topic.name), shard.node_id());
            }
        }
        for partition in partitions {
            shard.yield_if_due().await;
            let topic = partition.topic().to_string();
            let orphan = partition
                .readers()
                .into_iter()
                .find(|one| one.reader == reader && one.is_orphaned && one.is_known);
            match (self.step, orphan) {
                (Step::Release, _) => partition.remove_position(&reader),
                (Step::Survey, Some(state)) => {
                    *survey.orphaned.entry(topic).or_default() += partition.lag_records(&state)
                }
                (Step::RecordLosses, Some(state)) => {
                    let undelivered = state.position..partition.last_stable_offset();
                    partition.record_loss((&reader).into(), undelivered, Cause::Forgotten);
                }
                (Step::RecordLosses, None) if self.topic.is_some() && partition.is_ready() => {
                    let records = give_up(shard, &reader, &partition).await;
                    if records > 0 {
                        *survey.orphaned.entry(topic).or_default() += records;
                    }
                }
                (_, None) => survey
                    .unloaded
                    .extend(partition.awaits_load(shard, store).then_some(topic)),
            }
        }
        if needs_reload {
            reload(shard);
        }
        Some(survey)
    }
}

/// Returns the number of records. Those of a bridge are known to the mirrors' store too.
async fn give_up(shard: &Rc<Shard>, reader: &Reader, partition: &Rc<Partition>) -> u64 {
    let mut records = 0;
    for store in stores(shard) {
        let task = store.give_up(Rc::clone(shard), reader.clone(), Rc::clone(partition));
        match task.await {
            Ok(count) => records += count,
            Err(reason) => warn!(%reader, ?partition, reason, "failed to give up records"),
        }
    }
    records
}

impl Partition {
    /// Lists the backlog of a reader that an operator has deleted. It does nothing on a follower.
    pub fn record_deleted_reader(&self, reader: &Reader) {
        let log = (self.role(), self.first_offset());
        let stored = self
            .registered
            .positions
            .borrow()
            .resolve(log, &[], |_| None);
        if let Some(state) = stored
            .iter()
            .find(|one| one.reader == *reader && one.is_known)
        {
            let undelivered = state.position..self.last_stable_offset();
            self.record_loss(reader.into(), undelivered, Cause::Forgotten);
        }
    }

    /// What the log still has for a forgotten reader that is configured again is waiting, not lost.
    pub(super) fn resume_forgotten(&self, kind: ReaderKind) {
        let readers = self.readers().into_iter();
        for state in
            readers.filter(|one| one.reader.kind == kind && one.is_known && !one.is_orphaned)
        {
            // Only a transform can be deployed again at a later offset.
            let first = match kind == ReaderKind::Transform {
                true => state.position,
                false => self.first_offset(),
            };
            self.revoke_loss_of(&(&state.reader).into(), first..i64::MAX, Cause::Forgotten);
        }
    }
}

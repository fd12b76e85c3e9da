//! Lanes that wait for the centre's id of a schema.
//!
//! A lane that meets an unknown id drops what it has read, and reads again when the result is
//! there. Lanes that need the same result share one request.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kafka_lite::backoff::Backoff;
use kafka_lite::order::CollectByInsert;
use mirror_policy::limits::{RETRY_PAUSE, SCHEMA_RETRY_PAUSE};
use mirror_policy::planted;
use mirror_policy::time::Now;
use mirror_state::progress::LaneKey;
use mirror_state::schemas::{Ids, Mapping};

use super::Mirror;
use crate::lane::{BatchState, Lane};
use crate::translation::{SchemaOutput, Translation, Unknown, Wanted};

/// What a mirror knows of schemas, and what it has asked.
#[derive(Debug, Default)]
pub(super) struct Schemas {
    /// The centre that `ids` are for.
    centre: String,
    /// By target topic. All are durable.
    ids: BTreeMap<String, Ids>,
    local: Arc<BTreeSet<i32>>,
    /// While the local ids are being listed: the high watermark of each lane before that began.
    listing: Option<BTreeMap<LaneKey, i64>>,
    asked: BTreeMap<Wanted, Asked>,
    waiting: BTreeSet<LaneKey>,
    outputs: VecDeque<SchemaOutput>,
}

#[derive(Debug, Default)]
struct Asked {
    /// When it may be asked again, and why it failed; `None` while it is under way.
    failure: Option<(Duration, String)>,
    backoff: Backoff,
}

impl Schemas {
    pub(super) fn is_awaited_by(&self, lane: &Lane) -> bool {
        self.waiting.contains(&lane.key)
    }
}

impl Mirror {
    /// What is to be done for schemas; ask until there is nothing.
    pub fn poll_schema_output(&mut self) -> Option<SchemaOutput> {
        self.schemas.outputs.pop_front()
    }

    /// The ids of the local registry, as far as this mirror knows them.
    #[must_use]
    pub fn local_schema_ids(&self) -> &BTreeSet<i32> {
        &self.schemas.local
    }

    /// Has each mapping loaded again before its next use, and the waiting batches built again.
    pub fn forget_mappings(&mut self, now: &Now) {
        self.schemas.ids.clear();
        let translated = self.lanes.values().filter(|lane| self.translates(lane));
        self.discard_waiting(now, translated.map(|lane| lane.key).collect());
    }

    /// Has every batch that is not on the link built again, from a new read.
    pub fn discard_waiting_batches(&mut self, now: &Now) {
        let filled = self.lanes.values().filter(|lane| !lane.batches.is_empty());
        self.discard_waiting(now, filled.map(|lane| lane.key).collect());
    }

    fn discard_waiting(&mut self, now: &Now, lanes: Vec<LaneKey>) {
        self.reads.invalidate_drafts();
        for key in lanes {
            if let Some(lane) = self.lanes.get_mut(&key) {
                let waiting = lane
                    .batches
                    .iter_mut()
                    .filter(|one| one.state == BatchState::Waiting);
                waiting.for_each(|batch| batch.bytes = None);
            }
            self.queues.wake(key);
        }
        self.drive(now);
    }

    /// Whether the lane's schema ids are translated. Dead letters already have the centre's ids.
    pub(super) fn translates(&self, lane: &Lane) -> bool {
        let options = self.options.schemas.as_ref();
        options.is_some_and(|options| options.covers(&lane.topic)) && !lane.key.source.is_retry()
    }

    /// `None` if the lane's records are not translated.
    pub(super) fn translation(&self, lane: &Lane) -> Option<Translation> {
        let is_current = self.schemas.centre == self.link.metadata.cluster_id();
        self.translates(lane).then(|| Translation {
            ids: self
                .schemas
                .ids
                .get(&lane.target_topic)
                .filter(|_| is_current)
                .cloned()
                .unwrap_or_default(),
            local: Arc::clone(&self.schemas.local),
            listed_below: lane.schemas_listed_below,
        })
    }

    /// Asks for what a lane lacks, or lets it pause until that may be asked again.
    pub(super) fn find_out(&mut self, now: &Now, lane: &mut Lane, unknown: Unknown) {
        let Unknown::Mapping(part, id) = unknown else {
            self.schemas.waiting.insert(lane.key);
            if self.schemas.listing.is_none() {
                let lanes = self.lanes.values().chain([&*lane]);
                self.schemas.listing = Some(
                    lanes
                        .map(|one| (one.key, one.high_watermark))
                        .collect_by_insert(),
                );
                self.schemas.outputs.push_back(SchemaOutput::ListLocal);
            }
            return;
        };
        let wanted = Wanted {
            centre: self.link.metadata.cluster_id().to_owned(),
            topic: lane.topic.clone(),
            target: lane.target_topic.clone(),
            id: (part, id),
        };
        let asked = self.schemas.asked.get(&wanted).map(|asked| &asked.failure);
        if let Some(Some((until, reason))) = asked
            && now.monotonic < *until
        {
            (lane.retry_at, lane.last_fault) = (Some(*until), Some(reason.as_str().into()));
            return;
        }
        self.schemas.waiting.insert(lane.key);
        if !matches!(asked, Some(None)) {
            let load = SchemaOutput::Load(wanted.clone(), self.mapping_key(&wanted));
            self.schemas.outputs.push_back(load);
            self.schemas.asked.entry(wanted).or_default().failure = None;
        }
    }

    fn mapping_key(&self, wanted: &Wanted) -> Vec<u8> {
        let options = self.options.schemas.as_ref();
        let key = options.map(|one| one.key(&self.options.name, &wanted.target, wanted.id));
        key.unwrap_or_default()
    }

    /// The result of [`SchemaOutput::ListLocal`].
    pub fn handle_local_ids(&mut self, now: &Now, result: Result<BTreeSet<i32>, String>) {
        let listing = self.schemas.listing.take().unwrap_or_default();
        match result {
            Ok(local) => {
                self.schemas.local = Arc::new(local);
                for (key, high_watermark) in listing {
                    if let Some(lane) = self.lanes.get_mut(&key) {
                        lane.schemas_listed_below = high_watermark.min(lane.high_watermark);
                    }
                }
            }
            Err(reason) => {
                let waiting = self
                    .lanes
                    .iter_mut()
                    .filter(|(key, _)| self.schemas.waiting.contains(key));
                for (_, lane) in waiting {
                    lane.last_fault =
                        Some(format!("failed to ask the local schema registry: {reason}").into());
                    lane.retry_later(now, &mut self.random);
                }
            }
        }
        self.wake_lanes(now);
    }

    /// The result of [`SchemaOutput::Load`] or [`SchemaOutput::Keep`]: the durable value, which is
    /// empty if there is none, or `None` if the request failed.
    pub fn handle_mapping(&mut self, now: &Now, wanted: Wanted, stored: Option<&[u8]>) {
        match stored.map(|value| Mapping::decode(value).filter(|one| one.centre == wanted.centre)) {
            Some(Some(mapping)) => self.use_mapping(now, wanted, mapping.remote_id),
            Some(None) if self.traffic.is_paused() || self.closed_until(now).is_some() => {
                self.fail(now, wanted, "the link may not be used now", RETRY_PAUSE);
            }
            Some(None) => self
                .schemas
                .outputs
                .push_back(SchemaOutput::Register(wanted)),
            None => self.fail(
                now,
                wanted,
                "the mirror's state is not available",
                RETRY_PAUSE,
            ),
        }
    }

    /// The result of [`SchemaOutput::Register`]: the centre's id, or why there is none.
    pub fn handle_registered(&mut self, now: &Now, wanted: Wanted, result: Result<i32, String>) {
        let remote_id = match result {
            Ok(remote_id) => remote_id,
            Err(reason) => return self.fail(now, wanted, &reason, SCHEMA_RETRY_PAUSE),
        };
        let mapping = Mapping {
            centre: wanted.centre.clone(),
            remote_id,
        };
        let record = (self.mapping_key(&wanted), mapping.encode());
        self.schemas
            .outputs
            .push_back(SchemaOutput::Keep(wanted.clone(), record));
        if planted!(IntentBeforeMapping) {
            self.use_mapping(now, wanted, remote_id);
        }
    }

    fn use_mapping(&mut self, now: &Now, wanted: Wanted, remote_id: i32) {
        self.schemas.asked.remove(&wanted);
        if self.schemas.centre != wanted.centre {
            (self.schemas.centre, self.schemas.ids) = (wanted.centre, BTreeMap::new());
        }
        self.schemas
            .ids
            .entry(wanted.target)
            .or_default()
            .insert(wanted.id, remote_id);
        self.wake_lanes(now);
    }

    fn fail(
        &mut self,
        now: &Now,
        wanted: Wanted,
        reason: &str,
        (first, longest): (Duration, Duration),
    ) {
        let reason = format!("schema {} has no id at the centre: {reason}", wanted.id.1);
        let asked = self.schemas.asked.entry(wanted).or_default();
        let pause = asked.backoff.fail(&mut self.random, first, longest);
        asked.failure = Some((now.monotonic + pause, reason));
        self.wake_lanes(now);
    }

    fn wake_lanes(&mut self, now: &Now) {
        self.queues
            .wake_each(std::mem::take(&mut self.schemas.waiting));
        self.drive(now);
    }
}

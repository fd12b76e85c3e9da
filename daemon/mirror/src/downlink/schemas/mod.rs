//! Fetches the schemas of a downlink's records from the centre.
//!
//! Invariants        1. before a record is stored, its schema is stored or listed as missing,
//!                   unless its key is taken for a number. 2. a missing schema is reported and
//!                   asked for again while its records exist, also after a restart. 3. a record is
//!                   never stored with an id that is known to name another schema here: it gets an
//!                   alias, or it waits.

mod aliases;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cluster::Leadership;
use daemon_config::mirror::MirrorConfig;
use daemon_node::partition::Partition;
use daemon_runtime::event_rate::WARNING_INTERVAL;
use daemon_runtime::task;
use kafka_lite::backoff::Backoff;
use mirror_downlink::Downlink;
use mirror_downlink::schema_aliases::alias;
use mirror_downlink::schema_fetches::{Candidate, Missing, candidates};
use mirror_state::SourceKey;
use mirror_state::progress::StateRequest;
use mirror_state::schemas::{Ids, Part};
use storage_policy::losses::RecipientKind;
use storage_segments::disk::Clock;
use tracing::warn;

use crate::base::limits::{
    MIRROR_FETCHED_IDS_MAX, MIRROR_SCHEMA_CHECK_INTERVAL, MIRROR_SCHEMA_PAUSE, MIRROR_STATE_RETRY,
    MIRROR_UNKNOWN_IDS_MAX,
};
use crate::base::sources::Source;
use crate::base::state::{stored, write_state};
use crate::downlink::runner::DownlinkRunner;
use crate::forward::Forwarders;
use crate::forward::schemas::{Absence, HELD, NOT_FETCHED, is_content_id};
use crate::link::connection::Host;

/// The state of one mirror on one shard.
#[derive(Default)]
pub(crate) struct Fetches {
    /// By subject and the centre's id: the id here, and until when that needs no request. An id
    /// that the centre could give to another schema has no entry, so each batch checks it.
    settled: RefCell<BTreeMap<(String, i32), (i32, Duration)>>,
    /// The partitions whose records wait. Each has a task that asks for their schema.
    waiting: RefCell<BTreeSet<SourceKey>>,
    /// By the key of its state record. Each has a task, which removes it when it is empty.
    missing: RefCell<BTreeMap<Vec<u8>, Rc<RefCell<Missing>>>>,
}

fn subject(partition: &Partition, part: Part) -> String {
    format!("{}-{}", partition.topic(), part.name())
}

impl DownlinkRunner {
    /// `None` if the partition's records name no schemas.
    fn missing_key(&self, partition: &Partition) -> Option<Vec<u8>> {
        let options = self
            .config()
            .schemas
            .options()
            .filter(|one| one.covers(partition.topic()))?;
        Some(options.missing_key(&self.config().name, partition.topic(), partition.index()))
    }

    /// Continues to ask for the schemas that an earlier leader of the partition lacked.
    pub(crate) async fn resume_fetches(self: &Rc<Self>, source: &Source) {
        let Some(key) = self.missing_key(&source.partition) else {
            return;
        };
        self.fetches.missing.borrow_mut().remove(&key);
        while !source.is_deposed() {
            match stored(self.shard(), StateRequest::Get(key.clone()))
                .await
                .as_deref()
                .map(Missing::decode)
            {
                Some(missing) if missing.first().is_none() => return,
                Some(missing) => return drop(self.missing_list(source, &key).replace(missing)),
                None => task::sleep(MIRROR_STATE_RETRY).await,
            }
        }
    }

    fn missing_list(self: &Rc<Self>, source: &Source, key: &[u8]) -> Rc<RefCell<Missing>> {
        let mut lists = self.fetches.missing.borrow_mut();
        Rc::clone(lists.entry(key.to_vec()).or_insert_with(|| {
            let (list, led) = (
                Rc::default(),
                (Rc::clone(&source.partition), source.leadership),
            );
            task::spawn(Rc::clone(self).retry_missing(led, key.to_vec(), Rc::clone(&list)));
            list
        }))
    }

    /// Stores the schemas that a batch of the downlink names, before consumers can see its records.
    /// Returns the batch with the ids that its schemas have here, or why its records must wait.
    pub(crate) async fn fetch_schemas(
        self: &Rc<Self>,
        source: &Rc<Source>,
        batch: Bytes,
    ) -> Result<Bytes, String> {
        let Some(key) = self.missing_key(&source.partition) else {
            return Ok(batch);
        };
        let (aliases, lacking) = Box::pin(self.resolve_ids(source, &key, &batch)).await?;
        if !lacking.is_empty() {
            let list = self.missing_list(source, &key);
            for id in lacking {
                list.borrow_mut()
                    .insert(id, source.partition.high_watermark());
            }
            let value = list.borrow().encode();
            if !write_state(self.shard(), key, value).await {
                return Err("failed to store the list of missing schemas".to_owned());
            }
        }
        if aliases.is_empty() {
            return Ok(batch);
        }
        Box::pin(self.apply_aliases(&batch, &aliases)).await
    }

    /// The ids in a batch that have an alias here, and those whose schemas are missing.
    async fn resolve_ids(
        self: &Rc<Self>,
        source: &Rc<Source>,
        missing_key: &[u8],
        batch: &[u8],
    ) -> Result<(Ids, Vec<(Part, i32)>), String> {
        let (partition, fetches) = (&source.partition, &self.fetches);
        let listed = fetches
            .missing
            .borrow()
            .get(missing_key)
            .cloned()
            .unwrap_or_default();
        let (mut aliases, mut lacking) = (Ids::new(), Vec::new());
        let mut unknown_counts = BTreeMap::new();
        for candidate @ Candidate { id, may_be_binary } in candidates(batch) {
            let (name, now) = ((subject(partition, id.0), id.1), self.shard().clock().now());
            if let Some(local_id) = self.settled_id(&name, may_be_binary, now) {
                aliases.extend((local_id != id.1).then_some((id, local_id)));
                continue;
            }
            let unknown_count = unknown_counts.entry((id.0, may_be_binary)).or_insert(0);
            let is_listed = listed.borrow().contains(id);
            // Another centre may have taken a listed id meanwhile.
            if *unknown_count >= MIRROR_UNKNOWN_IDS_MAX
                || is_listed && matches!(daemon_schema::find(self.shard(), id.1).await, Ok(None))
            {
                lacking.extend((!may_be_binary).then_some(id));
                continue;
            }
            let result = self.attempt_fetch(source, candidate).await;
            if result.is_err() && fetches.waiting.borrow_mut().insert(source.key) {
                task::spawn(Rc::clone(self).resume_when_fetched(Rc::clone(source), candidate));
            }
            let result = result?;
            *unknown_count +=
                usize::from(matches!(result, Err(Absence::Unknown | Absence::Denied)));
            match result {
                Ok(local_id) => aliases.extend((local_id != id.1).then_some((id, local_id))),
                Err(Absence::Unknown | Absence::Denied) if may_be_binary => {
                    self.take_for_binary(name, now)
                }
                Err(absence) => {
                    self.report_missing(partition, id, &absence.to_string());
                    lacking.push(id);
                }
            }
        }
        Ok((aliases, lacking))
    }

    /// The local id for a subject and an id of the centre, unless it is to be checked now.
    fn settled_id(&self, name: &(String, i32), may_be_binary: bool, now: Duration) -> Option<i32> {
        let settled = self.fetches.settled.borrow();
        let (local_id, until) = *settled.get(name)?;
        (now < until && (may_be_binary || is_content_id(name.1))).then_some(local_id)
    }

    fn settle(&self, name: (String, i32), entry: (i32, Duration)) {
        let mut settled = self.fetches.settled.borrow_mut();
        if settled.len() >= MIRROR_FETCHED_IDS_MAX {
            settled.clear();
        }
        settled.insert(name, entry);
    }

    fn take_for_binary(&self, (subject, id): (String, i32), now: Duration) {
        // No schema has the id 0, so it can stand for the warning.
        if !self
            .fetches
            .settled
            .borrow()
            .contains_key(&(subject.clone(), 0))
        {
            self.settle((subject.clone(), 0), (0, Duration::MAX));
            warn!(
                mirror = %self.config().name,
                "the centre's registry has no schema {id} for {subject}; such keys of 8 or 16 \
                 bytes are taken for binary data"
            );
        }
        self.settle((subject, id), (id, now + MIRROR_SCHEMA_CHECK_INTERVAL));
    }

    fn report_missing(&self, partition: &Partition, (part, id): (Part, i32), reason: &str) {
        let (name, subject) = (&self.config().name, subject(partition, part));
        NOT_FETCHED.reached(format_args!(
            "mirror {name}, schema {id} for {subject}: {reason:?}"
        ));
    }

    async fn retry_missing(
        self: Rc<Self>,
        (partition, leadership): (Rc<Partition>, Leadership),
        key: Vec<u8>,
        list: Rc<RefCell<Missing>>,
    ) {
        let (clock, mut backoff) = (self.shard().clock(), Backoff::default());
        let (first, longest) = (MIRROR_SCHEMA_PAUSE.0, MIRROR_SCHEMA_CHECK_INTERVAL);
        let mut due = clock.now() + backoff.fail(&mut daemon_outbound::jitter(), first, longest);
        loop {
            let left = due.saturating_sub(clock.now());
            task::sleep(left.clamp(MIRROR_STATE_RETRY, WARNING_INTERVAL / 2)).await;
            list.borrow_mut().trim(partition.first_offset());
            let is_leader = partition.leadership() == Some(leadership) && !self.uplink.is_stopped();
            let Some(id) = list.borrow().first().filter(|_| is_leader) else {
                break;
            };
            // This keeps the warning of `sluice status` alive between attempts.
            NOT_FETCHED.count();
            if clock.now() < due || !self.uplink.may_use_link() {
                continue;
            }
            let result = Box::pin(self.fetch(&partition, id)).await;
            let result = result.and_then(|kept| kept.map_err(|absence| absence.to_string()));
            list.borrow_mut().handle_attempt(id, result.is_ok());
            if result.as_ref().is_ok_and(|local_id| *local_id != id.1) {
                // The records were stored before another schema took their id.
                self.uplink
                    .record_lost_schema(RecipientKind::Downlink, partition.topic())
                    .await;
            }
            if let Err(reason) = result {
                self.report_missing(&partition, id, &reason);
                due = clock.now() + backoff.fail(&mut daemon_outbound::jitter(), first, longest);
            } else {
                let value = list.borrow().encode();
                write_state(self.shard(), key.clone(), value).await;
            }
        }
        self.fetches
            .missing
            .borrow_mut()
            .retain(|_, other| !Rc::ptr_eq(other, &list));
    }

    /// Calls [`Self::fetch_for_records`] once the link may be used, and remembers or reports the
    /// result.
    async fn attempt_fetch(
        self: &Rc<Self>,
        source: &Source,
        candidate: Candidate,
    ) -> Result<Result<i32, Absence>, String> {
        while !self.uplink.may_use_link() {
            if !source.is_active.get() {
                return Err("this node no longer leads the partition".to_owned());
            }
            task::sleep(MIRROR_STATE_RETRY).await;
        }
        let (part, id) = candidate.id;
        let subject = subject(&source.partition, part);
        let result = Box::pin(self.fetch_for_records(&source.partition, candidate)).await;
        let result = result
            .map_err(|reason| format!("schema {id} for {subject}: {reason}"))
            .inspect_err(|reason| {
                let name = &self.config().name;
                HELD.reached(format_args!("downlink of mirror {name}, {reason}"));
            })?;
        if let Ok(local_id) = result
            && is_content_id(id)
        {
            self.settle((subject, id), (local_id, Duration::MAX));
        }
        Ok(result)
    }

    /// Asks for the schema that a partition waits for, and ends the downlink's pause once it is
    /// there. That costs the link less than fetching the records for each attempt.
    async fn resume_when_fetched(self: Rc<Self>, source: Rc<Source>, candidate: Candidate) {
        let (clock, (first, longest)) = (self.shard().clock(), MIRROR_SCHEMA_PAUSE);
        let (mut due, mut backoff) = (Duration::ZERO, Backoff::default());
        while source.is_active.get() {
            task::sleep(MIRROR_STATE_RETRY).await;
            if clock.now() < due {
                continue;
            }
            if self.attempt_fetch(&source, candidate).await.is_ok() {
                if !self.uplink.is_stopped() {
                    self.input(Downlink::retry_now);
                }
                break;
            }
            due = clock.now() + backoff.fail(&mut daemon_outbound::jitter(), first, longest);
        }
        let waiting = &self.fetches.waiting;
        waiting.borrow_mut().remove(&source.key);
    }

    /// As [`Self::fetch`], for records that are not stored yet. The outer error says why they must
    /// wait.
    async fn fetch_for_records(
        self: &Rc<Self>,
        partition: &Partition,
        Candidate { id, may_be_binary }: Candidate,
    ) -> Result<Result<i32, Absence>, String> {
        let absence = match self.fetch(partition, id).await? {
            Ok(local_id) if may_be_binary && local_id != id.1 => {
                let is_key_schema = self.is_key_schema(id.1).await?;
                return Ok(is_key_schema.then_some(local_id).ok_or(Absence::Unknown));
            }
            Err(absence @ (Absence::Unknown | Absence::Denied)) if may_be_binary => {
                return Ok(Err(absence));
            }
            Ok(local_id) => return Ok(Ok(local_id)),
            Err(absence) => absence,
        };
        let subject = subject(partition, id.0);
        let Some(subjects) = self.subjects_of(Some(id.1)).await? else {
            return match absence {
                Absence::Denied => Err(absence.to_string()),
                Absence::Unknown | Absence::Unusable(_) if self.may_be_taken(id.1) => Err(format!(
                    "{absence}, and another centre may use its id. If the topic has binary data, \
                     leave it out of schemas.topics"
                )),
                Absence::Unknown | Absence::Unusable(_) => Ok(Err(absence)),
            };
        };
        // An emptied registry has not given the id out again, so its producer means the old schema.
        let is_unambiguous = !matches!(absence, Absence::Unusable(_))
            && subjects.contains(&subject)
            && self.subjects_of(alias(id.1, 0)).await?.is_none();
        match is_unambiguous {
            true => Ok(Ok(id.1)),
            false => Err(format!(
                "{absence}, and its id may name another schema here. If the topic has binary \
                 data, leave it out of schemas.topics"
            )),
        }
    }

    /// Whether the downlink of another mirror could store a schema under this id.
    fn may_be_taken(&self, id: i32) -> bool {
        let runners = Forwarders::of(self.shard()).runners.borrow();
        let fetches_schemas = |config: &MirrorConfig| {
            config.name != self.config().name
                && config.schemas.options().is_some()
                && !config.downlink.topics.is_empty()
        };
        alias(id, 0).is_some() && (runners.iter()).any(|runner| fetches_schemas(runner.config()))
    }

    /// The subjects that have an id here; `None` if no schema has it.
    async fn subjects_of(&self, id: Option<i32>) -> Result<Option<Vec<String>>, String> {
        let Some(id) = id else { return Ok(None) };
        let found = daemon_schema::find(self.shard(), id).await;
        Ok(found
            .map_err(|error| error.message)?
            .map(|found| found.subjects))
    }

    /// Stores the centre's schema of an id, and returns its id here. The outer error says that one
    /// of the registries does not respond as one.
    async fn fetch(
        self: &Rc<Self>,
        partition: &Partition,
        (part, id): (Part, i32),
    ) -> Result<Result<i32, Absence>, String> {
        let subject = subject(partition, part);
        if is_content_id(id) {
            let found = daemon_schema::find(self.shard(), id).await;
            let found = found.map_err(|error| error.message)?;
            if found.is_some_and(|found| found.is_local || found.subjects.contains(&subject)) {
                return Ok(Ok(id));
            }
        }
        match self.uplink.download(id).await? {
            Ok(bundle) => self.store_schema(&subject, id, &bundle).await,
            Err(absence) => Ok(Err(absence)),
        }
    }
}

//! Fetches the schemas of a downlink's records from the centre.
//!
//! Invariants        1. before a record is stored, its schema is stored or listed as missing,
//!                   unless its key is taken for a number. 2. a missing schema is reported and
//!                   asked for again while its records exist, also after a restart. 3. a stored
//!                   schema is replaced only by its own centre, and only after the topics that
//!                   used it are in the loss list.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use config::downlink::topics_of;
use config::mirror::MirrorConfig;
use kafka_lite::backoff::Backoff;
use mirror::StateRequest;
use mirror::schema_fetches::{Candidate, Missing, candidates};
use mirror::schemas::Part;
use node::limit_events::WARNING_INTERVAL;
use node::losses::RecipientKind;
use node::partition::{Leadership, Partition};
use runtime::task;
use schema::Bundle;
use schema::definition::LOCAL_ID_MIN;
use storage::disk::Clock;
use tracing::warn;

use super::connection::Host;
use super::limits::{
    MIRROR_FETCHED_IDS_MAX, MIRROR_SCHEMA_CHECK_INTERVAL, MIRROR_SCHEMA_PAUSE, MIRROR_STATE_RETRY,
    MIRROR_UNKNOWN_IDS_MAX,
};
use super::runner::Runner;
use super::schemas::{Absence, HELD, NOT_FETCHED, stored};
use super::sources::Source;
use super::state::write_state;

/// The state of one mirror on one shard.
#[derive(Default)]
pub(super) struct Fetches {
    /// By subject and id, until when it needs no request.
    settled: RefCell<BTreeMap<(String, i32), Duration>>,
    /// Until then stored schemas are not checked, because the registry has not responded.
    unreachable_until: Cell<Duration>,
    /// By the key of its state record. Each has a task, which removes it when it is empty.
    missing: RefCell<BTreeMap<Vec<u8>, Rc<RefCell<Missing>>>>,
}

fn subject(partition: &Partition, part: Part) -> String {
    format!("{}-{}", partition.topic(), part.name())
}

impl Runner {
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
    pub(super) async fn resume_fetches(self: &Rc<Self>, source: &Source) {
        let Some(key) = self.missing_key(&source.partition) else {
            return;
        };
        self.registry.fetches.missing.borrow_mut().remove(&key);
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
        let mut lists = self.registry.fetches.missing.borrow_mut();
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
    /// It waits while the registry is unreachable; false if the batch must not be stored now.
    pub(super) async fn fetch_schemas(self: &Rc<Self>, source: &Source, batch: &Bytes) -> bool {
        let (partition, fetches) = (&source.partition, &self.registry.fetches);
        let Some(key) = self.missing_key(partition) else {
            return true;
        };
        let listed = fetches
            .missing
            .borrow()
            .get(&key)
            .cloned()
            .unwrap_or_default();
        let (mut lacking, mut unknown_counts) = (Vec::new(), BTreeMap::new());
        for Candidate { id, may_be_binary } in candidates(batch) {
            let (name, now) = ((subject(partition, id.0), id.1), self.shard().clock().now());
            if fetches
                .settled
                .borrow()
                .get(&name)
                .is_some_and(|until| now < *until)
            {
                continue;
            }
            let unknown_count = unknown_counts.entry((id.0, may_be_binary)).or_insert(0);
            if *unknown_count >= MIRROR_UNKNOWN_IDS_MAX || listed.borrow().contains(id) {
                lacking.extend((!may_be_binary).then_some(id));
                continue;
            }
            let Some(result) = self.fetch_patiently(source, id, may_be_binary).await else {
                return false;
            };
            *unknown_count +=
                usize::from(matches!(result, Err(Absence::Unknown | Absence::Denied)));
            match result {
                Ok(until) => self.settle(name, until),
                Err(Absence::Unknown | Absence::Denied) if may_be_binary => {
                    self.take_for_binary(name, now)
                }
                Err(absence) => {
                    self.report_missing(partition, id, &absence.to_string());
                    lacking.push(id);
                }
            }
        }
        if lacking.is_empty() {
            return true;
        }
        let list = self.missing_list(source, &key);
        for id in lacking {
            list.borrow_mut().insert(id, partition.high_watermark());
        }
        let value = list.borrow().encode();
        write_state(self.shard(), key, value).await
    }

    fn settle(&self, name: (String, i32), until: Duration) {
        let mut settled = self.registry.fetches.settled.borrow_mut();
        if settled.len() >= MIRROR_FETCHED_IDS_MAX {
            settled.clear();
        }
        settled.insert(name, until);
    }

    fn take_for_binary(&self, (subject, id): (String, i32), now: Duration) {
        // No schema has the id 0, so it can stand for the warning.
        if !self
            .registry
            .fetches
            .settled
            .borrow()
            .contains_key(&(subject.clone(), 0))
        {
            self.settle((subject.clone(), 0), Duration::MAX);
            warn!(
                mirror = %self.config().name,
                "the centre's registry has no schema {id} for {subject}; such keys of 8 or 16 \
                 bytes are taken for binary data"
            );
        }
        self.settle((subject, id), now + MIRROR_SCHEMA_CHECK_INTERVAL);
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
        let mut due = clock.now() + backoff.fail(&mut outbound::jitter(), first, longest);
        loop {
            let left = due.saturating_sub(clock.now());
            task::sleep(left.clamp(MIRROR_STATE_RETRY, WARNING_INTERVAL / 2)).await;
            list.borrow_mut().trim(partition.first_offset());
            let is_leader = partition.leadership() == Some(leadership) && !self.is_stopped();
            let Some(id) = list.borrow().first().filter(|_| is_leader) else {
                break;
            };
            // This keeps the warning of `sluice status` alive between attempts.
            NOT_FETCHED.count();
            if clock.now() < due || !self.may_use_link() {
                continue;
            }
            let result = Box::pin(self.fetch(&partition, id)).await;
            let result = result.and_then(|kept| kept.map_err(|absence| absence.to_string()));
            list.borrow_mut().handle_attempt(id, result.is_ok());
            if let Err(reason) = result {
                self.report_missing(&partition, id, &reason);
                due = clock.now() + backoff.fail(&mut outbound::jitter(), first, longest);
            } else {
                let value = list.borrow().encode();
                write_state(self.shard(), key.clone(), value).await;
            }
        }
        self.registry
            .fetches
            .missing
            .borrow_mut()
            .retain(|_, other| !Rc::ptr_eq(other, &list));
    }

    /// `None` if this node no longer leads.
    async fn fetch_patiently(
        self: &Rc<Self>,
        source: &Source,
        id: (Part, i32),
        may_be_binary: bool,
    ) -> Option<Result<Duration, Absence>> {
        let (clock, (first, longest)) = (self.shard().clock(), MIRROR_SCHEMA_PAUSE);
        let (mut due, mut backoff) = (Duration::ZERO, Backoff::default());
        while source.is_active.get() {
            if self.may_use_link() && clock.now() >= due {
                let fetched = match Box::pin(self.fetch(&source.partition, id)).await {
                    Ok(Err(denied @ Absence::Denied)) if !may_be_binary => Err(denied.to_string()),
                    other => other,
                };
                match fetched {
                    Ok(result) => return Some(result),
                    Err(reason) => {
                        let (name, subject) =
                            (&self.config().name, subject(&source.partition, id.0));
                        HELD.reached(format_args!(
                            "downlink of mirror {name}, schema {} for {subject}: {reason}",
                            id.1
                        ));
                    }
                }
                due = clock.now() + backoff.fail(&mut outbound::jitter(), first, longest);
            }
            task::sleep(MIRROR_STATE_RETRY).await;
        }
        None
    }

    /// Returns until when the id needs no further request. The outer error says that one of the
    /// registries does not respond as one.
    async fn fetch(
        self: &Rc<Self>,
        partition: &Partition,
        (part, id): (Part, i32),
    ) -> Result<Result<Duration, Absence>, String> {
        let (subject, now) = (subject(partition, part), self.shard().clock().now());
        let found = schema_service::find(self.shard(), id)
            .await
            .map_err(|error| error.message)?;
        let is_local = found.as_ref().is_some_and(|one| one.is_local);
        let kept = found.filter(|one| !is_local && one.subjects.contains(&subject));
        // A small id may name another schema at the centre; one that follows from the content not.
        if id >= LOCAL_ID_MIN && (is_local || kept.is_some()) {
            return Ok(Ok(Duration::MAX));
        }
        let until = if is_local {
            Duration::MAX
        } else {
            now + MIRROR_SCHEMA_CHECK_INTERVAL
        };
        let unreachable_until = &self.registry.fetches.unreachable_until;
        let bundle = match kept {
            Some(_) if now < unreachable_until.get() => return Ok(Ok(unreachable_until.get())),
            Some(kept) => match self.download_briefly(id).await {
                Some(Ok(bundle)) if bundle.texts(id).ne(kept.bundle.texts(id)) => bundle,
                Some(_) => return Ok(Ok(until)),
                None => {
                    unreachable_until.set(until);
                    return Ok(Ok(until));
                }
            },
            None => match self.download(id).await? {
                Ok(bundle) => bundle,
                Err(absence) => return Ok(Err(absence)),
            },
        };
        if let Err(absence) = self.prepare_replacement(id, &bundle).await? {
            return Ok(Err(absence));
        }
        match schema_service::keep_remote(self.shard(), &subject, id, bundle).await {
            Ok(()) => Ok(Ok(until)),
            Err(error) if error.status() >= 500 => Err(error.message),
            Err(error) => Ok(Err(Absence::Unusable(error.message))),
        }
    }

    /// Keeps invariant 3 for the fetched schemas that have one of a bundle's ids.
    async fn prepare_replacement(
        &self,
        root_id: i32,
        bundle: &Bundle,
    ) -> Result<Result<(), Absence>, String> {
        let mut affected = Vec::new();
        for (id, text) in bundle.texts(root_id) {
            let found = schema_service::find(self.shard(), id).await;
            let found = found.map_err(|error| error.message)?;
            let Some(old) = found.filter(|one| !one.is_local && one.bundle.definition.text != text)
            else {
                continue;
            };
            if id == root_id {
                let (old, new) = (old.bundle, bundle.clone());
                let compared = schema_service::with_parser(self.shard(), move |parser| {
                    parser.is_same(&old, &new)
                });
                if compared.await.map_err(|failure| failure.to_string())? {
                    continue;
                }
            }
            for (topic, _) in old.subjects.iter().filter_map(|one| one.rsplit_once('-')) {
                if self.is_from_another_registry(topic) {
                    return Ok(Err(Absence::Unusable(format!(
                        "id {id} names a schema of another centre here, in topic {topic}"
                    ))));
                }
                affected.push((id, topic.to_owned()));
            }
        }
        for (id, topic) in affected {
            warn!(
                mirror = %self.config().name,
                "the centre has given id {id} to another schema, so earlier records of topic \
                 {topic} decode wrongly; restart its consumers, which keep the former schema"
            );
            self.record_lost_schema(RecipientKind::Downlink, &topic)
                .await;
        }
        Ok(Ok(()))
    }

    fn is_from_another_registry(&self, topic: &str) -> bool {
        let registry = |mirror: &MirrorConfig| mirror.schemas.options().map(|one| one.registry);
        self.shard().settings().mirrors.iter().any(|mirror| {
            registry(mirror) != registry(self.config())
                && topics_of(mirror).is_some_and(|topics| topics.centre_of(topic).is_some())
        })
    }
}

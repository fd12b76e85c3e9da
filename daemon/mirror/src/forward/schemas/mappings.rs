//! The stored mappings from local schema ids to the centre's, and whether they are still true.
//!
//! A registry that is restored or emptied gives its ids to other schemas. So a mapping is checked
//! when it is loaded, and the most recent one also after an outage and at intervals while records
//! flow. The others take turns, one for each interval, so that the cost on the link is constant.
//! Each read also checks the mappings of its own records, as `mirror::schema_checks` describes.
//! While a check fails, records wait unless the centre's id follows from the schema's content.
//!
//! A stored mapping never changes: a false one is followed by the next *generation*.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use mirror::Mirror;
use mirror::schema_checks::{BACKLOG_READ_BYTES, end_of};
use mirror::translation::Wanted;
use mirror_state::progress::{LaneKey, StateRequest};
use mirror_state::schemas::{Mapping, Part, generation_key, ids_in};
use schema::definition::LOCAL_ID_MIN;
use storage_policy::losses::RecipientKind;
use storage_segments::disk::Clock;

use crate::base::limits::{
    MIRROR_SCHEMA_CHECK_FAILURES_MAX, MIRROR_SCHEMA_CHECK_INTERVAL, MIRROR_SCHEMA_CHECK_PAUSE_MAX,
    MIRROR_SCHEMA_CHECK_TIMEOUT, MIRROR_STATE_RETRY,
};
use crate::base::sources::{Pacing, Source};
use crate::base::state::stored;
use crate::forward::runner::Runner;
use crate::forward::schemas::{Absence, HELD, REPLACED, UNCHECKED, is_content_id};
use crate::link::connection::Host;

/// A local id with the centre's.
type Watched = (Wanted, i32);

/// The state of one mirror on one shard.
#[derive(Default)]
pub(crate) struct Mappings {
    /// For those that are being registered: the generation to store, and the id that seemed false.
    next: RefCell<BTreeMap<Wanted, (u32, Option<i32>)>>,
    /// Those in use but the newest, in the order of their next checks.
    others: RefCell<VecDeque<Watched>>,
    /// Up to when their turns have been taken.
    turns_until: Cell<Duration>,
    /// The one that a restored registry is most likely to have lost.
    newest: RefCell<Option<Watched>>,
    /// When that one is checked next.
    check_at: Cell<Duration>,
    /// Set during that check, for which all lanes wait.
    is_checking: Cell<bool>,
    checked: Notify,
    /// Until then no mapping is checked, because the registry has not responded.
    unreachable_until: Cell<Duration>,
    /// The length of that pause. A registry usually starts soon after its Kafka cluster.
    pause: Cell<Duration>,
    /// Checks in a row that have failed while the centre's brokers could be reached.
    failures: Cell<u32>,
    /// A mapping has seemed false, so from now on none is loaded unchecked.
    is_distrusted: Cell<bool>,
    /// Attempts to connect to the centre, and lost connections, since the last one was opened.
    link_events: Cell<u32>,
}

impl Mappings {
    pub(crate) fn count_link_event(&self) {
        self.link_events
            .set(self.link_events.get().saturating_add(1));
    }
}

/// The number of generations for a centre, or for any, and the last one unless it is a guess.
/// `None` if the state is not available.
pub(crate) async fn latest(
    shard: &Rc<Shard>,
    key: &[u8],
    (_, id): (Part, i32),
    centre: Option<&str>,
) -> Option<(u32, Option<Mapping>)> {
    let (mut count, mut last) = (0, None::<Mapping>);
    loop {
        let value = stored(shard, StateRequest::Get(generation_key(key, count))).await?;
        let centre = centre.or_else(|| last.as_ref().map(|one| one.centre.as_str()));
        match Mapping::decode(&value).filter(|one| centre.is_none_or(|centre| one.centre == centre))
        {
            Some(mapping) => (count, last) = (count + 1, Some(mapping)),
            None => break,
        }
    }
    // Release 0.2.0 stored a small id as its own mapping when it took a record for binary data.
    Some((
        count,
        last.filter(|one| count > 1 || id >= LOCAL_ID_MIN || one.remote_id != id),
    ))
}

impl Runner {
    /// The value for `Mirror::handle_mapping`.
    pub(crate) async fn load_mapping(
        self: &Rc<Self>,
        wanted: &Wanted,
        key: &[u8],
    ) -> Option<Vec<u8>> {
        let mappings = &self.registry.mappings;
        let (count, mapping) = latest(self.shard(), key, wanted.id, Some(&wanted.centre)).await?;
        let next = (count, mapping.as_ref().map(|one| one.remote_id));
        let is_known_false = mappings.next.borrow().get(wanted) == Some(&next);
        if let Some(mapping) = mapping.filter(|_| !is_known_false)
            && self.confirm_mapping(wanted, mapping.remote_id).await?
        {
            self.watch_mapping(wanted, mapping.remote_id);
            return Some(mapping.encode());
        }
        mappings.next.borrow_mut().insert(wanted.clone(), next);
        Some(Vec::new())
    }

    /// Whether a stored mapping may be used. It waits for the centre's registry if the id could
    /// name another schema by now; `None` if the mirror stops meanwhile.
    async fn confirm_mapping(self: &Rc<Self>, wanted: &Wanted, remote_id: i32) -> Option<bool> {
        let mappings = &self.registry.mappings;
        while !self.is_stopped() {
            match self.check_mapping(wanted, remote_id).await {
                Some(holds) => return Some(holds),
                None if is_content_id(remote_id) => return Some(!mappings.is_distrusted.get()),
                // A closed link or an outage of the whole centre has its own warning.
                None if mappings.failures.get() == 0 || !self.may_use_link() => {}
                None => HELD.reached(format_args!(
                    "mirror {}, topic {}: the centre's registry does not confirm id {remote_id}",
                    self.config().name,
                    wanted.topic
                )),
            }
            task::sleep(MIRROR_STATE_RETRY).await;
        }
        None
    }

    /// Stores the result of a registration, unless another node was first. Returns what holds.
    pub(crate) async fn keep_mapping(
        self: &Rc<Self>,
        wanted: &Wanted,
        key: &[u8],
        value: Vec<u8>,
    ) -> Option<Vec<u8>> {
        let next = &self.registry.mappings.next;
        let (generation, former) = next.borrow().get(wanted).copied().unwrap_or_default();
        let (id, remote_id) = (wanted.id.1, Mapping::decode(&value)?.remote_id);
        // The centre has the schema again, or only spells it in its own way.
        if former == Some(remote_id) {
            next.borrow_mut().remove(wanted);
            self.watch_mapping(wanted, remote_id);
            return Some(value);
        }
        if former.is_some() {
            self.record_lost_schema(RecipientKind::Mirror, &wanted.topic)
                .await;
        }
        // The second copy tells it from a guess.
        let copies = 1 + u32::from(generation == 0 && id < LOCAL_ID_MIN && id == remote_id);
        let mut value = value;
        for generation in generation..generation + copies {
            let record = (generation_key(key, generation), value);
            value = stored(self.shard(), StateRequest::KeepMapping(record)).await?;
        }
        next.borrow_mut().remove(wanted);
        self.watch_mapping(wanted, Mapping::decode(&value)?.remote_id);
        if let Some(former) = former {
            let (name, target) = (&self.config().name, &wanted.target);
            REPLACED.reached(format_args!(
                "mirror {name}, topic {target}: schema {id} was {former} at the centre, and is \
                 {remote_id} from now on"
            ));
        }
        Some(value)
    }

    /// Small ids are issued in rising order. Of others, the one that was needed last is taken.
    fn watch_mapping(&self, wanted: &Wanted, remote_id: i32) {
        let mappings = &self.registry.mappings;
        let (mut newest, mut others) = (mappings.newest.borrow_mut(), mappings.others.borrow_mut());
        if newest.is_none() {
            let now = self.shard().clock().now();
            mappings.turns_until.set(now);
            let retry_at = Some(mappings.unreachable_until.get()).filter(|at| *at > now);
            mappings
                .check_at
                .set(retry_at.unwrap_or(now + MIRROR_SCHEMA_CHECK_INTERVAL));
        }
        let mut all = newest.iter().chain(others.iter());
        if all.any(|(one, id)| (one.id.1, *id) == (wanted.id.1, remote_id)) {
            return;
        }
        let watched = (wanted.clone(), remote_id);
        match newest
            .as_ref()
            .is_none_or(|(_, id)| remote_id >= LOCAL_ID_MIN.min(*id))
        {
            true => others.extend(newest.replace(watched)),
            false => others.push_back(watched),
        }
    }

    /// A centre that was away may be back with another registry. Batches that are built already
    /// wait for the check; otherwise the next read makes it.
    pub(crate) async fn check_mappings_after_outage(self: &Rc<Self>) {
        let mappings = &self.registry.mappings;
        if mappings.link_events.take() > 1 {
            for time in [
                &mappings.check_at,
                &mappings.unreachable_until,
                &mappings.pause,
            ] {
                time.set(Duration::ZERO);
            }
        }
        if self.inspect(|mirror, _| mirror.kept_bytes() > 0) {
            self.check_mappings(&[], Duration::ZERO).await;
        }
    }

    /// Delays a read of the offsets up to `end` while checks have spent their allowance, without a
    /// read slot or memory. Returns the end to read to, and a time by which those records were
    /// committed; `None` if the read is cancelled.
    pub(crate) async fn wait_for_check(
        self: &Rc<Self>,
        lane: LaneKey,
        source: &Source,
        offsets: Range<i64>,
    ) -> Option<(i64, Duration)> {
        let (clock, end) = (self.shard().clock(), offsets.end);
        let (now, until) = (clock.now(), self.registry.checks.borrow().paused_until());
        match source.pacing.take() {
            Pacing::Waited { end, committed_by } if offsets.start < end && end <= offsets.end => {
                return Some((end, committed_by));
            }
            Pacing::Paused { end } if now < until && end <= offsets.start => {}
            Pacing::Immediate | Pacing::Paused { .. } | Pacing::Waited { .. } => {
                return Some((end, now));
            }
        }
        self.input(Mirror::suspend_read);
        while clock.now() < until && !source.is_deposed() {
            task::sleep(until.saturating_sub(clock.now()).min(MIRROR_STATE_RETRY)).await;
        }
        if self.resume_read(lane) {
            return Some((end, now));
        }
        let committed_by = now;
        source.pacing.set(Pacing::Waited { end, committed_by });
        None
    }

    /// Checks the mappings of the records in `pieces`, which were committed before `committed_by`.
    pub(crate) async fn check_read(
        self: &Rc<Self>,
        source: &Source,
        pieces: &[Bytes],
        committed_by: Duration,
    ) {
        let used = self.changeable_mappings(pieces);
        if !used.is_empty() {
            let bytes = pieces.iter().map(Bytes::len).sum();
            self.registry.checks.borrow_mut().earn(bytes);
            if bytes < BACKLOG_READ_BYTES {
                let end = end_of(pieces);
                source.pacing.set(Pacing::Paused { end });
            }
        }
        self.check_mappings(&used, committed_by).await;
    }

    /// Checks the mappings that are due and those in `used`. If one is in doubt, all are loaded
    /// again before their next use.
    async fn check_mappings(self: &Rc<Self>, used: &[Watched], committed_by: Duration) {
        let mappings = &self.registry.mappings;
        while mappings.is_checking.get() {
            mappings.checked.wait().await;
        }
        mappings.is_checking.set(true);
        if self.is_due_mapping_in_doubt().await || self.is_any_in_doubt(used, committed_by).await {
            mappings.newest.take();
            mappings.others.take();
            self.input(Mirror::forget_mappings);
        }
        mappings.is_checking.set(false);
        mappings.checked.notify();
    }

    async fn is_in_doubt(self: &Rc<Self>, (wanted, remote_id): &Watched) -> bool {
        let holds = self.check_mapping(wanted, *remote_id).await;
        !holds.unwrap_or_else(|| is_content_id(*remote_id))
    }

    async fn is_due_mapping_in_doubt(self: &Rc<Self>) -> bool {
        let (mappings, now) = (&self.registry.mappings, self.shard().clock().now());
        let newest = (now >= mappings.check_at.get()).then(|| mappings.newest.borrow().clone());
        let Some(newest) = newest.flatten() else {
            let is_in_use = mappings.newest.borrow().is_some();
            if is_in_use && mappings.failures.get() > MIRROR_SCHEMA_CHECK_FAILURES_MAX {
                // This keeps the warning of `sluice status` alive between checks.
                UNCHECKED.count();
            }
            return false;
        };
        mappings.check_at.set(now + MIRROR_SCHEMA_CHECK_INTERVAL);
        self.is_in_doubt(&newest).await || self.is_another_in_doubt(now).await
    }

    /// The mappings of the records in `pieces` whose ids the centre could give to another schema.
    fn changeable_mappings(&self, pieces: &[Bytes]) -> Vec<Watched> {
        let mappings = &self.registry.mappings;
        let (newest, others) = (mappings.newest.borrow(), mappings.others.borrow());
        let mut changeable = (newest.iter().chain(others.iter()))
            .filter(|(_, remote_id)| !is_content_id(*remote_id))
            .peekable();
        if changeable.peek().is_none() {
            return Vec::new();
        }
        let ids = ids_in(pieces);
        let is_used = |(wanted, _): &&Watched| ids.iter().any(|(_, id)| *id == wanted.id.1);
        changeable.filter(is_used).cloned().collect()
    }

    async fn is_any_in_doubt(self: &Rc<Self>, used: &[Watched], committed_by: Duration) -> bool {
        for watched @ (wanted, remote_id) in used {
            let (now, ids) = (self.shard().clock().now(), (wanted.id.1, *remote_id));
            let is_covered = (self.registry.checks.borrow()).covers(now, ids, committed_by);
            if !is_covered && self.is_in_doubt(watched).await {
                return true;
            }
        }
        false
    }

    /// Takes the turns that are due, at most one for each mapping.
    async fn is_another_in_doubt(self: &Rc<Self>, start: Duration) -> bool {
        let (mappings, clock) = (&self.registry.mappings, self.shard().clock());
        let deadline = clock.now() + MIRROR_SCHEMA_CHECK_TIMEOUT;
        let count = mappings.others.borrow().len();
        for _ in 0..count {
            let due = mappings.turns_until.get() + MIRROR_SCHEMA_CHECK_INTERVAL;
            if start < due.max(mappings.unreachable_until.get()) || clock.now() > deadline {
                return false;
            }
            mappings.turns_until.set(due);
            let Some(watched) = mappings.others.borrow().front().cloned() else {
                break;
            };
            mappings.others.borrow_mut().rotate_left(1);
            if self.is_in_doubt(&watched).await {
                return true;
            }
        }
        mappings.turns_until.set(start);
        false
    }

    /// As [`Self::judge_mapping`], with growing pauses while the registry does not respond.
    async fn check_mapping(self: &Rc<Self>, wanted: &Wanted, remote_id: i32) -> Option<bool> {
        let (mappings, clock) = (&self.registry.mappings, self.shard().clock());
        if clock.now() < mappings.unreachable_until.get() || !self.may_use_link() {
            return None;
        }
        let start = clock.now();
        let verdict = Box::pin(self.judge_mapping(wanted, remote_id)).await;
        if verdict == Some(true) {
            let (ids, bytes) = ((wanted.id.1, remote_id), self.registry.last_bytes.get());
            self.registry.checks.borrow_mut().confirm(start, ids, bytes);
        }
        if let Some(holds) = verdict {
            mappings.is_distrusted.update(|was| was || !holds);
            mappings.failures.set(0);
            mappings.pause.take();
        } else if clock.now() >= mappings.unreachable_until.get() {
            // Checks that fail together count once.
            if mappings.link_events.get() <= 1 {
                mappings.failures.update(|count| count.saturating_add(1));
            }
            if mappings.failures.get() > MIRROR_SCHEMA_CHECK_FAILURES_MAX
                && is_content_id(remote_id)
            {
                UNCHECKED.reached(format_args!(
                    "mirror {}, id {remote_id}",
                    self.config().name
                ));
            }
            let longest = match is_content_id(remote_id) {
                true => MIRROR_SCHEMA_CHECK_INTERVAL,
                false => MIRROR_SCHEMA_CHECK_PAUSE_MAX,
            };
            let pause = (2 * mappings.pause.get()).clamp(MIRROR_SCHEMA_CHECK_TIMEOUT, longest);
            mappings.pause.set(pause);
            mappings.unreachable_until.set(clock.now() + pause);
            mappings.check_at.set(mappings.unreachable_until.get());
        }
        verdict
    }

    /// Whether a mapping may stay in use; `None` if the centre does not say.
    pub(crate) async fn judge_mapping(
        self: &Rc<Self>,
        wanted: &Wanted,
        remote_id: i32,
    ) -> Option<bool> {
        let Some(local) = daemon_schema::find(self.shard(), wanted.id.1).await.ok()? else {
            return Some(true);
        };
        let suspicion = match self.download_briefly(remote_id).await? {
            Ok(Ok(remote)) if remote.definition.text == local.bundle.definition.text => {
                return Some(true);
            }
            Ok(Ok(remote)) => {
                let compared = daemon_schema::with_parser(self.shard(), move |parser| {
                    parser.is_same(&local.bundle, &remote)
                });
                match compared.await {
                    Ok(true) => return Some(true),
                    other => other.ok(),
                }
            }
            Ok(Err(Absence::Unknown | Absence::Unusable(_))) => Some(false),
            // A gateway in front of the registry may pass only the requests of producers.
            Ok(Err(Absence::Denied)) | Err(_) => None,
        };
        // A registry may rewrite a schema, or hide an id that it has given to another subject.
        let lookup = Rc::clone(self).is_registered_as(wanted.clone(), remote_id);
        let found = self.while_responding(lookup).await;
        found.and_then(Result::ok).or(suspicion)
    }
}

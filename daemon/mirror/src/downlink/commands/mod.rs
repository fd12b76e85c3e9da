//! The partitions of a downlink whose records reach MQTT subscribers as commands.
//!
//! Before such a batch is appended, its repeats are marked with headers.
//! Afterwards the position is committed at the centre. The rules are [`Repeats`] and
//! [`mqtt_mapping::commands`].

mod batch;
pub mod held;
mod history;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::shard::Shard;
use daemon_node::site::routes;
use daemon_runtime::task;
use mirror::Mirror;
use mirror::mirror::ReadId;
use mirror_downlink::Downlink;
use mirror_downlink::repeats::{Position, Repeat, Repeats};
use mirror_state::SourceKey;
use mirror_state::origin::REPEAT_HEADER;
use mqtt_mapping::commands::history::Moment;
use mqtt_mapping::commands::restore::{Entry, Lineage, SPACE, Start, entry_key, partition_of};
use mqtt_mapping::mapping::OutgoingRule;
use mqtt_mapping::partition::PartitionName;
use storage_segments::disk::Clock;
use tracing::warn;

use self::batch::Command;
use self::history::HistoryEntry;
use crate::base::limits::MIRROR_STATE_RETRY;
use crate::base::sources::Source;
use crate::downlink::Downlinks;
use crate::forward::Forwarders;
use crate::forward::runner::Runner;
use crate::link::connection::Host;

/// How long fetched commands wait for the position at the centre, or for the time that tells
/// whether they are history, before they do without it.
const POSITION_WAIT: Duration = Duration::from_secs(30);

/// How long fetched commands wait for a reading of the centre's clock, before they are stored.
const CLOCK_WAIT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// One partition during one leadership.
struct Guard {
    /// The topic and the partition at the centre.
    centre: (String, i32),
    start: Start,
    /// The latest restore that was known at that start.
    restored: Option<Moment>,
    read: ReadId,
    repeats: RefCell<Repeats>,
}

/// The partitions of one downlink on one shard.
pub(crate) struct Commands {
    uplink: Rc<Runner>,
    guards: RefCell<BTreeMap<SourceKey, Rc<Guard>>>,
    history: Rc<HistoryEntry>,
    /// The partitions that get records which another local topic has had.
    copied_again: RefCell<BTreeSet<SourceKey>>,
    /// The beginning of the wait for the reading of the centre's clock that is due.
    clock_awaited_at: Cell<Option<Duration>>,
    /// The certain repeats since the start.
    repeat_count: Cell<u64>,
}

/// Serves the calls of other nodes.
pub(crate) fn serve(shard: &Shard) {
    held::serve(shard);
}

pub(crate) fn report(shard: &Shard, facts: &mut health::commands::Commands) {
    for downlink in Downlinks::of(shard).runners.borrow().iter() {
        downlink.commands.report(facts);
    }
    if shard.id() == 0 {
        for (mirror, _, held) in held::all(shard) {
            facts.held.push((mirror, held.commands));
        }
    }
}

fn name_of(key: SourceKey) -> PartitionName {
    PartitionName {
        topic_id: key.topic_id.0,
        partition: key.partition,
    }
}

fn lineage(shard: &Shard, key: SourceKey) -> Lineage {
    Entry::decode(shard.catalog().entry(SPACE, &entry_key(name_of(key)))).lineage
}

/// Whether MQTT subscribers read a local topic.
fn is_published(shard: &Shard, topic: &str) -> bool {
    routes::current(shard).is_published(topic) || shard.settings().mqtt_rules.may_make(topic)
}

/// Any rule counts, because a transform may pass commands on to another topic.
fn needs_time(shard: &Shard) -> bool {
    shard
        .settings()
        .mqtt_publish_rules
        .expiries()
        .any(|expiry| expiry.is_some())
}

fn start_at(shard: &Shard, end_offset: i64, is_resumed: bool) -> Start {
    Start {
        node_id: shard.node_id(),
        directory: shard.process().directory_id,
        is_clustered: shard.is_clustered(),
        is_resumed,
        end_offset,
    }
}

async fn update_entry(
    shard: &Rc<Shard>,
    key: SourceKey,
    change: impl Fn(&mut Entry) + Send + 'static,
) -> Result<(), String> {
    let update = move |value: Option<&[u8]>| Some(Entry::changed(value, &change));
    let stored =
        daemon_node::entries::update(shard, SPACE, entry_key(name_of(key)), Box::new(update));
    stored
        .await
        .map_err(|reason| format!("failed to store the state of its commands: {reason}"))
}

/// Removes the entries of deleted topics.
pub(crate) async fn remove_stale_entries(shard: Rc<Shard>) {
    let catalog = shard.catalog();
    for (key, _) in catalog.entries(SPACE) {
        if partition_of(key).is_some_and(|name| catalog.topic_by_id(&name.topic_id).is_none()) {
            let removed =
                daemon_node::entries::update(&shard, SPACE, key.to_owned(), Box::new(|_| None));
            // After a failure, the next deletion of a topic tries again.
            removed.await.ok();
        }
    }
}

impl Commands {
    pub(crate) fn new(uplink: &Rc<Runner>, downlink: &Downlink, configured_at: Duration) -> Self {
        Self {
            uplink: Rc::clone(uplink),
            guards: RefCell::default(),
            history: HistoryEntry::new(uplink, downlink.local_patterns(), configured_at),
            copied_again: RefCell::default(),
            clock_awaited_at: Cell::new(None),
            repeat_count: Cell::new(0),
        }
    }

    fn shard(&self) -> &Rc<Shard> {
        self.uplink.shard()
    }

    /// To be called before [`Commands::start`] for a partition that is copied once more.
    pub(crate) fn expect_repeats(&self, key: SourceKey) {
        self.copied_again.borrow_mut().insert(key);
    }

    /// The downlink has the metadata of the cluster with this id.
    pub(crate) fn handle_centre(&self, centre_id: &str) {
        self.history.handle_centre(centre_id);
    }

    /// Guards a partition from now on, if subscribers read its topic. `topic` is the centre's.
    pub(crate) async fn start(
        &self,
        source: &Source,
        topic: &str,
        has_cursor: bool,
    ) -> Result<(), String> {
        let shard = self.shard();
        if !is_published(shard, source.partition.topic())
            || self.guards.borrow().contains_key(&source.key)
        {
            return Ok(());
        }
        self.history.store().await?;
        let is_resumed = has_cursor && !self.copied_again.borrow().contains(&source.key);
        let start = start_at(shard, source.partition.high_watermark(), is_resumed);
        let mirror = self.uplink.config().name.clone();
        let change = move |entry: &mut Entry| {
            entry.lineage.handle_start(&start);
            entry.mirror.clone_from(&mirror);
        };
        update_entry(shard, source.key, change).await?;
        if source.is_deposed() {
            return Err("the leadership has ended".to_owned());
        }
        if needs_time(shard) {
            self.uplink.request_centre_time();
        }
        let mut read = ReadId::default();
        self.uplink
            .input(|mirror, now| read = mirror.read_positions(now));
        let lineage = lineage(shard, source.key);
        let repeats = Repeats::new(lineage.may_have_predecessor, lineage.history_end);
        let guard = Guard {
            centre: (topic.to_owned(), source.key.partition),
            start,
            restored: self.history.read().restored,
            read,
            repeats: RefCell::new(repeats),
        };
        self.guards.borrow_mut().insert(source.key, Rc::new(guard));
        Ok(())
    }

    /// Repeats [`Commands::start`] until it succeeds; false if the leadership ends first.
    pub(crate) async fn start_with_retries(
        &self,
        source: &Source,
        topic: &str,
        has_cursor: bool,
    ) -> bool {
        while let Err(reason) = self.start(source, topic, has_cursor).await {
            if source.is_deposed() {
                return false;
            }
            let text = format!("downlink: topic {topic} waits: {reason}");
            self.uplink.input(|mirror, now| mirror.warn(now, &text));
            task::sleep(MIRROR_STATE_RETRY).await;
        }
        true
    }

    pub(crate) fn stop(&self, key: SourceKey) {
        self.copied_again.borrow_mut().remove(&key);
        let removed = self.guards.borrow_mut().remove(&key);
        if let Some(guard) = removed {
            self.uplink
                .input(|mirror, _| mirror.forget_position(&guard.centre));
        }
    }

    /// Must precede the first cursor at a new centre, after which a start cannot see the move.
    pub(crate) async fn store_move(&self, key: SourceKey) -> Result<(), String> {
        if !self.guards.borrow().contains_key(&key) {
            return Ok(());
        }
        self.history.store_move().await?;
        update_entry(self.shard(), key, |entry| entry.lineage.expect_history()).await
    }

    /// Commits the positions that have changed.
    pub(crate) fn follow(&self, position_of: impl Fn(SourceKey) -> Option<Position>) {
        for (&key, guard) in self.guards.borrow().iter() {
            let Some(position) = position_of(key) else {
                continue;
            };
            if !guard.repeats.borrow_mut().handle_position(position) {
                continue;
            }
            self.uplink
                .input(|mirror, now| mirror.commit_position(now, &guard.centre, position));
            if lineage(self.shard(), key).may_have_predecessor {
                self.uplink
                    .spawn(store_caught_up(Rc::clone(self.shard()), key));
            }
        }
    }

    /// The centre has no more records of this partition, so its desired values are up to date.
    /// Commands do not rely on that: records that come after all would count as new ones.
    pub(crate) fn release_desired(&self, source: &Source) {
        let shard = self.shard();
        let settings = shard.settings();
        if settings
            .mqtt_publish_rules
            .retains(source.partition.topic())
            && lineage(shard, source.key).may_have_predecessor
        {
            self.uplink
                .spawn(store_caught_up(Rc::clone(shard), source.key));
        }
    }

    /// The batch as it is to be appended at `position`, or why it has to wait.
    pub(crate) async fn mark(
        &self,
        source: &Source,
        position: Option<Position>,
        batch: Bytes,
    ) -> Result<Bytes, String> {
        let guard = self.guards.borrow().get(&source.key).cloned();
        let Some((guard, position)) = guard.zip(position) else {
            return Ok(batch);
        };
        guard.repeats.borrow_mut().handle_position(position);
        self.wait_for_position(source, &guard, position).await;
        self.history.store().await?;
        let settings = self.shard().settings();
        let local = source.partition.topic();
        let rule = settings.mqtt_publish_rules.rule(local);
        let has_rule = routes::current(self.shard()).is_published(local);
        let helper = self.shard().helper();
        let work_bytes =
            crate::forward::reads::estimated_record_bytes(std::slice::from_ref(&batch));
        let input = batch.clone();
        let parse = move || batch::commands(&input, has_rule);
        let mut commands = helper.compute(work_bytes, parse).await?;
        self.store_proven_restore(source, &guard, &commands).await?;
        let is_desired = rule.is_some_and(OutgoingRule::retains);
        // The first desired values are withheld until the downlink has caught up in any case.
        if !is_desired || guard.repeats.borrow().history_end().is_none() {
            self.search_for_copy(source, &guard, &commands).await?;
        }
        self.store_history_end(source, &guard).await?;
        if is_desired {
            self.mark_desired(source, &guard, &mut commands).await?;
            let rewrite = move || batch::with_headers(batch, &commands);
            return helper.compute(work_bytes, rewrite).await;
        }
        let new_ms = self.new_times(source, &guard, &commands).await?;
        if needs_time(self.shard()) {
            self.learn_time(&commands, CLOCK_WAIT).await?;
        }
        self.mark_repeats(source, &guard, rule, new_ms, &mut commands)
            .await?;
        let rewrite = move || batch::with_headers(batch, &commands);
        helper.compute(work_bytes, rewrite).await
    }

    /// Desired values are never held for the owner. If the site may have had them, as at a new
    /// centre, subscribers and bridges wait until the downlink has caught up.
    async fn mark_desired(
        &self,
        source: &Source,
        guard: &Guard,
        values: &mut [Command],
    ) -> Result<(), String> {
        let mut has_repeats = false;
        for value in values {
            let repeat = guard.repeats.borrow().judge(value.centre_offset, true);
            has_repeats |= repeat.is_some();
            if repeat == Some(Repeat::Certain) {
                value
                    .added_headers
                    .push((REPEAT_HEADER, Repeat::Certain.header_value()));
            }
        }
        let is_withheld = lineage(self.shard(), source.key).may_have_predecessor;
        if !has_repeats || is_withheld || guard.repeats.borrow().has_caught_up() {
            return Ok(());
        }
        let change = |entry: &mut Entry| entry.lineage.may_have_predecessor = true;
        update_entry(self.shard(), source.key, change).await
    }

    async fn wait_for_position(&self, source: &Source, guard: &Guard, position: Position) {
        if !guard.repeats.borrow().awaits_evidence() {
            return;
        }
        let uplink = &self.uplink;
        let is_reading = || uplink.inspect(|mirror, _| mirror.is_reading_positions(guard.read));
        if is_reading() {
            uplink.input(Mirror::hasten_positions);
        }
        let deadline = self.shard().clock().now() + POSITION_WAIT;
        while is_reading() && !source.is_deposed() && self.shard().clock().now() < deadline {
            task::sleep(POLL_INTERVAL).await;
        }
        let stored =
            uplink.inspect(|mirror, _| mirror.stored_position(&guard.centre, position.topic_id));
        guard.repeats.borrow_mut().handle_stored(stored.as_ref());
    }

    /// From then on, the commands that were waiting in a disk image are held too.
    async fn store_proven_restore(
        &self,
        source: &Source,
        guard: &Guard,
        commands: &[Command],
    ) -> Result<(), String> {
        let is_proof = |first: &Command| guard.repeats.borrow().proves_restore(first.centre_offset);
        if !commands.first().is_some_and(is_proof)
            || lineage(self.shard(), source.key).may_have_predecessor
        {
            return Ok(());
        }
        self.store_restore(source, guard).await
    }

    async fn store_restore(&self, source: &Source, guard: &Guard) -> Result<(), String> {
        self.history.store_restore().await?;
        let start = guard.start;
        let change = move |entry: &mut Entry| entry.lineage.handle_restored(&start);
        update_entry(self.shard(), source.key, change).await
    }

    /// A disk image looks like a restart, except for the readings that the old gateway has sent.
    async fn search_for_copy(
        &self,
        source: &Source,
        guard: &Guard,
        commands: &[Command],
    ) -> Result<(), String> {
        let shard = self.shard();
        if !guard.repeats.borrow().needs_search() {
            return Ok(());
        }
        let found_ms = search_shards(shard, &self.uplink.config().name).await;
        if let Some(found_ms) = found_ms
            && lineage(shard, source.key).is_new_copy(found_ms)
        {
            if !self.precedes_restore(guard, found_ms, commands).await? {
                self.store_restore(source, guard).await?;
            }
            let change = move |entry: &mut Entry| entry.lineage.handle_copy_found(found_ms);
            update_entry(shard, source.key, change).await?;
        }
        let lineage = lineage(shard, source.key);
        let mut repeats = guard.repeats.borrow_mut();
        repeats.handle_searched(lineage.may_have_predecessor, lineage.history_end);
        Ok(())
    }

    /// Whether a restore that is already known accounts for a record of another copy.
    async fn precedes_restore(
        &self,
        guard: &Guard,
        timestamp_ms: i64,
        commands: &[Command],
    ) -> Result<bool, String> {
        let Some(restored) = guard.restored else {
            return Ok(false);
        };
        if restored.true_ms(&self.history.clock()).is_none() {
            self.learn_time(commands, POSITION_WAIT).await?;
        }
        Ok(Some(timestamp_ms) < restored.true_ms(&self.history.clock()))
    }

    /// A restart in the middle of the history must neither end it nor extend it.
    async fn store_history_end(&self, source: &Source, guard: &Guard) -> Result<(), String> {
        let history_end = guard.repeats.borrow().history_end();
        if history_end.is_none() {
            return Ok(());
        }
        if guard.repeats.borrow().has_moved() {
            self.history.store_move().await?;
        }
        if history_end == lineage(self.shard(), source.key).history_end {
            return Ok(());
        }
        let change = move |entry: &mut Entry| {
            entry.lineage.may_have_predecessor = true;
            entry.lineage.history_end = history_end;
        };
        update_entry(self.shard(), source.key, change).await
    }

    /// The timestamps that are no history; `None` if they are unknown, or do not matter.
    async fn new_times(
        &self,
        source: &Source,
        guard: &Guard,
        commands: &[Command],
    ) -> Result<Option<RangeInclusive<i64>>, String> {
        let depends_on_time = |command: &Command| {
            guard
                .repeats
                .borrow()
                .depends_on_time(command.centre_offset)
        };
        if !commands.iter().any(depends_on_time) {
            return Ok(None);
        }
        let topic = source.partition.topic();
        let is_copied_again = self.copied_again.borrow().contains(&source.key);
        if self.history.new_times(topic, is_copied_again).is_none() {
            self.learn_time(commands, POSITION_WAIT).await?;
        }
        Ok(self.history.new_times(topic, is_copied_again))
    }

    /// After a boot or an outage, the link often brings the commands just before the time.
    async fn learn_time(&self, commands: &[Command], wait: Duration) -> Result<(), String> {
        let shard = self.shard();
        let uplink = &self.uplink;
        uplink.request_centre_time();
        if uplink.awaits_centre_time() && self.clock_awaited_at.get().is_none() {
            self.clock_awaited_at.set(Some(shard.clock().now()));
            uplink.hasten_centre_time();
        }
        let deadline = self.clock_awaited_at.get().map(|since| since + wait);
        while uplink.awaits_centre_time() && Some(shard.clock().now()) < deadline {
            task::sleep(POLL_INTERVAL).await;
        }
        if !uplink.awaits_centre_time() && self.clock_awaited_at.take().is_some() {
            daemon_node::clock::share(shard).await;
        }
        // A slow response is still evidence. Only shard 0 learns that status records show no time.
        if shard.id() == 0 && uplink.awaits_centre_time() {
            return Ok(());
        }
        match commands.iter().map(|command| command.timestamp_ms).max() {
            Some(newest_ms) if shard.expiry_clock().remote_now_ms().is_none() => {
                daemon_node::clock::plausible::handle_command(shard, newest_ms).await
            }
            Some(_) | None => Ok(()),
        }
    }

    async fn mark_repeats(
        &self,
        source: &Source,
        guard: &Guard,
        rule: Option<&OutgoingRule>,
        new_ms: Option<RangeInclusive<i64>>,
        commands: &mut [Command],
    ) -> Result<(), String> {
        if source.is_deposed() {
            return Err("the leadership has ended".to_owned());
        }
        let local_end = source.partition.high_watermark();
        // An expired command needs no decision.
        let expired_ms = rule
            .and_then(OutgoingRule::expiry_seconds)
            .and_then(|seconds| {
                Some(self.shard().expiry_clock().confirmed_now_ms()? - i64::from(seconds) * 1000)
            });
        let mut held = Vec::new();
        let mut without_session = Vec::new();
        for command in commands {
            let repeats = guard.repeats.borrow();
            let is_valid = Some(command.timestamp_ms) > expired_ms;
            let is_history = new_ms
                .as_ref()
                .is_none_or(|new_ms| !new_ms.contains(&command.timestamp_ms));
            let Some(repeat) = repeats.judge(command.centre_offset, is_history) else {
                if is_valid && rule.is_some() && repeats.lacks_sessions() {
                    without_session.push(local_end + command.offset);
                }
                continue;
            };
            command
                .added_headers
                .push((REPEAT_HEADER, repeat.header_value()));
            match repeat {
                Repeat::Certain => self.count_repeat(guard),
                Repeat::Possible => held.extend(is_valid.then_some(command.centre_offset)),
            }
        }
        if !without_session.is_empty() {
            let change = move |entry: &mut Entry| {
                for offset in &without_session {
                    entry.hold_waiting(*offset);
                }
            };
            update_entry(self.shard(), source.key, change).await?;
        }
        if held.is_empty() {
            return Ok(());
        }
        let text = format!(
            "holding commands of topic {} that an earlier gateway may have delivered; see `sluice \
             mirror commands {}`",
            guard.centre.0,
            self.uplink.config().name
        );
        self.uplink.input(|mirror, now| mirror.warn(now, &text));
        let change = move |entry: &mut Entry| entry.hold_fetched(local_end, &held);
        update_entry(self.shard(), source.key, change).await
    }

    fn count_repeat(&self, guard: &Guard) {
        if self.repeat_count.replace(self.repeat_count.get() + 1) == 0 {
            warn!(
                mirror = %self.uplink.config().name,
                topic = guard.centre.0,
                "this site has had these commands before; storing them without publishing them"
            );
        }
    }

    fn report(&self, facts: &mut health::commands::Commands) {
        let mirror = &self.uplink.config().name;
        if self.repeat_count.get() > 0 {
            facts
                .repeats
                .push((mirror.clone(), self.repeat_count.get()));
        }
        if let Some(code) = self.uplink.inspect(|mirror, _| mirror.group_fault()) {
            facts.refused_groups.push(health::commands::RefusedGroup {
                mirror: mirror.clone(),
                group: self.uplink.inspect(|mirror, _| mirror.group_id()),
                error: code.name(),
            });
        }
    }
}

/// The latest timestamp among the records of another copy that any shard finds.
async fn search_shards(shard: &Rc<Shard>, mirror: &str) -> Option<i64> {
    let deadline = shard.clock().now() + POSITION_WAIT;
    let mut found_ms = None;
    for target in 0..shard.shard_count() {
        let mirror = mirror.to_owned();
        let wait = deadline.saturating_sub(shard.clock().now());
        let searched = shard.call_async(target, move |there| search_shard(there, mirror, wait));
        found_ms = found_ms.max(searched.await);
    }
    found_ms
}

/// The result of [`Mirror::search_for_copy`] on this shard, as far as it comes within `wait`.
async fn search_shard(shard: Rc<Shard>, mirror: String, wait: Duration) -> Option<i64> {
    let runner = Forwarders::of(&shard).runner(&mirror)?;
    runner.input(Mirror::search_for_copy);
    let deadline = shard.clock().now() + wait;
    let is_searching = || runner.inspect(|mirror, _| mirror.is_searching_for_copy());
    while is_searching() && !runner.is_stopped() && shard.clock().now() < deadline {
        task::sleep(POLL_INTERVAL).await;
    }
    runner.inspect(|mirror, _| mirror.found_copy_ms())
}

async fn store_caught_up(shard: Rc<Shard>, key: SourceKey) {
    let change = |entry: &mut Entry| entry.lineage.handle_caught_up();
    while update_entry(&shard, key, change).await.is_err() {
        task::sleep(MIRROR_STATE_RETRY).await;
    }
}

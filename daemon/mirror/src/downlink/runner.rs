//! The downlink of one mirror at work on one shard: what `mirror_downlink::Downlink` asks for is
//! done here.
//!
//! Invariants        1. after each input the outputs are drained, by one loop at a time. 2. nothing
//!                   is borrowed across an await. 3. the memory of an answer stays reserved until
//!                   its records are appended.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use backpressure::memory_budget::Reservation;
use bytes::Bytes;
use daemon_config::mirror::MirrorConfig;
use daemon_node::controller;
use daemon_node::dead_letter::append_to;
use daemon_node::partition::{Isolation, Partition};
use daemon_node::shard::Shard;
use daemon_node::site::routes;
use daemon_runtime::task;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use mirror::Mirror;
use mirror_client::{CloseCause, ConnectionId, LinkOutput};
use mirror_downlink::{Downlink, DownlinkOutput, DownlinkStatus, InletStart, LocalRead};
use mirror_policy::cleanup::{CleanupPolicy, Compaction};
use mirror_policy::time::Now;
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use mirror_state::SourceKey;
use mirror_state::progress::{Found, StateRequest, StateResponse};
use mqtt_mapping::mapping::OutgoingRule;
use storage_policy::losses::{Cause, Certainty, Loss, Recipient, RecipientKind};
use storage_segments::disk::Clock;
use tracing::{debug, info, warn};

use super::append::{Appended, append_parts, parts_of};
use super::schemas::Fetches;
use crate::base::limits::MIRROR_STATE_READ_BYTES;
use crate::base::sources::{Source, Sources};
use crate::base::state::{self, write_state};
use crate::base::{now, source_key};
use crate::downlink::commands::Commands;
use crate::downlink::replies;
use crate::forward::runner::Runner;
use crate::link::connection::{Host, Links};
use crate::link::inbox::Inbox;
use crate::link::transport::Credentials;

/// The downlink of one mirror of this shard.
pub(crate) struct DownlinkRunner {
    /// The way up: the link's bytes, its windows and whether it is paused are counted there.
    pub(super) uplink: Rc<Runner>,
    downlink: RefCell<Downlink>,
    links: Links,
    pub(crate) commands: Commands,
    pub(super) fetches: Fetches,
    pub(crate) sources: Rc<Sources>,
    /// Memory of answers whose records are not appended yet.
    reserved: RefCell<Vec<Reservation>>,
    /// Bytes of the link that the way up has counted.
    counted: Cell<(u64, u64)>,
    is_draining: Cell<bool>,
    inbox: Rc<Inbox>,
}

impl DownlinkRunner {
    pub(crate) fn new(
        uplink: &Rc<Runner>,
        downlink: Downlink,
        configured_at: Duration,
    ) -> Rc<Self> {
        Rc::new(Self {
            uplink: Rc::clone(uplink),
            commands: Commands::new(uplink, &downlink, configured_at),
            downlink: RefCell::new(downlink),
            links: Links::default(),
            fetches: Fetches::default(),
            sources: Rc::default(),
            reserved: RefCell::default(),
            counted: Cell::default(),
            is_draining: Cell::new(false),
            inbox: uplink.credentials().subscribe(),
        })
    }

    /// Whether it has partitions to fill, and no connection.
    pub(crate) fn is_cut_off(&self) -> bool {
        !self.sources.is_empty() && !self.downlink.borrow().is_connected()
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.downlink.borrow().is_settled()
    }

    pub(crate) fn set_batch_bytes(&self, bytes: usize) {
        self.downlink.borrow_mut().set_batch_bytes(bytes);
    }

    pub(crate) fn status(&self) -> DownlinkStatus {
        self.downlink.borrow().status()
    }

    pub(crate) fn inspect<T>(&self, read: impl FnOnce(&Downlink) -> T) -> T {
        read(&self.downlink.borrow())
    }

    pub(crate) fn kept_bytes(&self) -> usize {
        self.downlink.borrow().kept_bytes()
    }

    /// Whether it brings something into a local topic of this name.
    fn centre_of(&self, local: &str) -> Option<String> {
        let downlink = self.downlink.borrow();
        downlink.centre_of(local).map(str::to_owned)
    }

    /// The centre's policy for a local topic that it fills, once that has been requested.
    pub(crate) fn cleanup_policy(&self, local: &str) -> Option<CleanupPolicy> {
        let downlink = self.downlink.borrow();
        downlink.cleanup_policy(downlink.centre_of(local)?)
    }

    /// First local offset that must stay; `None` if nothing is brought into the partition.
    pub(crate) fn hold_from(&self, key: SourceKey) -> Option<i64> {
        self.downlink.borrow().hold_from(key)
    }

    /// Gives the downlink an input and does what follows.
    pub(crate) fn input(self: &Rc<Self>, input: impl FnOnce(&mut Downlink, &Now)) {
        let now = now(self.shard());
        let gate = self.uplink.gate(&now);
        self.downlink.borrow_mut().set_gate(gate);
        if let Some(login) = self.inbox.login.take() {
            self.downlink.borrow_mut().replace_credentials(&login);
        }
        if self.inbox.must_retry.take() {
            self.downlink.borrow_mut().retry_now(&now);
        }
        input(&mut self.downlink.borrow_mut(), &now);
        if self.is_draining.replace(true) {
            return;
        }
        loop {
            let output = self.downlink.borrow_mut().poll_output();
            let Some(output) = output else { break };
            self.carry_out(output);
        }
        while let Some(warning) = self.downlink.borrow_mut().poll_warning() {
            warn!(mirror = %self.config().name, "downlink: {warning}");
        }
        let found = self.downlink.borrow_mut().poll_brokers();
        self.uplink.store_brokers(found);
        self.is_draining.set(false);
        if self.kept_bytes() == 0 {
            self.reserved.borrow_mut().clear();
        }
        self.commands
            .follow(|key| self.downlink.borrow().position(key));
        if let Some(centre_id) = self.downlink.borrow().centre_id() {
            self.commands.handle_centre(centre_id);
        }
        self.count_bytes();
        self.inbox.timer_changed.notify();
    }

    /// Tells the way up what went over the link.
    fn count_bytes(&self) {
        let bytes = self.downlink.borrow().link_bytes();
        let before = self.counted.replace(bytes);
        if bytes != before {
            let (sent, received) = (bytes.0 - before.0, bytes.1 - before.1);
            self.uplink
                .input(|mirror, now| mirror.handle_downlink(now, sent, received));
        }
    }

    fn carry_out(self: &Rc<Self>, output: DownlinkOutput) {
        match output {
            DownlinkOutput::Link(output) => self.carry_out_link(output),
            DownlinkOutput::CreateTopic {
                topic,
                partitions,
                policy,
            } => {
                task::spawn(Rc::clone(self).create(topic, partitions, policy));
            }
            DownlinkOutput::Read { lane, first_offset } => {
                self.spawn_for(lane, Rc::clone(self).read(lane, first_offset));
            }
            DownlinkOutput::Compare {
                lane,
                topic,
                records,
            } => {
                let runner = Rc::clone(self);
                self.spawn_for(lane, async move {
                    let replies = replies::find(runner.shard(), &topic, records).await;
                    runner.input(|downlink, now| downlink.handle_compared(now, lane, replies));
                });
            }
            DownlinkOutput::Convert { lane, conversion } => {
                self.spawn_for(lane, Rc::clone(self).convert(lane, conversion));
            }
            DownlinkOutput::Append { lane, batch } => {
                self.spawn_for(lane, Rc::clone(self).append(lane, batch));
            }
            DownlinkOutput::DeadLetter { lane, topic, batch } => {
                self.spawn_for(lane, Rc::clone(self).dead_letter(lane, topic, batch));
            }
            DownlinkOutput::Missed {
                lane,
                topic_id,
                offsets,
            } => {
                if let Some(source) = self.sources.active(lane) {
                    let loss = loss_of(&self.config().name, &source.partition, topic_id, offsets);
                    daemon_node::losses::record(self.shard(), loss);
                }
            }
            DownlinkOutput::Exhausted { lane } => {
                if let Some(source) = self.sources.active(lane) {
                    self.commands.release_desired(&source);
                }
            }
            DownlinkOutput::Find { topic, key, found } => {
                task::spawn(Rc::clone(self).find(topic, key, found));
            }
            DownlinkOutput::Write { lane, key, value } => {
                self.spawn_for(lane, Rc::clone(self).write(lane, key, value));
            }
        }
    }

    fn carry_out_link(self: &Rc<Self>, output: LinkOutput) {
        match output {
            LinkOutput::Connect {
                connection,
                address,
            } => Links::connect(self, connection, address),
            LinkOutput::Send { connection, frame } => self.links.send(connection, frame),
            LinkOutput::Throttled { connection, time } => {
                Links::throttle(&**self, connection, time)
            }
            LinkOutput::Close { connection, reason } => {
                let mirror = &self.config().name;
                debug!(%mirror, reason, "closing a connection of the downlink");
                self.links.close(connection);
            }
        }
    }

    /// Runs a task whose result belongs to the current leadership of a partition.
    fn spawn_for(&self, lane: SourceKey, task: impl Future<Output = ()> + 'static) {
        let source = self.sources.active(lane);
        task::spawn(async move {
            task.await;
            drop(source);
        });
    }

    async fn create(self: Rc<Self>, topic: String, partitions: i32, mut policy: CleanupPolicy) {
        if policy == CleanupPolicy::Unknown
            && self.shard().settings().mqtt_publish_rules.retains(&topic)
        {
            policy = CleanupPolicy::Compact(Compaction::default());
        }
        let message_bytes = mirror_policy::limits::RESPONSE_BYTES_MAX;
        let made = controller::ensure_partitions(
            self.shard(),
            topic.clone(),
            partitions,
            message_bytes,
            policy.local_configs(),
        );
        let made = made.await;
        if let Err(code) = &made {
            let error = code.name();
            warn!(mirror = %self.config().name, topic, error, "failed to create a local topic for the downlink");
        }
        self.input(|downlink, now| downlink.handle_created(now, &topic, made));
    }

    async fn read(self: Rc<Self>, lane: SourceKey, first_offset: i64) {
        let result = match self.sources.active(lane) {
            None => Err("the partition was deleted".to_owned()),
            Some(source) => read_committed(&source.partition, first_offset).await,
        };
        self.input(|downlink, now| downlink.handle_read(now, lane, result));
    }

    async fn convert(
        self: Rc<Self>,
        lane: SourceKey,
        conversion: Box<mirror_downlink::Conversion>,
    ) {
        let work_bytes = crate::forward::reads::estimated_record_bytes(conversion.input());
        let helper = self.shard().helper();
        let converted = helper.compute(work_bytes, move || conversion.run()).await;
        self.input(|downlink, now| downlink.handle_converted(now, lane, converted));
    }

    async fn append(self: Rc<Self>, lane: SourceKey, batch: Bytes) {
        let Some(source) = self.sources.active(lane) else {
            let result = Err(ErrorCode::UnknownTopicOrPartition);
            return self.input(|downlink, now| downlink.handle_appended(now, lane, result));
        };
        let parts = match self.prepare_batch(&source, batch).await {
            Ok(parts) => parts,
            Err(reason) => {
                return self
                    .input(|downlink, now| downlink.handle_append_deferred(now, lane, reason));
            }
        };
        let appended = append_parts(self.shard(), &source, parts).await;
        self.input(|downlink, now| match appended {
            Appended::All(end) => downlink.handle_appended(now, lane, Ok(end)),
            Appended::Some => downlink.handle_appended_partly(now, lane),
            Appended::None(code) => downlink.handle_appended(now, lane, Err(code)),
        });
    }

    /// The parts in which the batch is stored, or why it has to wait.
    async fn prepare_batch(
        self: &Rc<Self>,
        source: &Rc<Source>,
        batch: Bytes,
    ) -> Result<Vec<Bytes>, String> {
        // The topic may have got its publish rule since the start.
        if let Some(topic) = self.centre_of(source.partition.topic()) {
            self.commands.start(source, &topic, true).await?;
        }
        let position = self.downlink.borrow().position(source.key);
        let batch = Box::pin(self.commands.mark(source, position, batch)).await?;
        let batch = self.fetch_schemas(source, batch).await?;
        parts_of(self.shard(), source, batch).await
    }

    async fn dead_letter(self: Rc<Self>, lane: SourceKey, topic: String, batch: Bytes) {
        let name = format!("{topic}{DEAD_LETTER_SUFFIX}");
        let is_durable = append_to(self.shard(), name.clone(), batch).await;
        if is_durable {
            let text =
                format!("a local topic rejected a downlink record; it is now in topic {name}");
            self.uplink.input(|mirror, now| mirror.warn(now, &text));
        }
        self.input(|downlink, now| downlink.handle_dead_letter(now, lane, is_durable));
    }

    async fn write(self: Rc<Self>, lane: SourceKey, key: Vec<u8>, value: Vec<u8>) {
        let is_moving = self.downlink.borrow().is_moving(lane);
        let may_write = !is_moving || self.commands.store_move(lane).await.is_ok();
        let is_durable = may_write && write_state(self.shard(), key, value).await;
        self.input(|downlink, now| downlink.handle_written(now, lane, is_durable));
    }

    async fn find(self: Rc<Self>, topic: String, key: Vec<u8>, found: Found) {
        let request = StateRequest::KeepFound((key, found.encode()));
        let first = match state::request(self.shard(), request).await {
            Some(StateResponse::Found(first)) => Some(first),
            Some(_) | None => None,
        };
        self.input(|downlink, now| downlink.handle_found(now, &topic, first.as_deref()));
    }

    /// Runs the timers for ever; sleeps while there are none.
    pub(crate) async fn run_timers(self: Rc<Self>) {
        loop {
            if self.inbox.must_retry.take() {
                self.input(Downlink::retry_now);
            }
            let due = self.downlink.borrow().poll_timeout();
            let left = due.map(|due| due.saturating_sub(self.shard().clock().now()));
            match left {
                Some(Duration::ZERO) => {
                    // Publish rules change without a restart of the downlink.
                    let is_urgent =
                        self.config().month_bytes_max.is_none() && self.has_expiring_commands();
                    self.downlink.borrow_mut().set_urgent(is_urgent);
                    self.input(Downlink::handle_timeout);
                }
                left => self.inbox.timer_changed.wait_at_most(left).await,
            }
        }
    }

    /// Whether a publish rule with an expiry applies to a topic that it fills, or is to fill.
    fn has_expiring_commands(&self) -> bool {
        let settings = self.shard().settings();
        let rules = settings.mqtt_publish_rules.rules();
        if rules.iter().all(|rule| rule.expiry_seconds().is_none()) {
            return false;
        }
        let downlink = self.downlink.borrow();
        let patterns = downlink.local_patterns();
        let partitions = self.sources.partitions();
        let mut topics = Vec::from_iter(rules.iter().map(OutgoingRule::kafka_topic));
        topics.retain(|topic| downlink.centre_of(topic).is_some());
        topics.extend(patterns.iter().map(String::as_str));
        topics.extend(partitions.iter().map(|partition| &**partition.topic()));
        let routes = routes::current(self.shard());
        topics.iter().any(|topic| routes.has_expiry(topic))
    }

    /// Whether another partition can be served; counts and warns when not.
    fn has_room(&self) -> bool {
        let has_room = self.downlink.borrow().has_room();
        if !has_room {
            self.uplink.input(Mirror::handle_partition_refused);
        }
        has_room
    }

    /// Brings records into a partition while this shard leads it, if it is one of the downlink.
    pub(crate) fn fill(self: &Rc<Self>, partition: &Rc<Partition>) {
        let Some(topic) = self.centre_of(partition.topic()) else {
            return;
        };
        let Some(source) = self.sources.reserve(source_key(partition), partition) else {
            return;
        };
        let runner = Rc::clone(self);
        task::spawn(async move {
            if runner.has_room() {
                runner.fill_until_deposed(&source, topic).await;
                runner.commands.stop(source.key);
            }
            runner.sources.release(runner.shard(), source).await;
        });
    }

    async fn fill_until_deposed(self: &Rc<Self>, source: &Source, topic: String) {
        let (key, partition, name) = (source.key, &source.partition, &self.config().name);
        Box::pin(self.resume_fetches(source)).await;
        let claimed = Box::pin(self.claim_filled(source, topic.clone())).await;
        let Some(claimed) = claimed else { return };
        let cursor = claimed.cursor.as_ref();
        let has_cursor = cursor.is_some_and(|cursor| cursor.next_offset >= 0);
        let started = Box::pin(self.commands.start_with_retries(source, &topic, has_cursor));
        if !started.await || !self.has_room() {
            return;
        }
        let log_start_offset = partition.first_offset();
        let epoch_end = claimed.cursor.as_ref().map(|cursor| {
            let end = source.end_of_epoch(cursor.leader_epoch.unsigned_abs());
            end.unwrap_or(log_start_offset)
        });
        let start = InletStart {
            topic: partition.topic().to_string(),
            log_start_offset,
            epoch_end,
            high_watermark: partition.high_watermark(),
            leader_epoch: source.epoch(),
            cursor: claimed.cursor,
        };
        info!(mirror = %name, ?partition, "downlink fills partition");
        source.is_active.set(true);
        self.input(|downlink, now| downlink.handle_partition(now, key, start));
        source.wait_until_deposed().await;
        source.is_active.set(false);
        self.input(|downlink, now| downlink.handle_partition_removed(now, key));
    }
}

impl Host for DownlinkRunner {
    fn shard(&self) -> &Rc<Shard> {
        self.uplink.shard()
    }

    fn config(&self) -> &MirrorConfig {
        self.uplink.config()
    }

    fn credentials(&self) -> &Credentials {
        self.uplink.credentials()
    }

    fn handle_connected(self: &Rc<Self>, id: ConnectionId) {
        self.input(|downlink, now| downlink.handle_connected(now, id));
    }

    fn handle_closed(self: &Rc<Self>, id: ConnectionId, cause: CloseCause, reason: &str) {
        self.input(|downlink, now| downlink.handle_closed(now, id, cause, reason));
    }

    fn handle_frame(
        self: &Rc<Self>,
        id: ConnectionId,
        frame: Vec<u8>,
        reserved: Option<Reservation>,
    ) {
        self.reserved.borrow_mut().extend(reserved);
        self.input(|downlink, now| downlink.handle_frame(now, id, frame));
    }

    fn handle_oversized(self: &Rc<Self>, id: ConnectionId, head: &[u8]) {
        self.input(|downlink, now| downlink.handle_oversized(now, id, head));
    }

    fn handle_arriving(self: &Rc<Self>, id: ConnectionId, bytes: u64) {
        self.input(|downlink, now| downlink.handle_arriving(now, id, bytes));
    }

    fn handle_overhead(self: &Rc<Self>, sent: u64, received: u64) {
        self.uplink
            .input(|mirror, now| mirror.handle_downlink(now, sent, received));
    }

    fn links(&self) -> &Links {
        &self.links
    }

    fn answer_wait(&self) -> Duration {
        self.config().downlink.fetch_wait
    }
}

/// What stands committed from an offset on, a part of it.
async fn read_committed(partition: &Partition, first_offset: i64) -> Result<LocalRead, String> {
    let high_watermark = partition.high_watermark();
    let first = first_offset.max(partition.first_offset());
    if first >= high_watermark {
        return Ok(LocalRead {
            pieces: Vec::new(),
            high_watermark,
        });
    }
    let read = partition.read(
        first..high_watermark,
        Isolation::ReadUncommitted,
        MIRROR_STATE_READ_BYTES,
    );
    let pieces = read.await.map_err(|error| error.to_string())?;
    Ok(LocalRead {
        pieces,
        high_watermark,
    })
}

/// The entry for [`DownlinkOutput::Missed`].
fn loss_of(mirror: &str, partition: &Partition, topic_id: Uuid, offsets: Range<i64>) -> Loss {
    let (cause, certainty) = match offsets.is_empty() {
        true => (Cause::CentreLost, Certainty::Possible),
        false => (Cause::CentreDeleted, Certainty::Lost),
    };
    let downlink = Recipient::new(RecipientKind::Downlink, mirror);
    let mut loss = partition.loss(downlink, offsets, cause);
    // A topic that the centre creates again has the same offsets for other records.
    if let Some(source) = loss.source.as_mut().filter(|_| !topic_id.is_zero()) {
        source.key.topic_id = topic_id.0;
    }
    loss.with_certainty(certainty)
}

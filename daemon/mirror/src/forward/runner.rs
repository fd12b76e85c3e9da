//! One mirror at work on one shard: what `mirror::Mirror` asks for is done here.
//!
//! Invariants        1. after each input the outputs are drained, by one loop at a time. 2. nothing
//!                   is borrowed across an await.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use backpressure::memory_budget::{MemoryBudget, Reservation};
use bytes::Bytes;
use daemon_config::mirror::MirrorConfig;
use daemon_config::pool::{Kind, prices};
use daemon_node::dead_letter::append_to;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::shard::service::SharedLink;
use daemon_node_base::pool::Charge;
use daemon_runtime::notify::{Notify, Step};
use daemon_runtime::task;
use kafka_lite::primitive::Uuid;
use mirror::{Mirror, Output};
use mirror_client::{CloseCause, ConnectionId, LinkOutput};
use mirror_policy::brokers::KnownBrokers;
use mirror_policy::handover::Handover;
use mirror_policy::time::Now;
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use mirror_state::SourceKey;
use mirror_state::progress::{Claimed, LaneKey, StateResponse};
use storage_journal::flush::Urgency;
use storage_policy::readers::{Lag, ReaderKind, Report};
use storage_segments::disk::Clock;
use storage_segments::notify::unless;
use tracing::{debug, warn};

use crate::base::limits::MIRROR_CLAIMS_MAX;
use crate::base::limits::MIRROR_STATE_RETRY;
use crate::base::now;
use crate::base::sources::Sources;
use crate::base::state::{self, write_state_with};
use crate::forward::MirrorReport;
use crate::forward::held_back::HeldBack;
use crate::forward::retry::Retries;
use crate::link::brokers;
use crate::link::connection::{Host, Links};
use crate::link::inbox::Inbox;
use crate::link::lookup::Lookups;
use crate::link::transport::Credentials;

/// One mirror of this shard.
pub(crate) struct Runner {
    shard: Rc<Shard>,
    config: MirrorConfig,
    credentials: Credentials,
    mirror: RefCell<Mirror>,
    links: Links,
    pub(crate) sources: Rc<Sources>,
    pub(crate) stop: Rc<Step>,
    /// A change of the settings has started it.
    pub(crate) is_reloaded: Cell<bool>,
    /// False if it only identifies the centre, for a mirror that may have been renamed.
    pub(crate) takes_sources: Cell<bool>,
    /// Its part of the memory for batches that the centre has not acknowledged.
    pub(crate) kept_bytes_max: Cell<usize>,
    /// Its part of the shard's count of lanes.
    /// Counts the partitions that are being claimed, not bytes.
    pub(crate) claim_turns: Rc<MemoryBudget>,
    further_lanes: Charge,
    /// Its lanes and sources at the last [`Runner::update_limits`].
    counts: Cell<(usize, usize)>,
    /// Writes of state that are under way.
    writes: Cell<usize>,
    /// The topics whose registration is stored, or being stored.
    pub(crate) registered: RefCell<BTreeSet<Uuid>>,
    /// Notified when there may be new private topics.
    pub(crate) selection_changed: Notify,
    /// By the id of each dead-letter topic that this shard leads and has claimed.
    pub(crate) retries: RefCell<BTreeMap<Uuid, Rc<Retries>>>,
    pub(crate) retried_letters: Cell<u64>,
    pub(crate) handover: RefCell<Handover>,
    /// Leaderships that were handed to a node with an uplink.
    pub(crate) handovers: Cell<u64>,
    pub(crate) registry: crate::forward::schemas::Registry,
    is_draining: Cell<bool>,
    pub(crate) clock: crate::forward::clock::ClockState,
    /// Notified when the link is back, and the status record that has waited for it is outdated.
    pub(crate) status_outdated: Notify,
    /// Notified after each response of the centre.
    pub(crate) responded: Notify,
    /// It was said that partitions keep an earlier setting.
    has_told_mappings: Cell<bool>,
    /// A task is moving losses of the centre to the loss list.
    pub(crate) is_listing_losses: Cell<bool>,
    /// See [`daemon_node::site::exit::redactions_id`].
    pub(crate) redactions_id: Cell<Option<u64>>,
    pub(crate) have_redactions_changed: Cell<bool>,
    inbox: Rc<Inbox>,
    /// Other traffic on the link claims a share of the rate until this time.
    shared_until: Cell<Duration>,
}

impl Runner {
    pub(crate) fn new(
        shard: &Rc<Shard>,
        config: MirrorConfig,
        mirror: Mirror,
        lookups: &Rc<Lookups>,
    ) -> Rc<Self> {
        let credentials = Credentials::new(&config.name, lookups);
        Rc::new(Self {
            shard: Rc::clone(shard),
            registry: crate::forward::schemas::Registry::new(&config),
            config,
            inbox: credentials.subscribe(),
            credentials,
            mirror: RefCell::new(mirror),
            links: Links::default(),
            sources: Rc::default(),
            stop: Rc::default(),
            is_reloaded: Cell::new(false),
            takes_sources: Cell::new(true),
            kept_bytes_max: Cell::new(0),
            claim_turns: MemoryBudget::new("mirror claims", MIRROR_CLAIMS_MAX),
            further_lanes: shard.pool().charge(Kind::Uplinks, 0),
            counts: Cell::default(),
            writes: Cell::new(0),
            registered: RefCell::default(),
            selection_changed: Notify::default(),
            retries: RefCell::default(),
            retried_letters: Cell::new(0),
            handover: RefCell::default(),
            handovers: Cell::new(0),
            is_draining: Cell::new(false),
            clock: crate::forward::clock::ClockState::default(),
            status_outdated: Notify::default(),
            responded: Notify::default(),
            has_told_mappings: Cell::new(false),
            is_listing_losses: Cell::new(false),
            redactions_id: Cell::new(None),
            have_redactions_changed: Cell::new(false),
            shared_until: Cell::default(),
        })
    }

    pub(crate) fn config(&self) -> &MirrorConfig {
        &self.config
    }

    /// Loads the count of the missing records of deleted topics, before it can grow.
    pub(crate) async fn load_deleted(&self) {
        let request = self.mirror.borrow().deleted_request();
        loop {
            let response = state::request(&self.shard, request.clone()).await;
            if let Some(StateResponse::Claimed { records, .. }) = response {
                let claimed = Claimed::decode(&records, false);
                return self.mirror.borrow_mut().handle_deleted_loaded(&claimed);
            }
            task::sleep(MIRROR_STATE_RETRY).await;
        }
    }

    /// Gives the mirror the stored addresses of the centre's brokers.
    pub(crate) async fn load_brokers(self: Rc<Self>) {
        if let Some(stored) = brokers::load(&self.shard, &self.config).await {
            self.input(|mirror, now| mirror.restore_brokers(now, stored));
        }
    }

    /// Stores the brokers that the mirror or its downlink has found, if they have changed.
    pub(crate) fn store_brokers(&self, found: Option<KnownBrokers>) {
        if let Some(found) = found {
            let (shard, config) = (Rc::clone(&self.shard), self.config.clone());
            self.spawn(brokers::store(shard, config, found));
        }
    }

    pub(crate) fn report(&self, readers: &Report) -> MirrorReport {
        let mirror = self.mirror.borrow();
        let status = self.with_losses(mirror.status());
        MirrorReport {
            kept_bytes: u64::try_from(mirror.kept_bytes()).unwrap_or(u64::MAX),
            lag: self.lag(&status, readers),
            retried_letters: self.retried_letters.get(),
            handovers: self.handovers.get(),
            held_back: HeldBack::of(&self.shard, &self.config),
            status,
        }
    }

    /// Dead letters that are being retried count too.
    fn lag(&self, status: &mirror::MirrorStatus, readers: &Report) -> Lag {
        let mut lag = readers.lag(ReaderKind::Mirror, &self.config.name);
        let retries = status
            .lanes
            .iter()
            .filter(|lane| lane.key.source.is_retry());
        lag.records += retries.map(mirror::LaneStatus::lag_records).sum::<u64>();
        lag
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.is_taken()
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.writes.get() == 0 && self.mirror.borrow().is_settled()
    }

    /// Runs a task that is dropped when the mirror stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let (stop, task) = (Rc::clone(&self.stop), Box::pin(task));
        task::spawn(async move {
            unless(stop.taken(), task).await;
        });
    }

    /// Charges for the lanes beyond one for each partition, which the partition has paid for, and
    /// limits them to what the pool has.
    pub(crate) fn update_limits(&self) {
        let mut mirror = self.mirror.borrow_mut();
        let (lane_count, source_count) = (mirror.lane_count(), self.sources.count());
        self.counts.set((lane_count, source_count));
        let further_count = lane_count.saturating_sub(source_count);
        (self.further_lanes).set(further_count as u64 * prices::LANE_BYTES);
        let free_bytes = (self.shard.pool().ledger()).free_bytes_for_existing(Kind::Uplinks);
        let free_bytes = free_bytes.div_euclid(self.shard.shard_count().into());
        let free_count = usize::try_from(free_bytes.div_euclid(prices::LANE_BYTES)).unwrap_or(0);
        let lanes_max = source_count + further_count + free_count;
        mirror.set_limits(self.kept_bytes_max.get(), lanes_max);
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.mirror.borrow().is_paused()
    }

    /// Whether it has something to send.
    pub(crate) fn is_wanted(&self) -> bool {
        self.mirror.borrow().is_wanted() || self.shard.clock().now() < self.shared_until.get()
    }

    pub(crate) fn hold_from(&self, key: SourceKey) -> Option<i64> {
        self.mirror.borrow().hold_from(key)
    }

    /// Whether this mirror sends a local topic to `target`; for a deleted topic, whose name is
    /// unknown, whether it would send any there.
    pub(crate) fn sends_to(&self, topic: Option<&str>, target: &str) -> bool {
        let mirror = self.mirror.borrow();
        let is_forwarded = |source| self.select(source).priority().is_some();
        match topic {
            Some(topic) => mirror.target_of(topic) == target,
            None if mirror.target_of("") == target => true,
            None => mirror.source_of(target).is_some_and(is_forwarded),
        }
    }

    /// Until when the link may not be used, if it may not.
    pub(crate) fn gate(&self, now: &Now) -> Option<Duration> {
        self.mirror.borrow().closed_until(now)
    }

    /// Reads something of the mirror.
    pub(crate) fn inspect<T>(&self, read: impl FnOnce(&Mirror, &Now) -> T) -> T {
        read(&self.mirror.borrow(), &now(&self.shard))
    }

    /// Gives the mirror an input and does what follows.
    pub(crate) fn input(self: &Rc<Self>, input: impl FnOnce(&mut Mirror, &Now)) {
        let now = now(&self.shard);
        self.follow_clock(&mut self.mirror.borrow_mut());
        if let Some(login) = self.inbox.login.take() {
            self.mirror.borrow_mut().replace_credentials(&login);
        }
        if self.inbox.must_retry.take() {
            self.mirror.borrow_mut().retry_now(&now);
        }
        input(&mut self.mirror.borrow_mut(), &now);
        let counts = (self.mirror.borrow().lane_count(), self.sources.count());
        if counts != self.counts.get() {
            self.update_limits();
        }
        let outcomes = self.mirror.borrow_mut().poll_outcomes();
        self.record_outcomes(outcomes);
        self.record_centre_findings(&mut self.mirror.borrow_mut());
        if self.mirror.borrow_mut().poll_outdated_status() {
            self.status_outdated.notify();
        }
        if self.is_draining.replace(true) {
            return;
        }
        loop {
            let output = self.mirror.borrow_mut().poll_output();
            let Some(output) = output else { break };
            self.carry_out(output);
        }
        while let Some(output) = self.mirror.borrow_mut().poll_schema_output() {
            task::spawn(Rc::clone(self).carry_out_schema(output));
        }
        while let Some(warning) = self.mirror.borrow_mut().poll_warning() {
            warn!(mirror = %self.config.name, "{warning}");
        }
        let found = self.mirror.borrow_mut().poll_brokers();
        self.store_brokers(found);
        self.list_unrecoverable();
        self.is_draining.set(false);
        self.inbox.timer_changed.notify();
    }

    fn carry_out(self: &Rc<Self>, output: Output) {
        match output {
            Output::Link(LinkOutput::Connect {
                connection,
                address,
            }) => {
                self.registry.mappings.count_link_event();
                Links::connect(self, connection, address);
            }
            Output::Link(LinkOutput::Send { connection, frame }) => {
                self.links.send(connection, frame)
            }
            Output::Link(LinkOutput::Throttled { connection, time }) => {
                Links::throttle(&**self, connection, time);
            }
            Output::Link(LinkOutput::Close { connection, reason }) => {
                debug!(mirror = %self.config.name, reason, "closing a connection to the centre");
                self.links.close(connection);
            }
            Output::Read {
                lane,
                first_offset,
                end_offset,
                bytes_max,
                kind,
            } => self.read(lane, first_offset..end_offset, bytes_max, kind),
            // The successor counts the bytes of the month.
            Output::Write { lane: None, .. } if self.is_stopped() => {}
            Output::Write {
                lane,
                key,
                value,
                delay_max,
                ..
            } => self.write(lane, (key, value), delay_max),
            Output::Note { key, value } => {
                let shard = Rc::clone(&self.shard);
                task::spawn(async move {
                    write_state_with(&shard, (key, value), Urgency::PROGRESS).await;
                });
            }
            Output::DeadLetter { lane, topic, batch } => {
                let (runner, source) = (Rc::clone(self), self.sources.active(lane.source));
                task::spawn(async move {
                    runner.dead_letter(lane, topic, batch).await;
                    drop(source);
                });
            }
        }
    }

    /// Gives a suspended read its slot again. False if the read is cancelled.
    pub(crate) fn resume_read(&self, lane: LaneKey) -> bool {
        self.mirror.borrow_mut().resume_read(lane)
    }

    pub(crate) fn set_transformed(&self, lane: LaneKey, is_transformed: bool) {
        (self.mirror.borrow_mut()).set_transformed(lane, is_transformed);
    }

    fn write(
        self: &Rc<Self>,
        lane: Option<LaneKey>,
        record: mirror_state::progress::StateRecord,
        delay_max: Option<Duration>,
    ) {
        let urgency = match delay_max {
            None => Urgency::Prompt,
            Some(delay) if delay <= storage_journal::flush::STEADY_INTERVAL => Urgency::Steady,
            Some(delay) => Urgency::within(delay).max(Urgency::PROGRESS),
        };
        let runner = Rc::clone(self);
        let source = lane.and_then(|lane| self.sources.active(lane.source));
        self.writes.update(|count| count + 1);
        task::spawn(async move {
            let is_durable = write_state_with(&runner.shard, record, urgency).await;
            runner.writes.update(|count| count - 1);
            runner.input(|mirror, now| mirror.handle_written(now, lane, is_durable));
            drop(source);
        });
    }

    async fn dead_letter(self: Rc<Self>, lane: LaneKey, topic: String, batch: Bytes) {
        let name = format!("{topic}{DEAD_LETTER_SUFFIX}");
        let is_durable = append_to(&self.shard, name.clone(), batch).await;
        if is_durable {
            let text = format!(
                "the centre rejected a record; it is now in topic {name}, and `sluice mirror \
                 retry {}` sends it again",
                self.config.name
            );
            self.input(|mirror, now| mirror.warn(now, &text));
        }
        self.input(|mirror, now| mirror.handle_dead_letter(now, lane, is_durable));
    }

    /// Runs the timers for ever; sleeps while there are none.
    pub(crate) async fn run_timers(self: Rc<Self>) {
        loop {
            if self.inbox.must_retry.take() {
                self.input(Mirror::retry_now);
            }
            let due = self.mirror.borrow().poll_timeout();
            let left = due.map(|due| due.saturating_sub(self.shard.clock().now()));
            match left {
                Some(Duration::ZERO) => self.input(Mirror::handle_timeout),
                left => self.inbox.timer_changed.wait_at_most(left).await,
            }
        }
    }

    /// Whether another partition can be forwarded; counts and warns when not.
    pub(crate) fn has_room(self: &Rc<Self>) -> bool {
        self.update_limits();
        let has_room = self.mirror.borrow().has_room();
        if !has_room {
            self.input(Mirror::handle_partition_refused);
        }
        has_room
    }

    /// Passes on the settings that the target of a partition's topic is created with.
    pub(crate) fn follow_settings(&self, partition: &Partition) {
        let settings = (&*partition.config()).into();
        let mut mirror = self.mirror.borrow_mut();
        mirror.set_topic_settings(partition.topic(), settings);
        if let Some(topic) = self.shard.catalog().topic(partition.topic()) {
            let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            mirror.set_partition_count(crate::base::source_key(partition), count);
        }
    }

    /// Says once that the setting does not hold for all partitions.
    pub(crate) fn tell_kept_mappings(&self) {
        let keeps = self.mirror.borrow().keeps_mappings();
        if keeps && !self.has_told_mappings.replace(true) {
            warn!(
                mirror = %self.config.name,
                "`partitions` has changed: partitions that were forwarded before keep the earlier setting"
            );
        }
    }
}

impl SharedLink for Runner {
    fn closed_until(&self) -> Option<Duration> {
        self.gate(&now(&self.shard))
    }

    fn is_open(&self) -> bool {
        self.inspect(Mirror::may_connect)
    }

    fn is_busy(&self) -> bool {
        self.mirror.borrow().is_wanted()
    }

    fn charge(self: Rc<Self>, sent: u64, received: u64) {
        self.input(|mirror, now| mirror.handle_downlink(now, sent, received));
        let until = self.closed_until().unwrap_or_default();
        self.shared_until
            .set(until + crate::base::limits::MIRROR_POLL_INTERVAL);
    }
}

impl Host for Runner {
    fn shard(&self) -> &Rc<Shard> {
        &self.shard
    }

    fn config(&self) -> &MirrorConfig {
        &self.config
    }

    fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    async fn prepare(self: &Rc<Self>) {
        self.check_mappings_after_outage().await;
    }

    fn handle_connected(self: &Rc<Self>, id: ConnectionId) {
        self.input(|mirror, now| mirror.handle_connected(now, id));
        self.expect_orders();
    }

    fn handle_closed(self: &Rc<Self>, id: ConnectionId, cause: CloseCause, reason: &str) {
        self.registry.mappings.count_link_event();
        self.input(|mirror, now| mirror.handle_closed(now, id, cause, reason));
        if !self.mirror.borrow().is_connected() {
            // Another shard or node may have found brokers since this mirror was started.
            self.spawn(Rc::clone(self).load_brokers());
        }
    }

    fn handle_frame(
        self: &Rc<Self>,
        id: ConnectionId,
        frame: Vec<u8>,
        reserved: Option<Reservation>,
    ) {
        self.input(|mirror, now| mirror.handle_frame(now, id, frame));
        drop(reserved);
        self.responded.notify();
    }

    fn handle_oversized(self: &Rc<Self>, id: ConnectionId, head: &[u8]) {
        self.input(|mirror, now| mirror.handle_oversized(now, id, head));
    }

    fn handle_arriving(self: &Rc<Self>, id: ConnectionId, bytes: u64) {
        self.input(|mirror, now| mirror.handle_arriving(now, id, bytes));
    }

    fn handle_overhead(self: &Rc<Self>, sent: u64, received: u64) {
        self.input(|mirror, now| mirror.handle_overhead(now, sent, received));
    }

    fn links(&self) -> &Links {
        &self.links
    }

    fn answer_wait(&self) -> Duration {
        Duration::ZERO
    }
}

//! [`Mirror`], the state machine that forwards one shard's partitions to one centre.
//!
//! The daemon passes in events through the `handle_*` methods. After each, it performs what
//! [`Mirror::poll_output`] and the other `poll_*` methods return, and sets a timer to
//! [`Mirror::poll_timeout`].
//!
//! A *source* is a local partition. A *lane* sends one source to one partition of the centre, its
//! *target*. A source has one lane, or one for each target if records are partitioned by key. The
//! *link* is the Kafka client that all lanes share.
//!
//! This file has the state and most inputs. A batch then passes these submodules:
//!
//! 1. `place.rs` finds the lane's target, and gets a producer id.
//! 2. `drive.rs` asks the daemon to read the log, once `linger` has passed. The lanes of one source
//!    share their reads (`sharing.rs`).
//! 3. `build.rs` has the batch built, and adds its *intent* to the lane's progress: the offsets and
//!    sequence numbers from which the same batch can be built again. `drive.rs` has that stored.
//! 4. `send.rs` sends the batches whose intents are durable, by priority and within the rate.
//! 5. `answers.rs` passes each response to its lane, which advances its cursor.
//!
//! The other files each add one check or command. The rules of a single lane are in `lane.rs`.
//!
//! # Invariants
//!
//! [`Mirror::check_invariants`] asserts these:
//!
//! 1. After each input, every lane that it concerns has advanced until it waits for something.
//! 2. A lane has at most one read, one write and one dead letter under way.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kafka_lite::random::Random;
use mirror_client::indexed::{ByLeader, Indexed, Queues};
use mirror_client::{CloseCause, ConnectionId, Link};
use mirror_policy::limits::{WATCHDOG_DOUBLINGS_MAX, WIDE_KEY_LANES_MAX, WRITE_PAUSE};
use mirror_policy::pace::Pace;
use mirror_policy::planted;
use mirror_policy::time::Now;
use mirror_policy::warnings::{Kind, Limit};
use mirror_state::SourceKey;
use mirror_state::progress::{LaneKey, Progress, Share, StateKey, Usage};

use crate::lane::{Lane, Linger};
use crate::options::{Options, PartitionMapping};
use crate::output::{Output, WriteId};
use crate::purpose::Purpose;
use crate::schedule::{Gate, Schedule};
use crate::status::Counters;
use crate::tail::ScanBudget;

mod answers;
mod build;
mod checks;
mod deleted;
mod destination;
mod drive;
mod invariants;
mod inventory;
mod keys;
mod place;
mod range;
mod reach;
mod replay;
mod report;
mod send;
mod services;
mod sharing;
mod start;
mod stop;
mod survey;
mod target_codec;
mod timekeeping;
mod traffic;
mod translate;
mod unplaced;
mod waking;

pub use checks::targets::TargetProblem;
pub use keys::Misplaced;
pub use replay::Resend;
pub use services::group::ReadId;
use services::heartbeat::Heartbeat;
pub use services::heartbeat::{CLOCK_HEADER, STATUS_TOPIC, StatusProgress, StatusRecord};
pub use services::verification::{Download, Polled};
pub use start::SourceStart;
use unplaced::Unplaced;
use waking::Fact;

/// The state machine; see the module.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about one mirror"
)]
#[derive(Debug)]
pub struct Mirror {
    options: Options,
    random: Random,
    link: Link<Purpose>,
    lanes: Indexed<LaneKey, Lane>,
    /// Sources whose number of lanes is not known yet.
    unplaced: BTreeMap<SourceKey, Unplaced>,
    /// Those of them that have changed, and those with records.
    unplaced_due: BTreeSet<SourceKey>,
    unplaced_filled: BTreeSet<SourceKey>,
    /// When their failed writes are repeated.
    unplaced_retry_at: Option<Duration>,
    due: BTreeSet<LaneKey>,
    /// Lanes with a request for a connection that is full; `None` stands for any connection.
    blocked: Queues<Option<ConnectionId>, LaneKey>,
    /// Counts the lanes that have left those queues.
    unblocked: u32,
    refusals: traffic::refused::Refusals,
    /// Lanes with a batch to send, in the order of priority.
    ready: ByLeader<(u8, LaneKey)>,
    /// Slots of the reads that are under way.
    reads: usize,
    /// The lanes whose shared read has two slots.
    double_reads: BTreeSet<LaneKey>,
    /// Rises when batches that have not left must be built again. Earlier drafts are discarded.
    draft_generation: u64,
    /// Lanes that would read and wait for memory, by whether they have a batch already.
    crowded: Queues<bool, LaneKey>,
    outputs: VecDeque<Output>,
    schedule: Schedule,
    pace: Pace,
    heartbeat: Heartbeat,
    schemas: translate::Schemas,
    centre_limits: traffic::centre_limits::CentreLimits,
    was_month_spent: bool,
    /// Bytes sent and received that the month has.
    counted_bytes: u64,
    counters: Counters,
    /// The records of `counters`, by the priority of their topic.
    records_by_priority: BTreeMap<u8, u64>,
    idle_checks: checks::idle_checks::IdleChecks,
    scan_budget: ScanBudget,
    /// Lanes that may have offsets for [`Mirror::unrecoverable`].
    unrecoverable: BTreeSet<LaneKey>,
    queries: services::verification::Queries,
    group: services::group::Group,
    copy_search: services::copy_search::CopySearch,
    /// Missing records of topics that were deleted.
    deleted_records: u64,
    outcomes: crate::Outcomes,
    next_write: u64,
    is_paused: bool,
    is_stopping: bool,
    /// The link could not be used at the last input.
    was_shut: bool,
    /// Resets by the watchdog since the last acknowledgement.
    futile_resets: u32,
    /// A source partition goes on as an earlier setting said.
    keeps_mappings: bool,
    /// Counts sends, for the turn of the lowest priority.
    turns: u32,
    /// The lane that sent last, for fairness between equals.
    last_sent: Option<LaneKey>,
    clocks: timekeeping::centre_clock::Clocks,
    timing: timekeeping::timing::Timing,
    expiry: checks::expiry_checks::ExpiryChecks,
    targets: checks::targets::Targets,
    /// Something was to be sent or found out at the last input.
    was_wanted: bool,
    /// When the link moved last, or began to be wanted.
    progressed_at: Duration,
    last_now: Now,
    /// Everything due up to here was looked at.
    last_timeout: Duration,
}

impl Mirror {
    /// A mirror without sources, with what it had used of its month. `seed` is for jitter.
    #[must_use]
    pub fn new(now: &Now, options: Options, usage: Usage, seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            link: Link::new(
                options.bootstrap.clone(),
                &options.cluster_id,
                options.create_topics,
                options.login.clone(),
            ),
            schedule: Schedule::new(&options, usage),
            pace: Pace::new(options.rate_bytes_per_second),
            centre_limits: traffic::centre_limits::CentreLimits::default(),
            heartbeat: Heartbeat::default(),
            schemas: translate::Schemas::default(),
            was_month_spent: false,
            counted_bytes: 0,
            idle_checks: checks::idle_checks::IdleChecks::new(now, options.month_bytes_max),
            scan_budget: ScanBudget::new(options.month_bytes_max),
            unrecoverable: BTreeSet::new(),
            queries: services::verification::Queries::default(),
            group: services::group::Group::default(),
            copy_search: services::copy_search::CopySearch::default(),
            targets: checks::targets::Targets::new(now, &options),
            options,
            lanes: Indexed::default(),
            unplaced: BTreeMap::new(),
            due: BTreeSet::new(),
            unplaced_due: BTreeSet::new(),
            unplaced_filled: BTreeSet::new(),
            unplaced_retry_at: None,
            blocked: Queues::default(),
            unblocked: 0,
            refusals: traffic::refused::Refusals::default(),
            ready: ByLeader::default(),
            reads: 0,
            double_reads: BTreeSet::new(),
            draft_generation: 0,
            crowded: Queues::default(),
            outputs: VecDeque::new(),
            counters: Counters::default(),
            records_by_priority: BTreeMap::new(),
            deleted_records: 0,
            outcomes: crate::Outcomes::default(),
            next_write: 0,
            is_paused: false,
            is_stopping: false,
            was_shut: false,
            futile_resets: 0,
            keeps_mappings: false,
            turns: 0,
            last_sent: None,
            clocks: timekeeping::centre_clock::Clocks::default(),
            timing: timekeeping::timing::Timing::default(),
            expiry: checks::expiry_checks::ExpiryChecks::default(),
            was_wanted: false,
            progressed_at: now.monotonic,
            last_now: *now,
            last_timeout: Duration::ZERO,
        }
    }

    /// Whether there is room for the lanes of another source partition.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.lane_count() < self.options.lanes_max
    }

    /// A partition was left out because [`Mirror::has_room`] is false.
    pub fn handle_partition_refused(&mut self, now: &Now) {
        self.link.warnings.reach(now, Limit::Partitions);
    }

    /// Queues a warning of the caller under the mirror's rate limit.
    pub fn warn(&mut self, now: &Now, text: &str) {
        self.link.warnings.warn(now, Kind::Caller, text);
    }

    /// The next warning for the log; ask until there is none. They are rate-limited already.
    pub fn poll_warning(&mut self) -> Option<String> {
        self.link.warnings.poll()
    }

    /// A source partition is led by this node and belongs to this mirror. To be given only while
    /// [`Mirror::has_room`].
    pub fn handle_source(&mut self, now: &Now, key: SourceKey, mut start: SourceStart) {
        for id in self.link.awaiting(|purpose| purpose.concerns(key)) {
            let lost = self.link.close(now, &mut self.random, id, "new leadership");
            self.handle_lost(lost);
        }
        let truncated = start.truncate_progress();
        if !truncated.is_empty() {
            let text = format!(
                "topic {} has lost records that the mirror had read; the records that replace \
                 them are forwarded",
                start.topic
            );
            self.link.warnings.warn(now, Kind::Diverged, &text);
        }
        let target = self.options.target_of(&start.topic);
        self.link.metadata.want(&target, start.partitions);
        for target in start
            .progress
            .values()
            .filter_map(|one| one.target.as_ref())
        {
            self.link.clusters.expect(&target.cluster_id);
        }
        self.pace.has_priorities |= start.priority > 0;
        let known = start.lanes();
        // Dead letters go to any partition of the target, so a retry has a lane for each.
        let mapping = match key.is_retry() {
            true => PartitionMapping::Key,
            false => self.options.mapping,
        };
        match (known, mapping) {
            (Some(lanes), mapping) => {
                self.keeps_mappings |=
                    !key.is_retry() && !self.options.rekeys && start.keeps_mapping(mapping, &key);
                self.add_lanes(now, key, &start, lanes);
            }
            (None, PartitionMapping::Sticky | PartitionMapping::Preserve) => {
                self.add_lanes(now, key, &start, 1);
            }
            (None, PartitionMapping::Key) => {
                self.unplaced.insert(key, Unplaced::new(start));
                self.unplaced_due.insert(key);
            }
        }
        for key in Vec::from_iter(self.lanes.range(lanes_of(key)).map(|(key, _)| *key)) {
            self.with_lane(key, |mirror, lane| {
                if let Some(&sent_end) = truncated.get(&key.lane) {
                    lane.handle_lost_end(now, sent_end);
                }
                if let Some(switch) = lane.follow_target(now) {
                    mirror.report_switch(now, lane, &switch);
                }
            });
        }
        self.drive(now);
    }

    fn add_lanes(&mut self, now: &Now, source: SourceKey, start: &SourceStart, lanes: i32) {
        let target = self.options.target_of(&start.topic);
        for number in 0..lanes.clamp(1, WIDE_KEY_LANES_MAX) {
            let key = LaneKey {
                source,
                lane: number,
            };
            let known = start.progress.get(&number).cloned();
            let is_written = known.as_ref().is_some_and(|one| one.lanes == lanes);
            let mut progress = known.unwrap_or_else(|| Progress::starting_at(start.begin()));
            let receipts = start.receipts.get(&number).cloned();
            let is_current = receipts
                .as_ref()
                .is_some_and(|one| one.leader_epoch >= progress.leader_epoch);
            progress.lanes = lanes;
            progress.leader_epoch = start.leader_epoch;
            let shared_end = progress.shared_epoch.map(|epoch| start.end_of(epoch));
            let mut lane = Lane::new(key, &start.topic, target.clone(), progress);
            lane.durability
                .configure(self.options.cursor_delay, is_written);
            lane.priority = start.priority;
            if start.priority < self.options.last_priority {
                lane.linger = Linger::URGENT;
            }
            lane.source_partitions = start.partitions;
            lane.kind = start.kind;
            lane.omitted_end = start.omitted_end;
            lane.take_over(start.own_offset, start.high_watermark, shared_end);
            lane.inheritance.others_end = start.end_of_others(&lane.progress);
            if let Some(replay) = start.replays.get(&number) {
                lane.resume_replay(*replay);
            }
            lane.marks = start.marks.get(&number).cloned().unwrap_or_default();
            lane.marks.release(start.omitted_end);
            lane.marks.begin(now, start.leader_epoch);
            lane.handle_source(
                now,
                start.log_start_offset,
                start.high_watermark,
                self.options.linger,
            );
            lane.resume_receipts(receipts, is_current && !start.may_be_outdated);
            if start.may_be_outdated {
                lane.count_backlog(now, lane.waits_from());
            }
            self.lanes.insert(key, Box::new(lane));
            self.due.insert(key);
        }
    }

    /// A source partition has grown or lost its beginning.
    pub fn handle_source_moved(
        &mut self,
        now: &Now,
        key: SourceKey,
        log_start_offset: i64,
        high_watermark: i64,
    ) {
        if let Some(unplaced) = self.unplaced.get_mut(&key) {
            unplaced.start.log_start_offset = log_start_offset;
            unplaced.start.high_watermark = high_watermark;
            self.unplaced_due.insert(key);
        }
        let linger = self.options.linger;
        for (key, lane) in self.lanes.range_mut(lanes_of(key)) {
            let missing = lane.unannounced();
            lane.handle_source(now, log_start_offset, high_watermark, linger);
            if lane.unannounced() > missing {
                let text = format!(
                    "records of topic {} were deleted before they were mirrored; unless they were \
                     trimmed, raise storage.bytes.max or set mirror.when.full = \"reject\"",
                    lane.topic
                );
                self.link.warnings.warn(now, Kind::Gap, &text);
            }
            self.due.insert(*key);
        }
        self.drive(now);
    }

    /// A source partition is gone, or led elsewhere.
    pub fn handle_source_removed(&mut self, now: &Now, key: SourceKey) {
        self.unplaced.remove(&key);
        self.unplaced_filled.remove(&key);
        // It may have waited for these lanes.
        self.unplaced_due.extend(self.unplaced_filled.first());
        let gone: Vec<LaneKey> = self
            .lanes
            .range(lanes_of(key))
            .map(|(key, _)| *key)
            .collect();
        for lane in gone {
            if let Some(removed) = self.lanes.remove(&lane) {
                self.ready.set((removed.priority, lane), None);
                self.targets.remove(&removed.target_topic);
            }
            self.due.remove(&lane);
            self.unrecoverable.remove(&lane);
        }
        self.drive(now);
    }

    /// A connection is open.
    pub fn handle_connected(&mut self, now: &Now, connection: ConnectionId) {
        self.link.handle_connected(now, connection);
        self.review_clock_on_connect();
        self.drive(now);
    }

    /// A connection could not be opened, or is gone.
    pub fn handle_closed(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        cause: CloseCause,
        reason: &str,
    ) {
        let lost = self
            .link
            .handle_closed(now, &mut self.random, connection, cause, reason);
        self.handle_lost(lost);
        self.drive(now);
    }

    /// Bytes went over the link beyond those of frames: TLS's own.
    pub fn handle_overhead(&mut self, now: &Now, sent: u64, received: u64) {
        self.idle_checks.charge(now, sent.saturating_add(received));
        self.count_bytes(now, sent, received);
    }

    fn count_bytes(&mut self, now: &Now, sent: u64, received: u64) {
        self.link.sent_bytes = self.link.sent_bytes.saturating_add(sent);
        self.link.received_bytes = self.link.received_bytes.saturating_add(received);
        self.drive(now);
    }

    /// Bytes went over the connections of the downlink: they count for the month and the rate.
    pub fn handle_downlink(&mut self, now: &Now, sent: u64, received: u64) {
        self.schedule.spend(now, sent.saturating_add(received));
        self.count_bytes(now, sent, received);
    }

    /// Until when the link may not be used, if it may not: rate, month and windows.
    #[must_use]
    pub fn closed_until(&self, now: &Now) -> Option<Duration> {
        match self.schedule.gate(now) {
            Gate::Open => None,
            Gate::ClosedUntil(until) => Some(until),
        }
    }

    /// Bytes of a frame have come that is not whole yet.
    pub fn handle_arriving(&mut self, now: &Now, connection: ConnectionId, bytes: u64) {
        self.link.handle_arriving(now, connection, bytes);
        self.progressed_at = now.monotonic;
        self.drive(now);
    }

    /// A frame came, without its length prefix.
    pub fn handle_frame(&mut self, now: &Now, connection: ConnectionId, frame: Vec<u8>) {
        let (was_up, bytes) = (self.link.is_up(), frame.len() as u64);
        let answer = self
            .link
            .handle_frame(now, &mut self.random, connection, frame);
        let handled = match answer {
            Ok(Some(answer)) => {
                self.targets.connection = Some(connection);
                self.handle_answer(now, connection, &answer)
            }
            Ok(None) => {
                // A login or metadata, whose request is about as large.
                self.idle_checks.charge(now, 2 * bytes);
                self.wake_all();
                Ok(())
            }
            Err(reason) => Err(reason),
        };
        if std::mem::take(&mut self.link.clusters.has_changed) {
            // Producer ids and offsets of the old cluster mean nothing to the new one.
            self.lanes.values_mut().for_each(Lane::enter_placing);
        }
        if !was_up && self.link.is_up() {
            // What was not possible before says nothing of this connection.
            self.progressed_at = now.monotonic;
        }
        if let Err(reason) = handled {
            let lost = self.link.close(now, &mut self.random, connection, &reason);
            self.handle_lost(lost);
        }
        if let Some(deposed) = self.link.take_deposed() {
            let lost = self.link.abandon(now, &mut self.random, deposed);
            self.handle_lost(lost);
        }
        self.drive(now);
    }

    /// Says before [`Mirror::take_draft`] whether a transform has made the records. Such a lane
    /// has one batch in flight at a time.
    pub fn set_transformed(&mut self, lane: LaneKey, is_transformed: bool) {
        if let Some(lane) = self.lanes.get_mut(&lane) {
            lane.set_transformed(is_transformed);
        }
    }

    /// A write ended.
    pub fn handle_written(&mut self, now: &Now, lane: Option<LaneKey>, is_durable: bool) {
        if lane.is_none() && !is_durable {
            self.schedule.handle_not_written();
        }
        if let Some(unplaced) = lane.and_then(|lane| self.unplaced.get_mut(&lane.source)) {
            unplaced.handle_written(now, is_durable);
            self.unplaced_due.extend(lane.map(|lane| lane.source));
            if !is_durable {
                self.unplaced_retry_at = Some(now.monotonic + WRITE_PAUSE);
            }
        }
        if let Some(key) = lane
            && let Some(lane) = self.lanes.get_mut(&key)
        {
            lane.handle_written(now, is_durable);
            if !planted!(ForgetsWrittenLane) {
                // Lane 0 may wait for the start of this one.
                self.due.extend([key, LaneKey { lane: 0, ..key }]);
            }
        }
        self.drive(now);
    }

    /// A record was put into the dead-letter topic, or could not be.
    pub fn handle_dead_letter(&mut self, now: &Now, key: LaneKey, is_durable: bool) {
        if let Some(lane) = self.lanes.get_mut(&key) {
            lane.handle_dead_letter(now, is_durable);
            self.due.insert(key);
        }
        self.drive(now);
    }

    /// Uses the credentials of `login` for all later authentication.
    pub fn replace_credentials(&mut self, login: &mirror_client::Login) {
        self.link.replace_credentials(login);
    }

    /// The operator stops the mirror or lets it go on.
    pub fn handle_paused(&mut self, now: &Now, is_paused: bool) {
        if self.is_paused == is_paused {
            return;
        }
        self.is_paused = is_paused;
        if is_paused {
            self.close_all(now, "paused");
        }
        self.retry_now(now);
    }

    /// Shares the rate and the monthly cap with the other shards of a single node; call it before
    /// any input. This shard's part in the options then only sets the sizes of batches.
    pub fn join_pool(&mut self, pool: std::sync::Arc<crate::LinkPool>) {
        self.schedule.join(pool, self.options.writer.shard);
    }

    /// News of the other shards of a cluster. `limits` are the rate and the monthly cap of the
    /// whole cluster; the options hold this shard's part until the first call.
    pub fn handle_share(&mut self, now: &Now, limits: (Option<u64>, Option<u64>), share: Share) {
        let was_spent = self.schedule.is_month_spent(now);
        self.schedule.share(now, limits, share);
        if was_spent && !self.schedule.is_month_spent(now) {
            self.progressed_at = now.monotonic;
            self.wake_all();
        }
        self.drive(now);
    }

    /// Time has come for something.
    pub fn handle_timeout(&mut self, now: &Now) {
        let link = self.link.poll_timeout(self.is_wanted(), self.last_timeout);
        let is_retry_due = self
            .unplaced_retry_at
            .take_if(|at| *at <= now.monotonic)
            .is_some();
        if is_retry_due || link.is_some_and(|at| at <= now.monotonic) {
            self.wake_all();
        }
        if self.schedule.shut_until(now).is_some() || self.link.is_muted() {
            // Nothing may move.
            self.progressed_at = now.monotonic;
        }
        for id in self.link.overdue(now) {
            let lost = self
                .link
                .close(now, &mut self.random, id, "request timeout");
            self.handle_lost(lost);
        }
        if self.is_stalled(now) {
            self.counters.watchdog_resets += 1;
            self.futile_resets = (self.futile_resets + 1).min(WATCHDOG_DOUBLINGS_MAX);
            self.close_all(now, "timeout: nothing was acknowledged for too long");
            self.progressed_at = now.monotonic;
        }
        self.last_timeout = now.monotonic;
        self.due.extend(self.lanes.expired(now.monotonic));
        self.drive(now);
    }

    /// What is to be done outside; ask until there is nothing.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs
            .pop_front()
            .or_else(|| self.link.outputs.pop_front().map(Output::Link))
    }

    /// When [`Mirror::handle_timeout`] is due, in monotonic time.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Duration> {
        if self.is_paused {
            return None;
        }
        let lanes = self.lanes.next_timer();
        let is_wanted = self.is_wanted();
        let link = self.link.poll_timeout(is_wanted, self.last_timeout);
        let gate = match self.gate(&self.last_now) {
            Gate::ClosedUntil(until) if is_wanted => Some(until),
            Gate::ClosedUntil(_) | Gate::Open => None,
        };
        let watchdog = is_wanted.then(|| self.watchdog_at());
        let usage = self.schedule.poll_timeout();
        let all = [lanes, link, gate, watchdog, usage, self.heartbeat.retry_at];
        all.into_iter()
            .chain([
                self.idle_checks_timeout(),
                self.queries.poll_timeout(),
                self.group.poll_timeout(),
                self.expiry.poll_timeout(),
                self.evidence_timeout(),
                self.refusals.poll_timeout(),
                self.unplaced_retry_at,
            ])
            .flatten()
            .filter(|at| *at > self.last_timeout)
            .min()
    }

    /// First offset of a source partition that may not be removed; `None` if it is not forwarded.
    #[must_use]
    pub fn hold_from(&self, key: SourceKey) -> Option<i64> {
        self.first_held(key, Lane::hold_from)
    }

    /// First offset of a source partition that the centre has not acknowledged.
    #[must_use]
    pub fn unacknowledged_from(&self, key: SourceKey) -> Option<i64> {
        self.first_held(key, |lane| lane.progress.cursor)
    }

    /// First offset of a source partition that retention must leave: it was mirrored too recently,
    /// or not at all; `None` if it is not forwarded.
    #[must_use]
    pub fn keep_from(&self, now: &Now, key: SourceKey) -> Option<i64> {
        self.first_held(key, |lane| lane.keep_from(now, self.options.keep))
    }

    /// The name that a local topic has at the centre.
    #[must_use]
    pub fn target_of(&self, topic: &str) -> String {
        let label = self.options.spelling.label(self.options.site.name());
        self.options.target.of(&label, topic)
    }

    /// The centre's cluster id; empty until it has responded, or if it has none.
    #[must_use]
    pub fn centre_id(&self) -> &str {
        self.link.metadata.cluster_id()
    }

    /// The local topic that would have this name at the centre, if the name determines it.
    #[must_use]
    pub fn source_of<'a>(&self, target: &'a str) -> Option<&'a str> {
        let label = self.options.spelling.label(self.options.site.name());
        self.options.target.source_of(&label, target)
    }

    fn first_held(&self, key: SourceKey, of_lane: impl Fn(&Lane) -> i64) -> Option<i64> {
        if let Some(unplaced) = self.unplaced.get(&key) {
            return Some(unplaced.first_held());
        }
        let lanes = self.lanes.range(lanes_of(key));
        lanes.map(|(_, lane)| of_lane(lane)).min()
    }

    /// First offset of a source partition that is there and that the centre does not have; `None`
    /// if it is not forwarded.
    #[must_use]
    pub fn next_offset(&self, key: SourceKey) -> Option<i64> {
        self.first_held(key, Lane::waits_from)
    }

    /// The end of the history of a source partition that was left out and not replayed.
    #[must_use]
    pub fn omitted_end(&self, key: SourceKey) -> Option<i64> {
        self.first_held(key, |lane| lane.omitted_end.min(lane.receipts.first_offset))
    }

    /// Whether the operator has stopped it.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Whether a source partition was found that had begun under another mapping than is configured
    /// now, and keeps it: records of it may be under way.
    #[must_use]
    pub fn keeps_mappings(&self) -> bool {
        self.keeps_mappings
    }

    /// Bytes of batches that are kept until they are acknowledged.
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        self.lanes.kept_bytes()
    }

    /// Whether anything is to be sent or found out.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        !self.is_paused
            && (self.any_lane(Fact::WantsLink)
                || self.heartbeat.wants_link()
                || self.clocks.wants_link(&self.last_now)
                || self.idle_checks.is_open()
                || self.refusals.wants_link(&self.last_now)
                || self.queries.wants_link()
                || self.group.wants_link()
                || self.copy_search.wants_link()
                || !self.unplaced_filled.is_empty())
    }

    /// Whether a broker of the centre has accepted a connection that is still open.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.link.is_up()
    }

    /// Whether the link should move and does not.
    fn is_stalled(&self, now: &Now) -> bool {
        let is_open = self.gate(now) == Gate::Open;
        is_open
            && !self.link.is_sending(now)
            && self.link.is_up()
            && self.any_lane(Fact::ShouldAdvance)
            && now.monotonic >= self.watchdog_at()
    }

    fn watchdog_at(&self) -> Duration {
        self.progressed_at + self.options.watchdog * (1 << self.futile_resets)
    }

    fn close_all(&mut self, now: &Now, reason: &str) {
        for id in self.link.ids() {
            let lost = self.link.close(now, &mut self.random, id, reason);
            self.handle_lost(lost);
        }
    }

    /// Requests that will not be answered.
    fn handle_lost(&mut self, lost: Vec<Purpose>) {
        self.clocks.handle_disconnected();
        for lane in self.lanes.values_mut() {
            lane.handle_disconnected();
        }
        for purpose in lost {
            match purpose {
                Purpose::Produce(batches, load) => {
                    self.pace.handle_lost(load);
                    for (key, first_offset) in batches {
                        if let Some(lane) = self.lanes.get_mut(&key) {
                            lane.handle_dropped(first_offset);
                            lane.handle_lost(first_offset);
                        }
                        self.counters.retries += 1;
                    }
                }
                Purpose::CopySearch => self.copy_search.handle_lost(),
                Purpose::Group => self.handle_group_lost(),
                Purpose::Verify(ids) => self.queries.handle_lost(&ids),
                Purpose::Receipt(key) => {
                    let lane = self.lanes.get_mut(&key);
                    if let Some(check) = lane.and_then(|lane| lane.receipt_state.check.as_mut()) {
                        check.handle_failed();
                    }
                }
                Purpose::Status => self.heartbeat.handle_lost(),
                Purpose::Clock => self.clocks.handle_lost(&self.last_now),
                Purpose::TargetSettings => self.targets.handle_lost(&self.last_now),
                Purpose::LogStart(_) => self.expiry.is_sent = false,
                Purpose::Probe(key) => {
                    if let Some(lane) = self.lanes.get_mut(&key) {
                        lane.handle_probe_lost();
                    }
                }
                Purpose::ProducerId(key) => {
                    if let Some(lane) = self.lanes.get_mut(&key) {
                        lane.is_asking = false;
                    }
                }
                Purpose::Describe(key) | Purpose::ListOffsets(key) | Purpose::TailFetch(key) => {
                    if let Some(lane) = self.lanes.get_mut(&key) {
                        lane.enter_placing();
                    }
                }
                Purpose::Codec(_) => {}
            }
        }
        self.wake_all();
    }

    /// Counts what went over the link since the last call, and writes the count down when due.
    pub(super) fn settle_usage(&mut self, now: &Now) {
        let bytes = self
            .link
            .sent_bytes
            .saturating_add(self.link.received_bytes);
        let new = bytes.saturating_sub(self.counted_bytes);
        if new > 0 {
            self.counted_bytes = bytes;
            self.schedule.count(now, new);
        }
        if let Some(usage) = self.schedule.poll_write(now) {
            let key = StateKey::usage(&self.options.name, self.options.writer);
            self.write(None, &key, usage.encode(), Some(Duration::MAX));
        }
    }

    fn write(
        &mut self,
        lane: Option<LaneKey>,
        key: &StateKey,
        value: Vec<u8>,
        delay_max: Option<Duration>,
    ) {
        let write = WriteId(self.next_write);
        self.next_write += 1;
        self.outputs.push_back(Output::Write {
            lane,
            write,
            delay_max: delay_max.filter(|_| !self.is_stopping),
            key: key.encode(),
            value,
        });
    }
}

/// All lanes of a source partition.
fn lanes_of(source: SourceKey) -> std::ops::RangeInclusive<LaneKey> {
    let key = |lane| LaneKey { source, lane };
    key(i32::MIN)..=key(i32::MAX)
}

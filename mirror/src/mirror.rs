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
use mirror_client::{ConnectionId, Link};
use mirror_policy::limits::{WATCHDOG_DOUBLINGS_MAX, WRITE_PAUSE};
use mirror_policy::pace::Pace;
use mirror_policy::planted;
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::SourceKey;
use mirror_state::progress::{LaneKey, StateKey, Usage};

use crate::lane::Lane;
use crate::options::Options;
use crate::output::{Output, WriteId};
use crate::purpose::Purpose;
use crate::schedule::{Gate, Schedule};
use crate::status::Counters;
use crate::tail::ScanBudget;

mod answers;
mod build;
mod checks;
mod connections;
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
mod sources;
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

    /// Queues a warning of the caller under the mirror's rate limit.
    pub fn warn(&mut self, now: &Now, text: &str) {
        self.link.warnings.warn(now, Kind::Caller, text);
    }

    /// The next warning for the log; ask until there is none. They are rate-limited already.
    pub fn poll_warning(&mut self) -> Option<String> {
        self.link.warnings.poll()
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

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
//! This file has the type, its timers and its outputs. `sources.rs` and `connections.rs` have most
//! inputs. A batch then passes these submodules:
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

use std::time::Duration;

use kafka_lite::random::Random;
use mirror_client::Link;
use mirror_client::indexed::Indexed;
use mirror_policy::planted;
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::SourceKey;
use mirror_state::progress::{LaneKey, StateKey, Usage};

use crate::lane::Lane;
use crate::options::Options;
use crate::output::Output;
use crate::purpose::Purpose;
use crate::schedule::Gate;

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
mod lane_queues;
mod outbox;
mod place;
mod range;
mod reach;
mod read_slots;
mod replay;
mod report;
mod send;
mod services;
mod sharing;
mod sources;
mod start;
mod statistics;
mod stop;
mod survey;
mod target_codec;
mod timekeeping;
mod traffic;
mod translate;
mod unplaced;
mod waking;
mod watchdog;

use checks::Checks;
pub use checks::TargetProblem;
pub use keys::Misplaced;
use lane_queues::LaneQueues;
use outbox::Outbox;
use read_slots::ReadSlots;
pub use replay::Resend;
use services::Services;
pub use services::{
    CLOCK_HEADER, Download, Polled, ReadId, STATUS_TOPIC, StatusProgress, StatusRecord,
};
pub use start::SourceStart;
use statistics::Statistics;
use timekeeping::Timekeeping;
use traffic::Traffic;
use translate::Schemas;
use unplaced::UnplacedSources;
use waking::Fact;
use watchdog::Watchdog;

/// The state machine; see the module.
#[derive(Debug)]
pub struct Mirror {
    options: Options,
    random: Random,
    link: Link<Purpose>,
    lanes: Indexed<LaneKey, Lane>,
    /// Sources whose number of lanes is not known yet.
    unplaced: UnplacedSources,
    /// Which lane is driven next, and which one sends next.
    queues: LaneQueues,
    /// Which lanes may read the log.
    reads: ReadSlots,
    /// The centre's ids of the local schemas.
    schemas: Schemas,
    /// The time of the last input, and how far the wall clock can be trusted.
    time: Timekeeping,
    /// When the link may be used, and for how many bytes.
    traffic: Traffic,
    /// When a link that makes no progress is reset.
    watchdog: Watchdog,
    /// Whether the centre keeps what it has acknowledged.
    checks: Checks,
    /// Requests for the status record, the downlink and `sluice mirror verify`.
    services: Services,
    /// What the daemon has yet to collect.
    outbox: Outbox,
    statistics: Statistics,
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
            lanes: Indexed::default(),
            unplaced: UnplacedSources::default(),
            queues: LaneQueues::default(),
            reads: ReadSlots::default(),
            schemas: Schemas::default(),
            time: Timekeeping::new(now),
            traffic: Traffic::new(&options, usage),
            watchdog: Watchdog::new(now, options.watchdog),
            checks: Checks::new(now, &options),
            services: Services::default(),
            outbox: Outbox::default(),
            statistics: Statistics::default(),
            options,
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
            self.traffic.handle_usage_not_written();
        }
        if let Some(lane) = lane {
            self.unplaced.handle_written(now, lane.source, is_durable);
        }
        if let Some(key) = lane
            && let Some(lane) = self.lanes.get_mut(&key)
        {
            lane.handle_written(now, is_durable);
            if !planted!(ForgetsWrittenLane) {
                // Lane 0 may wait for the start of this one.
                self.queues.wake_each([key, LaneKey { lane: 0, ..key }]);
            }
        }
        self.drive(now);
    }

    /// A record was put into the dead-letter topic, or could not be.
    pub fn handle_dead_letter(&mut self, now: &Now, key: LaneKey, is_durable: bool) {
        if let Some(lane) = self.lanes.get_mut(&key) {
            lane.handle_dead_letter(now, is_durable);
            self.queues.wake(key);
        }
        self.drive(now);
    }

    /// Uses the credentials of `login` for all later authentication.
    pub fn replace_credentials(&mut self, login: &mirror_client::Login) {
        self.link.replace_credentials(login);
    }

    /// The operator stops the mirror or lets it go on.
    pub fn handle_paused(&mut self, now: &Now, is_paused: bool) {
        if !self.traffic.set_paused(is_paused) {
            return;
        }
        if is_paused {
            self.close_all(now, "paused");
        }
        self.retry_now(now);
    }

    /// Time has come for something.
    pub fn handle_timeout(&mut self, now: &Now) {
        let link = self
            .link
            .poll_timeout(self.is_wanted(), self.time.last_timeout());
        let is_retry_due = self.unplaced.handle_timeout(now);
        if is_retry_due || link.is_some_and(|at| at <= now.monotonic) {
            self.wake_all();
        }
        if self.traffic.shut_until(now).is_some() || self.link.is_muted() {
            // Nothing may move.
            self.watchdog.restart(now);
        }
        for id in self.link.overdue(now) {
            let lost = self
                .link
                .close(now, &mut self.random, id, "request timeout");
            self.handle_lost(lost);
        }
        if self.is_stalled(now) {
            self.statistics.count_watchdog_reset();
            self.close_all(now, "timeout: nothing was acknowledged for too long");
            self.watchdog.handle_reset(now);
        }
        self.time.handle_timeout(now);
        self.queues.wake_each(self.lanes.expired(now.monotonic));
        self.drive(now);
    }

    /// What is to be done outside; ask until there is nothing.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outbox
            .pop()
            .or_else(|| self.link.outputs.pop_front().map(Output::Link))
    }

    /// When [`Mirror::handle_timeout`] is due, in monotonic time.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Duration> {
        if self.traffic.is_paused() {
            return None;
        }
        let (now, is_wanted) = (self.time.last_input(), self.is_wanted());
        let timers = [
            self.lanes.next_timer(),
            self.link.poll_timeout(is_wanted, self.time.last_timeout()),
            is_wanted.then(|| self.watchdog.deadline()),
            self.idle_checks_timeout(),
            self.checks.expiry_timeout(),
            self.time.evidence_timeout(),
            self.unplaced.poll_timeout(),
        ];
        let timers = timers
            .into_iter()
            .chain(self.traffic.timers(now, is_wanted));
        self.time.next_timer(timers.chain(self.services.timers()))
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
        if let Some(offset) = self.unplaced.first_held(key) {
            return Some(offset);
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
        self.traffic.is_paused()
    }

    /// Whether a source partition was found that had begun under another mapping than is configured
    /// now, and keeps it: records of it may be under way.
    #[must_use]
    pub fn keeps_mappings(&self) -> bool {
        self.statistics.keeps_mappings()
    }

    /// Bytes of batches that are kept until they are acknowledged.
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        self.lanes.kept_bytes()
    }

    /// Whether anything is to be sent or found out.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        !self.traffic.is_paused()
            && (self.any_lane(Fact::WantsLink)
                || self.services.wants_link()
                || self.time.wants_link()
                || self.checks.is_in_round()
                || self.traffic.wants_link(self.time.last_input())
                || self.unplaced.wants_link())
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
            && now.monotonic >= self.watchdog.deadline()
    }

    fn write(
        &mut self,
        lane: Option<LaneKey>,
        key: &StateKey,
        value: Vec<u8>,
        delay_max: Option<Duration>,
    ) {
        let delay_max = delay_max.filter(|_| !self.traffic.is_stopping());
        self.outbox.write(lane, key, value, delay_max);
    }
}

/// All lanes of a source partition.
fn lanes_of(source: SourceKey) -> std::ops::RangeInclusive<LaneKey> {
    let key = |lane| LaneKey { source, lane };
    key(i32::MIN)..=key(i32::MAX)
}

//! The downlink: topics of the centre brought into local topics, each record once.
//!
//! What it is        a consumer as a state machine: it finds the topics, fetches what is committed,
//!                   and has it appended. The cursor is the origin header of the last record in the
//!                   local log, so that record and cursor are durable together or not at all; what
//!                   is written down beside it only says where to look.
//! What it is not    the way up (`mirror`). It has connections of its own: a broker answers the
//!                   requests of one connection in their order, and a fetch waits for records.
//! Invariants        1. a partition has one fetch and one append under way. 2. what is appended
//!                   comes from offsets that rise. 3. nothing that came from this gateway is
//!                   brought back. 4. what is kept is bounded: one fetch for each broker, and
//!                   [`mirror_policy::limits::DOWNLINK_APPENDS_MAX`] batches.
//! Source            `docs/internals/decisions/downlink.md`; KIP-74, KIP-98, KIP-227, KIP-516.
//! Reading order     `options`, `inlet`, `records`, then the inputs here, `drive`, `answers`,
//!                   `waiting`, `divergence`.
#![forbid(unsafe_code)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::api::describe_configs::DescribeConfigsResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::random::Random;
use mirror_client::indexed::{ByLeader, Indexed, Queues};
use mirror_client::metadata::Selection;
use mirror_client::{CloseCause, ConnectionId, Link, LinkOutput};
use mirror_policy::refusal::Streak;
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::progress::{Cursor, Found, Identity};

use crate::question::Question;

mod answers;
mod divergence;
mod drive;
mod exhausted;
mod fetching;
mod inlet;
mod invariants;
mod options;
mod oversized;
mod parts;
mod policies;
mod question;
mod records;
pub mod repeats;
mod returned;
pub mod schema_aliases;
pub mod schema_fetches;
mod session;
mod status;
mod waiting;
mod waking;

use mirror_policy::cleanup::CleanupPolicy;

use inlet::Inlet;
pub use options::{DownlinkOptions, DownlinkTopics, Start};
pub use parts::split_batch;
pub use records::{Conversion, Converted};
pub use returned::{Returned, fingerprints};
pub use status::{DownlinkCounters, DownlinkStatus, InletStatus};

/// A local partition that records are brought into.
#[derive(Clone, Debug, Default)]
pub struct InletStart {
    /// Name of its topic.
    pub topic: String,
    /// First offset still there.
    pub log_start_offset: i64,
    /// Committed end, exclusive.
    pub high_watermark: i64,
    /// Leader epoch under which this node leads.
    pub leader_epoch: i32,
    /// Where the leader epoch in which `cursor` was written ends in the local log.
    pub epoch_end: Option<i64>,
    /// What was written down.
    pub cursor: Option<Cursor>,
}

/// Records of the local log that were asked for.
#[derive(Clone, Debug, Default)]
pub struct LocalRead {
    /// Whole batches, the first of which holds the offset that was asked for; empty at the end.
    pub pieces: Vec<Bytes>,
    /// Committed end, exclusive.
    pub high_watermark: i64,
}

/// What is to be done outside.
#[derive(Debug)]
pub enum DownlinkOutput {
    /// Open, write to or close a connection.
    Link(LinkOutput),
    /// Make sure that a local topic has at least so many partitions; then `handle_created`.
    CreateTopic {
        /// Its name.
        topic: String,
        /// Partitions of the topic at the centre.
        partitions: i32,
        /// Its policy at the centre.
        policy: CleanupPolicy,
    },
    /// Read committed batches of a local partition, as far as there are any; then `handle_read`.
    Read {
        /// Which one.
        lane: SourceKey,
        /// First offset wanted.
        first_offset: i64,
    },
    /// Compare fetched records with the local ones that their origin headers name; then
    /// `handle_compared`.
    Compare {
        /// Which partition fetched them.
        lane: SourceKey,
        /// Its topic at the centre.
        topic: String,
        /// By the local partition of their originals, with rising offsets.
        records: BTreeMap<SourceKey, Vec<Returned>>,
    },
    /// Run a conversion; then `handle_converted`.
    Convert {
        /// For which partition.
        lane: SourceKey,
        /// The work.
        conversion: Box<Conversion>,
    },
    /// Append a batch to a local partition; then `handle_appended`, when it is durable.
    Append {
        /// Which one.
        lane: SourceKey,
        /// The batch.
        batch: Bytes,
    },
    /// Append a batch to the dead-letter topic of a local topic; then `handle_dead_letter`.
    DeadLetter {
        /// Which partition refused it.
        lane: SourceKey,
        /// Its topic.
        topic: String,
        /// One batch with the refused record.
        batch: Bytes,
    },
    /// Record that offsets of the centre will never be copied.
    Missed {
        /// Which partition.
        lane: SourceKey,
        /// The centre's id of the topic; zero if it has none.
        topic_id: kafka_lite::primitive::Uuid,
        /// Deleted offsets; or, if empty, where the centre may have lost unread records.
        offsets: std::ops::Range<i64>,
    },
    /// The centre has no more records of a partition, although no fetch has reached an end: it
    /// lacks the partition, or compaction has removed the last records.
    Exhausted {
        /// Which partition.
        lane: SourceKey,
    },
    /// Make a state record durable; then `handle_written`.
    Write {
        /// Which partition.
        lane: SourceKey,
        /// Key of the record.
        key: Vec<u8>,
        /// Its value.
        value: Vec<u8>,
    },
    /// Make durable what [`mirror_state::progress::ProgressTable::first_found`] says;
    /// then `handle_found` with it.
    Find {
        /// Topic at the centre.
        topic: String,
        /// Key of the record.
        key: Vec<u8>,
        /// What is there now.
        found: Found,
    },
}

/// The state machine; see the module.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about one downlink"
)]
#[derive(Debug)]
pub struct Downlink {
    options: DownlinkOptions,
    random: Random,
    link: Link<Question>,
    inlets: Indexed<SourceKey, Inlet>,
    due: BTreeSet<SourceKey>,
    /// Partitions with a request for a connection that is full.
    blocked: Queues<ConnectionId, SourceKey>,
    /// Partitions that may be fetched, and those that will be ready in a moment.
    ready: ByLeader<SourceKey>,
    busy: ByLeader<SourceKey>,
    /// A local topic may be missing.
    must_create: bool,
    /// The link could be used at the last input.
    was_open: bool,
    is_stopping: bool,
    /// Connections with a fetch that is not answered, and until when the centre may hold it.
    fetching: BTreeMap<ConnectionId, Duration>,
    sessions: BTreeMap<ConnectionId, session::Session>,
    /// The attempts that all refused partitions make together.
    refused: Streak,
    /// Partitions that every local topic is known to have.
    created: BTreeMap<String, i32>,
    /// Topics that are being created, and when one that failed is tried again.
    creating: BTreeMap<String, Option<Duration>>,
    /// How topics of the centre were found, as far as it matters; `None` while that is looked up.
    found: BTreeMap<String, Option<Found>>,
    policies: policies::Policies,
    appends: usize,
    /// Each may become an append.
    conversions: usize,
    /// Partitions that wait for their turn to append.
    crowded: BTreeSet<SourceKey>,
    outputs: VecDeque<DownlinkOutput>,
    counters: DownlinkCounters,
    /// The records of `counters`, by [`DownlinkTopics::place_of`] their topic.
    records_by_pattern: BTreeMap<usize, u64>,
    is_paused: bool,
    gate: Option<Duration>,
    last_fault: Option<String>,
    last_timeout: Duration,
}

impl Downlink {
    /// A downlink without local partitions. `seed` is for jitter.
    #[must_use]
    pub fn new(options: DownlinkOptions, seed: u64) -> Self {
        let selection = Selection {
            patterns: options.topics.patterns().clone(),
            age: options.metadata_age,
        };
        Self {
            random: Random::new(seed),
            link: Link::for_downlink(
                options.bootstrap.clone(),
                &options.cluster_id,
                options.login.clone(),
                selection,
                options.fetch_wait,
            ),
            options,
            inlets: Indexed::default(),
            blocked: Queues::default(),
            ready: ByLeader::default(),
            busy: ByLeader::default(),
            must_create: true,
            was_open: true,
            is_stopping: false,
            due: BTreeSet::new(),
            fetching: BTreeMap::new(),
            sessions: BTreeMap::new(),
            refused: Streak::default(),
            created: BTreeMap::new(),
            creating: BTreeMap::new(),
            found: BTreeMap::new(),
            policies: policies::Policies::default(),
            appends: 0,
            conversions: 0,
            crowded: BTreeSet::new(),
            outputs: VecDeque::new(),
            counters: DownlinkCounters::default(),
            records_by_pattern: BTreeMap::new(),
            is_paused: false,
            gate: None,
            last_fault: None,
            last_timeout: Duration::ZERO,
        }
    }

    /// Whether there is room for another local partition.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.inlets.len() < self.options.lanes_max
    }

    /// The next warning for the log; ask until there is none. They are rate-limited already.
    pub fn poll_warning(&mut self) -> Option<String> {
        self.link.warnings.poll()
    }

    /// The topic of the centre that is brought into a local topic, if one is.
    #[must_use]
    pub fn centre_of<'a>(&self, local: &'a str) -> Option<&'a str> {
        self.options.topics.centre_of(local)
    }

    /// See [`DownlinkTopics::local_patterns`].
    #[must_use]
    pub fn local_patterns(&self) -> Vec<String> {
        self.options.topics.local_patterns()
    }

    /// A local partition is led by this node. To be given only while [`Downlink::has_room`], and
    /// for a topic that [`Downlink::centre_of`] knows.
    pub fn handle_partition(&mut self, now: &Now, key: SourceKey, start: InletStart) {
        let Some(topic) = self.options.topics.centre_of(&start.topic) else {
            return;
        };
        let topic = topic.to_owned();
        for id in self.link.awaiting(|question| question.concerns(key)) {
            self.close(now, id, "new leadership");
        }
        if let Some(cursor) = &start.cursor {
            self.link.clusters.expect(&cursor.identity.cluster_id);
        }
        self.link.metadata.want(&topic, 0);
        let mut inlet = Box::new(Inlet::new(key, &topic, start));
        inlet.cursor_delay = self.options.cursor_delay;
        self.inlets.insert(key, inlet);
        self.due.insert(key);
        self.drive(now);
    }

    /// A local partition is gone, or led elsewhere.
    pub fn handle_partition_removed(&mut self, now: &Now, key: SourceKey) {
        let Some(inlet) = self.inlets.remove(&key) else {
            return;
        };
        self.appends = self
            .appends
            .saturating_sub(usize::from(inlet.appending.is_some()));
        self.crowded.remove(&key);
        self.ready.set(key, None);
        self.busy.set(key, None);
        self.must_create |= self.created.remove(&inlet.local).is_some();
        if self.inlets.values().all(|other| other.topic != inlet.topic) {
            self.link.metadata.unwant(&inlet.topic);
            self.policies.forget(&inlet.topic);
        }
        self.drive(now);
    }

    /// A local topic has at least the partitions that were asked for, or why not.
    pub fn handle_created(&mut self, now: &Now, topic: &str, result: Result<i32, ErrorCode>) {
        match result {
            Ok(partitions) => {
                self.creating.remove(topic);
                self.created.insert(topic.to_owned(), partitions);
                // The centre may have added partitions meanwhile.
                self.must_create |= self.creating.values().all(Option::is_some);
                // Another one that cannot be created is told again when it is tried again.
                self.last_fault = None;
            }
            Err(code) => {
                self.last_fault = Some(format!(
                    "failed to create local topic {topic}: {}",
                    code.name()
                ));
                let again = now.monotonic + mirror_policy::limits::RETRY_PAUSE.1;
                self.creating.insert(topic.to_owned(), Some(again));
            }
        }
        self.drive(now);
    }

    /// A connection is open.
    pub fn handle_connected(&mut self, now: &Now, connection: ConnectionId) {
        self.link.handle_connected(now, connection);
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
        self.handle_lost(now, connection, lost);
        self.drive(now);
    }

    /// Bytes of a frame have come that is not whole yet.
    pub fn handle_arriving(&mut self, now: &Now, connection: ConnectionId, bytes: u64) {
        self.link.handle_arriving(now, connection, bytes);
        self.drive(now);
    }

    /// A frame came, without its length prefix.
    pub fn handle_frame(&mut self, now: &Now, connection: ConnectionId, frame: Vec<u8>) {
        let answer = self
            .link
            .handle_frame(now, &mut self.random, connection, frame);
        let is_offset = matches!(&answer, Ok(Some(one))
            if matches!(one.purpose, Question::Offset(_)));
        let handled = match answer {
            Ok(Some(answer)) => self.handle_answer(now, connection, &answer),
            Ok(None) => Ok(()),
            Err(reason) => Err(reason),
        };
        if let Err(reason) = handled {
            self.close(now, connection, &reason);
        }
        if !is_offset {
            self.wake_all();
        }
        self.drive(now);
    }

    /// What was asked for of the local log, or why it is not there.
    pub fn handle_read(&mut self, now: &Now, key: SourceKey, result: Result<LocalRead, String>) {
        self.with_inlet(key, |downlink, inlet| {
            inlet.is_asking = false;
            downlink.take_read(now, inlet, result);
        });
        self.drive(now);
    }

    /// A comparison ended: the records at these offsets of the centre are not copies.
    pub fn handle_compared(&mut self, now: &Now, key: SourceKey, replies: BTreeSet<i64>) {
        self.with_inlet(key, |_, inlet| {
            inlet.is_asking = false;
            if let Some(fetched) = &mut inlet.fetched {
                fetched.replies = Some(replies);
            }
        });
        self.drive(now);
    }

    /// A conversion has ended.
    pub fn handle_converted(&mut self, now: &Now, key: SourceKey, converted: Converted) {
        self.conversions = self.conversions.saturating_sub(1);
        self.with_inlet(key, |downlink, inlet| {
            inlet.is_asking = false;
            downlink.take_converted(now, inlet, converted);
        });
        self.drive(now);
    }

    /// An append ended: the local end behind the batch, or why it was refused.
    pub fn handle_appended(&mut self, now: &Now, key: SourceKey, result: Result<i64, ErrorCode>) {
        self.with_inlet(key, |downlink, inlet| {
            downlink.take_appended(now, inlet, result);
        });
        self.drive(now);
    }

    /// A record is in the dead-letter topic, or could not be put there.
    pub fn handle_dead_letter(&mut self, now: &Now, key: SourceKey, is_durable: bool) {
        self.with_inlet(key, |downlink, inlet| {
            downlink.take_dead_letter(now, inlet, is_durable);
        });
        self.drive(now);
    }

    /// A write ended.
    pub fn handle_written(&mut self, now: &Now, key: SourceKey, is_durable: bool) {
        self.with_inlet(key, |_, inlet| inlet.handle_written(now, is_durable));
        self.drive(now);
    }

    /// How a topic of the centre was found, or nothing if that could not be written down. What
    /// cannot be read counts for a topic that was known: nothing is missed.
    pub fn handle_found(&mut self, now: &Now, topic: &str, found: Option<&[u8]>) {
        let Some(value) = found else {
            self.found.remove(topic);
            let waiting = self
                .inlets
                .values_mut()
                .filter(|inlet| inlet.topic == topic);
            for inlet in waiting.filter(|inlet| inlet.phase == inlet::Phase::Finding) {
                let fault = "failed to store the progress of the mirror".to_owned();
                inlet.retry_later(now, &mut self.random, fault);
            }
            return self.drive(now);
        };
        let found = Found::decode(value).unwrap_or_default();
        self.found.insert(topic.to_owned(), Some(found));
        self.wake_all();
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
            for id in self.link.ids() {
                self.close(now, id, "paused");
            }
        }
        self.retry_now(now);
    }

    /// The link may be used, or not before this monotonic time.
    pub fn set_gate(&mut self, gate: Option<Duration>) {
        self.gate = gate;
    }

    /// Time has come for something.
    pub fn handle_timeout(&mut self, now: &Now) {
        let link = self.link.poll_timeout(true, self.last_timeout);
        if link.is_some_and(|at| at <= now.monotonic) {
            self.wake_all();
        }
        self.must_create |= self
            .creating
            .values()
            .flatten()
            .any(|at| *at <= now.monotonic);
        self.must_create |= self.policies.timers().any(|at| at <= now.monotonic);
        for id in self.link.overdue(now) {
            self.close(now, id, "request timeout");
        }
        self.last_timeout = now.monotonic;
        self.due.extend(self.inlets.expired(now.monotonic));
        self.drive(now);
    }

    /// What is to be done outside; ask until there is nothing.
    pub fn poll_output(&mut self) -> Option<DownlinkOutput> {
        let of_link = self.link.outputs.pop_front();
        of_link
            .map(DownlinkOutput::Link)
            .or_else(|| self.outputs.pop_front())
    }

    /// When [`Downlink::handle_timeout`] is due, in monotonic time.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Duration> {
        let after = self.last_timeout;
        let inlets = self.inlets.next_timer();
        if self.is_paused {
            return inlets;
        }
        let link = self.link.poll_timeout(self.gate.is_none(), after);
        let creating = self.creating.values().flatten().copied().min();
        let all = [inlets, link, self.gate, creating].into_iter().flatten();
        all.chain(self.policies.timers())
            .filter(|at| *at > after)
            .min()
    }

    /// First offset of a local partition that may not be removed; `None` if nothing is brought into
    /// it.
    #[must_use]
    pub fn hold_from(&self, key: SourceKey) -> Option<i64> {
        self.inlets.get(&key).map(Inlet::hold_from)
    }

    /// Bytes of records that are kept until they are appended.
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        self.inlets.kept_bytes()
    }

    /// Bytes sent and received on connections, without TLS's own.
    #[must_use]
    pub fn link_bytes(&self) -> (u64, u64) {
        (self.link.sent_bytes, self.link.received_bytes)
    }

    fn with_inlet(&mut self, key: SourceKey, then: impl FnOnce(&mut Self, &mut Inlet)) {
        if let Some(mut inlet) = self.inlets.remove(&key) {
            then(self, &mut inlet);
            self.inlets.insert(key, inlet);
            self.due.insert(key);
        }
    }

    fn close(&mut self, now: &Now, id: ConnectionId, reason: &str) {
        let lost = self.link.close(now, &mut self.random, id, reason);
        self.handle_lost(now, id, lost);
    }

    /// Requests that will not be answered.
    fn handle_lost(&mut self, now: &Now, connection: ConnectionId, lost: Vec<Question>) {
        self.fetching.remove(&connection);
        self.sessions.remove(&connection);
        for question in lost {
            let keys = match question {
                Question::Offset(key) => vec![key],
                Question::Records(keys) | Question::Check(keys) => keys,
                Question::Policies => {
                    self.policies
                        .handle_response(now, &DescribeConfigsResponse::default());
                    continue;
                }
            };
            for key in keys {
                if let Some(inlet) = self.inlets.get_mut(&key) {
                    inlet.is_asking = false;
                }
            }
        }
        self.wake_all();
    }

    /// The topic of the centre that an inlet reads, as it is now.
    fn identity(&self, inlet: &Inlet) -> Option<Identity> {
        let info = self.link.metadata.topic(&inlet.topic)?;
        let place = usize::try_from(inlet.key.partition).ok()?;
        info.leaders.get(place)?;
        Some(Identity {
            cluster_id: self.link.metadata.cluster_id().to_owned(),
            topic_id: info.topic_id,
        })
    }
}

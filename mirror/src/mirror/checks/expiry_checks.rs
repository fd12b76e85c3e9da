//! Notices records that the centre deletes on arrival. The rule is in [`mirror_policy::expiry`].
//! They count as lost at the centre, so the gateway keeps them for a replay.
//!
//! Each Produce response has the centre's log start, so a busy lane needs no request. A lane that
//! falls silent asks for it a few times, if its records were old or their time is unconfirmed.
//!
//! Records that were older than the retention are stored as *overdue* until the centre has deleted
//! them or has been seen to keep them. So neither a restart nor an outage hides their deletion.
//!
//! Invariants        1. fresh records with a confirmed time cause no request.
//!                   2. a check opens no connection, and obeys the pause, the windows and the cap.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use kafka_lite::wall_clock::ClockTag;
use mirror_client::fetched::listed_offset;
use mirror_policy::expiry::{Arrival, Arrivals, OLD_MS, Retention};
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::progress::{LaneKey, Overdue, Target};

use crate::lane::Lane;
use crate::mirror::Mirror;
use crate::mirror::place::EARLIEST;
use crate::purpose::{Answer, Purpose};
use crate::schedule::Gate;
use crate::status::resend_command;

/// The first and the last pause between the checks of a lane. It doubles, so they span 8 minutes.
const CHECK_PAUSE: (Duration, Duration) = (Duration::from_secs(4), Duration::from_secs(256));

/// For how long the retention of a topic counts as known.
const RETENTION_LIFETIME: Duration = Duration::from_secs(3600);

/// Assumed until the target's settings have been read, because a restart may come first.
const SHORTEST_RETENTION: Retention = Retention::Limited {
    time_ms: OLD_MS,
    is_by_size: false,
};

#[derive(Debug, Default)]
struct Watch {
    /// [`Target::fingerprint`]
    target: u64,
    arrivals: Arrivals,
    log_start_offset: i64,
    /// When the next check is due, and the pause before it.
    check: Option<(Duration, Duration)>,
}

impl Watch {
    fn handle_log_start(&mut self, now: &Now, offset: i64) {
        self.log_start_offset = offset;
        self.arrivals.handle_log_start(now.monotonic, offset);
    }
}

/// The state of all lanes.
#[derive(Debug, Default)]
pub(super) struct ExpiryChecks {
    watches: BTreeMap<LaneKey, Watch>,
    due: BTreeSet<(Duration, LaneKey)>,
    /// By target topic: when a check needed its retention. An earlier value may be outdated.
    needed_at: BTreeMap<String, Duration>,
    /// Target topics that were checked for the unconfirmed time since the last loss.
    sampled: BTreeSet<String>,
    /// A request is outstanding. There is one at a time.
    pub(super) is_sent: bool,
}

impl ExpiryChecks {
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Watches the overdue records of an earlier leadership.
    pub(super) fn resume(&mut self, now: &Now, lane: &Lane) {
        let Some(overdue) = &lane.receipts.overdue else {
            return;
        };
        let mut offsets = overdue.source_offsets.clone();
        if offsets.end >= lane.progress.cursor {
            // The batches in flight continue that backlog, and may get no further acknowledgement.
            offsets.end = offsets.end.max(lane.progress.next_offset());
        }
        let arrival = Arrival::resumed(now.monotonic, offsets, overdue.target_offset);
        let watch = self.watches.entry(lane.key).or_default();
        (watch.target, watch.log_start_offset) = (lane.receipts.target, 0);
        watch.arrivals = Arrivals(vec![arrival]);
        self.check_overdue(now, lane);
    }

    /// Starts the checks of a lane again, if it has overdue records.
    pub(super) fn check_overdue(&mut self, now: &Now, lane: &Lane) {
        if lane.receipts.overdue.is_some() {
            self.schedule(now, lane.key, CHECK_PAUSE.0);
        }
    }

    /// Replaces the next check of a lane. A pause above the last one ends its checks.
    fn schedule(&mut self, now: &Now, key: LaneKey, pause: Duration) {
        let Some(watch) = self.watches.get_mut(&key) else {
            return;
        };
        let check = (pause <= CHECK_PAUSE.1).then(|| (now.monotonic + pause, pause));
        if let Some((at, _)) = std::mem::replace(&mut watch.check, check) {
            self.due.remove(&(at, key));
        }
        self.due.extend(check.map(|(at, _)| (at, key)));
    }
}

impl Mirror {
    /// The centre has stored the batch in flight that begins at `first_offset`.
    pub(in crate::mirror) fn watch_arrival(
        &mut self,
        now: &Now,
        (key, first_offset): (LaneKey, i64),
        (base_offset, log_start_offset): (i64, Option<i64>),
    ) -> Option<()> {
        // Ages mean nothing before the caller has described the clock.
        (self.time.own_clock().tag != ClockTag::NONE && base_offset >= 0).then_some(())?;
        let (time, progress) = (self.time.centre_time(now), &self.lanes.get(&key)?.progress);
        let mut intents = progress.in_flight.iter();
        let intent = intents.find(|intent| intent.first_offset == first_offset)?;
        let (target, checks) = (progress.target.as_ref()?, &mut self.checks.expiry);
        let arrival = Arrival {
            source_offsets: intent.first_offset..intent.end_offset,
            target_offset: base_offset.saturating_add(i64::from(intent.records) - 1),
            max_timestamp: Some(intent.max_timestamp).filter(|time_ms| *time_ms >= 0)?,
            acknowledged_at: now.monotonic,
            has_survived: false,
        };
        let must_check = arrival.age_ms(time) > OLD_MS
            || !time.is_confirmed && checks.sampled.insert(target.topic.clone());
        if checks.watches.len() > self.lanes.len() {
            checks
                .watches
                .retain(|key, _| self.lanes.get(key).is_some());
        }
        let watch = checks.watches.entry(key).or_default();
        if std::mem::replace(&mut watch.target, target.fingerprint()) != watch.target {
            watch.arrivals = Arrivals::default();
        }
        watch.arrivals.push(arrival);
        watch.handle_log_start(now, log_start_offset.unwrap_or(0));
        if must_check {
            checks.schedule(now, key, CHECK_PAUSE.0);
        }
        self.judge_deletions(now, key)
    }

    fn retention(&self, now: &Now, topic: &str) -> Option<Retention> {
        let needed_at = *self.checks.expiry.needed_at.get(topic)?;
        let settings = self.checks.targets.settings(topic, needed_at)?;
        (now.monotonic < needed_at + RETENTION_LIFETIME).then_some(settings.retention)
    }

    /// The target of a lane, while it is the one that its watch is about.
    fn watched_target(&self, key: LaneKey) -> Option<&Target> {
        let target = self.lanes.get(&key)?.progress.target.as_ref()?;
        (self.checks.expiry.watches.get(&key)?.target == target.fingerprint()).then_some(target)
    }

    /// Decides about the arrivals below the centre's log start, once its retention is known.
    fn judge_deletions(&mut self, now: &Now, key: LaneKey) -> Option<()> {
        let retention = self.retention(now, &self.watched_target(key)?.topic);
        let time = self.time.centre_time(now);
        let watch = self.checks.expiry.watches.get_mut(&key)?;
        let (start, mut expired, mut is_undecided) = (watch.log_start_offset, Vec::new(), false);
        watch.arrivals.0.retain(|arrival| {
            if arrival.target_offset >= start || arrival.is_harmless(time) {
                return arrival.target_offset >= start;
            }
            is_undecided |= retention.is_none();
            if retention.is_some_and(|retention| arrival.is_expired(time, retention)) {
                expired.push(arrival.source_offsets.clone());
            }
            retention.is_none()
        });
        if is_undecided && watch.check.is_none() {
            self.checks.expiry.schedule(now, key, CHECK_PAUSE.0);
        } else if !expired.is_empty() && !self.checks.expiry.sampled.is_empty() {
            // The clock is wrong, so the lanes that were not in the sample have lost records too.
            self.checks.expiry.sampled.clear();
            let watches = self.checks.expiry.watches.iter();
            let idle = watches.filter(|(_, watch)| watch.check.is_none());
            for key in Vec::from_iter(idle.map(|(key, _)| *key)) {
                self.checks.expiry.schedule(now, key, CHECK_PAUSE.0);
            }
        }
        for offsets in expired {
            self.handle_expired(now, key, &offsets);
        }
        self.store_overdue(now, key)
    }

    /// Stores the range from the first to the last overdue arrival of a lane.
    fn store_overdue(&mut self, now: &Now, key: LaneKey) -> Option<()> {
        let topic = &self.watched_target(key)?.topic;
        let settings = self.checks.targets.settings(topic, Duration::ZERO);
        let retention = settings.map_or(SHORTEST_RETENTION, |settings| settings.retention);
        let time = self.time.centre_time(now);
        let arrivals = self.checks.expiry.watches.get(&key)?.arrivals.0.iter();
        let mut arrivals = arrivals.filter(|arrival| arrival.is_overdue(time, retention));
        let overdue = arrivals.next().map(|first| {
            // After a replay, a later arrival has lower offsets.
            let join = |all: Range<i64>, next: &Arrival| {
                all.start.min(next.source_offsets.start)..all.end.max(next.source_offsets.end)
            };
            Overdue {
                source_offsets: arrivals.fold(first.source_offsets.clone(), join),
                target_offset: first.target_offset,
            }
        });
        if self.lanes.get_mut(&key)?.set_overdue(overdue) {
            self.queues.wake(key);
        }
        Some(())
    }

    fn handle_expired(&mut self, now: &Now, key: LaneKey, offsets: &Range<i64>) {
        let Some(lane) = self.lanes.get_mut(&key) else {
            return;
        };
        lane.change_centre_lost(|receipts| receipts.add_lost(offsets.clone()));
        self.queues.wake(key);
        let text = format!(
            "the centre has deleted records on arrival, because their timestamps are older than \
             its retention: some or all of offsets {} to {} of topic {}, partition {}; correct the \
             clock or raise retention.ms there, and run `{}`",
            offsets.start,
            offsets.end - 1,
            lane.topic,
            key.source.partition,
            resend_command(&self.options.name, &lane.topic, key.source.is_retry()),
        );
        self.link.warnings.warn(now, Kind::CentreLoss, &text);
    }

    /// Sends the next check that is due.
    pub(in crate::mirror) fn pump_expiry_checks(&mut self, now: &Now) {
        while !self.checks.expiry.is_sent
            && let Some(&(at, key)) = self.checks.expiry.due.first()
            && at <= now.monotonic
        {
            self.checks.expiry.due.pop_first();
            let check = self
                .checks
                .expiry
                .watches
                .get(&key)
                .and_then(|watch| watch.check);
            let pause = check.map_or(Duration::MAX, |(_, pause)| pause * 2);
            let must_continue = self.send_expiry_check(now, key).is_some();
            let pause = if must_continue { pause } else { Duration::MAX };
            self.checks.expiry.schedule(now, key, pause);
        }
    }

    /// `None` if the lane needs no further check.
    fn send_expiry_check(&mut self, now: &Now, key: LaneKey) -> Option<()> {
        let (target, time) = (
            self.watched_target(key)?.clone(),
            self.time.centre_time(now),
        );
        let retention = self.retention(now, &target.topic);
        let mut arrivals = self.checks.expiry.watches.get(&key)?.arrivals.0.iter();
        let may_expire =
            |arrival: &Arrival| retention.is_none_or(|it| arrival.is_expired(time, it));
        // Only a response ends the stored range.
        (arrivals.any(may_expire) || self.lanes.get(&key)?.receipts.overdue.is_some())
            .then_some(())?;
        let leader = self.link.metadata.leader(&target.topic, target.partition);
        let connection = leader.and_then(|address| self.link.ready_connection(&address));
        let Some(id) = connection.filter(|_| self.gate(now) == Gate::Open) else {
            return Some(());
        };
        if retention.is_none() {
            let needed_at = &mut self.checks.expiry.needed_at;
            needed_at.retain(|_, at| now.monotonic < *at + RETENTION_LIFETIME);
            let since = *needed_at
                .entry(target.topic.clone())
                .or_insert(now.monotonic);
            self.current_settings(now, (id, &target.topic), since);
        }
        // A broker responds in order, so the retention is known when the log start arrives.
        let sent = self.ask_offset(now, (id, &target), EARLIEST, Purpose::LogStart(key));
        self.checks.expiry.is_sent = sent.is_ok();
        Some(())
    }

    pub(in crate::mirror) fn handle_log_start(&mut self, now: &Now, key: LaneKey, answer: &Answer) {
        self.checks.expiry.is_sent = false;
        let start = (answer.read().ok()).and_then(|response| listed_offset(&response).ok());
        if let Some((watch, start)) = self.checks.expiry.watches.get_mut(&key).zip(start) {
            watch.handle_log_start(now, start);
        }
        self.judge_deletions(now, key);
    }
}

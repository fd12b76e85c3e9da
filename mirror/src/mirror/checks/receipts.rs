//! The requests of a receipt check, and what follows when the centre has lost records.

use std::ops::Range;

use kafka_lite::api::ApiKey;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::Record;
use mirror_client::fetched::listed_offset;
use mirror_client::{ConnectionId, SendFault, is_elsewhere};
use mirror_policy::fault::{Fault, Right, UNCONFIRMED_LEADER};
use mirror_policy::limits::{FETCH_WAIT, TARGET_ABSENCE_TIME, VERIFY_FETCH_BYTES};
use mirror_policy::planted;
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::SourceKey;
use mirror_state::progress::Target;

use crate::batching::lane_of;
use crate::lane::{Lane, Phase};
use crate::mirror::place::{EARLIEST, LATEST};
use crate::mirror::waking::is_resting;
use crate::mirror::{Mirror, lanes_of};
use crate::purpose::{Answer, Purpose};
use crate::receipt_check::{Outcome, ReceiptCheck, Step, Truncation};
use crate::status::resend_command;

/// From this version on, Produce names a topic by its id (KIP-516).
const PRODUCE_BY_ID_VERSION: i16 = 13;

impl Mirror {
    /// Offsets that the centre has lost and that can no longer be replayed. Each is returned until
    /// [`Mirror::handle_loss_listed`] names it.
    #[must_use]
    pub fn unrecoverable(&self) -> Option<(SourceKey, Range<i64>)> {
        let mut lanes = self
            .outbox
            .unrecoverable_lanes()
            .filter_map(|key| self.lanes.get(key));
        lanes.find_map(|lane| Some((lane.key.source, lane.unrecoverable()?)))
    }

    /// All offsets of a source that the centre has lost, and that are neither replayed nor listed.
    #[must_use]
    pub fn lost_ranges(&self, key: SourceKey) -> Vec<Range<i64>> {
        let lanes = self.lanes.range(lanes_of(key));
        lanes
            .flat_map(|(_, lane)| lane.receipts.lost.clone())
            .collect()
    }

    /// The first offset of a source that the centre is known to have lost. Retention waits for it.
    #[must_use]
    pub fn first_known_lost(&self, key: SourceKey) -> Option<i64> {
        let lanes = self.lanes.range(lanes_of(key));
        lanes.filter_map(|(_, lane)| lane.first_known_lost()).min()
    }

    /// These offsets are durable in the list of losses.
    pub fn handle_loss_listed(&mut self, now: &Now, key: SourceKey, offsets: &Range<i64>) {
        for (key, lane) in self.lanes.range_mut(lanes_of(key)) {
            lane.change_centre_lost(|receipts| receipts.remove_lost(offsets));
            self.outbox.forget_unrecoverable(*key);
            self.queues.wake(*key);
        }
        self.drive(now);
    }

    /// Advances the check of a lane's receipts; returns whether the lane must wait for it.
    pub(in crate::mirror) fn check_receipts(&mut self, now: &Now, lane: &mut Lane) -> bool {
        self.follow_connection(lane);
        if lane.receipt_state.absent_since.is_some() && self.present_target(lane).is_some() {
            lane.receipt_state.absent_since = None;
        }
        if !lane.is_unconfirmed() {
            lane.receipt_state.found_shorter_at = None;
            return false;
        }
        self.checks.idle.is_pending |= !lane.is_lagging();
        let is_busy = lane.outstanding() > 0
            || lane.is_asking
            || matches!(&lane.phase, Phase::Checking(tail) if tail.is_asked)
            || (lane.receipt_state.check.as_ref()).is_some_and(|check| check.is_sent);
        let is_sending = lane.is_lagging() && !is_resting(now, &self.options, lane);
        let is_wanted = is_sending || self.checks.idle.is_open();
        // The known leader is dialled at once, but is asked only with a current leader epoch.
        let is_current = self.link.metadata.is_current(&lane.target_topic);
        let is_located = is_current || self.present_target(lane).is_some();
        if is_busy || !is_wanted || !is_located || !lane.has_paused(now) {
            return true;
        }
        let Some(target) = self.present_target(lane) else {
            self.handle_absent_target(now, lane);
            // The lane may have to create it.
            return false;
        };
        if self.awaits_leader_confirmation(now, lane) {
            return true;
        }
        if let Some(connection) = self.leader(now, lane).filter(|_| is_current) {
            self.prepare_check(lane, connection, target);
            self.send_check(now, lane, connection);
        }
        true
    }

    /// A broker that lacks acknowledged records may be cut off from its cluster. The check begins
    /// again once the other brokers have been asked who leads.
    fn awaits_leader_confirmation(&mut self, now: &Now, lane: &mut Lane) -> bool {
        let state = &mut lane.receipt_state;
        let check = state.check.as_deref();
        if check.is_some_and(|check| check.has_found_shorter_log(&lane.receipts)) {
            state.found_shorter_at.get_or_insert(now.monotonic);
        }
        let is_waiting = state.found_shorter_at.is_some_and(|since| {
            !(self.link.metadata).confirm_leaders(now, &lane.target_topic, since)
        });
        if is_waiting {
            state.check = None;
            let text = format!(
                "waiting for the leader of {}: {UNCONFIRMED_LEADER}",
                lane.target_topic
            );
            lane.last_fault = Some(Fault::of_leader(text));
        }
        is_waiting
    }

    /// A confirmation ends with its connection, its leader and its topic.
    fn follow_connection(&self, lane: &mut Lane) {
        let Some(target) = &lane.progress.target else {
            return;
        };
        let leader = self.link.metadata.leader(&target.topic, target.partition);
        let connection = leader.and_then(|address| self.link.ready_connection(&address));
        let is_replaced = self.is_replaced(target);
        if target.topic != lane.target_topic {
            // The operator has chosen another target.
            lane.expire_receipts();
        }
        let state = &mut lane.receipt_state;
        if lane.receipts.list.is_empty() || planted!(SkipsReceiptCheck) {
            state.confirmed_on = connection.or(state.confirmed_on);
        } else if state.confirmed_on != connection || is_replaced {
            state.confirmed_on = None;
        }
    }

    /// Whether the target's name now stands for another log. An upgrade may give a topic its id.
    pub(in crate::mirror) fn is_replaced(&self, target: &Target) -> bool {
        let metadata = &self.link.metadata;
        metadata.topic(&target.topic).is_some_and(|info| {
            let has_ids = !info.topic_id.is_zero() && !target.topic_id.is_zero();
            metadata.cluster_id() != target.cluster_id
                || (has_ids && info.topic_id != target.topic_id)
        })
    }

    fn present_target(&self, lane: &Lane) -> Option<Target> {
        let known = lane.progress.target.as_ref()?;
        self.find_target(&known.topic, known.partition)
    }

    fn handle_absent_target(&mut self, now: &Now, lane: &mut Lane) {
        let metadata = &self.link.metadata;
        let is_absent =
            metadata.is_missing(&lane.target_topic) || metadata.topic(&lane.target_topic).is_some();
        let is_replaced = (lane.progress.target.as_ref()).is_some_and(|one| self.is_replaced(one));
        if is_absent && (is_replaced || self.has_absence_lasted(lane)) {
            lane.receipt_state.check = None;
            self.handle_truncation(now, lane, Truncation::at(&lane.receipts, 0, false));
            lane.enter_centre(now, self.link.metadata.cluster_id());
        }
    }

    /// Notes that the metadata lacks the lane's target, and returns whether to believe that. A
    /// broker that has just started may not know a topic or its new partitions yet.
    pub(in crate::mirror) fn has_absence_lasted(&mut self, lane: &mut Lane) -> bool {
        let answered_at = self.link.metadata.answered_at(&lane.target_topic);
        let since = *lane.receipt_state.absent_since.get_or_insert(answered_at);
        let has_lasted = answered_at >= since + TARGET_ABSENCE_TIME;
        if !has_lasted {
            self.link
                .metadata
                .refresh_by(&lane.target_topic, since + TARGET_ABSENCE_TIME);
        }
        has_lasted
    }

    /// Starts a check, or restarts one whose results may be outdated.
    fn prepare_check(&self, lane: &mut Lane, connection: ConnectionId, target: Target) {
        let earlier = lane.receipt_state.check.as_deref();
        let is_valid = earlier.is_some_and(|check| {
            check.target == target
                && (check.connection == connection || check.has_found_loss(&lane.receipts))
        });
        if !is_valid {
            let is_replaced =
                (lane.progress.target.as_ref()).is_some_and(|one| self.is_replaced(one));
            let mut check = ReceiptCheck::new(connection, target, is_replaced);
            check.failed_fetches = earlier.map_or(0, |check| check.failed_fetches);
            lane.receipt_state.check = Some(Box::new(check));
        }
    }

    /// Whether batches may have gone to a recreated topic unnoticed. They would pass for survivors.
    fn may_have_written(&self, known: &Target, connection: ConnectionId) -> bool {
        let version = self.link.version(connection, ApiKey::Produce).unwrap_or(0);
        self.is_recreated(known) && version < PRODUCE_BY_ID_VERSION
    }

    /// Whether the target was deleted and created again in the same cluster.
    fn is_recreated(&self, known: &Target) -> bool {
        self.is_replaced(known) && known.cluster_id == self.link.metadata.cluster_id()
    }

    fn send_check(&mut self, now: &Now, lane: &mut Lane, id: ConnectionId) {
        let (Some(check), Some(known)) = (&mut lane.receipt_state.check, &lane.progress.target)
        else {
            return;
        };
        let is_exhausted = check.is_exhausted(&lane.receipts);
        if is_exhausted {
            let text = format!(
                "failed to check whether the centre still has the records of topic {}; run \
                 `sluice mirror verify {}`",
                lane.topic, self.options.name
            );
            self.link.warnings.warn(now, Kind::CentreLoss, &text);
        }
        if is_exhausted || self.may_have_written(known, id) {
            let outcome = match self.is_recreated(known) {
                true => check.conclude(&lane.receipts),
                false => check.give_up(&lane.receipts),
            };
            return self.finish_receipt_check(now, lane, outcome);
        }
        let target = check.target.fingerprint();
        if matches!(check.step, Step::Scan(_)) && !self.checks.allows_scan(target, 0, false) {
            let outcome = check.conclude(&lane.receipts);
            return self.finish_receipt_check(now, lane, outcome);
        }
        let (to, purpose) = ((id, &check.target), Purpose::Receipt(lane.key));
        let before = self.link.sent_bytes;
        let sent = match check.step {
            Step::Describe => self.ask_describe(now, to, purpose),
            Step::End => self.ask_offset(now, to, LATEST, purpose),
            Step::Start => self.ask_offset(now, to, EARLIEST, purpose),
            Step::Probe(receipt) => {
                self.ask_fetch(now, to, (receipt.target_offset, 1), FETCH_WAIT, purpose)
            }
            Step::Scan(offset) => {
                self.ask_fetch(now, to, (offset, VERIFY_FETCH_BYTES), FETCH_WAIT, purpose)
            }
        };
        self.checks.idle.charge(now, self.link.sent_bytes - before);
        check.is_sent = sent.is_ok();
        if sent == Err(SendFault::Busy) {
            self.queues.block(Some(id), lane.key);
        }
        if sent == Err(SendFault::Unsupported) {
            self.queues.wake(lane.key);
            if let Some(outcome) = check.handle_refused(&lane.receipts) {
                self.finish_receipt_check(now, lane, outcome);
            }
        }
    }

    /// Errors: the response is not Kafka's.
    pub(in crate::mirror) fn handle_receipt_response(
        &mut self,
        now: &Now,
        lane: &mut Lane,
        answer: &Answer,
    ) -> Result<(), String> {
        self.checks.idle.charge(now, answer.frame.len() as u64);
        let Some(mut check) = lane.receipt_state.check.take() else {
            return Ok(());
        };
        check.is_sent = false;
        let pause = match check.fetch_offset() {
            Some(_) => check.count_withheld(&answer.read()?),
            None => None,
        };
        let is_scan = matches!(check.step, Step::Scan(_)) && pause.is_none();
        let survivor_before = check.survivor;
        let result = match pause {
            Some(pause) => {
                self.handle_withheld(now, lane, pause);
                Ok(None)
            }
            None => self.read_receipt_response(lane, &mut check, answer)?,
        };
        if is_scan && result.is_ok() && check.survivor == survivor_before {
            let target = check.target.fingerprint();
            let bytes = answer.frame.len() as u64;
            self.checks.charge_scan(target, bytes);
        }
        if result.is_ok() {
            self.watchdog.restart(now);
            if self.checks.idle.is_open() {
                self.checks.idle.open(now);
            }
        }
        let outcome = result.unwrap_or_else(|code| {
            if code == ErrorCode::MessageTooLarge {
                check.handle_oversized();
                return None;
            }
            if !is_elsewhere(code) && code != ErrorCode::OffsetOutOfRange {
                return check.handle_refused(&lane.receipts);
            }
            check.handle_failed();
            check.step = Step::End;
            let text = format!("failed to check what the centre has: {}", code.name());
            lane.last_fault = Some(Fault::of_response(text, code, Right::Read));
            lane.retry_later(now, &mut self.random);
            self.link.metadata.mark_stale(&lane.target_topic);
            None
        });
        lane.receipt_state.check = Some(check);
        if let Some(outcome) = outcome {
            self.finish_receipt_check(now, lane, outcome);
        }
        Ok(())
    }

    fn read_receipt_response(
        &self,
        lane: &Lane,
        check: &mut ReceiptCheck,
        answer: &Answer,
    ) -> Result<Result<Option<Outcome>, ErrorCode>, String> {
        let (source, lanes) = (lane.key.source, lane.progress.lanes);
        // In a target that has shrunk, several lanes of a source write to one partition.
        let is_by_key = matches!(check.step, Step::Scan(_))
            && !source.is_retry()
            && self.find_target(&lane.target_topic, lanes - 1).is_none();
        let source_offset = |record: &Record<'_>| {
            let origin = mirror_state::origin::origins(record.headers).last()?;
            let is_own = self.options.site.has_written(&origin)
                && origin.source == source
                && (!is_by_key || lane_of(record.key, &source, lanes) == lane.key.lane);
            is_own.then_some(origin.offset)
        };
        Ok(match check.step {
            Step::Describe => Ok(check.handle_described(&lane.progress, &answer.read()?)),
            Step::End | Step::Start => listed_offset(&answer.read()?)
                .map(|offset| check.handle_offset(&lane.receipts, offset)),
            Step::Probe(_) | Step::Scan(_) => check.handle_fetched(
                &lane.receipts,
                (&answer.read()?, answer.frame.len()),
                source_offset,
            ),
        })
    }

    fn finish_receipt_check(&mut self, now: &Now, lane: &mut Lane, outcome: Outcome) {
        let Some(check) = lane.receipt_state.check.take() else {
            return;
        };
        lane.receipt_state.confirmed_on = Some(check.connection);
        self.checks.targets.add(&lane.target_topic);
        self.checks.expiry.check_overdue(now, lane);
        if !lane.is_lagging() {
            lane.last_fault = None;
        }
        self.queues.wake(lane.key);
        match outcome {
            Outcome::Intact => {}
            Outcome::Expired => lane.expire_receipts(),
            Outcome::Lost(lost) => self.handle_truncation(now, lane, lost),
        }
        if lane.progress.target.as_ref() != Some(&check.target) {
            lane.receipts.target = check.target.fingerprint();
            lane.enter_placing();
            let info = self.link.metadata.topic(&lane.target_topic);
            if info.is_none_or(|info| self.settle_target(now, lane, info).is_err()) {
                lane.receipts.list.clear();
                lane.enter_centre(now, self.link.metadata.cluster_id());
            }
        }
    }

    /// Whether the lane's receipts are of a centre that the site has left on purpose.
    fn is_planned_move(&self, lane: &Lane) -> bool {
        let known = lane.progress.target.as_ref();
        lane.has_left(self.link.metadata.cluster_id())
            && known.map(|target| &target.cluster_id) == self.options.former_centre.as_ref()
    }

    pub(in crate::mirror) fn handle_truncation(
        &mut self,
        now: &Now,
        lane: &mut Lane,
        lost: Truncation,
    ) {
        if self.is_planned_move(lane) {
            lane.expire_receipts();
        }
        let offsets = lane.handle_truncation(lost);
        lane.write_soon(now);
        if matches!(lane.phase, Phase::Checking(_)) {
            lane.enter_placing();
        }
        if offsets.is_empty() {
            return;
        }
        let text = format!(
            "the centre no longer has records that it acknowledged: offsets {} to {} of topic {}, \
             partition {}; `{}` sends those that are still here",
            offsets.start,
            offsets.end - 1,
            lane.topic,
            lane.key.source.partition,
            resend_command(&self.options.name, &lane.topic, lane.key.source.is_retry()),
        );
        self.link.warnings.warn(now, Kind::CentreLoss, &text);
    }
}

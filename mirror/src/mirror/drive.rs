//! Lanes driven until they wait for something.

use std::collections::BTreeSet;

use kafka_lite::error_code::ErrorCode;
use mirror_policy::fault::{Fault, Right};
use mirror_policy::limits::{FIRST_READ_BYTES_MAX, READ_BYTES_MAX};
use mirror_policy::time::Now;
use mirror_policy::warnings::{Kind, Limit};
use mirror_state::SourceKey;
use mirror_state::dead_letter::dead_letter;
use mirror_state::progress::{LaneKey, StateKey};

use super::Mirror;
use super::read_slots::BatchMemory;
use super::waking::is_resting;
use crate::lane::{Lane, Phase, Verdict, is_about_the_producer};
use crate::output::{Output, ReadKind};

impl Mirror {
    /// Does everything that can be done now.
    pub(super) fn drive(&mut self, now: &Now) {
        self.time.handle_input(now);
        if self.may_connect(now) && self.queues.handle_link_usable() {
            self.wake_all();
        }
        self.settle_usage(now);
        self.write_starts(now);
        self.prepare_status(now);
        self.review_held(now);
        self.advance_idle_checks(now);
        self.watch_replicas(now);
        self.services.handle_time(now);
        self.refresh();
        let is_wanted = self.settle_wanted(now);
        if self.traffic.poll_month_spent(now) {
            self.link.warnings.reach(now, Limit::Month);
        }
        let unplaced = self.unplaced.take_due();
        if !self.may_connect(now) {
            self.queues.handle_link_unusable();
            return self.write_due(now);
        }
        if is_wanted {
            self.link.drive(now, &mut self.random);
            self.place_waiting(now, &unplaced);
        }
        while let Some(key) = self.next_due(now) {
            let Some(mut lane) = self.lanes.remove(&key) else {
                continue;
            };
            self.drive_lane(now, &mut lane);
            self.collect_outcomes(&mut lane);
            self.warn_of_fault(now, &lane);
            let leader = lane.next_to_send(now).and_then(|_| self.leader_of(&lane));
            self.queues.set_ready(&lane, leader);
            let has_siblings = lane.progress.lanes > 1;
            self.lanes.insert(key, lane);
            self.finish_rekey(now, key);
            self.refresh();
            if has_siblings {
                self.start_shared_reads(now, key.source);
                self.refresh();
            }
        }
        if is_wanted {
            // The lanes may have found their metadata stale.
            self.link.drive(now, &mut self.random);
        }
        self.pump_group(now);
        self.pump_copy_search(now);
        self.pump_verification(now);
        self.end_idle_checks();
        self.pump_status(now);
        self.pump_clock_request(now);
        self.pump_expiry_checks(now);
        self.pump_target_settings(now);
        self.pump(now);
        self.settle_usage(now);
        self.refresh();
        self.settle_wanted(now);
    }

    /// Whether the link is wanted, which the watchdog must know too.
    fn settle_wanted(&mut self, now: &Now) -> bool {
        let is_wanted = self.is_wanted();
        self.watchdog.set_wanted(now, is_wanted);
        is_wanted
    }

    /// Writes down what is due of the lanes; nothing else is done while the mirror may not use the
    /// link.
    fn write_due(&mut self, now: &Now) {
        while let Some(key) = self.queues.pop_due() {
            if let Some(mut lane) = self.lanes.remove(&key) {
                if self.traffic.is_stopping() {
                    lane.write_soon(now);
                }
                self.write_lane(now, &mut lane);
                self.collect_outcomes(&mut lane);
                self.lanes.insert(key, lane);
            }
        }
        self.refresh();
    }

    fn write_lane(&mut self, now: &Now, lane: &mut Lane) {
        lane.advance_replay(now);
        self.outbox.note_unrecoverable(lane);
        if let Some(value) = lane.poll_receipts_write(now) {
            let key = StateKey::Receipts(self.options.name.clone(), lane.key);
            self.write(
                Some(lane.key),
                &key,
                value,
                lane.write_delay_max(now, self.options.linger),
            );
        }
        if let Some(replay) = lane.poll_replay_write(now) {
            let key = StateKey::Replay(self.options.name.clone(), lane.key);
            self.write(Some(lane.key), &key, replay.encode(), None);
        }
        if lane.poll_write(now).is_some() {
            let key = StateKey::Lane(self.options.name.clone(), lane.key);
            self.write(
                Some(lane.key),
                &key,
                lane.progress.encode(),
                lane.write_delay_max(now, self.options.linger),
            );
        }
    }

    /// Makes the lanes of sources whose target has become known.
    fn place_waiting(&mut self, now: &Now, keys: &BTreeSet<SourceKey>) {
        let (needed, placed) = self
            .unplaced
            .resolve(keys, &self.options, &self.link.metadata);
        for target in needed {
            self.need(now, &target);
        }
        for (key, partition_count) in placed {
            let lanes = self.lanes_for(partition_count);
            let wanted = usize::try_from(lanes).unwrap_or(1);
            if self.lanes.len().saturating_add(wanted) > self.options.lanes_max {
                // It stays, and is held, until lanes have gone.
                if self.unplaced.handle_over_limit(key) {
                    self.link.warnings.reach(now, Limit::Partitions);
                }
                continue;
            }
            if lanes < partition_count && !key.is_retry() {
                self.link.warnings.reach(now, Limit::TargetPartitions);
            }
            if let Some(start) = self.unplaced.take(key) {
                self.add_lanes(now, key, &start, lanes);
            }
        }
    }

    fn drive_lane(&mut self, now: &Now, lane: &mut Lane) {
        lane.sharing.is_ready = false;
        self.discard_outdated(lane);
        self.advance_skipped(now, lane);
        let must_wait = self.follow_centre(now, lane) || self.check_receipts(now, lane);
        if !must_wait && !is_resting(now, &self.options, lane) {
            self.advance_phase(now, lane);
        }
        if !lane.sharing.is_ready {
            lane.sharing.wait_until = None;
        }
        if !lane.is_lagging() && !lane.is_unconfirmed() && !lane.needs_check() {
            // No request is left whose success would clear it.
            lane.last_fault = None;
        }
        lane.track_election(now);
        self.pace_refusals(now, lane);
        self.send_dead_letter(now, lane);
        self.write_lane(now, lane);
        self.mark(now, lane);
    }

    fn advance_phase(&mut self, now: &Now, lane: &mut Lane) {
        if self.awaits_starts(lane) {
            return;
        }
        self.leave_missing_partition(now, lane);
        let metadata = &self.link.metadata;
        let has_shrunk =
            !matches!(lane.phase, Phase::Placing)
                && lane.progress.target.as_ref().is_some_and(|target| {
                    metadata.lacks_partition(&target.topic, target.partition)
                });
        if (has_shrunk || metadata.is_unneeded(&lane.target_topic)) && lane.outstanding() == 0 {
            // The target partition does not exist, so no response would move the lane.
            lane.enter_placing();
        }
        match lane.phase {
            Phase::Placing => self.place(now, lane),
            Phase::Checking(_) => self.ask_tail(now, lane),
            Phase::Flowing => self.handle_verdict(now, lane),
        }
        if self.must_rekey(lane) && lane.is_drained() {
            return lane.leave_target(now);
        }
        if lane.settle_producer() {
            self.place(now, lane);
        }
        if !lane.is_in_doubt() && self.is_oversized(now, lane) {
            lane.recut(now);
        }
        self.add_prepared(now, lane);
        if matches!(lane.phase, Phase::Flowing) {
            self.request_codec(now, lane);
            self.read(now, lane);
            self.send_probe(now, lane);
        }
    }

    /// Notes how far the lane is, once in a while.
    fn mark(&mut self, now: &Now, lane: &mut Lane) {
        let keep = self.options.keep;
        if lane.marks.advance(now, keep, lane.progress.cursor) {
            self.outbox.push(Output::Note {
                key: StateKey::Marks(self.options.name.clone(), lane.key).encode(),
                value: lane.marks.encode(now),
            });
        }
    }

    /// What follows from refusals.
    fn handle_verdict(&mut self, now: &Now, lane: &mut Lane) {
        let Some((verdict, code, sentence)) = lane.poll_verdict() else {
            return;
        };
        let text = format!("{} {sentence}", code.name()).trim().to_owned();
        lane.last_fault = Some(Fault::of_response(text, code, Right::Write));
        self.warn_of_fault(now, lane);
        self.queues.wake(lane.key);
        if matches!(verdict, Verdict::Relocate | Verdict::Check) {
            // The leader may have changed, and changed back, on the same connection.
            lane.receipt_state.confirmed_on = None;
        }
        match verdict {
            Verdict::Retry | Verdict::Unreplicated => {
                lane.retry_later(now, &mut self.random);
                lane.forgive();
                lane.repeat_check_if_in_doubt(now);
                self.statistics.count_retry();
            }
            Verdict::Relocate => {
                lane.retry_later(now, &mut self.random);
                self.link.metadata.mark_stale(&lane.target_topic);
                lane.forgive();
                lane.enter_placing();
                self.statistics.count_retry();
            }
            Verdict::Check | Verdict::Overtaken | Verdict::Unsure => {
                lane.retry_later(now, &mut self.random);
                lane.checks += u32::from(is_about_the_producer(code));
                self.statistics.count_tail_check();
                lane.begin_check(now);
            }
            Verdict::Codec => {
                self.fall_back(now, lane);
                lane.repeat_check_if_in_doubt(now);
            }
            // A broker validates a batch before it looks for a duplicate: it may have an earlier
            // copy of the one that it refuses now.
            Verdict::Untimely | Verdict::Narrow if lane.is_in_doubt() => lane.recut_after_check(),
            Verdict::Untimely => {
                self.handle_invalid_timestamp(now, lane, &format!("{} {sentence}", code.name()));
                self.statistics.count_retry();
                lane.recut(now);
            }
            Verdict::Narrow => {
                let reason = format!("{} {sentence}", code.name());
                match code == ErrorCode::InvalidRecord {
                    true => self.narrow(lane, &reason),
                    false => self.handle_too_large(lane, &reason),
                }
                lane.recut(now);
            }
        }
        if matches!(
            verdict,
            Verdict::Retry | Verdict::Relocate | Verdict::Unsure
        ) {
            lane.handle_refused(now, code);
        }
    }

    /// Logs why a partition does not advance. A link that is down has a warning of its own.
    fn warn_of_fault(&mut self, now: &Now, lane: &Lane) {
        if let Some(fault) = lane.reported_fault(now)
            && lane.is_lagging()
            && self.link.is_up()
        {
            let text = format!("failed to forward topic {}: {fault}", lane.topic);
            self.link.warnings.warn(now, Kind::Partition, &text);
        }
    }

    /// The centre refuses the codec: the next one is tried, or the lane waits.
    fn fall_back(&mut self, now: &Now, lane: &mut Lane) {
        self.statistics.count_retry();
        let Some((refused, next)) = lane.fall_back(now) else {
            return lane.retry_later(now, &mut self.random);
        };
        let (refused, next) = (refused.name(), next.name());
        let text = format!(
            "the centre refuses {refused} batches, falling back to {next}; set mirror.compression"
        );
        self.link.warnings.warn(now, Kind::Compression, &text);
    }

    /// The first batch holds a record that the centre refuses, which is found by halving.
    pub(super) fn narrow(&self, lane: &mut Lane, reason: &str) {
        lane.halve_first();
        self.give_up_batch(lane, reason);
    }

    /// The first batch cannot be delivered: it is split, or its only record becomes a dead letter.
    pub(super) fn give_up_batch(&self, lane: &mut Lane, reason: &str) {
        let bytes = lane.batches.front().and_then(|batch| batch.bytes.clone());
        let poison = lane.give_up_first();
        if let (Some(offset), Some(bytes)) = (poison, bytes) {
            let partition = lane.progress.target.as_ref().map(|target| target.partition);
            let target = partition.map(|partition| (self.options.stored_name.as_str(), partition));
            lane.begin_dead_letter(offset, dead_letter(&bytes, reason, target));
        }
    }

    fn send_dead_letter(&mut self, now: &Now, lane: &mut Lane) {
        let Some(batch) = lane.poll_dead_letter(now) else {
            return;
        };
        self.outbox.push(Output::DeadLetter {
            lane: lane.key,
            topic: lane.topic.clone(),
            batch,
        });
    }

    /// Reads what must be built again, or what is new.
    fn read(&mut self, now: &Now, lane: &mut Lane) {
        let must_wait = !lane.has_paused(now) || self.schemas.is_awaited_by(lane);
        let is_probing = lane.refused.code.is_some() && lane.probe != crate::lane::Probe::None;
        if lane.reading.is_some() || must_wait || is_probing || lane.must_recut {
            return;
        }
        if self.time.is_held(lane.key) {
            return;
        }
        lane.adaptations.refused_times.expire(now);
        if lane.next_rebuild().is_none() && (!lane.may_read_new(now) || self.must_rekey(lane)) {
            return;
        }
        let Some(leader) = self.leader(now, lane) else {
            return;
        };
        // A second batch needs a request of its own, so new records wait to share a later one.
        let is_second = lane.next_rebuild().is_none() && !lane.batches.is_empty();
        if self.awaits_centre_time(now, lane.key, leader)
            || (is_second && self.link.is_throttled(now, leader))
        {
            return;
        }
        match lane.shares_reads() {
            true => lane.sharing.is_ready = true,
            false => self.start_read(lane),
        }
    }

    /// Reads for this lane alone, once there is room.
    pub(super) fn start_read(&mut self, lane: &mut Lane) {
        if !self.has_room_for(lane) {
            return self.queue_for_read(lane.kept_bytes() > 0, lane.key);
        }
        lane.reading = Some(lane.next_reading());
        self.request_read(lane);
    }

    pub(super) fn queue_for_read(&mut self, has_batch: bool, key: LaneKey) {
        if self.reads.enqueue(has_batch, key) {
            self.link
                .warnings
                .reach(self.time.last_input(), Limit::BatchMemory);
        }
    }

    /// Takes a slot for the lane's `reading`, and requests its first read.
    pub(super) fn request_read(&mut self, lane: &Lane) {
        let Some(reading) = lane.reading else { return };
        self.reads.acquire();
        let bytes_max = match reading.is_rebuild || self.needs_large_reads(lane) {
            true => READ_BYTES_MAX,
            false => self
                .size_limits(lane)
                .record_bytes
                .min(FIRST_READ_BYTES_MAX),
        };
        self.outbox.push(Output::Read {
            lane: lane.key,
            // What is gone is found out by what comes.
            first_offset: reading.first_offset.max(lane.log_start_offset),
            end_offset: reading.end_offset,
            bytes_max,
            kind: match reading.is_rebuild {
                true => ReadKind::Rebuild,
                false => ReadKind::New,
            },
        });
    }

    /// Each read of such a lane may cost a pass of its transform, or a request to the registry.
    pub(super) fn needs_large_reads(&self, lane: &Lane) -> bool {
        lane.is_transformed || self.translates(lane)
    }

    fn has_room_for(&self, lane: &Lane) -> bool {
        self.may_read(lane.kept_bytes() > 0, lane.kept_bytes())
    }

    /// Whether another read fits. `unindexed_bytes` are those of the lane that is being driven.
    pub(super) fn may_read(&self, has_batch: bool, unindexed_bytes: usize) -> bool {
        let mut memory = self.batch_memory();
        memory.kept_bytes += unindexed_bytes;
        self.reads.admits(has_batch, memory)
    }

    pub(super) fn batch_memory(&self) -> BatchMemory {
        BatchMemory {
            kept_bytes: self.kept_bytes(),
            kept_bytes_max: self.options.kept_bytes_max,
            batch_bytes_max: self.batch_bytes_max(),
        }
    }

    /// A read waits for a download. Other lanes get its slot until [`Mirror::resume_read`].
    pub fn suspend_read(&mut self, now: &Now) {
        self.reads.suspend();
        self.drive(now);
    }

    /// Gives a suspended read a slot again. Without one it returns false: the read is cancelled,
    /// and is asked for again later.
    pub fn resume_read(&mut self, key: LaneKey) -> bool {
        let Some(has_batch) = self.lanes.get(&key).map(|lane| lane.kept_bytes() > 0) else {
            return false;
        };
        self.refresh();
        let has_slot = self.may_read(has_batch, 0);
        if has_slot {
            self.reads.acquire();
        } else {
            self.release_readers(key, |_, _, _| {});
            self.reads.enqueue(has_batch, key);
            self.refresh();
        }
        has_slot
    }
}

//! Partitions driven until they wait for something.

use bytes::Bytes;
use kafka_lite::api::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchView, DecompressLimits, TimestampType};
use mirror_client::SendFault;
use mirror_policy::fault::Fault;
use mirror_policy::limits::{DOWNLINK_APPENDS_MAX, EXCHANGE_BYTES};
use mirror_policy::planted;
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::SourceKey;
use mirror_state::dead_letter::dead_letter;
use mirror_state::origin::{Site, origins};
use mirror_state::progress::{Found, Identity, StateKey};

use super::answers::NO_BATCH;
use super::divergence::anchor_of_copy;
use super::inlet::{Appending, Inlet, Locating, Phase};
use super::records::{Conversion, Converted, Taken, Taking};
use super::{Downlink, DownlinkOutput, LocalRead, Start, returned};
use crate::question::Question;

/// Timestamps by which ListOffsets asks for the ends of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

impl Downlink {
    /// Does everything that can be done now.
    pub(super) fn drive(&mut self, now: &Now) {
        if self.gate.is_some_and(|until| until <= now.monotonic) {
            self.gate = None;
        }
        let is_open = !self.is_paused && !self.is_stopping && self.gate.is_none();
        if !std::mem::replace(&mut self.was_open, is_open) && is_open {
            self.wake_all();
        }
        if is_open {
            self.link.drive(now, &mut self.random);
            self.create_topics(now);
        }
        while let Some(key) = self.next_due() {
            let Some(mut inlet) = self.inlets.remove(&key) else {
                continue;
            };
            self.drive_inlet(now, &mut inlet, is_open);
            self.update_waiting(now, &mut inlet, is_open);
            if let Some(fault) = inlet.reported_fault() {
                let text = format!("failed to fetch topic {}: {fault}", inlet.topic);
                self.link.warnings.warn(now, Kind::Partition, &text);
            }
            self.classify(now, &inlet);
            self.inlets.insert(key, inlet);
        }
        if is_open {
            self.fetch(now);
        }
        if is_open && let Some(id) = self.blocking_fetch(now) {
            let lost = self.link.abandon(now, &mut self.random, id);
            self.handle_lost(now, id, lost);
            return self.drive(now);
        }
        self.refresh();
    }

    /// Asks for local topics that the centre has and that are missing here.
    fn create_topics(&mut self, now: &Now) {
        // Also with stale metadata: on a new connection, this request must precede the fetch.
        if self.must_create {
            self.request_policies(now);
        }
        if !std::mem::take(&mut self.must_create) {
            return;
        }
        let mut wanted = Vec::new();
        for (topic, info) in self.link.metadata.topics() {
            let local = self.options.topics.local_of(topic);
            let partitions = i32::try_from(info.leaders.len()).unwrap_or(i32::MAX);
            let has = self.created.get(&local).copied().unwrap_or(0);
            let is_waiting = match self.creating.get(&local) {
                Some(Some(again)) => *again > now.monotonic,
                Some(None) => true,
                None => false,
            };
            if partitions > has
                && self.link.metadata.is_current(topic)
                && !is_waiting
                && let Some(policy) = self.policies.get(topic)
            {
                wanted.push((local, partitions, policy));
            }
        }
        for (topic, partitions, policy) in wanted {
            self.creating.insert(topic.clone(), None);
            self.outputs.push_back(DownlinkOutput::CreateTopic {
                topic,
                partitions,
                policy,
            });
        }
    }

    fn drive_inlet(&mut self, now: &Now, inlet: &mut Inlet, is_open: bool) {
        self.follow_centre(now, inlet);
        inlet.watch_log_start(now);
        match inlet.phase {
            Phase::Unplaced | Phase::Storing => {}
            Phase::Scanning(from) => self.read_local(now, inlet, from),
            Phase::Finding => self.find(now, inlet),
            Phase::Locating(locating) if is_open => self.locate(now, inlet, locating),
            Phase::Locating(_) => {}
            Phase::Confirming => {
                if self.confirm_leader(now, inlet) {
                    // The leader may be another one by now.
                    inlet.phase = Phase::Flowing;
                    inlet.is_check_due = true;
                }
            }
            Phase::Flowing => self.append(now, inlet),
        }
        if self.is_stopping {
            inlet.hasten_write(now);
        }
        if let Some(value) = inlet.poll_write(now) {
            let mirror = self.options.name.clone();
            let key = StateKey::Downlink(mirror, inlet.topic.clone(), inlet.key.partition);
            self.outputs.push_back(DownlinkOutput::Write {
                lane: inlet.key,
                key: key.encode(),
                value,
            });
        }
    }

    /// Places a partition once the centre is known, and anew when the topic there is another one.
    fn follow_centre(&mut self, now: &Now, inlet: &mut Inlet) {
        if !self.link.metadata.is_current(&inlet.topic)
            || inlet.is_asking
            || inlet.appending.is_some()
        {
            return;
        }
        let Some(identity) = self.identity(inlet) else {
            let fault = self.link.metadata.fault(&inlet.topic);
            if let Some(fault) = fault {
                inlet.fault = Some(fault.to_owned());
            } else if self.link.metadata.topic(&inlet.topic).is_some() {
                // The topic has fewer partitions now, so there is nothing to fetch.
                inlet.fault = None;
                self.handle_absent(inlet);
            }
            return;
        };
        inlet.is_absent = false;
        if inlet.phase == Phase::Unplaced || inlet.cursor.identity != identity {
            if inlet.is_known && inlet.cursor.identity.cluster_id != identity.cluster_id {
                let text = format!(
                    "the centre has changed: topic {} continues after its last record from cluster \
                     {}, or else gets all that this cluster has, perhaps again",
                    inlet.local, identity.cluster_id
                );
                self.link.warnings.warn(now, Kind::Destination, &text);
            }
            inlet.succeed();
            inlet.place(identity);
        }
    }

    fn read_local(&mut self, now: &Now, inlet: &mut Inlet, from: i64) {
        if inlet.is_asking || !inlet.has_paused(now) {
            return;
        }
        inlet.is_asking = true;
        self.outputs.push_back(DownlinkOutput::Read {
            lane: inlet.key,
            first_offset: from,
        });
    }

    /// Looks for the last record that came from this partition of the centre.
    pub(super) fn take_read(
        &mut self,
        now: &Now,
        inlet: &mut Inlet,
        result: Result<LocalRead, String>,
    ) {
        let Phase::Scanning(from) = inlet.phase else {
            return;
        };
        let read = match result {
            Ok(read) => read,
            Err(reason) => {
                let fault = format!("failed to read {}: {reason}", inlet.local);
                return inlet.retry_later(now, &mut self.random, fault);
            }
        };
        inlet.local_end = read.high_watermark;
        match self.last_found(inlet, &read.pieces, from) {
            Ok(next) if next > from && next < read.high_watermark => {
                inlet.phase = Phase::Scanning(next);
            }
            Ok(_) if self.handle_history(now, inlet) => {}
            Ok(_) => {
                let start = self.start_of(inlet);
                inlet.handle_scanned(now, start);
            }
            Err(reason) => {
                let fault = format!("failed to read {}: {reason}", inlet.local);
                inlet.retry_later(now, &mut self.random, fault);
            }
        }
    }

    /// Notes what stands in local batches; returns the local offset behind them.
    fn last_found(&self, inlet: &mut Inlet, pieces: &[Bytes], from: i64) -> Result<i64, String> {
        let centre = self.centre(&inlet.cursor.identity)?;
        let source = source_of(inlet);
        let mut next = from;
        let mut scratch = Vec::new();
        for piece in pieces {
            let mut rest: &[u8] = piece;
            while let Some((view, after)) =
                BatchView::split_first(rest).map_err(|error| error.to_string())?
            {
                rest = after;
                next = next.max(view.header().next_offset());
                // The downlink writes no transactions, and this one may have been aborted.
                if view.header().is_control() || view.header().is_transactional() {
                    continue;
                }
                let is_append_time = view.header().timestamp_type() == TimestampType::LogAppendTime;
                let records = view
                    .records(&DecompressLimits::default(), &mut scratch)
                    .map_err(|error| error.to_string())?;
                for record in records {
                    let record = record.map_err(|error| error.to_string())?;
                    let last = origins(record.headers).last();
                    let is_own = |origin: &mirror_state::origin::Origin<'_>| {
                        origin.site == centre.name() && origin.source == source
                    };
                    if let Some(origin) = last.filter(is_own) {
                        inlet.handle_found(anchor_of_copy(&record, origin.offset, is_append_time));
                    }
                }
            }
        }
        Ok(next)
    }

    /// How a partition begins that has no cursor.
    fn start_of(&self, inlet: &Inlet) -> Phase {
        match self.options.start {
            Start::Latest if !inlet.is_known => Phase::Finding,
            Start::Latest | Start::Earliest => Phase::Locating(Locating::Earliest),
        }
    }

    /// A partition begins behind its last record only if it was there when its topic was found:
    /// other shards, and earlier processes, may have found it.
    fn find(&mut self, now: &Now, inlet: &mut Inlet) {
        if !inlet.has_paused(now) {
            return;
        }
        let identity = inlet.cursor.identity.clone();
        if let Some(found) = self.found.get(&inlet.topic) {
            let had = found
                .as_ref()
                .map(|one| one.had(&identity, inlet.key.partition));
            if let Some(had) = had {
                let start = if had {
                    Locating::Latest
                } else {
                    Locating::Earliest
                };
                inlet.phase = Phase::Locating(start);
                self.due.insert(inlet.key);
            }
            return;
        }
        let info = self.link.metadata.topic(&inlet.topic);
        // A topic that was created while the downlink waited for it has no history to skip.
        let info = info.filter(|_| !self.link.metadata.was_awaited(&inlet.topic));
        let partitions = info.map_or(0, |info| info.leaders.len());
        self.outputs.push_back(DownlinkOutput::Find {
            topic: inlet.topic.clone(),
            key: StateKey::Found(self.options.name.clone(), inlet.topic.clone()).encode(),
            found: Found {
                identity,
                partitions: i32::try_from(partitions).unwrap_or(i32::MAX),
            },
        });
        self.found.insert(inlet.topic.clone(), None);
    }

    /// The centre as the origin headers say it.
    pub(super) fn centre(&self, identity: &Identity) -> Result<Site, String> {
        let name = match identity.cluster_id.is_empty() {
            true => &self.options.name,
            false => &identity.cluster_id,
        };
        Site::new(name, [0; 8])
            .map(|centre| centre.with_header_format(self.options.site.header_format()))
            .map_err(|reason| format!("cluster id of the centre: {reason}"))
    }

    /// Asks where the partition begins or ends at the centre.
    fn locate(&mut self, now: &Now, inlet: &mut Inlet, locating: Locating) {
        if inlet.is_asking || !inlet.has_paused(now) {
            return;
        }
        let leader = self.link.metadata.leader(&inlet.topic, inlet.key.partition);
        let Some(address) = leader else {
            self.link.metadata.mark_stale_later(now, &inlet.topic);
            let fault = Fault::of_leader("no leader at the centre".to_owned());
            return inlet.retry_later(now, &mut self.random, fault);
        };
        let Some(id) = self.link.connection_to(now, &address) else {
            return;
        };
        // Behind a fetch that waits it would wait too.
        if self.fetching.contains_key(&id) {
            return;
        }
        let timestamp = match locating {
            Locating::Earliest | Locating::LostStart => EARLIEST,
            Locating::Latest | Locating::LostEnd => LATEST,
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: i8::from(locating == Locating::Latest),
            topics: vec![ListOffsetsTopic {
                name: inlet.topic.clone().into(),
                partitions: vec![ListOffsetsPartition {
                    partition_index: inlet.key.partition,
                    current_leader_epoch: self
                        .link
                        .metadata
                        .leader_epoch(&inlet.topic, inlet.key.partition),
                    timestamp,
                }],
            }],
            ..ListOffsetsRequest::default()
        };
        let purpose = Question::Offset(inlet.key);
        match self.link.send(now, id, &request, purpose) {
            Ok(()) => inlet.is_asking = true,
            Err(SendFault::Busy) => {
                self.blocked.push(id, inlet.key);
            }
            Err(SendFault::Unsupported) => {
                let fault = "the centre does not support ListOffsets".to_owned();
                inlet.retry_later(now, &mut self.random, fault);
            }
        }
    }

    /// Has the next local batch made of what was fetched.
    pub(super) fn append(&mut self, now: &Now, inlet: &mut Inlet) {
        let is_busy = inlet.appending.is_some() || inlet.is_asking || self.is_stopping;
        if is_busy || inlet.fetched.is_none() || !inlet.has_paused(now) {
            return;
        }
        if self.appends + self.conversions >= DOWNLINK_APPENDS_MAX {
            self.crowded.insert(inlet.key);
            return;
        }
        let taking = match self.taking(inlet) {
            Ok(taking) => taking,
            Err(fault) => {
                inlet.fetched = None;
                return inlet.retry_later(now, &mut self.random, fault);
            }
        };
        if let Some(fetched) = inlet.fetched.clone() {
            inlet.is_asking = true;
            self.conversions += 1;
            self.outputs.push_back(DownlinkOutput::Convert {
                lane: inlet.key,
                conversion: Box::new(Conversion { fetched, taking }),
            });
        }
    }

    /// Appends the batch, unless the partition has changed during its conversion.
    pub(super) fn take_converted(&mut self, now: &Now, inlet: &mut Inlet, converted: Converted) {
        let Conversion { fetched, taking } = converted.conversion;
        let is_wanted = inlet.phase == Phase::Flowing && inlet.fetched.is_some();
        if !is_wanted || self.is_stopping || self.taking(inlet) != Ok(taking) {
            return;
        }
        let taken = match converted.result {
            Ok(taken) => taken,
            Err(fault) => {
                inlet.fetched = None;
                return inlet.retry_later(now, &mut self.random, fault.to_string());
            }
        };
        inlet.fetched = Some(fetched).filter(|fetched| !fetched.is_empty());
        if inlet.fetched.is_none() && taken.next_offset == inlet.cursor.next_offset {
            return inlet.retry_later(now, &mut self.random, NO_BATCH.to_owned());
        }
        self.counters.loops += taken.loops;
        self.counters.aborted_records += taken.aborted;
        if taken.loops > 0 && !std::mem::replace(&mut inlet.has_reported_loops, true) {
            let text = format!(
                "skipping records of topic {} to prevent a loop: they are copies of records \
                 that site {} sent there",
                inlet.topic,
                self.options.site.name()
            );
            self.link.warnings.warn(now, Kind::Loop, &text);
        }
        if taken.records > 0 {
            return self.start_append(inlet, taken);
        }
        inlet.advance(now, &taken, None);
        if taken.needs_comparison
            && let Some(fetched) = &inlet.fetched
        {
            inlet.is_asking = true;
            self.outputs.push_back(DownlinkOutput::Compare {
                lane: inlet.key,
                topic: inlet.topic.to_string(),
                records: returned::find(fetched.bytes(), &self.options.site),
            });
        }
    }

    fn taking(&self, inlet: &Inlet) -> Result<Taking, String> {
        Ok(Taking {
            own: self.options.site.clone(),
            centre: self.centre(&inlet.cursor.identity)?,
            topic: inlet.topic.to_string(),
            source: source_of(inlet),
            first_offset: inlet.cursor.next_offset,
            gap: inlet.cursor.gap,
            bytes_max: self.options.batch_bytes,
            records_max: inlet.narrow.map_or(usize::MAX, |(_, most)| most),
            omits_timestamps: inlet.omits_timestamps,
        })
    }

    fn start_append(&mut self, inlet: &mut Inlet, mut taken: Taken) {
        let batch = Bytes::from(std::mem::take(&mut taken.batch));
        let bytes = batch.len();
        let refusal = inlet.refusal.filter(|_| taken.records == 1);
        let output = match refusal {
            Some(code) => DownlinkOutput::DeadLetter {
                lane: inlet.key,
                topic: inlet.local.clone(),
                batch: dead_letter(&batch, code.name(), None).unwrap_or(batch),
            },
            None => DownlinkOutput::Append {
                lane: inlet.key,
                batch,
            },
        };
        inlet.appending = Some(Appending { taken, bytes });
        self.appends += usize::from(!planted!(DownlinkMiscountsAppends));
        self.outputs.push_back(output);
    }

    /// An append has ended; returns it.
    fn end_append(&mut self, inlet: &mut Inlet) -> Option<Appending> {
        let appending = inlet.appending.take()?;
        self.appends = self.appends.saturating_sub(1);
        Some(appending)
    }

    pub(super) fn take_appended(
        &mut self,
        now: &Now,
        inlet: &mut Inlet,
        result: Result<i64, ErrorCode>,
    ) {
        let Some(appending) = self.end_append(inlet) else {
            return;
        };
        match result {
            Ok(local_end) => {
                inlet.cursor.records += appending.taken.records;
                inlet.cursor.gap = None;
                self.count_copied(&inlet.topic, appending.taken.records);
                inlet.last_success_ms = Some(now.wall_ms);
                inlet.is_cautious = false;
                inlet.refusal = None;
                inlet.succeed();
                inlet.advance(now, &appending.taken, Some(local_end));
            }
            Err(code) => self.handle_refused(now, inlet, &appending, code),
        }
    }

    /// Ends an append that was not attempted, because its records must wait for `reason`. They are
    /// fetched again after a pause, so that other partitions go on meanwhile.
    pub fn handle_append_deferred(&mut self, now: &Now, key: SourceKey, reason: String) {
        self.with_inlet(key, |downlink, inlet| {
            if let Some(appending) = downlink.end_append(inlet) {
                downlink.pause_unstored(now, inlet, &appending, reason);
            }
        });
        self.drive(now);
    }

    /// Ends an append of which only the first [parts](crate::split_batch) are stored. The local log
    /// tells how far they reach. If the cause lasts, the next append fails with it.
    pub fn handle_appended_partly(&mut self, now: &Now, key: SourceKey) {
        self.with_inlet(key, |downlink, inlet| {
            if downlink.end_append(inlet).is_some() {
                inlet.is_cautious = true;
                inlet.scan();
            }
        });
        self.drive(now);
    }

    /// The local topic has not taken a batch.
    fn handle_refused(
        &mut self,
        now: &Now,
        inlet: &mut Inlet,
        appending: &Appending,
        code: ErrorCode,
    ) {
        self.counters.retries += 1;
        inlet.is_cautious = true;
        let fault = format!("failed to append to {}: {}", inlet.local, code.name());
        let next_offset = appending.taken.next_offset;
        if code == ErrorCode::InvalidTimestamp && !inlet.omits_timestamps {
            inlet.omits_timestamps = true;
            inlet.narrow = Some((next_offset, usize::MAX));
            inlet.fetched = None;
        } else if is_for_good(code) {
            let count = usize::try_from(appending.taken.records).unwrap_or(1);
            inlet.refusal = (count == 1).then_some(code);
            inlet.narrow = Some((next_offset, (count >> 1).max(1)));
            inlet.fetched = None;
        } else {
            self.pause_unstored(now, inlet, appending, fault);
            // Whether it is there after all is seen in the log.
            inlet.scan();
        }
    }

    /// Each further attempt downloads the records again, so it is paced like a refusal.
    fn pause_unstored(&mut self, now: &Now, inlet: &mut Inlet, failed: &Appending, fault: String) {
        inlet.retry_later(now, &mut self.random, fault);
        let bytes = EXCHANGE_BYTES + inlet.kept_bytes().max(failed.bytes) as u64;
        self.refresh();
        let pause = inlet
            .refused
            .fail(now.monotonic, bytes * self.refused_count().max(1));
        inlet.retry_at = inlet.retry_at.max(Some(now.monotonic + pause));
        inlet.fetched = None;
    }

    pub(super) fn take_dead_letter(&mut self, now: &Now, inlet: &mut Inlet, is_durable: bool) {
        let Some(appending) = self.end_append(inlet) else {
            return;
        };
        if !is_durable {
            inlet.is_cautious = true;
            let fault = format!("{}: failed to write to the dead-letter topic", inlet.local);
            return self.pause_unstored(now, inlet, &appending, fault);
        }
        inlet.cursor.dead_letters += 1;
        inlet.refusal = None;
        inlet.succeed();
        inlet.advance(now, &appending.taken, None);
        // Nothing in the local log says that it was dealt with.
        inlet.start_at(now, inlet.cursor.next_offset);
    }
}

/// The partition at the centre, as origin headers say it.
pub(super) fn source_of(inlet: &Inlet) -> SourceKey {
    SourceKey {
        topic_id: inlet.cursor.identity.topic_id,
        partition: inlet.key.partition,
    }
}

/// Whether the same batch would be refused again. What is not listed may pass: the disk is full,
/// the partition moves.
const fn is_for_good(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
            | ErrorCode::CorruptMessage
            | ErrorCode::UnsupportedForMessageFormat
            | ErrorCode::UnsupportedCompressionType
            | ErrorCode::PolicyViolation
    )
}

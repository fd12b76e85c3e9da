//! Answers of the centre, given to the lanes that asked.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_lite::api::describe_producers::DescribeProducersResponse;
use kafka_lite::api::fetch::FetchResponse;
use kafka_lite::api::init_producer_id::InitProducerIdResponse;
use kafka_lite::api::list_offsets::ListOffsetsResponse;
use kafka_lite::api::produce::{PartitionProduceResponse, ProduceResponse};
use kafka_lite::error_code::ErrorCode;
use mirror_client::ConnectionId;
use mirror_client::fetched::WITHHELD;
use mirror_policy::fault::{Fault, Right};
use mirror_policy::limits::EXCHANGE_BYTES;
use mirror_policy::planted;
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;
use mirror_state::progress::{LaneKey, Producer};

use super::Mirror;
use crate::lane::{Lane, Phase, names_the_record};
use crate::purpose::{Answer, Purpose};
use crate::receipt_check::Truncation;
use crate::tail::{Landed, TailFault, is_forbidden};

impl Mirror {
    /// The first bytes of a response that is too large came. This ends the connection.
    pub fn handle_oversized(&mut self, now: &Now, connection: ConnectionId, head: &[u8]) {
        let random = &mut self.random;
        let (answer, mut lost) = self.link.handle_oversized(now, random, connection, head);
        if let Some(answer) = answer
            && self.handle_answer(now, connection, &answer).is_err()
        {
            lost.push(answer.purpose);
        }
        self.handle_lost(lost);
        self.drive(now);
    }

    /// Gives an answer to whom it is for. Errors: it is not Kafka's.
    pub(super) fn handle_answer(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        answer: &Answer,
    ) -> Result<(), String> {
        self.count_cost(answer);
        match &answer.purpose {
            Purpose::Produce(batches, load) => {
                self.review_pace(now, connection, *load);
                let response = answer.read()?;
                self.handle_produced(now, connection, batches, &response);
                self.review_quota(now, connection, *load, response.throttle_time_ms);
            }
            Purpose::Status => {
                let response = answer.read()?;
                self.handle_status_response(now, connection, &response);
                self.handle_throttle(now, connection, response.throttle_time_ms);
            }
            Purpose::Clock => self.handle_quorum(now, answer.read().ok()),
            Purpose::TargetSettings => self.handle_target_settings(now, answer),
            Purpose::Codec(key) => self.handle_codec(now, *key, &answer.read()?),
            Purpose::LogStart(key) => self.handle_log_start(now, *key, answer),
            Purpose::Probe(key) => {
                let response = answer.read()?;
                self.with_lane(*key, |mirror, lane| {
                    let code = result_for(lane, &response).err().map(|(code, _)| code);
                    mirror.handle_probed(now, lane, code);
                });
                self.handle_throttle(now, connection, response.throttle_time_ms);
            }
            Purpose::ProducerId(key) => {
                let response: InitProducerIdResponse = answer.read()?;
                self.with_lane(*key, |mirror, lane| {
                    mirror.handle_producer_id(now, lane, &response);
                });
            }
            Purpose::Describe(key) => {
                let response: DescribeProducersResponse<'_> = answer.read()?;
                self.with_lane(*key, |mirror, lane| {
                    let Phase::Checking(tail) = &mut lane.phase else {
                        return;
                    };
                    let found = tail.handle_described(&lane.progress, &response);
                    mirror.handle_found(now, lane, found);
                });
            }
            Purpose::ListOffsets(key) => {
                let response: ListOffsetsResponse<'_> = answer.read()?;
                self.with_lane(*key, |mirror, lane| {
                    mirror.handle_offset(now, lane, &response);
                });
            }
            Purpose::TailFetch(key) => {
                let response: FetchResponse<'_> = answer.read()?;
                self.with_lane(*key, |mirror, lane| {
                    mirror.handle_tail_fetched(now, lane, &response)
                });
            }
            Purpose::Receipt(key) => {
                let mut handled = Ok(());
                self.with_lane(*key, |mirror, lane| {
                    handled = mirror.handle_receipt_response(now, lane, answer)
                });
                handled?;
            }
            Purpose::CopySearch => self.handle_copy_response(now, answer),
            Purpose::Group => self.handle_group_response(now, answer),
            Purpose::Verify(ids) => self.handle_verify_response(now, connection, ids, answer)?,
        }
        Ok(())
    }

    fn handle_tail_fetched(&mut self, now: &Now, lane: &mut Lane, response: &FetchResponse<'_>) {
        let Phase::Checking(tail) = &mut lane.phase else {
            return;
        };
        let site = &self.options.site;
        let bytes_before = tail.others_bytes;
        let found = tail.handle_fetched(site, &lane.key, &lane.progress, response);
        if let Some(target) = &lane.progress.target {
            let bytes = tail.others_bytes - bytes_before;
            self.checks.charge_scan(target.fingerprint(), bytes);
        }
        let receipt = tail.receipt;
        self.handle_found(now, lane, found);
        if let Some(receipt) = receipt.filter(|one| one.end_offset <= lane.progress.cursor) {
            lane.receipts.add(receipt);
        }
    }

    /// Adds an exchange to the cost of its lane's present attempt.
    fn count_cost(&mut self, answer: &Answer) {
        if let Purpose::Probe(key)
        | Purpose::ProducerId(key)
        | Purpose::Describe(key)
        | Purpose::ListOffsets(key)
        | Purpose::TailFetch(key)
        | Purpose::Receipt(key) = &answer.purpose
            && let Some(lane) = self.lanes.get_mut(key)
        {
            lane.refused.spent_bytes += EXCHANGE_BYTES + answer.frame.len() as u64;
        }
    }

    pub(super) fn with_lane(&mut self, key: LaneKey, then: impl FnOnce(&mut Self, &mut Lane)) {
        if let Some(mut lane) = self.lanes.remove(&key) {
            then(self, &mut lane);
            self.lanes.insert(key, lane);
            self.queues.wake(key);
        }
    }

    fn handle_produced(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        batches: &[(LaneKey, i64)],
        response: &ProduceResponse<'_>,
    ) {
        for (key, first_offset) in batches {
            self.check_base_offset(now, (*key, *first_offset), response);
            let stored = (self.lanes.get(key)).and_then(|lane| partition_response(lane, response));
            if let Some(topic) = self.lanes.get(key).map(|lane| lane.target_topic.clone()) {
                self.review_leader(now, connection, &topic, stored);
            }
            if let Some(stored) = stored.filter(|stored| stored.error_code.is_none()) {
                let offsets = (stored.base_offset, stored.log_start_offset);
                self.watch_arrival(now, (*key, *first_offset), offsets);
            }
            let Some(lane) = self.lanes.get_mut(key) else {
                continue;
            };
            let result = result_for(lane, response);
            if let Some(refused) =
                stored.filter(|stored| stored.error_code == ErrorCode::InvalidTimestamp)
                && lane
                    .progress
                    .in_flight
                    .front()
                    .is_some_and(|intent| intent.first_offset == *first_offset)
            {
                let named = refused.record_errors.iter().map(|error| error.batch_index);
                lane.adaptations.refused_times.set_named(named.collect());
            }
            let batch = lane
                .progress
                .in_flight
                .iter()
                .position(|intent| intent.first_offset == *first_offset)
                .and_then(|place| lane.batches.get(place));
            if let Some(append_ms) = stored.and_then(|stored| stored.log_append_time_ms)
                && batch.is_some_and(|batch| batch.has_lost_time(append_ms))
            {
                self.time.handle_restamped(lane);
            }
            let bytes = batch
                .and_then(|batch| batch.bytes.as_ref())
                .map_or(0, bytes::Bytes::len);
            lane.refused.spent_bytes += EXCHANGE_BYTES + bytes as u64;
            if result.is_ok() {
                self.traffic.handle_accepted(lane, bytes);
            }
            let records = lane.handle_answer(now, *first_offset, result);
            self.queues.wake(*key);
            if records > 0 {
                let (priority, target) = (lane.priority, lane.target_topic.clone());
                self.handle_target_used(target, bytes as u64);
                self.review_partition_counts(now);
                self.statistics.count_batch(priority, records, bytes as u64);
                self.checks.handle_forwarded(bytes as u64);
                self.watchdog.handle_acknowledged(now);
            }
        }
    }

    /// A leader that times out a batch may have been replaced without knowing it.
    pub(super) fn review_leader(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        topic: &str,
        result: Option<&PartitionProduceResponse<'_>>,
    ) {
        if let Some(result) =
            result.filter(|result| result.error_code == ErrorCode::RequestTimedOut)
        {
            self.link
                .handle_leader_timeout(now, connection, topic, result.index);
        }
    }

    /// A fetch has returned nothing, and is repeated after `pause`. The link itself works.
    pub(super) fn handle_withheld(&mut self, now: &Now, lane: &mut Lane, pause: Duration) {
        self.watchdog.restart(now);
        lane.retry_at = Some(now.monotonic + pause);
        // The first few are normal.
        if pause >= Duration::from_secs(1) {
            lane.last_fault = Some(WITHHELD.into());
        }
    }

    /// Notices a loss that has ended no connection and caused no error.
    fn check_base_offset(
        &mut self,
        now: &Now,
        (key, first_offset): (LaneKey, i64),
        response: &ProduceResponse<'_>,
    ) {
        if let Some(lane) = self.lanes.get(&key)
            && let Ok(Some(base_offset)) = result_for(lane, response)
            && lane.is_overwritten(first_offset, base_offset)
        {
            let lost = Truncation::at(&lane.receipts, base_offset, true);
            self.link.metadata.mark_stale(&lane.target_topic);
            self.with_lane(key, |mirror, lane| {
                mirror.handle_truncation(now, lane, lost)
            });
        }
    }

    fn handle_producer_id(
        &mut self,
        now: &Now,
        lane: &mut Lane,
        response: &InitProducerIdResponse,
    ) {
        lane.is_asking = false;
        match response
            .producer_id
            .filter(|_| response.error_code.is_none())
        {
            Some(id) => {
                let epoch = lane.first_epoch(now, &self.options.site, response.producer_epoch);
                lane.handle_producer(Producer { id, epoch });
            }
            None => {
                let code = response.error_code;
                let text = format!("InitProducerId failed: {}", code.name());
                lane.last_fault = Some(Fault::of_response(text, code, Right::IdempotentWrite));
                lane.retry_later(now, &mut self.random);
            }
        }
    }

    fn handle_offset(&mut self, now: &Now, lane: &mut Lane, response: &ListOffsetsResponse<'_>) {
        if let Phase::Checking(tail) = &mut lane.phase {
            let found = tail.handle_earliest(response);
            return self.handle_found(now, lane, found);
        }
        lane.is_asking = false;
        let partition = response
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .next();
        match partition {
            Some(found) if found.error_code.is_none() => {
                let end = found.offset.unwrap_or(0);
                lane.progress.acknowledged_offset = Some(end - 1);
                lane.touch();
            }
            // Producing may be allowed all the same; a scan then begins at the start of the log.
            Some(found) if is_forbidden(found.error_code) => {
                lane.progress.acknowledged_offset = Some(-1);
            }
            Some(_) | None => {
                let code = partition.map_or(ErrorCode::UnknownServerError, |one| one.error_code);
                let text = format!("ListOffsets failed: {}", code.name());
                lane.last_fault = Some(Fault::of_response(text, code, Right::Describe));
                self.link.metadata.mark_stale(&lane.target_topic);
                lane.retry_later(now, &mut self.random);
            }
        }
    }

    /// What a step of the tail check has found.
    pub(super) fn handle_found(
        &mut self,
        now: &Now,
        lane: &mut Lane,
        found: Result<Option<Landed>, TailFault>,
    ) {
        let landed = match found {
            Ok(None) => {
                self.watchdog.restart(now);
                self.statistics
                    .count_forwarded(lane.priority, lane.handle_scanned(now));
                if lane.take_seen_copy() {
                    self.handle_conflict(now, lane);
                }
                let is_open = matches!(&lane.phase, Phase::Checking(tail)
                    if tail.is_search() || (tail.is_foreign() && lane.may_follow()));
                if is_open || !lane.has_landed() {
                    return;
                }
                Landed::Batches(BTreeSet::new())
            }
            Ok(Some(landed)) => landed,
            Err(TailFault::Withheld(pause)) => return self.handle_withheld(now, lane, pause),
            Err(TailFault::Again(code)) => {
                let text = format!(
                    "failed to check what the centre has received: {}",
                    code.name()
                );
                lane.last_fault = Some(Fault::of_response(text, code, Right::Read));
                lane.retry_later(now, &mut self.random);
                self.link.metadata.mark_stale(&lane.target_topic);
                return lane.enter_placing();
            }
        };
        if let Landed::Elsewhere {
            last_sequence,
            next_offset,
            end_offset,
        } = landed
        {
            // Otherwise the centre has the batch that was replaced.
            let is_conflict = !lane.has_replacement();
            lane.follow(now, last_sequence, next_offset, end_offset);
            lane.phase = Phase::Flowing;
            lane.last_fault = None;
            if is_conflict {
                self.handle_conflict(now, lane);
            }
            return;
        }
        self.finish_check(now, lane, &landed);
    }

    /// The target has records of this lane that this mirror has not sent from this directory.
    fn handle_conflict(&mut self, now: &Now, lane: &mut Lane) {
        lane.handle_conflict(now);
        if lane.repeats_other_mirror() {
            return;
        }
        self.statistics.count_conflict();
        let text = format!(
            "the centre has records of topic {} that were sent from another copy of this data \
             directory, as after a restore, a promotion or cloning; new records are forwarded, and \
             their _o headers may repeat offsets",
            lane.topic
        );
        self.link.warnings.warn(now, Kind::Diverged, &text);
    }

    /// The tail check has ended: what it did not find is waited for, sent again or cut anew.
    fn finish_check(&mut self, now: &Now, lane: &mut Lane, landed: &Landed) {
        let Phase::Checking(tail) = std::mem::replace(&mut lane.phase, Phase::Flowing) else {
            return;
        };
        lane.handle_checked(&tail);
        if tail.has_seen_copy || tail.is_foreign() {
            self.handle_conflict(now, lane);
        }
        if tail.is_search() {
            return lane.enter_placing();
        }
        let is_unknown = *landed == Landed::Unknown;
        // If the tail cannot be read, only the old producer id lets the leader recognise an
        // overtaken batch that it has stored in spite of its error.
        let keeps_id = is_unknown && lane.has_overtaken();
        let must_renew = (tail.must_renew && !keeps_id) || lane.is_stuck();
        if tail.is_forgotten {
            lane.adaptations.handle_forgotten_producer();
        }
        if tail.lost_records > 0 {
            // Others may write there now.
            lane.progress.acknowledged_offset = None;
        }
        if let Some(last_sequence) = tail.appended_sequence {
            lane.handle_appended(now, last_sequence);
        }
        if let Landed::Batches(found) = landed {
            let records = lane.handle_landed(now, found);
            self.statistics.count_forwarded(lane.priority, records);
            if records > 0 {
                self.watchdog.restart(now);
            }
        }
        if tail.is_of_records && !is_unknown && !lane.has_overtaken() && !lane.has_landed() {
            // The earlier batch was stored in spite of its error, so the sequences have no gap.
            // Under a new producer id the centre would also take a deposed leader's late copies.
            return lane.enter_placing();
        }
        let undeliverable = lane.undeliverable_records();
        let is_split = lane.must_recut || undeliverable.is_some_and(|records| records > 1);
        let is_recognised = !must_renew && !is_split && !lane.may_be_forgotten(now);
        if !is_recognised && !is_unknown && tail.lost_records == 0 && lane.awaits_replication(now) {
            lane.last_fault = Some("waiting for the centre to replicate a batch".into());
            lane.retry_later(now, &mut self.random);
            return lane.enter_placing();
        }
        lane.prepare_resend(is_unknown, is_recognised);
        if undeliverable == Some(1) {
            self.link.handle_undeliverable();
        }
        if undeliverable.is_some() {
            let reason = "the connection is lost whenever this record is sent; it may exceed the \
                          request size limit of the centre";
            self.handle_too_large(lane, reason);
        }
        let is_in_doubt = lane.is_in_doubt() && !planted!(ReusesDoubtfulSequences);
        let must_renew = must_renew || (lane.must_recut && is_in_doubt);
        let has_landed = lane.has_landed();
        if lane.must_recut {
            lane.recut(now);
        }
        if must_renew && !has_landed {
            lane.renumber();
        }
    }
}

/// What the response says of the lane's target partition.
fn result_for(
    lane: &Lane,
    response: &ProduceResponse<'_>,
) -> Result<Option<i64>, (ErrorCode, String)> {
    let nothing = || {
        (
            ErrorCode::UnknownServerError,
            "the response omits the partition".to_owned(),
        )
    };
    let answer = partition_response(lane, response).ok_or_else(nothing)?;
    let code = answer.error_code;
    if code.is_none() {
        return Ok(Some(answer.base_offset).filter(|offset| *offset >= 0));
    }
    if code == ErrorCode::DuplicateSequenceNumber {
        // It stands there; where, the leader does not remember.
        return Ok(None);
    }
    let sentence = answer.error_message.as_deref().unwrap_or_default();
    if names_the_record(code) && !answer.record_errors.is_empty() {
        return Err((
            ErrorCode::InvalidRecord,
            format!("({}) {sentence}", code.name()),
        ));
    }
    Err((code, sentence.to_owned()))
}

fn partition_response<'a>(
    lane: &Lane,
    response: &'a ProduceResponse<'a>,
) -> Option<&'a PartitionProduceResponse<'a>> {
    let target = lane.progress.target.as_ref()?;
    response
        .responses
        .iter()
        .filter(|topic| {
            topic.name == target.topic || is_same_id(topic.topic_id.0, target.topic_id.0)
        })
        .flat_map(|topic| &topic.partition_responses)
        .find(|partition| partition.index == target.partition)
}

fn is_same_id(left: [u8; 16], right: [u8; 16]) -> bool {
    left == right && left != [0; 16]
}

//! Answers of the centre, given to the partitions that asked.

use std::collections::BTreeMap;

use kafka_lite::api::fetch::{FetchResponse, PartitionData};
use kafka_lite::api::list_offsets::ListOffsetsResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_outcome::FetchOutcome;
use kafka_lite::primitive::{RecordData, Uuid};
use mirror_client::fetched::WITHHELD;
use mirror_client::{Answer, ConnectionId};
use mirror_policy::fault::{Fault, Right};
use mirror_policy::limits::{EXCHANGE_BYTES, FETCH_PARTITION_BYTES};
use mirror_policy::time::Now;
use mirror_state::SourceKey;

use super::inlet::{Inlet, Locating, Phase};
use super::records::Fetched;
use super::session::Session;
use super::{Downlink, Question};

/// The fault of a partition whose fetched bytes cannot be used.
pub(super) const NO_BATCH: &str = "the Fetch response holds no complete batch";

/// The partitions of a Fetch response, which identifies a topic by either its id or its name.
pub(super) struct Partitions<'r, 'a>(BTreeMap<(Uuid, String, i32), &'r PartitionData<'a>>);

impl<'r, 'a> Partitions<'r, 'a> {
    pub(super) fn new(response: &'r FetchResponse<'a>) -> Self {
        let mut partitions = BTreeMap::new();
        for topic in &response.responses {
            for data in &topic.partitions {
                let key = (
                    topic.topic_id,
                    topic.topic.to_string(),
                    data.partition_index,
                );
                partitions.entry(key).or_insert(data);
            }
        }
        Self(partitions)
    }

    pub(super) fn of(&self, inlet: &Inlet) -> Option<&'r PartitionData<'a>> {
        let (topic_id, index) = (inlet.cursor.identity.topic_id, inlet.key.partition);
        let by_id = self.0.get(&(topic_id, String::new(), index));
        let by_name = || self.0.get(&(Uuid::ZERO, inlet.topic.clone(), index));
        by_id.or_else(by_name).copied()
    }
}

fn has_records(partition: &PartitionData<'_>) -> bool {
    let records = partition.records.as_ref();
    records.is_some_and(|records| records.byte_count() > 0)
}

impl Downlink {
    /// Gives an answer to whom it is for. Errors: it is not Kafka's.
    pub(super) fn handle_answer(
        &mut self,
        now: &Now,
        id: ConnectionId,
        answer: &Answer<Question>,
    ) -> Result<(), String> {
        match &answer.purpose {
            Question::Policies => {
                let response = answer.read().unwrap_or_default();
                self.policies.handle_response(now, &response);
            }
            Question::Offset(key) => {
                let response: ListOffsetsResponse<'_> = answer.read()?;
                self.with_inlet(*key, |downlink, inlet| {
                    inlet.is_asking = false;
                    downlink.handle_offset(now, inlet, &response);
                });
            }
            Question::Records(keys) | Question::Check(keys) => {
                self.fetching.remove(&id);
                for key in keys {
                    if let Some(inlet) = self.inlets.get_mut(key) {
                        inlet.is_asking = false;
                    }
                }
                let response: FetchResponse<'_> = answer.read()?;
                let mut session = self.sessions.remove(&id).unwrap_or_default();
                session.handle_response(&response);
                // An error of the session is none of its partitions. A full request follows.
                if response.error_code.is_none() || !session.is_incremental() {
                    self.handle_fetched(now, answer, keys, (&response, &mut session));
                }
                self.sessions.insert(id, session);
            }
        }
        Ok(())
    }

    fn handle_offset(&mut self, now: &Now, inlet: &mut Inlet, response: &ListOffsetsResponse<'_>) {
        let Phase::Locating(locating) = inlet.phase else {
            return;
        };
        let topics = response.topics.iter();
        let found = topics.flat_map(|topic| &topic.partitions).next();
        let code = found.map_or(ErrorCode::UnknownServerError, |found| found.error_code);
        let offset = found.and_then(|found| found.offset);
        let Some(offset) = offset.filter(|_| code.is_none()) else {
            self.link.metadata.mark_stale(&inlet.topic);
            return self.pause_refused(now, inlet, "ListOffsets", code);
        };
        inlet.succeed();
        if locating == Locating::LostStart && self.handle_trimmed(now, inlet, offset) {
            return;
        }
        let wanted = inlet.cursor.next_offset;
        match locating {
            Locating::Earliest | Locating::Latest => inlet.start_at(now, offset),
            Locating::LostStart if wanted < offset => {
                self.counters.gaps += 1;
                let (lane, offsets) = (inlet.key, wanted..offset);
                self.outputs.push_back(super::DownlinkOutput::Missed {
                    lane,
                    topic_id: inlet.cursor.identity.topic_id,
                    offsets,
                });
                inlet.skip(now, (wanted, offset), offset);
            }
            Locating::LostStart if inlet.is_held(now) => self.keep_held(now, inlet),
            Locating::LostStart => inlet.phase = Phase::Locating(Locating::LostEnd),
            Locating::LostEnd if wanted > offset => {
                if self.confirm_leader(now, inlet) {
                    self.handle_truncated(now, inlet, offset);
                }
            }
            Locating::LostEnd => {
                // The offset is there: it was the epoch that the centre does not know.
                inlet.asks_divergence = false;
                if !inlet.is_checking {
                    // Or the log was shorter a moment ago.
                    inlet.doubt_centre();
                }
                inlet.phase = Phase::Flowing;
            }
        }
    }

    fn handle_fetched(
        &mut self,
        now: &Now,
        answer: &Answer<Question>,
        keys: &[SourceKey],
        (response, session): (&FetchResponse<'_>, &mut Session),
    ) {
        let partitions = Partitions::new(response);
        // The first partition with records gets a batch whatever its size (KIP-74). In a session,
        // only the broker knows which partitions came before it.
        let mut may_be_cut_short = response.throttle_time_ms > 0
            || (session.is_incremental() && partitions.0.values().copied().any(has_records));
        for key in keys {
            self.with_inlet(*key, |downlink, inlet| {
                let found = session.complete((&inlet.topic, key.partition), partitions.of(inlet));
                let found = found.as_deref();
                may_be_cut_short |= found.is_some_and(has_records);
                if inlet.phase != Phase::Flowing {
                    return;
                }
                let offset = inlet.check_offset().unwrap_or(inlet.cursor.next_offset);
                let diverged_at = found.and_then(|found| found.diverging_epoch.end_offset);
                let outcome = FetchOutcome::of(response, found, offset, true);
                if let FetchOutcome::Refused(code) = outcome {
                    return downlink.handle_fault(now, inlet, code);
                }
                if let Some(end) = diverged_at {
                    if downlink.confirm_leader(now, inlet) {
                        // The centre has lost the end of what was read.
                        inlet.handle_diverged(end.min(inlet.cursor.next_offset));
                    }
                    return;
                }
                // A throttled response may not even say where the log ends.
                let is_withheld = outcome == FetchOutcome::Withheld;
                let Some(found) = found.filter(|found| !is_withheld || found.high_watermark >= 0)
                else {
                    return inlet.retry_later(now, &mut downlink.random, WITHHELD.to_owned());
                };
                downlink.take_fetched(now, answer, inlet, found);
                if !may_be_cut_short {
                    downlink.handle_empty_fetch(now, inlet);
                }
            });
        }
    }

    fn take_fetched(
        &mut self,
        now: &Now,
        answer: &Answer<Question>,
        inlet: &mut Inlet,
        found: &PartitionData<'_>,
    ) {
        inlet.last_success_ms = Some(now.wall_ms);
        inlet.set_centre_ends(found);
        let bytes = match &found.records {
            Some(RecordData::Frame(bytes)) => *bytes,
            Some(RecordData::Pieces(_)) | None => &[],
        };
        // Records that could not be stored count as a success only with their append.
        if !inlet.is_cautious || bytes.is_empty() {
            inlet.succeed();
        }
        if inlet.is_checking {
            return self.handle_checked(now, inlet, bytes);
        }
        inlet.oversized = None;
        if bytes.is_empty() {
            return;
        }
        let aborted = found.aborted_transactions.clone().unwrap_or_default();
        inlet.fetched = Some(Fetched::new(answer.frame.slice_ref(bytes), aborted));
        self.append(now, inlet);
    }

    /// A fetch of one partition failed.
    fn handle_fault(&mut self, now: &Now, inlet: &mut Inlet, code: ErrorCode) {
        if code == ErrorCode::OffsetOutOfRange {
            inlet.phase = Phase::Locating(Locating::LostStart);
            return;
        }
        // The next leader may have another log.
        inlet.doubt_centre();
        self.counters.retries += 1;
        self.link.metadata.mark_stale(&inlet.topic);
        self.pause_refused(now, inlet, "Fetch", code);
    }

    /// Pauses a partition that the centre has refused. Such partitions soon share their attempts.
    fn pause_refused(&mut self, now: &Now, inlet: &mut Inlet, api: &str, code: ErrorCode) {
        let text = format!("{api} failed: {}", code.name());
        let fault = Fault::of_response(text, code, Right::Read);
        inlet.retry_later(now, &mut self.random, fault);
        let bytes = 2 * EXCHANGE_BYTES + self.link.metadata.exchange_bytes(&inlet.topic);
        self.refresh();
        let count = self.refused_count() + 1;
        let alone = now.monotonic + inlet.refused.fail(now.monotonic, bytes * count);
        if self.refused.until <= now.monotonic {
            self.refused
                .fail(now.monotonic, bytes + FETCH_PARTITION_BYTES * count);
        }
        inlet.retry_at = inlet.retry_at.max(Some(alone.min(self.refused.until)));
    }
}

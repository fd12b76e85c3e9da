//! The status record of a gateway, on its way to the fleet's topic at the centre.
//!
//! What it is        one slot: a newer record replaces one that has not left. Nothing is stored,
//!                   and a duplicate does no harm, so there is no producer id and no intent.
//! Invariants        1. it obeys the pause, the windows, the rate and the monthly cap. 2. a status
//!                      topic that cannot be used delays no lane. 3. the centre gives a record the
//!                      time of its arrival, so one that has waited for the link is replaced first.
//! Layout            `docs/formats/fleet-status.md`.

use std::time::Duration;

use kafka_lite::api::produce::{PartitionProduceData, ProduceResponse, TopicProduceData};
use kafka_lite::backoff::Backoff;
use kafka_lite::partitioner::partition_of;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, RecordHeader};
use mirror_client::{ConnectionId, LinkState, RequestKind};
use mirror_policy::fault::{Fault, Right};
use mirror_policy::limits::{STATUS_PARTITIONS, STATUS_RETRY_PAUSE, STATUS_UPDATE_WAIT};
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;

use crate::mirror::Mirror;
use crate::mirror::send::produce_request;
use crate::purpose::Purpose;
use crate::schedule::Gate;

/// The default topic of status records.
pub const STATUS_TOPIC: &str = "sluice-fleet";

/// The header with the gateway's wall clock when the record left, as decimal ms since 1970.
pub const CLOCK_HEADER: &[u8] = b"clock";

/// Failures in a row that are a refusal, whatever their cause. An election causes fewer.
const STANDING_FAILURES_MIN: u32 = 5;

/// What a gateway says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusRecord {
    /// The topic at the centre.
    pub topic: String,
    /// Names the gateway.
    pub key: Vec<u8>,
    /// Its state.
    pub value: Vec<u8>,
}

/// What has become of the status records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusProgress {
    /// Those that the centre has stored since the start.
    pub stored_count: u64,
    /// One is not acknowledged yet.
    pub is_pending: bool,
    /// The state of the link.
    pub link: LinkState,
    /// Why the centre keeps refusing them.
    pub refusal: Option<Fault>,
}

/// The records that the centre has not acknowledged.
#[derive(Debug, Default)]
pub(super) struct Heartbeat {
    waiting: Option<StatusRecord>,
    sent: Option<StatusRecord>,
    sent_at: Duration,
    /// After a failure: when the waiting record is tried again.
    pub(super) retry_at: Option<Duration>,
    retry: Backoff,
    /// Why the last record was not stored.
    fault: Option<Fault>,
    stored_count: u64,
    /// The link has been down, paused or closed since the waiting record was made.
    is_outdated: bool,
    /// The link is back, and the owner has not been asked for a new record yet.
    needs_update: bool,
}

impl Heartbeat {
    pub(super) fn is_pending(&self) -> bool {
        self.waiting.is_some() || self.sent.is_some()
    }

    pub(super) fn wants_link(&self) -> bool {
        self.waiting.is_some() && self.retry_at.is_none()
    }

    /// The record that was sent did not arrive, or may not have.
    pub(super) fn handle_lost(&mut self) {
        let sent = self.sent.take();
        self.waiting = self.waiting.take().or(sent);
    }
}

impl Mirror {
    /// Sends a status record as soon as the link may be used.
    pub fn send_status(&mut self, now: &Now, record: StatusRecord) {
        self.link.metadata.creation.set_status_topic(&record.topic);
        self.services.heartbeat.waiting = Some(record);
        self.services.heartbeat.retry_at = None;
        self.services.heartbeat.is_outdated = false;
        self.drive(now);
    }

    /// Whether the link is back, and [`Mirror::send_status`] should replace the waiting record.
    pub fn poll_outdated_status(&mut self) -> bool {
        std::mem::take(&mut self.services.heartbeat.needs_update)
    }

    /// Why the centre does not take the status records.
    pub fn status_fault(&self) -> Option<String> {
        self.services.heartbeat.fault.as_ref().map(Fault::to_string)
    }

    /// What has become of the status records.
    #[must_use]
    pub fn status_progress(&self) -> StatusProgress {
        let heartbeat = &self.services.heartbeat;
        let is_standing = |fault: &Fault| {
            fault.missing_right.is_some() || heartbeat.retry.failures() >= STANDING_FAILURES_MIN
        };
        StatusProgress {
            stored_count: heartbeat.stored_count,
            is_pending: heartbeat.is_pending(),
            link: self.link_state(),
            refusal: heartbeat.fault.clone().filter(is_standing),
        }
    }

    /// Ends a pause that is over, and has the topic looked up.
    pub(in crate::mirror) fn prepare_status(&mut self, now: &Now) {
        if self.services.heartbeat.waiting.is_some() {
            let unusable = [LinkState::Down, LinkState::Paused, LinkState::Waiting];
            self.services.heartbeat.is_outdated |= unusable.contains(&self.link_state());
        }
        let heartbeat = &mut self.services.heartbeat;
        heartbeat.retry_at = heartbeat.retry_at.filter(|at| *at > now.monotonic);
        if let (Some(record), None) = (&heartbeat.waiting, heartbeat.retry_at) {
            self.link.metadata.want(&record.topic, STATUS_PARTITIONS);
            self.link.metadata.need(&record.topic);
        }
    }

    /// Sends the waiting record if the leader of its partition is known and connected.
    pub(in crate::mirror) fn pump_status(&mut self, now: &Now) {
        let is_free =
            self.services.heartbeat.wants_link() && self.services.heartbeat.sent.is_none();
        if !is_free || self.gate(now) != Gate::Open {
            return;
        }
        let Some(record) = self.services.heartbeat.waiting.clone() else {
            return;
        };
        match self.try_send_status(now, &record) {
            Ok(true) => {
                self.services.heartbeat.sent = self.services.heartbeat.waiting.take();
                self.services.heartbeat.sent_at = now.monotonic;
            }
            Ok(false) => {}
            Err(fault) => self.fail_status(now, &record.topic, fault),
        }
    }

    fn try_send_status(&mut self, now: &Now, record: &StatusRecord) -> Result<bool, Fault> {
        let (metadata, topic) = (&self.link.metadata, record.topic.as_str());
        if !metadata.is_current(topic) {
            return Ok(false);
        }
        if let Some(fault) = metadata.fault(topic) {
            return Err(fault.clone());
        }
        let Some(info) = metadata.topic(topic) else {
            return Ok(false);
        };
        let count = i32::try_from(info.leaders.len()).unwrap_or(i32::MAX);
        let (topic_id, index) = (info.topic_id, partition_of(&record.key, count.max(1)));
        let leader = metadata.leader(topic, index);
        let leader = leader.ok_or_else(|| format!("partition {index} has no leader"))?;
        let Some(connection) = self.link.connection_to(now, &leader) else {
            return Ok(false);
        };
        if std::mem::take(&mut self.services.heartbeat.is_outdated) {
            self.services.heartbeat.needs_update = true;
            self.services.heartbeat.retry_at = Some(now.monotonic + STATUS_UPDATE_WAIT);
            return Ok(false);
        }
        let batch = build_batch(now, record)?;
        let mut data = TopicProduceData {
            name: topic.into(),
            topic_id,
            ..TopicProduceData::default()
        };
        let records = Some(batch.as_slice());
        data.partition_data
            .push(PartitionProduceData { index, records });
        let request = produce_request(vec![data]);
        let before = self.link.sent_bytes;
        let kind = RequestKind::Records(Duration::ZERO);
        let sent = self
            .link
            .send_as(now, connection, &request, Purpose::Status, kind);
        self.traffic.spend(now, self.link.sent_bytes - before);
        Ok(sent.is_ok())
    }

    pub(in crate::mirror) fn handle_status_response(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        response: &ProduceResponse<'_>,
    ) {
        let topics = response.responses.iter();
        let mut partitions = topics.flat_map(|topic| &topic.partition_responses);
        let partition = partitions.next();
        let centre_ms = partition.and_then(|partition| partition.log_append_time_ms);
        let sent_at = self.services.heartbeat.sent_at;
        self.time.handle_status_response(now, sent_at, centre_ms);
        let fault = match partition.map(|partition| partition.error_code) {
            Some(code) if code.is_none() => {
                self.services.heartbeat.sent = None;
                self.services.heartbeat.fault = None;
                self.services.heartbeat.stored_count += 1;
                return self.services.heartbeat.retry.reset();
            }
            Some(code) => Fault::of_response(code.name().to_owned(), code, Right::Write),
            None => "the response omits the partition".into(),
        };
        if let Some(topic) = self
            .services
            .heartbeat
            .sent
            .as_ref()
            .map(|one| one.topic.clone())
        {
            self.services.heartbeat.handle_lost();
            self.review_leader(now, connection, &topic, partition);
            self.fail_status(now, &topic, fault);
        }
    }

    /// Warns and pauses. The topic is looked up anew afterwards, and not at all until then.
    fn fail_status(&mut self, now: &Now, topic: &str, fault: Fault) {
        let text = format!("failed to send the status record to topic {topic}: {fault}");
        self.link.warnings.warn(now, Kind::Status, &text);
        self.services.heartbeat.fault = Some(fault);
        self.time.handle_status_failed();
        let (first, longest) = STATUS_RETRY_PAUSE;
        let pause = self
            .services
            .heartbeat
            .retry
            .fail(&mut self.random, first, longest);
        self.services.heartbeat.retry_at = Some(now.monotonic + pause);
        // A hub may also forward the status records of its own gateways.
        let mut unplaced = self.unplaced.topics();
        let is_target = self.lanes.values().any(|lane| lane.target_topic == topic)
            || unplaced.any(|source| self.options.target_of(source) == topic);
        match is_target {
            true => self.link.metadata.mark_stale_later(now, topic),
            false => self.link.metadata.forget(topic),
        }
    }
}

fn build_batch(now: &Now, record: &StatusRecord) -> Result<Vec<u8>, String> {
    let clock = now.wall_ms.to_string();
    let headers = [RecordHeader {
        key: CLOCK_HEADER,
        value: Some(clock.as_bytes()),
    }];
    let (key, value) = (record.key.as_slice(), record.value.as_slice());
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let added = builder.append(now.wall_ms, Some(key), Some(value), &headers);
    let batch = added.and_then(|()| builder.finish());
    batch.map_err(|error| error.to_string())
}

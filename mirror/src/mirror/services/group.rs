//! The downlink's positions at the centre, as the offsets of a consumer group without members.
//!
//! They use the uplink's connections, where no long poll delays them.
//!
//! Invariants        1. the requests obey the pause, the windows, the rate and the monthly cap.
//!                   2. one request is in flight, so commits keep their order.
//! Layout            `docs/formats/device-commands.md`.

mod requests;

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_lite::backoff::Backoff;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use mirror_client::SendFault;
use mirror_downlink::repeats::Position;
use mirror_downlink::repeats::StoredPosition;
use mirror_policy::brokers::Address;
use mirror_policy::time::Now;

use self::requests::Offset;
use crate::mirror::Mirror;
use crate::purpose::{Answer, Purpose};
use crate::schedule::Gate;

/// Kafka forgets an offset a week after its commit, so all are committed again at this interval.
/// A centre that denies the group is asked as rarely, because each attempt enters its audit log.
const REFRESH_INTERVAL: Duration = Duration::from_secs(86_400);

/// The first and the longest pause after any other failure.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(3600));

/// Failures in a row after which commands no longer wait for the positions.
const FAILURES_MAX: u32 = 8;

/// A topic of the centre and a partition of it.
type PartitionKey = (String, i32);

/// Identifies a read of the positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(u64);

#[derive(Debug)]
enum Request {
    FindCoordinator,
    Read(ReadId),
    Commit(BTreeMap<PartitionKey, Position>),
}

/// The group, as one shard uses it.
#[derive(Debug, Default)]
pub(super) struct Group {
    coordinator: Option<Address>,
    positions: BTreeMap<PartitionKey, Position>,
    uncommitted: BTreeMap<PartitionKey, Position>,
    requested_read: ReadId,
    completed_read: ReadId,
    stored: Vec<Offset>,
    in_flight: Option<Request>,
    retry: Backoff,
    retry_at: Option<Duration>,
    refresh_at: Option<Duration>,
    /// The error for which the centre is taken to keep no positions.
    fault: Option<ErrorCode>,
}

impl Group {
    pub(super) fn wants_link(&self) -> bool {
        let has_work = self.completed_read < self.requested_read || !self.uncommitted.is_empty();
        has_work && self.retry_at.is_none()
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.retry_at.or(self.refresh_at)
    }

    pub(super) fn handle_time(&mut self, now: &Now) {
        self.retry_at = self.retry_at.filter(|at| *at > now.monotonic);
        if self.refresh_at.take_if(|at| *at <= now.monotonic).is_some() {
            self.uncommitted.clone_from(&self.positions);
        }
    }

    pub(super) fn end_pause(&mut self) {
        self.retry_at = None;
    }
}

impl Mirror {
    /// The name of the consumer group.
    #[must_use]
    pub fn group_id(&self) -> String {
        let site = self.options.spelling.label(self.options.site.name());
        format!("{site}.sluice-downlink.{}", self.options.name)
    }

    /// Why the centre keeps no positions, if it does not.
    #[must_use]
    pub fn group_fault(&self) -> Option<ErrorCode> {
        self.services.group.fault
    }

    /// Has the positions read again.
    pub fn read_positions(&mut self, now: &Now) -> ReadId {
        self.services.group.requested_read.0 += 1;
        self.drive(now);
        self.services.group.requested_read
    }

    /// Whether a read may still succeed soon.
    #[must_use]
    pub fn is_reading_positions(&self, read: ReadId) -> bool {
        self.services.group.completed_read < read && self.services.group.fault.is_none()
    }

    /// The downlink has reached the centre, so the requests need not wait for the next attempt.
    pub fn hasten_positions(&mut self, now: &Now) {
        self.link.end_backoff();
        self.drive(now);
    }

    /// What the last read has found for a partition.
    #[must_use]
    pub fn stored_position(&self, key: &(String, i32), topic_id: Uuid) -> Option<StoredPosition> {
        let mut offsets = self.services.group.stored.iter();
        let offset = offsets.find(|offset| offset.is_of(key, topic_id))?;
        Some(StoredPosition {
            next_offset: offset.next_offset,
            is_own: offset.metadata == self.options.cluster_id,
        })
    }

    /// Commits the position of a partition as soon as the link may be used.
    pub fn commit_position(&mut self, now: &Now, key: &(String, i32), position: Position) {
        self.services.group.positions.insert(key.clone(), position);
        self.services
            .group
            .uncommitted
            .insert(key.clone(), position);
        self.drive(now);
    }

    /// This shard no longer fills a partition.
    pub fn forget_position(&mut self, key: &(String, i32)) {
        self.services.group.positions.remove(key);
        self.services.group.uncommitted.remove(key);
    }

    pub(in crate::mirror) fn pump_group(&mut self, now: &Now) {
        let is_due = self.services.group.wants_link() && self.services.group.in_flight.is_none();
        if !is_due || self.gate(now) != Gate::Open {
            return;
        }
        let sent_bytes = self.link.sent_bytes;
        match self.send_group_request(now) {
            Ok(request) => self.services.group.in_flight = Some(request),
            Err(SendFault::Busy) => {}
            Err(SendFault::Unsupported) => self.fail_group(now, ErrorCode::UnsupportedVersion),
        }
        self.traffic.spend(now, self.link.sent_bytes - sent_bytes);
    }

    fn send_group_request(&mut self, now: &Now) -> Result<Request, SendFault> {
        let group_id = self.group_id();
        let Some(coordinator) = self.services.group.coordinator.clone() else {
            let connection = self.link.any_connection(now).ok_or(SendFault::Busy)?;
            let request = requests::find_coordinator(&group_id);
            self.link.send(now, connection, &request, Purpose::Group)?;
            return Ok(Request::FindCoordinator);
        };
        let Some(connection) = self.link.connection_to(now, &coordinator) else {
            if self.link.fault_of(&coordinator).is_some() {
                self.fail_group(now, ErrorCode::CoordinatorNotAvailable);
            }
            return Err(SendFault::Busy);
        };
        if self.services.group.completed_read < self.services.group.requested_read {
            let request = requests::fetch(&group_id);
            self.link.send(now, connection, &request, Purpose::Group)?;
            return Ok(Request::Read(self.services.group.requested_read));
        }
        let positions = self.services.group.uncommitted.clone();
        let request = requests::commit(&group_id, &self.options.cluster_id, &positions);
        self.link.send(now, connection, &request, Purpose::Group)?;
        Ok(Request::Commit(positions))
    }

    pub(in crate::mirror) fn handle_group_response(&mut self, now: &Now, answer: &Answer) {
        if let Some(request) = self.services.group.in_flight.take()
            && let Err(code) = self.complete_group_request(now, request, answer)
        {
            self.fail_group(now, code);
        }
    }

    fn complete_group_request(
        &mut self,
        now: &Now,
        request: Request,
        answer: &Answer,
    ) -> Result<(), ErrorCode> {
        let group = &mut self.services.group;
        match request {
            Request::FindCoordinator => group.coordinator = Some(requests::coordinator(answer)?),
            Request::Read(read) => {
                group.stored = requests::offsets(answer)?;
                group.completed_read = read;
            }
            Request::Commit(sent) => {
                requests::check_committed(answer)?;
                group
                    .uncommitted
                    .retain(|key, position| sent.get(key) != Some(position));
                group
                    .refresh_at
                    .get_or_insert(now.monotonic + REFRESH_INTERVAL);
                group.retry.reset();
                group.fault = None;
            }
        }
        Ok(())
    }

    /// The connection of the request in flight has ended.
    pub(in crate::mirror) fn handle_group_lost(&mut self) {
        let now = *self.time.last_input();
        self.services.group.in_flight = None;
        self.fail_group(&now, ErrorCode::NetworkException);
    }

    fn fail_group(&mut self, now: &Now, code: ErrorCode) {
        let group = &mut self.services.group;
        let (first, longest) = RETRY_PAUSE;
        let backoff = group.retry.fail(&mut self.random, first, longest);
        let is_final = matches!(
            code,
            ErrorCode::GroupAuthorizationFailed | ErrorCode::UnsupportedVersion
        );
        let pause = if is_final { REFRESH_INTERVAL } else { backoff };
        group.retry_at = Some(now.monotonic + pause);
        group.coordinator = None;
        let is_lasting = is_final || group.retry.failures() >= FAILURES_MAX;
        if is_lasting && group.fault.replace(code).is_none() {
            let text = format!(
                "the centre does not keep the downlink's position in group {} ({}), so a restored \
                 gateway cannot tell which commands were delivered",
                self.group_id(),
                code.name()
            );
            self.warn(now, &text);
        }
    }
}

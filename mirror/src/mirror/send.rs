//! Which batches leave next.
//!
//! Invariants        1. lower priority numbers first; every `LOWEST_PRIORITY_TURN`th request
//!                   begins with the highest number, so that it does not starve. 2. lanes of one
//!                   priority take turns. 3. a request has one batch of a lane and one of a target
//!                   partition. 4. what is not urgent waits until what is on the link has
//!                   nearly passed, and until it fits the bound of a broker that throttles.
//!                   5. a throttled connection has one request with batches at a time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_lite::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use kafka_lite::primitive::Uuid;
use mirror_client::{ConnectionId, RequestKind, SendFault};
use mirror_policy::brokers::Address;
use mirror_policy::limits::{PRODUCE_TIMEOUT, REQUEST_LANES_MAX};
use mirror_policy::time::Now;
use mirror_policy::warnings::Limit;
use mirror_state::progress::LaneKey;

use super::Mirror;
use crate::lane::{Lane, Probe};
use crate::purpose::Purpose;
use crate::schedule::Gate;

/// One batch on its way into a request.
struct Load {
    key: LaneKey,
    place: usize,
    first_offset: i64,
    topic: String,
    topic_id: Uuid,
    partition: i32,
    bytes: Bytes,
    /// A copy was sent on a connection that has been lost.
    is_resend: bool,
}

impl Mirror {
    /// Sends as long as something is ready and may leave.
    pub(super) fn pump(&mut self, now: &Now) {
        while self.gate(now) == Gate::Open {
            let Some((first, address, connection)) = self.pick(now) else {
                return;
            };
            let loads = self.gather(now, first, &address);
            if !self.send_loads(now, connection, loads) {
                return;
            }
            if self.options.rate_bytes_per_second.is_some() && self.queues.has_ready() {
                self.link.warnings.reach(now, Limit::Rate);
            }
        }
    }

    /// Whether a batch may leave now, by the schedule.
    pub(super) fn gate(&self, now: &Now) -> Gate {
        self.traffic.gate(now)
    }

    /// Sends the empty Produce request that precedes a batch with which connections were lost, or
    /// the one that precedes a refused batch. That one names the partition with zero bytes of
    /// records, because Redpanda would store a batch without records.
    pub(super) fn send_probe(&mut self, now: &Now, lane: &mut Lane) {
        if lane.probe != Probe::Due || !lane.has_paused(now) {
            return;
        }
        let Some(connection) = self.leader(now, lane) else {
            return;
        };
        let refusing = lane
            .progress
            .target
            .iter()
            .filter(|_| lane.refused.code.is_some());
        let topics = refusing.map(|target| {
            let mut topic = TopicProduceData {
                name: target.topic.clone().into(),
                topic_id: target.topic_id,
                ..TopicProduceData::default()
            };
            topic.partition_data.push(PartitionProduceData {
                index: target.partition,
                records: Some(&[]),
            });
            topic
        });
        let request = produce_request(topics.collect());
        match self.link.send_as(
            now,
            connection,
            &request,
            Purpose::Probe(lane.key),
            RequestKind::Probe,
        ) {
            Ok(()) => lane.probe = Probe::Sent,
            Err(SendFault::Busy) => {
                self.queues.block(Some(connection), lane.key);
            }
            Err(SendFault::Unsupported) => {}
        }
    }

    /// The lane whose turn it is, among those whose connection takes a request.
    fn pick(&mut self, now: &Now) -> Option<(LaneKey, Address, ConnectionId)> {
        for key in self.queues.send_order() {
            let address = self.lanes.get(&key).and_then(|lane| self.leader_of(lane));
            let Some(address) = address else { continue };
            let is_paced =
                !self.is_urgent(key) && !self.fits_quota(&address, self.next_bytes(now, key));
            let awaits_cut = |lane: &Lane| lane.outstanding() > 0 && self.is_oversized(now, lane);
            if is_paced || self.lanes.get(&key).is_some_and(awaits_cut) {
                continue;
            }
            if !self.is_urgent(key) && !self.traffic.admits_first_batch(self.next_bytes(now, key)) {
                continue;
            }
            let Some(connection) = self.link.connection_to(now, &address) else {
                continue;
            };
            // Later lanes wait too, or the connection might never become idle.
            if self.lanes.get(&key).is_some_and(Lane::is_suspect) && self.link.is_busy(connection) {
                return None;
            }
            if self.link.room(connection) > 0 && !self.awaits_turn(now, connection) {
                return Some((key, address, connection));
            }
        }
        None
    }

    /// Whether it does not wait for what is on the link.
    fn is_urgent(&self, key: LaneKey) -> bool {
        let lane = self.lanes.get(&key);
        lane.is_some_and(|lane| self.traffic.is_urgent(lane))
    }

    /// Bytes of the batch that a lane sends next.
    fn next_bytes(&self, now: &Now, key: LaneKey) -> usize {
        let lane = self.lanes.get(&key);
        let batch = lane.and_then(|lane| lane.batches.get(lane.next_to_send(now)?));
        let bytes = batch.and_then(|batch| batch.bytes.as_ref());
        bytes.map_or(0, Bytes::len)
    }

    pub(super) fn leader_of(&self, lane: &Lane) -> Option<Address> {
        let target = lane.progress.target.as_ref()?;
        self.link.metadata.leader(&target.topic, target.partition)
    }

    /// Batches of other ready lanes that go to the same broker, as long as there is room.
    fn gather(&self, now: &Now, first: LaneKey, address: &Address) -> Vec<Load> {
        let mut loads = Vec::new();
        let mut partitions = BTreeSet::new();
        let mut bytes = 0;
        let bytes_max = self.traffic.request_bytes_max(address);
        let others = self.queues.ready_for(address).take(REQUEST_LANES_MAX);
        for key in [first]
            .into_iter()
            .chain(others.filter(|key| *key != first))
        {
            let Some(load) = self.load(now, key) else {
                continue;
            };
            // The size of the whole request may have cost the connection, so a resend goes alone.
            if load.is_resend && loads.is_empty() {
                return vec![load];
            }
            let all = bytes + load.bytes.len();
            let passes = !load.is_resend
                && all <= bytes_max
                && (self.is_urgent(key)
                    || (self.fits_quota(address, all) && self.traffic.admits_request(all)));
            if (loads.is_empty() || passes)
                && partitions.insert((load.topic.clone(), load.partition))
            {
                bytes += load.bytes.len();
                loads.push(load);
            }
        }
        loads
    }

    fn load(&self, now: &Now, key: LaneKey) -> Option<Load> {
        let lane = self.lanes.get(&key)?;
        let place = lane.next_to_send(now)?;
        let target = lane.progress.target.as_ref()?;
        Some(Load {
            key,
            place,
            first_offset: lane.progress.in_flight.get(place)?.first_offset,
            topic: target.topic.clone(),
            topic_id: target.topic_id,
            partition: target.partition,
            bytes: lane.batches.get(place)?.bytes.clone()?,
            is_resend: lane.batches.get(place)?.may_arrive_late,
        })
    }

    /// Sends one request; returns whether it left.
    fn send_loads(&mut self, now: &Now, connection: ConnectionId, loads: Vec<Load>) -> bool {
        let mut topics: BTreeMap<&str, TopicProduceData<'_>> = BTreeMap::new();
        for load in &loads {
            let topic = topics
                .entry(&load.topic)
                .or_insert_with(|| TopicProduceData {
                    name: load.topic.as_str().into(),
                    topic_id: load.topic_id,
                    ..TopicProduceData::default()
                });
            topic.partition_data.push(PartitionProduceData {
                index: load.partition,
                records: Some(&load.bytes),
            });
        }
        let request = produce_request(topics.into_values().collect());
        let batches = loads.iter().map(|load| (load.key, load.first_offset));
        let bytes = loads.iter().map(|load| load.bytes.len()).sum::<usize>();
        let load = self
            .traffic
            .handle_sent(now, u64::try_from(bytes).unwrap_or(0));
        let purpose = Purpose::Produce(batches.collect(), load);
        let before = self.link.sent_bytes;
        self.link.probe_before(now, connection, bytes);
        let kind = RequestKind::Records(load.expected_time);
        let sent = self.link.send_as(now, connection, &request, purpose, kind);
        if sent.is_err() {
            self.traffic.handle_lost(load);
            return false;
        }
        let sent_bytes = self.link.sent_bytes - before;
        self.traffic.spend(now, sent_bytes);
        let mut lanes = loads.iter().filter_map(|load| self.lanes.get(&load.key));
        if lanes.any(|lane| lane.refused.losses > 0) {
            self.link.allow_slow_request(now, connection, sent_bytes);
        }
        // The next request must see what this one has used.
        self.settle_usage(now);
        self.queues.handle_sent(loads.first().map(|load| load.key));
        drop(request);
        for load in loads {
            if let Some(lane) = self.lanes.get_mut(&load.key) {
                lane.handle_sent(load.place);
                if lane.next_to_send(now).is_none() {
                    self.queues.set_ready(lane, None);
                }
                // The next batch may be read while this one is under way.
                self.queues.wake(load.key);
            }
        }
        true
    }
}

pub(super) fn produce_request(topic_data: Vec<TopicProduceData<'_>>) -> ProduceRequest<'_> {
    ProduceRequest {
        transactional_id: None,
        acks: -1,
        timeout_ms: i32::try_from(PRODUCE_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
        topic_data: topic_data.into(),
    }
}

//! How far each gateway is with its renewal, for the list of the fleet.
//!
//! A gateway that is offline cannot report that a bundle waits for it. So the list also reads the
//! orders of the sites that are not well.

use std::collections::{BTreeMap, BTreeSet};

use daemon_config::fleet::{order_topic, site_name};
use fleet::renewal::{Header, Phase, Status, record_key};
use fleet_status::{Gateway, State};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;

use daemon_client::fetch::{Fetcher, Position, Verdict};
use daemon_client::offsets::{TopicPartition, Wanted, list_same};
use daemon_client::{ClientError, Cluster};

/// The serial of the last bundle that was sent, by topic and record key.
#[derive(Default)]
pub(super) struct SentBundles {
    serials: BTreeMap<(String, Vec<u8>), u64>,
    /// The topics that could not be read.
    unknown: BTreeSet<String>,
}

/// The topic and the key of a gateway's orders, if it can be renewed.
fn record_of(gateway: &Gateway) -> Option<(String, Vec<u8>)> {
    let status = gateway.renewal.as_ref();
    if Status::obstacle(status).is_some() {
        return None;
    }
    let key = record_key(status?.name.as_ref()?).into_bytes();
    Some((order_topic(&site_name(&gateway.site).ok()?), key))
}

impl SentBundles {
    /// It never fails, because the list needs no right to read orders.
    pub(super) fn read(cluster: &mut Cluster, gateways: &[&Gateway], now_ms: i64) -> Self {
        let mut sent = Self::default();
        let unwell = gateways
            .iter()
            .filter(|gateway| gateway.state(now_ms) != State::Ok);
        for (topic, key) in unwell.filter_map(|gateway| record_of(gateway)) {
            sent.unknown.insert(topic.clone());
            sent.serials.insert((topic, key), 0);
        }
        if !sent.unknown.is_empty()
            && let Ok(denied) = sent.fetch(cluster)
        {
            sent.unknown = denied;
        }
        sent
    }

    /// Returns the topics that cannot be read.
    fn fetch(&mut self, cluster: &mut Cluster) -> Result<BTreeSet<String>, ClientError> {
        let mut denied = BTreeSet::new();
        let mut partitions = Vec::new();
        for topic in cluster.topics(Some(&Vec::from_iter(self.unknown.clone())), false)? {
            if topic.error.is_none() {
                partitions.push(TopicPartition::new(&topic.name, 0));
            } else if topic.error != ErrorCode::UnknownTopicOrPartition {
                denied.insert(topic.name);
            }
        }
        let position = |next| Position {
            next,
            first_wanted: next,
            end: None,
            end_time: None,
        };
        let starts = list_same(cluster, &partitions, Wanted::Start)?.into_iter();
        let positions = starts.map(|(partition, start)| (partition, position(start)));
        let mut fetcher = Fetcher::new(true);
        fetcher.assign(positions.collect_by_insert());
        while !fetcher.is_done() {
            fetcher.poll::<ClientError>(cluster, &mut |_, delivery| {
                let key = delivery.record.key.unwrap_or_default().to_vec();
                if let Some(serial) = self.serials.get_mut(&(delivery.source.topic.clone(), key))
                    && let Some(header) = delivery.record.value.and_then(Header::read_unverified)
                {
                    *serial = header.bundle;
                }
                Ok(Verdict::More)
            })?;
        }
        Ok(denied)
    }

    /// The column `RENEWAL`, which is empty for a site that takes no orders.
    pub(super) fn describe_if_used(&self, gateway: &Gateway) -> Option<String> {
        let phase = gateway.renewal.as_ref().map(|status| status.state);
        (phase != Some(Phase::NoOrders)).then(|| self.describe(gateway))
    }

    /// The field `renewal`.
    pub(super) fn describe(&self, gateway: &Gateway) -> String {
        if let Some(reason) = Status::obstacle(gateway.renewal.as_ref()) {
            return format!("cannot: {reason}");
        }
        let status = gateway.renewal.clone().unwrap_or_default();
        let record = record_of(gateway).unwrap_or_default();
        let is_waiting = self.serials.get(&record).copied() > status.bundle;
        if is_waiting && status.state != Phase::Refused {
            "waiting".to_owned()
        } else if self.unknown.contains(&record.0) && status.state == Phase::Proven {
            "unknown".to_owned()
        } else {
            status.state.name().to_owned()
        }
    }
}

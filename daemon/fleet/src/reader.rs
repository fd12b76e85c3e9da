//! The last status record of each gateway, read from the fleet's topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_status::{Gateway, decode_key, judge_orders};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::{CollectByInsert, StableSort};
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::Record;

use daemon_client::fetch::{Delivery, Fetcher, Position, Verdict};
use daemon_client::offsets::{TopicPartition, Wanted, list_same};
use daemon_client::{ClientError, Cluster};

use super::order_topics::OrderTopics;

/// Gateways that are kept in memory. The records of further ones count as skipped.
const GATEWAYS_MAX: usize = 1_000_000;

/// What has been read of the topic.
#[derive(Debug, Default)]
pub(super) struct Fleet {
    /// By site and node, with the partition that the record came from.
    gateways: BTreeMap<(String, u32), (i32, Arc<Gateway>)>,
    /// Records that could not be used.
    pub(super) skipped_records: u64,
    topic_id: Uuid,
    next_offsets: BTreeMap<TopicPartition, i64>,
}

impl Fleet {
    /// Reads what is new, up to the present end. Returns whether the topic exists.
    pub(super) fn read(&mut self, cluster: &mut Cluster, name: &str) -> Result<bool, ClientError> {
        let names = [name.to_owned()];
        let listed = cluster.topics(Some(names.as_slice()), false)?;
        if listed
            .iter()
            .all(|one| one.error == ErrorCode::UnknownTopicOrPartition)
        {
            *self = Self::default();
            return Ok(false);
        }
        let topic = cluster.topic(name, false)?;
        let partitions = topic.partitions.iter();
        let partitions = Vec::from_iter(partitions.map(|one| TopicPartition::new(name, one.id)));
        let starts = list_same(cluster, &partitions, Wanted::Start)?;
        let ends = list_same(cluster, &partitions, Wanted::End)?;
        let has_shrunk = self
            .next_offsets
            .iter()
            .any(|(one, next)| ends.get(one) < Some(next));
        if has_shrunk || self.topic_id != cluster.topic_id(name) {
            *self = Self::default();
            self.topic_id = cluster.topic_id(name);
        }
        let positions = starts.into_iter().map(|(partition, start)| {
            let next = self
                .next_offsets
                .get(&partition)
                .map_or(start, |next| start.max(*next));
            let position = Position {
                next,
                first_wanted: next,
                end: ends.get(&partition).copied(),
                end_time: None,
            };
            (partition, position)
        });
        let mut fetcher = Fetcher::new(true);
        fetcher.assign(positions.collect_by_insert());
        while !fetcher.is_done() {
            fetcher.poll::<ClientError>(cluster, &mut |_, delivery| {
                self.take(delivery);
                Ok(Verdict::More)
            })?;
        }
        self.next_offsets = ends;
        Ok(true)
    }

    fn take(&mut self, delivery: &Delivery<'_>) {
        let (record, partition) = (delivery.record, delivery.source.partition);
        let Some(key) = record.key.and_then(decode_key) else {
            self.skipped_records += 1;
            return;
        };
        let known = self.gateways.get(&key);
        // When the topic grows, a gateway moves and leaves an old record in another partition.
        if known.is_some_and(|(at, one)| *at != partition && one.seen_ms > record.timestamp) {
            return;
        }
        let has_space = known.is_some() || self.gateways.len() < GATEWAYS_MAX;
        if record.value.is_none() {
            self.gateways.remove(&key);
        } else if let Some(mut gateway) = decode(record).filter(|_| has_space) {
            if let Some((_, previous)) = known {
                gateway.follow(previous);
            }
            self.gateways.insert(key, (partition, Arc::new(gateway)));
        } else {
            self.skipped_records += 1;
        }
    }

    /// The names of the sites in orders, once for each gateway.
    pub(super) fn fleet_sites(&self) -> impl Iterator<Item = &str> {
        (self.gateways.values()).map(|(_, gateway)| gateway.fleet_site())
    }

    /// Tells each gateway what became of its site's newest order.
    pub(super) fn judge_orders(&mut self, orders: &OrderTopics) {
        let mut all = Vec::from_iter(self.gateways.values_mut().map(|(_, gateway)| gateway));
        for gateways in all.chunk_by_mut(|left, right| left.site == right.site) {
            judge_orders(gateways, |site| orders.log(site));
        }
    }

    /// The nodes of one site.
    pub(super) fn of_site<'a>(&'a self, site: &str) -> impl Iterator<Item = &'a Gateway> + use<'a> {
        let nodes = (site.to_owned(), 0)..=(site.to_owned(), u32::MAX);
        self.gateways
            .range(nodes)
            .map(|(_, (_, gateway))| &**gateway)
    }

    /// All gateways by site and node. They are shared with the pages that are being served.
    pub(super) fn by_name(&self) -> Vec<Arc<Gateway>> {
        let mut all = Vec::from_iter(
            self.gateways
                .values()
                .map(|(_, gateway)| Arc::clone(gateway)),
        );
        all.stable_sort_by(|left, right| web::natural_order::compare(&left.site, &right.site));
        all
    }
}

fn decode(record: &Record<'_>) -> Option<Gateway> {
    let mut headers = record.headers;
    let clock = headers.find(|header| header.key == mirror::CLOCK_HEADER);
    let clock = clock.and_then(|header| std::str::from_utf8(header.value?).ok());
    let clock_ms = clock.and_then(|clock| clock.parse().ok());
    Gateway::decode(record.key?, record.value?, record.timestamp, clock_ms)
}

//! Follows the sites' topics of orders, for the list of the fleet.
//!
//! Invariants        1. each record is fetched once, unless its topic is replaced.
//!                   2. a topic that cannot be read, as without the right, affects only its site.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use daemon_client::fetch::{Fetcher, Position, Verdict};
use daemon_client::offsets::{TopicPartition, Wanted, list_same};
use daemon_client::{ClientError, Cluster};
use daemon_config::fleet::{order_topic, site_name};
use fleet_status::OrderLog;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::Uuid;

/// Topics in one request, which bounds its size.
const REQUEST_TOPICS_MAX: usize = 500;

/// Time until a denied topic is tried again. The centre may log each denial.
const DENIAL_PAUSE: Duration = Duration::from_secs(30);

/// What has been read of each topic, by its name.
#[derive(Clone, Debug, Default)]
pub(super) struct OrderTopics(BTreeMap<String, Followed>);

#[derive(Clone, Debug, Default)]
struct Followed {
    log: OrderLog,
    topic_id: Uuid,
    next_offset: i64,
    /// The last read has reached the end, or has found that the topic does not exist.
    is_current: bool,
    denied_at: Option<Instant>,
}

impl Followed {
    fn handle_failure(&mut self, code: Option<ErrorCode>) {
        let is_denied = code == Some(ErrorCode::TopicAuthorizationFailed);
        self.denied_at = is_denied.then(Instant::now);
    }
}

impl OrderTopics {
    /// The topic of the site with this `fleet.site`; `None` if the last read of it has failed.
    pub(super) fn log(&self, site: &str) -> Option<&OrderLog> {
        let followed = self.0.get(&order_topic(site))?;
        followed.is_current.then_some(&followed.log)
    }

    /// Reads what is new for these sites, and forgets all others. Fails only if the centre does not
    /// respond at all.
    pub(super) fn read<'a>(
        &mut self,
        cluster: &mut Cluster,
        sites: impl Iterator<Item = &'a str>,
    ) -> Result<(), ClientError> {
        let legal = sites.filter(|site| site_name(site).is_ok_and(|name| name == *site));
        let names: BTreeSet<String> = legal.map(order_topic).collect_by_insert();
        self.0.retain(|name, _| names.contains(name));
        let mut due = Vec::new();
        for name in names {
            let followed = self.0.entry(name.clone()).or_default();
            followed.is_current = false;
            if (followed.denied_at).is_none_or(|time| time.elapsed() >= DENIAL_PAUSE) {
                due.push(name);
            }
        }
        for names in due.chunks(REQUEST_TOPICS_MAX) {
            for partitions in self.find_by_leader(cluster, names)?.values() {
                if let Err(error) = self.read_partitions(cluster, partitions) {
                    self.handle_failure(partitions, &error);
                }
            }
        }
        Ok(())
    }

    /// The partitions with orders among these topics. The failure of one broker spares the others.
    fn find_by_leader(
        &mut self,
        cluster: &mut Cluster,
        names: &[String],
    ) -> Result<BTreeMap<i32, Vec<TopicPartition>>, ClientError> {
        let mut by_leader: BTreeMap<i32, Vec<TopicPartition>> = BTreeMap::new();
        for topic in cluster.topics(Some(names), false)? {
            let Some(followed) = self.0.get_mut(&topic.name) else {
                continue;
            };
            let leader = topic.partition(0).and_then(|partition| partition.leader);
            if topic.error == ErrorCode::UnknownTopicOrPartition {
                *followed = Followed::default();
                followed.is_current = true;
            } else if let Some(leader) = leader.filter(|_| topic.error.is_none()) {
                if followed.topic_id != cluster.topic_id(&topic.name) {
                    *followed = Followed::default();
                    followed.topic_id = cluster.topic_id(&topic.name);
                }
                let partition = TopicPartition::new(&topic.name, 0);
                by_leader.entry(leader).or_default().push(partition);
            } else {
                followed.handle_failure(Some(topic.error));
            }
        }
        Ok(by_leader)
    }

    fn read_partitions(
        &mut self,
        cluster: &mut Cluster,
        partitions: &[TopicPartition],
    ) -> Result<(), ClientError> {
        let ends = list_same(cluster, partitions, Wanted::End)?;
        let mut behind = Vec::new();
        for (partition, end) in &ends {
            if let Some(followed) = self.0.get_mut(&partition.topic) {
                // The centre was restored from a backup.
                if *end < followed.next_offset {
                    (followed.log, followed.next_offset) = (OrderLog::default(), 0);
                }
                followed.is_current = followed.next_offset == *end;
                behind.extend((!followed.is_current).then(|| partition.clone()));
            }
        }
        let mut positions = BTreeMap::new();
        for (partition, start) in list_same(cluster, &behind, Wanted::Start)? {
            if let Some(followed) = self.0.get_mut(&partition.topic) {
                followed.next_offset = followed.next_offset.max(start);
                let position = Position {
                    next: followed.next_offset,
                    first_wanted: followed.next_offset,
                    end: ends.get(&partition).copied(),
                    end_time: None,
                };
                positions.insert(partition, position);
            }
        }
        let fetched = self.fetch(cluster, positions);
        for (partition, end) in &ends {
            if let Some(followed) = self.0.get_mut(&partition.topic) {
                followed.is_current = fetched.is_ok() || followed.next_offset >= *end;
            }
        }
        fetched
    }

    /// A login may be allowed to describe a topic and not to read it. So after an error it goes on
    /// for as long as other topics make progress.
    fn fetch(
        &mut self,
        cluster: &mut Cluster,
        positions: BTreeMap<TopicPartition, Position>,
    ) -> Result<(), ClientError> {
        let mut fetcher = Fetcher::new(true);
        fetcher.assign(positions);
        while !fetcher.is_done() {
            let polled = fetcher.poll::<ClientError>(cluster, &mut |_, delivery| {
                let record = delivery.record;
                if let Some(followed) = self.0.get_mut(&delivery.source.topic)
                    && let Some((key, value)) = record.key.zip(record.value)
                {
                    followed.log.handle_record(key, value, record.timestamp);
                }
                Ok(Verdict::More)
            });
            let consumed = fetcher.take_consumed();
            if consumed.is_empty() {
                polled?;
            }
            for (partition, next_offset) in consumed {
                if let Some(followed) = self.0.get_mut(&partition.topic) {
                    followed.next_offset = next_offset;
                }
            }
        }
        Ok(())
    }

    fn handle_failure(&mut self, partitions: &[TopicPartition], error: &ClientError) {
        for partition in partitions {
            let followed = self.0.get_mut(&partition.topic);
            if let Some(followed) = followed.filter(|followed| !followed.is_current) {
                followed.handle_failure(error.code());
            }
        }
    }
}

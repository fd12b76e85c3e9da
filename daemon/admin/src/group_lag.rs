//! The lag of consumer groups, for `/metrics`.
//!
//! A node reports the groups that it coordinates, so a sum over a cluster counts each once. It asks
//! the leaders for the ends of the partitions, with one call for each node, and only when scraped.
//!
//! Invariant         a lag is complete or absent: one that lacks a partition would be too low.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use daemon_kafka::group_service::coordinator;
use daemon_node::shard::Shard;
use daemon_runtime::metrics::{Collector, Family, Kind, Sample};
use kafka_coordinator::group::Coordinator;
use security::access::{Access, Resource};
use security::acl::Operation;

use super::page::partition_ends;
use crate::limits::{GROUP_LAG_COMMITS_MAX, GROUP_LAG_SERIES_MAX};

/// The committed offsets of one group in one topic.
struct Position {
    group: String,
    topic: String,
    /// Partition and offset.
    offsets: Vec<(i32, i64)>,
}

/// The positions that fit the limits. Shards add theirs in turn.
struct Positions {
    access: Access,
    kept: Vec<Position>,
    commits_count: usize,
    omitted: u64,
}

impl Positions {
    async fn add_all(&mut self, shard: &Rc<Shard>) {
        let (_, groups) = coordinator(shard).inspect(|core| core.list(&[], &[]));
        for listed in groups {
            shard.yield_if_due().await;
            coordinator(shard).inspect(|core| self.add_group(core, &listed.group_id));
        }
    }

    fn add_group(&mut self, coordinator: &Coordinator, group: &str) {
        let topics = coordinator.fetch_offsets(group, None, false);
        let is_visible = self.may_describe(Resource::group(group));
        for topic in topics.unwrap_or_default() {
            if !is_visible || !self.may_describe(Resource::topic(&topic.name)) {
                self.omitted += 1;
                continue;
            }
            let commits_count = self.commits_count + topic.partitions.len();
            if self.kept.len() == GROUP_LAG_SERIES_MAX || commits_count > GROUP_LAG_COMMITS_MAX {
                self.omitted += 1;
                continue;
            }
            let partitions = topic.partitions.into_iter();
            let offsets =
                partitions.filter_map(|(index, fetched)| Some((index, fetched.ok()??.offset)));
            self.commits_count = commits_count;
            self.kept.push(Position {
                group: group.to_owned(),
                topic: topic.name,
                offsets: offsets.collect(),
            });
        }
    }

    fn may_describe(&self, resource: Resource<'_>) -> bool {
        self.access.allows(Operation::Describe, resource)
    }
}

/// The lags that a user with these rights may see.
pub(super) async fn samples(shard: Rc<Shard>, access: Access) -> Vec<Sample> {
    let mut positions = Positions {
        access,
        kept: Vec::new(),
        commits_count: 0,
        omitted: 0,
    };
    for id in 0..shard.shard_count() {
        let added = shard.call_async(id, move |there| async move {
            positions.add_all(&there).await;
            positions
        });
        positions = added.await;
    }
    let mut names = BTreeSet::new();
    names.extend(positions.kept.iter().map(|one| one.topic.clone()));
    let names = Vec::from_iter(names);
    let ends = match names.is_empty() {
        true => BTreeMap::new(),
        false => partition_ends(shard, &names).await,
    };
    let mut collector = Collector::new(None);
    for position in &positions.kept {
        let number = names.binary_search(&position.topic).unwrap_or(usize::MAX);
        let lag = position
            .offsets
            .iter()
            .try_fold(0_u64, |sum, (index, offset)| {
                let lag = ends
                    .get(&(number, *index))?
                    .saturating_sub((*offset).max(0));
                Some(sum.saturating_add(u64::try_from(lag).unwrap_or(0)))
            });
        let labels = [("group", &*position.group), ("topic", &*position.topic)];
        match lag {
            Some(lag) => collector.number(&LAG, &labels, lag),
            None => positions.omitted += 1,
        }
    }
    collector.number(&OMITTED, &[], positions.omitted);
    collector.into_samples()
}

static LAG: Family = Family {
    name: "sluice_group_lag_records",
    help: "Records of a topic after a consumer group's committed offsets, from its coordinator.",
    kind: Kind::Gauge,
};
static OMITTED: Family = Family {
    name: "sluice_group_lags_omitted",
    help: "Lags that are not shown: there are too many, the user may not describe them, or a \
           partition's leader did not respond.",
    kind: Kind::Gauge,
};

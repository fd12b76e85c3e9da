//! The share of the partitions that one user may create.
//!
//! Each creation is an entry of the catalog, which is committed together with its partitions. A
//! partition without an entry counts for nobody. In a cluster the share applies to each node, or a
//! user could fill one of them and block every topic that needs all.
//!
//! Layout            docs/formats/security.md
//! Invariant         a new entry replaces one of a deleted topic, if there is any. So the entries
//!                   never outnumber the most partitions that the cluster has had.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_lite::catalog::{
    CREATORS_SPACE, Catalog, CatalogSnapshot, Command, PartitionAssignment, PartitionQuota,
    Planner, Topic, TopicId, is_internal,
};

use crate::access::{Access, Resource};
use crate::acl::Operation;
use crate::user::default_share;

/// The client that asks for new partitions. The default is one to which no quota applies.
#[derive(Clone, Debug, Default)]
pub struct Creator {
    user: Option<Arc<str>>,
    partitions_max: Option<u64>,
}

impl Creator {
    /// The quota applies to a login without `alter` on the cluster. `partitions_max` is
    /// `max.partitions.per.user`.
    #[must_use]
    pub fn new(access: &Access, user: Option<&Arc<str>>, partitions_max: Option<u64>) -> Self {
        let is_exempt = access.allows(Operation::Alter, Resource::CLUSTER);
        Self {
            user: user.filter(|_| !is_exempt).cloned(),
            partitions_max,
        }
    }

    /// Makes a new planner of this catalog enforce the quota.
    #[must_use]
    pub fn restrict<'a>(&self, planner: Planner<'a>, catalog: &Catalog) -> Planner<'a> {
        let Some(user) = &self.user else {
            return planner;
        };
        let view = catalog.view();
        let (mut created_count, mut own_replicas) = (0, BTreeMap::<i32, u64>::new());
        for (key, value) in view.entries(CREATORS_SPACE) {
            for partition in created_by(view, user, key, value).unwrap_or_default() {
                created_count += 1;
                for replica in &partition.replicas {
                    *own_replicas.entry(replica.node_id).or_default() += 1;
                }
            }
        }
        let mut replicas_max = BTreeMap::new();
        for node_id in view.nodes().keys().copied() {
            if let Some(state) = view.node_state(node_id) {
                let own = own_replicas.get(&node_id).copied().unwrap_or(0);
                let of_others = catalog.replicas_on_node(node_id).saturating_sub(own);
                let share = default_share(state.replicas_max.into(), of_others);
                replicas_max.insert(node_id, of_others + share);
            }
        }
        let of_others = (view.partitions_count() as u64).saturating_sub(created_count);
        let share = default_share(planner.total_partitions_max() as u64, of_others);
        planner.with_quota(PartitionQuota {
            user: user.to_string(),
            created_count,
            created_max: share.min(self.partitions_max.unwrap_or(u64::MAX)),
            replicas_max,
        })
    }

    /// Adds the entries that make the partitions of these commands count for the user.
    #[must_use]
    pub fn with_entries(
        &self,
        mut commands: Vec<Command>,
        catalog: &CatalogSnapshot,
    ) -> Vec<Command> {
        let Some(user) = &self.user else {
            return commands;
        };
        let set = |key: String, value| Command::SetEntry {
            space: CREATORS_SPACE.to_owned(),
            key,
            value,
        };
        let keys = catalog.entries(CREATORS_SPACE).map(|(key, _)| key);
        let mut obsolete = keys.filter(|key| decode_key(catalog, key).is_none());
        let mut entries = Vec::new();
        for (topic_id, first, count) in commands.iter().filter_map(new_partitions) {
            let key = format!("{:032x}/{first}", u128::from_be_bytes(topic_id));
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            let value = [&count.to_be_bytes()[..], user.as_bytes()].concat();
            entries.push(set(key, Some(value)));
            entries.extend(obsolete.next().map(|key| set(key.to_owned(), None)));
        }
        commands.append(&mut entries);
        commands
    }
}

/// The topic, the first partition and the number of the partitions that a command creates.
fn new_partitions(command: &Command) -> Option<(TopicId, u32, usize)> {
    if let Command::CreateTopic {
        name,
        topic_id,
        partitions,
        ..
    } = command
    {
        return (!is_internal(name)).then_some((*topic_id, 0, partitions.len()));
    }
    let Command::CreatePartitions {
        topic_id,
        first_partition,
        partitions,
    } = command
    else {
        return None;
    };
    Some((*topic_id, *first_partition, partitions.len()))
}

/// The topic and the first partition of an entry; `None` if the topic has been deleted.
fn decode_key<'a>(catalog: &'a CatalogSnapshot, key: &str) -> Option<(&'a Arc<Topic>, usize)> {
    let (topic_id, first) = key.split_once('/')?;
    let topic_id = u128::from_str_radix(topic_id, 16).ok()?.to_be_bytes();
    Some((catalog.topic_by_id(&topic_id)?, first.parse().ok()?))
}

/// The partitions of an entry, if they exist and this user has created them.
fn created_by<'a>(
    catalog: &'a CatalogSnapshot,
    user: &str,
    key: &str,
    value: &[u8],
) -> Option<&'a [PartitionAssignment]> {
    let (count, creator) = value.split_first_chunk()?;
    if creator != user.as_bytes() {
        return None;
    }
    let (topic, first) = decode_key(catalog, key)?;
    let count = u32::from_be_bytes(*count) as usize;
    topic.partitions.get(first..)?.get(..count)
}

#[cfg(test)]
mod tests;

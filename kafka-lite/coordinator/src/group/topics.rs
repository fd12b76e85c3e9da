//! Offsets belong to one topic, not to its name: they go when it is deleted, also if that happens
//! while no coordinator runs and the name is taken again.

use std::sync::Arc;

use kafka_lite::primitive::Uuid;

use super::effects::Change;
use super::records::{CommittedOffset, offset_record};
use super::state::{Group, GroupState};
use super::{Coordinator, Now, limits};

impl Coordinator {
    /// Forgets the offsets of a deleted topic in every group that is served here.
    pub fn handle_topic_deleted(&mut self, now: Now, topic: &str) {
        let with_topic = |group: &&Group| {
            group.offsets.partitions(topic).is_some() && self.check_partition(&group.id).is_ok()
        };
        let groups = self.groups.values().filter(with_topic);
        let group_ids: Vec<Arc<str>> = groups.map(|group| Arc::clone(&group.id)).collect();
        for group_id in group_ids {
            self.with_group(now, &group_id, |group, context| {
                let partitions = group.offsets.partitions(topic).into_iter().flatten();
                let keys = partitions.map(|(index, _)| (topic.to_owned(), *index));
                let keys = keys.collect();
                if group.state != GroupState::Dead {
                    group.forget(context, keys);
                }
            });
        }
    }

    /// Forgets the offsets whose topic is gone, in a partition that was just loaded. `topic_id`
    /// finds the topic that has a name now, and must know every change that an earlier coordinator
    /// knew.
    pub fn forget_missing_topics(
        &mut self,
        now: Now,
        partition: i32,
        topic_id: impl Fn(&str) -> Option<Uuid>,
    ) {
        for group_id in self.groups_of(partition) {
            self.with_group(now, &group_id, |group, context| {
                let missing = group.offsets_where(|topic, one| !one.belongs_to(topic_id(topic)));
                group.forget(context, missing.clone());
                // They are not served while the tombstones wait, as on a full disk.
                for (topic, index) in missing {
                    group.offsets.clear(&topic, index);
                }
            });
        }
    }

    /// Stores the offsets that have no topic id again, with that of the topic which has the name
    /// now, so that the next coordinator can tell. To be called after
    /// [`Coordinator::forget_missing_topics`] and before any request.
    pub fn store_topic_ids(
        &mut self,
        now: Now,
        partition: i32,
        topic_id: impl Fn(&str) -> Option<Uuid>,
    ) {
        for group_id in self.groups_of(partition) {
            self.with_group(now, &group_id, |group, context| {
                let keys = group.offsets_where(|_, one| one.topic_id.is_zero());
                for chunk in keys.chunks(limits::TOMBSTONES_PER_APPEND_MAX) {
                    let records = chunk.iter().filter_map(|(topic, index)| {
                        let mut committed = group.offsets.get(topic, *index)?.committed.clone()?;
                        committed.topic_id = topic_id(topic)?;
                        let record = offset_record(&group.id, topic, *index, &committed);
                        group.offsets.set(topic, *index, committed);
                        Some(record)
                    });
                    let records: Vec<_> = records.collect();
                    if !records.is_empty() {
                        group.append(context, Change::Empty, records);
                    }
                }
            });
        }
    }
}

impl Group {
    /// Topic and partition of the durable offsets that match. Those in an open transaction are left
    /// out: a new record for them would replace the transaction's.
    fn offsets_where(
        &self,
        matches: impl Fn(&str, &CommittedOffset) -> bool,
    ) -> Vec<(String, i32)> {
        let mut keys = Vec::new();
        for (topic, partitions) in self.offsets.topics() {
            for (index, entry) in partitions {
                let committed = entry.committed.as_ref().filter(|_| entry.is_stable());
                if committed.is_some_and(|one| matches(topic, one)) {
                    keys.push((topic.to_owned(), *index));
                }
            }
        }
        keys
    }
}

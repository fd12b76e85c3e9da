//! Whether a downlink has run in this data directory before, so that a topic or a partition that
//! is new to it has had no earlier gateway.

use std::rc::Rc;

use mirror::downlink::Downlink;
use mqtt::commands::restore::{Entry, SPACE, awaited_key, awaited_topic, partition_of};
use node::shard::Shard;

use super::{Commands, is_published, start_at};
use crate::downlink::Downlinks;

/// To be called before the downlink starts. A topic that it no longer fills does not count, because
/// a changed target gets the old commands again.
///
/// A restored gateway is not established until its next start, because its owner now repeats the
/// changes that followed the backup.
pub(super) fn is_established(shard: &Shard, mirror: &str, downlink: &Downlink) -> bool {
    let catalog = shard.catalog();
    let directory = shard.process().directory_id;
    let is_restored = &Downlinks::of(shard).is_restored;
    let mut has_caught_up = false;
    for (key, value) in catalog.entries(SPACE) {
        let stored = partition_of(key).and_then(|name| catalog.topic_by_id(&name.topic_id));
        let topic = stored
            .map(|topic| &*topic.name)
            .or_else(|| awaited_topic(key));
        let entry = Entry::decode(Some(value));
        if topic.is_none_or(|topic| downlink.centre_of(topic).is_none()) || entry.mirror != mirror {
            continue;
        }
        has_caught_up |= entry.lineage.is_established(shard.node_id(), directory);
        if !shard.is_clustered()
            && stored.is_some_and(|topic| is_published(shard, &topic.name))
            && entry.lineage.is_copy(shard.node_id(), directory)
        {
            is_restored.set(true);
        }
    }
    has_caught_up && !is_restored.get()
}

impl Commands {
    /// The centre lacks the sources of these local topics, so the downlink has caught up with them.
    pub(crate) fn note_awaited(&self, topics: Vec<String>) {
        if self.is_established || self.has_noted_awaited.get() {
            return;
        }
        let shard = Rc::clone(self.shard());
        let Some(topic) = topics.into_iter().find(|topic| is_published(&shard, topic)) else {
            return;
        };
        self.has_noted_awaited.set(true);
        let value = Entry::changed(None, |entry| {
            entry.lineage.handle_start(&start_at(&shard, 0, true));
            entry.mirror.clone_from(&self.uplink.config().name);
        });
        self.uplink.spawn(async move {
            let update = Box::new(move |_: Option<&[u8]>| Some(value.clone()));
            // Without the note, the owner decides about the first commands.
            node::entries::update(&shard, SPACE, awaited_key(&topic), update)
                .await
                .ok();
        });
    }
}

//! Whether a downlink has run in this data directory before, so that a topic or a partition that
//! is new to it has had no earlier gateway.

use std::rc::Rc;

use mirror::downlink::Downlink;
use mqtt::commands::restore::{Entry, SPACE, awaited_key, awaited_topic, partition_of};
use node::shard::Shard;

use super::{Commands, is_published, start_at};

/// To be called before the downlink starts. A topic that it no longer fills does not count, because
/// a changed target gets the old commands again.
pub(super) fn is_established(shard: &Shard, mirror: &str, downlink: &Downlink) -> bool {
    let catalog = shard.catalog();
    let mut entries = catalog.entries(SPACE);
    entries.any(|(key, value)| {
        let stored = partition_of(key).and_then(|name| catalog.topic_by_id(&name.topic_id));
        let topic = stored
            .map(|topic| &*topic.name)
            .or_else(|| awaited_topic(key));
        let entry = Entry::decode(Some(value));
        topic.is_some_and(|topic| downlink.centre_of(topic).is_some())
            && entry.mirror == mirror
            && entry
                .lineage
                .is_established(shard.node_id(), shard.process().directory_id)
    })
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

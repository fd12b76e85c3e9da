//! What the registry contributes to the health checks.

use daemon_config::mirror::MirrorConfig;
use daemon_node::shard::Shard;
use kafka_lite::catalog::SCHEMAS_TOPIC;

use crate::store::Store;

/// Each mirror that would forward ids which only this registry knows, with one such subject.
pub(crate) fn untranslated(shard: &Shard, store: &Store) -> Vec<(String, String)> {
    let settings = shard.settings();
    let mirrors = settings.mirrors.iter();
    let mirrors = mirrors.filter(|one| one.schemas.options().is_none());
    let found = mirrors.filter_map(|mirror| {
        let subject = first_forwarded(shard, mirror, store.issued_subjects())?;
        Some((mirror.name.clone(), subject))
    });
    found.collect()
}

fn first_forwarded(
    shard: &Shard,
    mirror: &MirrorConfig,
    mut subjects: Vec<String>,
) -> Option<String> {
    if subjects.is_empty() {
        return None;
    }
    let (catalog, mut forwards_any) = (shard.catalog(), false);
    let is_forwarded = |topic: &str| topic != SCHEMAS_TOPIC && mirror.priority_of(topic).is_some();
    for topic in catalog.topics() {
        forwards_any |= is_forwarded(&topic.name);
        // A subject that validates plain JSON puts no id into the records.
        let config = catalog.topic_config(topic, shard.node_id(), shard.static_configs());
        if let Some(plain) = config
            .validation
            .as_ref()
            .and_then(|one| one.json_subject.as_ref())
        {
            subjects.retain(|subject| subject != plain);
        }
    }
    subjects.into_iter().find(|subject| {
        let topic = subject.strip_suffix("-value");
        // Any topic may use a subject that is named after a record.
        (topic.or_else(|| subject.strip_suffix("-key"))).map_or(forwards_any, is_forwarded)
    })
}

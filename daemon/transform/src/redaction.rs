//! Applies [`transform::redaction`] to the transforms of a shard.

use std::rc::Rc;

use config::Config;
use node::ingest::TopicTransform;
use node::shard::Shard;
use transform::{Definition, Deployment, Place, redaction};

use super::deployments;
use super::running::Running;

/// The transform through which a mirror reads a topic.
pub(super) fn on_mirror<'a>(
    all: &'a [Rc<Running>],
    (mirror, topic): (&str, &str),
    is_retry: bool,
) -> Option<&'a Rc<Running>> {
    let definitions = Vec::from_iter(all.iter().map(|one| one.definition()));
    let found = redaction::on_mirror(&definitions, (mirror, topic), is_retry)?;
    all.iter().find(|one| one.name() == found.name)
}

pub(super) fn topic_transforms(shard: &Shard, settings: &Config) -> Vec<TopicTransform> {
    let all = deployments(&settings.transforms, &shard.catalog());
    let is_required = |one: &&Deployment| match one.definition.on {
        Place::Ingest => true,
        Place::Mirror => one.definition.may_redact(),
        Place::Topic => false,
    };
    let describe = |own: &Deployment| {
        let covering = all.values().filter(|other| {
            (own.definition.builtin.is_some() || own.module == other.module)
                && other.definition.covers(&own.definition)
        });
        TopicTransform {
            name: own.definition.name.clone(),
            topic: own.definition.input_topic.clone(),
            covered_topics: covering
                .map(|one| one.definition.input_topic.clone())
                .collect(),
        }
    };
    all.values().filter(is_required).map(describe).collect()
}

/// One warning for each derived topic that a transform's mirror forwards without it.
pub(super) fn warnings(shard: &Shard, definition: &Definition) -> Vec<String> {
    let settings = shard.settings();
    let mut mirrors = settings.mirrors.iter();
    let Some(mirror) = mirrors.find(|one| Some(&one.name) == definition.mirror.as_ref()) else {
        return Vec::new();
    };
    let all = deployments(&settings.transforms, &shard.catalog());
    let all = Vec::from_iter(all.values().map(|one| &one.definition));
    let exposed = redaction::exposed_topics(&all, definition).into_iter();
    let warning = |topic| {
        format!(
            "topic {topic} is derived from {} and bypasses it on mirror {}: give that topic a \
             redaction on the mirror, or leave it out of the mirror's topics",
            definition.input_topic, mirror.name
        )
    };
    exposed
        .filter(|one| mirror.priority_of(one).is_some())
        .map(warning)
        .collect()
}

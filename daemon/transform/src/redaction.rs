//! Applies [`transform::redaction`] to the transforms of a shard.

use std::rc::Rc;

use config::Config;
use node::ingest::TopicTransform;
use node::shard::Shard;
use transform::redaction::Lineage;
use transform::{Definition, Deployment, Place};

use super::running::Running;
use super::{copies, deployments};

/// The transform through which a mirror reads a topic, or why it holds the topic back.
pub(super) fn on_mirror<'a>(
    shard: &Shard,
    all: &'a [Rc<Running>],
    (mirror, topic): (&str, &str),
    is_retry: bool,
) -> Result<Option<&'a Rc<Running>>, String> {
    let catalog = shard.catalog();
    let lineage = Lineage::new(
        all.iter().map(|one| one.definition()),
        &copies::stored(&catalog),
    );
    match lineage.on_mirror((mirror, topic), is_retry) {
        Ok(found) => Ok(found.and_then(|found| all.iter().find(|one| one.name() == found.name))),
        Err(skipped) => Err(describe(skipped, (topic, true))),
    }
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

/// One warning for each derived topic that a mirror selects, and that does not pass the redaction
/// of its source. With a `name`, only for that redaction.
pub(super) fn warnings(shard: &Shard, settings: &Config, name: Option<&str>) -> Vec<String> {
    let (catalog, mut warnings) = (shard.catalog(), Vec::new());
    let all = deployments(&settings.transforms, &catalog);
    let definitions = || all.values().map(|one| &one.definition);
    let lineage = Lineage::new(definitions(), &copies::stored(&catalog));
    for own in definitions().filter(|one| name.is_none_or(|name| name == one.name)) {
        let mut mirrors = settings.mirrors.iter();
        if let Some(mirror) = mirrors.find(|one| Some(&one.name) == own.mirror.as_ref()) {
            let exposed = lineage.exposed_topics(own).into_iter();
            let selected = exposed.filter(|(topic, _)| mirror.priority_of(topic).is_some());
            warnings.extend(selected.map(|one| describe(own, one)));
        }
    }
    warnings
}

fn describe(redaction: &Definition, (topic, is_held): (&str, bool)) -> String {
    let (name, source) = (&redaction.name, &redaction.input_topic);
    let effect = if is_held {
        "is held back, because it would bypass"
    } else {
        "bypasses"
    };
    format!(
        "topic {topic} is derived from {source} and {effect} transform {name}: give it a transform \
         on the mirror that removes as much, or leave it out of the mirror's topics"
    )
}

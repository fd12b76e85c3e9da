//! Applies [`transform::redaction`] to the transforms of a shard.

use std::rc::Rc;

use daemon_config::Config;
use daemon_node::ingest::TopicTransform;
use daemon_node::shard::Shard;
use transform::redaction::Lineage;
use transform::{Builtin, Definition, Deployment, Place};

use super::chains::Chain;
use super::running::Running;
use super::{copies, deployments};

/// The chain through which a mirror reads a topic, or why it holds the topic back.
pub(super) fn on_mirror(
    shard: &Shard,
    all: &[Rc<Running>],
    (mirror, topic): (&str, &str),
    is_retry: bool,
) -> Result<Chain, String> {
    let catalog = shard.catalog();
    let lineage = Lineage::new(
        all.iter().map(|one| one.definition()),
        &copies::stored(&catalog),
    );
    let find = |member: &Definition| all.iter().find(|running| running.name() == member.name);
    let mut chain = lineage.first_on_mirror(mirror, topic);
    let own = lineage.on_mirror((mirror, topic), is_retry);
    chain.extend(own.map_err(|skipped| describe(skipped, topic))?);
    Ok(chain.into_iter().filter_map(find).cloned().collect())
}

pub(super) fn topic_transforms(shard: &Shard, settings: &Config) -> Vec<TopicTransform> {
    let all = deployments(&settings.transforms, &shard.catalog());
    let is_required = |one: &&Deployment| match one.definition.on {
        Place::Ingest => true,
        Place::Mirror => one.definition.may_redact() && !one.definition.reads_all_topics(),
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
            follows_messages: (own.definition.on, own.definition.builtin)
                == (Place::Mirror, Some(Builtin::Redact)),
            covered_topics: covering
                .map(|one| one.definition.input_topic.clone())
                .collect(),
        }
    };
    all.values().filter(is_required).map(describe).collect()
}

fn describe(redaction: &Definition, topic: &str) -> String {
    let (name, source) = (&redaction.name, &redaction.input_topic);
    format!(
        "topic {topic} is derived from {source} and is held back, because it would bypass \
         transform {name}: give it a transform on the mirror that removes as much, or leave it out \
         of the mirror's topics"
    )
}

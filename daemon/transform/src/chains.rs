//! The chains of a shard.
//!
//! The rules are in [`transform::chain`].

use std::collections::BTreeMap;
use std::rc::Rc;

use transform::progress::Registry;
use transform::{Definition, Place};

use super::running::Running;

/// Transforms in the order in which they run.
pub(super) type Chain = Rc<[Rc<Running>]>;

/// The chains on ingest by topic, from all transforms in their order.
pub(super) fn on_ingest(all: Vec<Rc<Running>>) -> BTreeMap<String, Chain> {
    let mut chains: BTreeMap<String, Chain> = BTreeMap::new();
    for running in all {
        if running.definition().on == Place::Ingest {
            let topic = running.definition().input_topic.clone();
            let chain = chains.entry(topic).or_default();
            *chain = chain.iter().cloned().chain([running]).collect();
        }
    }
    chains
}

/// A notice with the order of the chain of `member`, if it has other members.
pub(super) fn describe(registry: &Registry, member: &Definition) -> Option<String> {
    let chain = registry.chain(member).into_iter();
    let names = Vec::from_iter(chain.map(|member| member.definition.name));
    let topic = &member.input_topic;
    (names.len() > 1).then(|| format!("records of {topic} pass {}", names.join(", then ")))
}

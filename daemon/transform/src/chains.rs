//! The chains of a shard, and what keeps older releases from running only a part of one.
//!
//! The rules are in [`transform::chain`].

use std::collections::BTreeMap;
use std::rc::Rc;

use node::shard::Shard;
use runtime::task;
use transform::progress::Registry;
use transform::{Definition, Place};

use super::limits::BACKOFF;
use super::running::Running;
use super::{TransformService, manage, progress, registry};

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

/// Stores the guards of the chains that the settings make. Runs on shard 0.
///
/// A node removes guards only once for its own settings, because those of another node may differ.
pub(super) async fn keep_guards(shard: Rc<Shard>) {
    let (service, mut checked) = (shard.service::<TransformService>(), None);
    while !shard.config().is_witness {
        let seen = service.changed.seen();
        service.refresh(&shard);
        let declared = Some(shard.settings().transforms.clone());
        let may_remove = checked != declared;
        let changes = move |registry: &Registry| {
            let mut changes = registry.guard_changes();
            changes.retain(|(_, _, value)| value.is_some() || may_remove);
            changes
        };
        let is_due = !changes(&service.registry.borrow()).is_empty();
        let plan = move |registry: &Registry| Ok(changes(registry));
        if is_due && manage::change_registry(&shard, plan).await.is_err() {
            task::sleep(BACKOFF.1).await;
            continue;
        }
        checked = declared;
        service.changed.after(seen).await;
    }
}

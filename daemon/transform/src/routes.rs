//! The transforms as the site's routes see them, and the check of a deployment or a deletion.

use daemon_config::Config;
use daemon_node::shard::Shard;
use daemon_node::site::routes::check_transforms;
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::order::StableSort;
use routes::TransformList;
use transform::{Definition, Deployment, Place};

use super::{copies, deployments, module_hash};

/// The protocol version of the first release that runs a `redact` on all topics of a mirror.
const ALL_TOPICS_VERSION: u16 = 4;

pub(super) fn list(settings: &Config, catalog: &CatalogSnapshot) -> TransformList {
    let mut all = Vec::from_iter(deployments(&settings.transforms, catalog).into_values());
    all.stable_sort_by_key(Deployment::chain_order);
    let modules = Vec::from_iter(all.iter().filter_map(|deployment| {
        let hash = module_hash(&settings.transforms, deployment)?;
        Some((deployment.definition.name.clone(), hash))
    }));
    let all = all.into_iter();
    let copies = copies::stored(catalog).into_iter();
    TransformList {
        modules,
        definitions: all.map(|deployment| deployment.definition).collect(),
        copies: Vec::from_iter(copies.map(|(input, output)| (input.to_owned(), output.to_owned()))),
    }
}

/// Refuses a redaction that a member of the cluster would not run.
pub(super) fn check_members(shard: &Shard, deployed: &Definition) -> Result<(), String> {
    if deployed.reads_all_topics() && !shard.all_members_support(ALL_TOPICS_VERSION) {
        return Err("a node runs release 0.8, which needs an input topic; upgrade it".to_owned());
    }
    Ok(())
}

/// Judges the deployment of a transform, or without a definition its deletion; returns warnings.
pub(super) fn check(
    shard: &Shard,
    name: &str,
    deployed: Option<&Definition>,
) -> Result<Vec<String>, String> {
    let settings = shard.settings();
    let mut next = list(&settings, &shard.catalog());
    // Deleting a deployment that a declaration hides changes nothing.
    if (settings.transforms.iter()).any(|declared| declared.definition.name == name) {
        return Ok(Vec::new());
    }
    let is_redaction = |old: &Definition| old.on != Place::Topic && old.removes_members();
    let mut all = next.definitions.iter();
    if settings.is_witness && all.any(|old| old.name == name && is_redaction(old)) {
        return Err(format!(
            "transform {name} redacts, and a witness does not know the site's destinations; send \
             this to a data node"
        ));
    }
    // A replacement keeps its place in a chain.
    let is_in_place = |old: &Definition| {
        old.name == name && deployed.is_some_and(|new| new.shares_chain_with(old))
    };
    let index = next.definitions.iter().position(is_in_place);
    next.definitions.retain(|old| old.name != name);
    if let Some(deployed) = deployed {
        let index = index.unwrap_or(next.definitions.len());
        next.definitions.insert(index, deployed.clone());
    }
    check_transforms(shard, next).map(|review| review.warnings)
}

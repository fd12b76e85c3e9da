//! Deploying, pausing and deleting, on the home shard of any node.
//!
//! A deployment stores its module and its start offsets first, and its catalog entry last. One that
//! fails in between leaves records that nothing refers to, and the store deletes them. Where it
//! starts, and which entries change, is decided in [`transform::progress`].

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use daemon_config::transform::{check_mirror, start_once};
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use serde::Deserialize;
use storage_segments::disk::Clock;
use tracing::info;
use transform::limits::CHUNK_BYTES;
use transform::progress::{EntryChange, Registry};
use transform::state::StateKey;
use transform::{Definition, Deployment, Module, ModuleHash, Place, StartOffset};

use super::limits::{DEPLOY_STEP_TIMEOUT, STORED_STATE_VERSION};
pub use super::modules::HOME_SHARD;
use super::modules::compiler;
use super::running::{Backoff, release_idle_instances};
use super::{
    DEPLOYMENTS, PAUSED, chains, deployments, memory, progress, registry, routes, status, store,
    writer,
};
use daemon_config::Position;

/// The first line of a request to deploy.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeployRequest {
    /// The transform to deploy.
    pub definition: Definition,
    #[serde(default)]
    from_offset: Option<StartOffset>,
}

/// A deployment that has succeeded.
pub struct Deployed {
    /// Whether a transform of that name existed.
    pub is_replacement: bool,
    /// What the operator may not expect.
    pub notices: Vec<String>,
}

/// Why a request was not carried out.
#[derive(Debug)]
pub enum Refusal {
    /// The request or the module is not valid.
    Invalid(String),
    /// The transform or one of its topics does not exist.
    NotFound(String),
    /// It may succeed later.
    Unavailable(String),
}

/// Validates and stores the module, then creates or replaces the transform.
///
/// # Errors
/// The request or module is invalid, or it cannot be stored now.
pub async fn deploy(
    shard: &Rc<Shard>,
    request: DeployRequest,
    bytes: Bytes,
) -> Result<Deployed, Refusal> {
    let definition = request.definition;
    let bytes = module_to_store(&definition, bytes)?;
    let (name, catalog) = (definition.name.clone(), shard.catalog());
    let compiler = compiler(shard).map_err(Refusal::Unavailable)?;
    let all = deployments(&shard.settings().transforms, &catalog);
    let replaced = all.get(&name);
    replaced.map_or(Ok(()), refuse_declared)?;
    let others = all.values().filter(|other| other.definition.name != name);
    let settings = shard.settings();
    let sizes = others.map(|other| (&other.definition, memory::module_bytes(&settings, other)));
    let sizes = Vec::from_iter(sizes.chain([(&definition, bytes.len())]));
    definition
        .check()
        .and_then(|()| check_members(shard, &definition))
        .and_then(|()| definition.check_among(all.values().map(|one| &one.definition)))
        .and_then(|()| check_mirror(&shard.settings(), &definition))
        .and_then(|()| memory::check(shard, &settings, &sizes))
        .map_err(Refusal::Invalid)?;

    routes::check_members(shard, &definition).map_err(Refusal::Invalid)?;
    let warnings = routes::check(shard, &name, Some(&definition)).map_err(Refusal::Invalid)?;

    let hashed = bytes.clone();
    let hash = compiler.helper.run(move || ModuleHash::of(&hashed)).await;
    // Kept to the end, so that the shards find it compiled.
    let module = try_module(shard, &definition, hash, &bytes).await;
    let _module = module.map_err(Refusal::Invalid)?;

    let stored = store_module_and_topics(shard, &definition, hash, &bytes).await;
    let mut notices = stored.map_err(Refusal::Unavailable)?;
    let start = progress::prepare(shard, &definition, request.from_offset).await;
    let mut start = start.map_err(Refusal::Unavailable)?;
    notices.append(&mut start.notices);
    let checked = wait_for_replicas(shard, &definition).await;
    checked.map_err(|reason| Refusal::Unavailable(format!("{reason}; nothing was deployed")))?;
    let (committed, module) = (definition.clone(), (hash, bytes.len()));
    change_registry(shard, move |registry| {
        registry.deploy(&committed, module, &start)
    })
    .await?;
    info!(transform = name, module = %hash, "deployed a transform");
    if shard.catalog().entry(PAUSED, &name).is_some() {
        notices.push(format!(
            "it stays paused until `sluice transform resume {name}`"
        ));
    }
    let checked = wait_for_replicas(shard, &definition).await;
    checked.map_err(|reason| {
        Refusal::Unavailable(format!(
            "the transform is stored, but {reason}; deploy it again"
        ))
    })?;
    notices.extend(replaced.and_then(|old| moved(&old.definition, &definition)));
    let in_force = registry(&shard.settings().transforms, &shard.catalog());
    notices.extend(chains::describe(&in_force, &definition));
    notices.extend(duplicate_warning(&in_force, &name));
    notices.extend(wait_until_applied(shard, &name).await);
    notices.extend(warnings);
    notices.extend(shard.config().warning_of_new_card(&definition));
    Ok(Deployed {
        is_replacement: replaced.is_some(),
        notices,
    })
}

/// Refuses a transform whose checkpoints a member of the cluster could not store.
pub(super) fn check_members(shard: &Shard, definition: &Definition) -> Result<(), String> {
    let builtin = definition
        .builtin
        .filter(|builtin| builtin.has_stored_state());
    match builtin.filter(|_| !shard.all_members_support(STORED_STATE_VERSION)) {
        None => Ok(()),
        Some(builtin) => Err(format!(
            "the built-in {} needs the cluster's protocol version {STORED_STATE_VERSION}; upgrade \
             all nodes from release 0.8.0, and remove any `cluster.protocol.version`",
            builtin.name()
        )),
    }
}

/// A notice if a replacement runs elsewhere. Its author may have meant to add a second transform.
fn moved(old: &Definition, new: &Definition) -> Option<String> {
    let [from, to] = [old, new].map(|one| (one.on, &one.input_topic, &one.mirror));
    let place = match (&old.mirror, old.on) {
        (Some(mirror), _) => format!(" on mirror {mirror}"),
        (None, Place::Ingest) => " on ingest".to_owned(),
        (None, Place::Topic | Place::Mirror) => String::new(),
    };
    (from != to).then(|| {
        format!(
            "records of {} no longer pass through it{place}; to have both, deploy the earlier \
             transform under another name",
            old.input_topic
        )
    })
}

/// Checks site settings against the deployed transforms and the node's memory; returns warnings.
///
/// # Errors
/// A declared transform conflicts with a deployed one, or something does not fit.
pub fn check_settings(shard: &Shard, next: &daemon_config::Config) -> Result<Vec<String>, String> {
    let (current, catalog) = (shard.settings(), shard.catalog());
    let mut warnings = Vec::new();
    let proposed = registry(&next.transforms, &catalog);
    let all = proposed.all();
    let both = [&*current, next];
    for added in next
        .transforms
        .iter()
        .filter(|one| !current.transforms.contains(one))
    {
        let name = &added.definition.name;
        let checked = added
            .definition
            .check_among(all.values().map(|one| &one.definition))
            .and_then(|()| check_members(shard, &added.definition));
        checked.map_err(|reason| {
            next.site_text
                .locate(Position::transform(name).error(reason))
        })?;
        warnings.extend(duplicate_warning(&proposed, name));
        warnings.extend(added_warnings(&catalog, &added.definition));
    }
    for Deployment { definition, .. } in all.values() {
        let [before, after] = both.map(|one| check_mirror(one, definition));
        if let (Ok(()), Err(reason)) = (before, after) {
            let name = &definition.name;
            warnings.push(format!(
                "transform {name}: {reason}; deploy it again or delete it"
            ));
        }
    }
    let size = |deployment| memory::module_bytes(next, deployment);
    let sizes = Vec::from_iter(all.values().map(|it| (&it.definition, size(it))));
    match next.transforms == current.transforms {
        true => shard.check_pool(next, memory::needed_bytes(shard, &sizes))?,
        false => memory::check(shard, next, &sizes)?,
    }
    Ok(warnings)
}

/// A warning if another transform does the same job, as after a typing error in a name.
fn duplicate_warning(registry: &Registry, name: &str) -> Option<String> {
    let (other, output) = registry.duplicate_of(registry.all().get(name)?)?;
    Some(format!(
        "transform {name} does the same as transform {other}, so {output} gets duplicates; remove \
         one of them"
    ))
}

/// The warnings about a new or changed declaration.
fn added_warnings(
    catalog: &kafka_lite::catalog::CatalogSnapshot,
    added: &Definition,
) -> Vec<String> {
    let (name, input, mut warnings) = (&added.name, &added.input_topic, Vec::new());
    if catalog.entry(DEPLOYMENTS, name).is_some() {
        warnings.push(format!(
            "transform {name} takes the place of a deployed one"
        ));
    }
    if catalog.entry(PAUSED, name).is_some() {
        warnings.push(format!(
            "transform {name} is paused, and passes no record until `sluice transform resume \
             {name}`"
        ));
    }
    if catalog.topic(input).is_none() && !added.reads_all_topics() {
        warnings.push(format!(
            "transform {name}: topic {input} does not exist yet"
        ));
    }
    warnings
}

/// Checks that a majority of the replicas of each input partition is up, for the transforms on
/// ingest or on a mirror that `next` adds or changes. Every later leader then learns of them.
///
/// # Errors
/// A sentence that names the first partition without one.
pub fn check_reach(shard: &Shard, next: &daemon_config::Config) -> Result<(), String> {
    let (current, catalog) = (shard.settings(), shard.catalog());
    let added = next
        .transforms
        .iter()
        .filter(|one| !current.transforms.contains(one));
    for definition in added.map(|one| &one.definition) {
        let (name, input) = (&definition.name, &definition.input_topic);
        let Some(topic) = catalog
            .topic(input)
            .filter(|_| definition.on != Place::Topic)
        else {
            continue;
        };
        for (index, partition) in topic.partitions.iter().enumerate() {
            let replicas = partition.replicas.iter();
            let up = replicas.filter(|one| daemon_node::peers::is_up(shard, one.node_id));
            if 2 * up.count() <= partition.replicas.len() {
                return Err(format!(
                    "no majority of the replicas of partition {input}-{index} is up, so records \
                     could pass around transform {name} there"
                ));
            }
        }
    }
    Ok(())
}

/// The uploaded module, or the placeholder of a built-in.
fn module_to_store(definition: &Definition, uploaded: Bytes) -> Result<Bytes, Refusal> {
    let Some(builtin) = definition.builtin else {
        return Ok(uploaded);
    };
    if !uploaded.is_empty() {
        let reason = "a transform has either a module or a built-in, not both";
        return Err(Refusal::Invalid(reason.to_owned()));
    }
    Ok(builtin.placeholder_module().into())
}

/// Compiles a module and starts it once. A built-in has none.
async fn try_module(
    shard: &Rc<Shard>,
    definition: &Definition,
    hash: ModuleHash,
    bytes: &Bytes,
) -> Result<Option<Arc<Module>>, String> {
    if definition.builtin.is_some() {
        return Ok(None);
    }
    let compiler = compiler(shard)?;
    let module = compiler.load(shard, hash, async { Ok(bytes.clone()) });
    let module = module.await?;
    if compiler.pool.limit_bytes() - compiler.pool.used_bytes() < definition.memory_bytes {
        release_idle_instances(shard).await;
    }
    let trial = (module.clone(), definition.clone());
    let started = compiler.run_engine(move || start_once(&trial.0, &trial.1));
    started.await.map(|()| Some(module))
}

async fn wait_for_replicas(shard: &Rc<Shard>, definition: &Definition) -> Result<(), String> {
    let check = async || status::check_replicas(shard, definition).await;
    patiently(shard, check).await
}

/// Stores the module and creates the output topics; returns notices.
async fn store_module_and_topics(
    shard: &Rc<Shard>,
    definition: &Definition,
    module: ModuleHash,
    bytes: &Bytes,
) -> Result<Vec<String>, String> {
    let mut notices = Vec::new();
    let keys = StateKey::chunks(module, bytes.len());
    for (key, chunk) in keys.zip(bytes.chunks(CHUNK_BYTES)) {
        patiently(shard, async || {
            store::write(shard, key, bytes.slice_ref(chunk)).await
        })
        .await?;
    }
    for name in &definition.output_topics {
        if shard.catalog().topic(name).is_none() {
            writer::output_topic(shard, &definition.input_topic, name).await?;
            notices.push(format!("created topic {name}"));
        }
    }
    let name = &definition.input_topic;
    if shard.catalog().topic(name).is_none() && !definition.reads_all_topics() {
        notices.push(format!("topic {name} does not exist yet"));
    }
    Ok(notices)
}

/// Repeats a step while a leader may be being elected.
pub(super) async fn patiently<T>(
    shard: &Shard,
    mut step: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let (deadline, mut backoff) = (shard.clock().now() + DEPLOY_STEP_TIMEOUT, Backoff::new());
    loop {
        match step().await {
            Err(_) if shard.clock().now() < deadline => backoff.wait().await,
            result => return result,
        }
    }
}

/// Pauses or resumes a transform.
///
/// # Errors
/// The transform does not exist, or the catalog cannot be changed now.
pub async fn set_paused(shard: &Rc<Shard>, name: String, is_paused: bool) -> Result<(), Refusal> {
    find(shard, &name)?;
    let entry = (PAUSED, name.clone(), is_paused.then(Vec::new));
    change(shard, move |_| Ok(vec![entry.clone()])).await?;
    info!(
        transform = name,
        is_paused, "changed the state of a transform"
    );
    wait_until_applied(shard, &name).await;
    Ok(())
}

/// Deletes a transform; returns notices.
///
/// # Errors
/// The transform does not exist, a redacted field would leave, or the catalog cannot be changed.
pub async fn delete(shard: &Rc<Shard>, name: String) -> Result<Vec<String>, Refusal> {
    // One that the configuration hides, or that cannot be decoded, can be deleted too.
    if shard.catalog().entry(DEPLOYMENTS, &name).is_none() {
        refuse_declared(&find(shard, &name)?)?;
    }
    let warnings = routes::check(shard, &name, None).map_err(Refusal::Invalid)?;
    let deleted = name.clone();
    change_registry(shard, move |registry| Ok(registry.delete(&deleted))).await?;
    info!(transform = name, "deleted a transform");
    wait_until_applied(shard, &name).await;
    Ok(warnings)
}

/// The deployment of the transform `name`.
///
/// # Errors
/// The transform does not exist.
pub fn find(shard: &Shard, name: &str) -> Result<Deployment, Refusal> {
    let found = deployments(&shard.settings().transforms, &shard.catalog()).remove(name);
    let name = health::text::printable(name);
    found.ok_or_else(|| {
        let choices = daemon_config::hint::choices("transforms", names(shard));
        Refusal::NotFound(format!("there is no transform named {name}; {choices}"))
    })
}

/// The names of the deployed and the declared transforms.
pub fn names(shard: &Shard) -> Vec<String> {
    let all = deployments(&shard.settings().transforms, &shard.catalog());
    all.into_keys().collect()
}

fn refuse_declared(deployment: &Deployment) -> Result<(), Refusal> {
    let name = &deployment.definition.name;
    match deployment.is_declared {
        true => Err(Refusal::Invalid(format!(
            "transform {name} is declared in the configuration; change it there and reload, or with \
             `sluice site apply`"
        ))),
        false => Ok(()),
    }
}

/// Plans on the latest catalog and this node's settings, and commits the result.
pub(super) async fn change_registry(
    shard: &Rc<Shard>,
    plan: impl Fn(&Registry) -> Result<Vec<EntryChange>, String> + Send + 'static,
) -> Result<(), Refusal> {
    let declared = shard.settings().transforms.clone();
    change(shard, move |catalog| plan(&registry(&declared, catalog))).await
}

pub(super) async fn change(
    shard: &Rc<Shard>,
    plan: impl Fn(&kafka_lite::catalog::CatalogSnapshot) -> Result<Vec<EntryChange>, String>
    + Send
    + 'static,
) -> Result<(), Refusal> {
    let changed = controller::change(shard, move |catalog, context| {
        let layers = catalog
            .view()
            .layers(context.node_id, &context.static_configs);
        let mut planner = context.planner(catalog, layers);
        let commands = plan(catalog.view()).and_then(|entries| {
            let set = |(space, key, value): EntryChange| planner.set_entry(space, &key, value);
            let commands: Result<Vec<_>, _> = entries.into_iter().map(set).collect();
            commands.map_err(|fault| fault.to_string())
        });
        match commands {
            Ok(commands) => (commands, Ok(())),
            Err(reason) => (Vec::new(), Err(reason)),
        }
    });
    let changed = task::timeout(DEPLOY_STEP_TIMEOUT, changed).await;
    let failed = |cause: &str| {
        Refusal::Unavailable(format!(
            "the controller did not confirm the change ({cause}); check `sluice transform list`"
        ))
    };
    let changed = changed.map_err(|_elapsed| failed("timeout"))?;
    changed
        .map_err(|code| failed(code.name()))?
        .map_err(Refusal::Invalid)
}

/// Waits until every node that is up has this node's catalog, so that the next record that a client
/// sends meets the change. Returns a notice if one does not.
async fn wait_until_applied(shard: &Rc<Shard>, name: &str) -> Option<String> {
    let applied = patiently(shard, async || status::check_applied(shard, name).await);
    applied.await.err()
}

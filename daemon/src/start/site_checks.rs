//! Whether the running node can take other site settings. Nothing is changed here.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ::routes::Review;
use daemon_admin::Admin;
use daemon_config::check::check_memory;
use daemon_config::site::changes::changed_uplinks;
use daemon_config::site::hidden::{Known, TagKey};
use daemon_config::site::history::History;
use daemon_config::site::{confine, edits, mirror_keys, parse_stored};
use daemon_config::transform::check_modules;
use daemon_config::uplink::Uplink;
use daemon_config::warnings::warnings_of_change;
use daemon_config::{Config, load};
use daemon_mirror::selection;
use daemon_node::shard::{Process, Shard};
use daemon_node::site::routes;
use daemon_site::apply::PROBE_TIMEOUT;
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::order::StableSort;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

/// Runs a function that reads files or waits for the network.
pub(super) async fn blocking<T: Send + 'static>(
    function: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let finished = spawn_blocking(function).await;
    finished.map_err(|error| error.to_string())?
}

/// Reads a file that a user wants to apply. `own` are the settings of the node's files, and
/// `order` is as in [`Known`].
pub(super) fn read_file(
    name: &str,
    text: &str,
    current: &Config,
    own: &Config,
    catalog: &CatalogSnapshot,
    order: Option<u64>,
) -> Result<Config, String> {
    let mut proposed = load::parse_site(name, text.as_bytes())?;
    let texts = History::of(catalog)?.texts(catalog).into_iter();
    let earlier = texts.filter_map(|(revision, text)| parse_stored(text, revision).ok());
    let earlier = Vec::from_iter(earlier.map(|settings| settings.site_text));
    proposed.reveal_hidden(&Known {
        current: &current.site_text,
        order,
        others: &Vec::from_iter(earlier.iter().chain([&own.site_text])),
        key: TagKey::of(catalog).as_ref(),
    })?;
    let fleet_mirror = own.fleet.mirror.as_deref();
    if edits::use_current_login(&mut proposed.site_text, &own.site_text, fleet_mirror) {
        proposed = load::parse_site(name, proposed.site_text.to_stored().as_bytes())?;
    }
    let trusted = [&current.site_text, &own.site_text];
    confine::check(&proposed.site_text, &trusted, &current.site_files_dir)?;
    // Every node will read this form.
    load::parse_site(name, proposed.site_text.to_stored().as_bytes())?;
    Ok(proposed)
}

/// Settings that the node can take.
pub(super) struct Checked {
    /// The configuration that it would run with.
    pub(super) next: Arc<Config>,
    /// What the change does.
    pub(super) review: Review,
    /// The first of its warnings that is about a module which the site lacks.
    pub(super) missing_module: Option<String>,
}

/// With `needs_files`, the passwords and certificates of changed uplinks must be usable.
pub(super) async fn check(
    admin: &Admin,
    proposed: Arc<Config>,
    needs_files: bool,
) -> Result<Checked, String> {
    let process = Arc::clone(&admin.process);
    let checked = blocking(move || check_on_disk(&process, &proposed, needs_files));
    let (next, warnings) = checked.await?;
    let settings = Arc::clone(&next);
    let on_shard = admin.control.run(0, |shard: Rc<Shard>| async move {
        let of_transforms = daemon_transform::pinned::check_settings(&shard, &settings).await?;
        let check_routes = routes::settings_check(&shard, &settings);
        shard.yield_if_due().await;
        let bypasses = daemon_mqtt_storage::log::rules::bypasses(&shard, &settings);
        Ok::<_, String>((of_transforms, check_routes, bypasses))
    });
    let (of_transforms, check_routes, bypasses) =
        on_shard.await.map_err(|error| error.to_string())??;
    let mut review = blocking(check_routes).await?;
    let missing_module = of_transforms.missing_modules.first().cloned();
    review.warnings = [
        warnings,
        of_transforms.missing_modules,
        of_transforms.others,
        review.warnings,
        bypasses,
    ]
    .concat();
    review.warnings.extend(given_up_records(admin, &next).await);
    Ok(Checked {
        next,
        review,
        missing_module,
    })
}

/// A line for each topic whose waiting records on this node `local.topics` would give up.
async fn given_up_records(admin: &Admin, next: &Arc<Config>) -> Vec<String> {
    let mut totals: BTreeMap<(String, String), u64> = BTreeMap::new();
    for id in admin.control.shards() {
        let next = Arc::clone(next);
        let count = move |shard: &Rc<Shard>| selection::given_up(shard, &next.mirrors);
        for (mirror, topic, records) in admin.control.execute(id, count).await.unwrap_or_default() {
            *totals.entry((mirror, topic)).or_default() += records;
        }
    }
    let node = next.cluster.as_ref().map(|_| next.node_id);
    let place = node.map_or_else(String::new, |node| format!(" on node {node}"));
    let line = |((mirror, topic), records)| {
        format!("mirror {mirror} gives up {records} waiting records of topic {topic}{place}")
    };
    totals.into_iter().map(line).collect()
}

fn check_on_disk(
    process: &Process,
    proposed: &Config,
    needs_files: bool,
) -> Result<(Arc<Config>, Vec<String>), String> {
    let (current, next) = (process.settings(), process.resolve_site(proposed)?);
    let locate = |error| proposed.site_text.locate(error);
    next.check_site()?;
    let shards = u16::try_from(process.mailboxes.len()).unwrap_or(u16::MAX);
    check_memory(&next, process.memory_bytes, shards).map_err(|fault| {
        let (key, reason) = (fault.key, fault.reason);
        format!("the mirrors and bridges do not fit into `memory` with this `{key}`: {reason}")
    })?;
    if next.transforms != current.transforms {
        check_modules(&next, process.memory_bytes).map_err(locate)?;
    }
    if needs_files {
        let uplinks = changed_uplinks(&current, &next);
        uplinks.iter().try_for_each(Uplink::check).map_err(locate)?;
    }
    let mut lines = warnings_of_change(&current, &next);
    lines.extend(mirror_keys::warnings(&next));
    Ok((Arc::new(next), lines))
}

/// Checks that no node that is down could later pass records around a transform of `next`.
pub(super) async fn check_replicas(admin: &Admin, next: Arc<Config>) -> Result<(), String> {
    let check = move |shard: &Rc<Shard>| daemon_transform::manage::check_reach(shard, &next);
    let checked = admin.control.ask(0, check).await;
    checked.map_err(|error| error.to_string())?
}

/// Connects and logs in to each changed uplink; returns a line for each failure.
pub(super) async fn try_uplinks(
    admin: &Arc<Admin>,
    current: &Config,
    next: &Config,
) -> Vec<String> {
    let mut probes = JoinSet::new();
    for uplink in changed_uplinks(current, next) {
        let (owner, admin) = (uplink.files().owner, Arc::clone(admin));
        probes.spawn(async move {
            let reason = match timeout(PROBE_TIMEOUT, probe(&admin, uplink)).await {
                Ok(result) => result.err()?,
                Err(_elapsed) => format!("no response within {} s", PROBE_TIMEOUT.as_secs()),
            };
            Some(format!("{owner} cannot connect: {reason}"))
        });
    }
    let mut failures = Vec::from_iter(probes.join_all().await.into_iter().flatten());
    failures.stable_sort();
    failures
}

async fn probe(admin: &Admin, uplink: Uplink) -> Result<(), String> {
    if let Uplink::Bridge(bridge) = &uplink {
        return admin.bridges.probe(bridge).await;
    }
    blocking(move || daemon_outbound::probe(&uplink)).await
}

//! The [`Routes`] of a shard: the gates of the destinations, the check of changes, and the task
//! that stores the baseline.
//!
//! Each shard derives its routes from the stored baseline and its own settings. The gates therefore
//! work from the first moment of a start, also without a majority.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use daemon_config::Config;
use daemon_runtime::lock::lock;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use health::routes::{Cause, Problem};
use kafka_lite::catalog::{CatalogFault, CatalogSnapshot, Command, SITE_SPACE, Topic, is_internal};
use kafka_lite::error_code::ErrorCode;
use routes::{
    Baseline, Destination, Review, Routes, SPACE, Settings, Site, Subscription, TransformList,
    Uplink, Warning,
};
use storage_segments::log_key::LogKey;
use tracing::{debug, warn};

use super::exit::Hold;
use super::{Refusal, members};
use crate::controller::{self, CONTROLLER_SHARD};
use crate::shard::Shard;
use crate::shared_settings;

/// The shortest time between two updates of the baseline, so that many new topics cost few.
const UPDATE_INTERVAL: Duration = Duration::from_millis(20);

/// The pause while the baseline cannot be stored, or another node is to store it.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What each shard keeps.
#[derive(Default)]
pub(super) struct ShardRoutes {
    /// The last routes, with the settings that they are for.
    cached: RefCell<Option<(Arc<Config>, Arc<Routes>)>>,
    /// Why the stored baseline of those routes could not be read.
    pub(super) unreadable: RefCell<Option<String>>,
    /// The version of the stored baseline that was read last, and whether it has timed topics.
    has_timed_topics: Cell<(u64, bool)>,
    /// The catalog or the settings have changed.
    pub(super) changed: Notify,
}

fn settings_of(config: &Arc<Config>) -> Settings {
    let uplink = |destination, addresses, selection: &[String], unredacted: &[String]| Uplink {
        destination,
        addresses,
        selection: selection.to_vec(),
        local: Vec::new(),
        unredacted: unredacted.to_vec(),
    };
    let (mut uplinks, mut subscriptions) = (Vec::new(), Vec::new());
    for mirror in &config.mirrors {
        let destination = Destination::Mirror(mirror.name.clone());
        let addresses = Vec::from_iter(mirror.bootstrap.iter().map(ToString::to_string));
        uplinks.push(Uplink {
            local: mirror.local_topics.clone(),
            ..uplink(destination, addresses, &mirror.topics, &mirror.unredacted)
        });
    }
    for bridge in &config.mqtt_bridges {
        if bridge.forward.is_enabled() {
            let destination = Destination::Bridge(bridge.name.clone());
            let filters = &bridge.forward.selection.filters;
            let addresses = vec![bridge.address.to_string()];
            uplinks.push(uplink(destination, addresses, filters, &bridge.unredacted));
        }
        subscriptions.push(Subscription {
            bridge: bridge.name.clone(),
            filters: Vec::from_iter(bridge.filters.iter().map(|source| source.filter.clone())),
            strip: bridge.topic_strip.clone(),
            prefix: bridge.topic_prefix.clone(),
        });
    }
    if config.tier.is_configured() {
        for destination in [Destination::Bucket, Destination::RetainedBackup] {
            let names = Vec::from_iter(config.tier.bucket.clone());
            uplinks.push(uplink(destination, names, &[], &config.tier.unredacted));
        }
    }
    let shared = Arc::clone(config);
    Settings {
        rules: config.mqtt_rules.clone(),
        publish_rules: config.mqtt_publish_rules.clone(),
        subscriptions,
        uplinks,
        is_mirrored: Arc::new(move |name, topic| {
            let mut mirrors = shared.mirrors.iter();
            mirrors.any(|mirror| mirror.name == name && mirror.priority_of(topic).is_some())
        }),
    }
}

fn site_of(shard: &Shard, settings: &Arc<Config>, catalog: Arc<CatalogSnapshot>) -> Site {
    let transforms = (shard.transforms()).map(|all| all.transform_list(settings, &catalog));
    site_with(shard, settings, transforms.unwrap_or_default(), catalog)
}

fn site_with(
    shard: &Shard,
    settings: &Arc<Config>,
    transforms: TransformList,
    catalog: Arc<CatalogSnapshot>,
) -> Site {
    let cached = shard.site.routes.cached.borrow().clone();
    let recent = cached.as_ref().map(|(_, routes)| routes.baseline());
    Site::new(settings_of(settings), transforms, catalog)
        .with_records(|topic| has_had_records(shard, topic), recent)
        .on_new_gateway(shard.process().site.is_awaiting_orders())
}

/// Whether a topic has ever had a record. A partition that this node has not opened may have.
pub fn has_had_records(shard: &Shard, topic: &Topic) -> bool {
    let empty = lock(&shard.process().site.empty_partitions);
    let mut indexes = (0..).take(topic.partitions.len());
    indexes.any(|index| !empty.contains(&(topic.topic_id, index)))
}

/// The site as the owner sees it, in which a mirror does not get the topics that it leaves out.
fn shown_site(shard: &Shard, settings: &Arc<Config>) -> Site {
    let services = shard.services();
    let left_out = services.flat_map(|service| service.left_out_topics(shard, settings));
    site_of(shard, settings, shard.catalog()).with_left_out(left_out.collect())
}

fn shown_routes(shard: &Shard) -> Routes {
    current(shard).with_site(shown_site(shard, &shard.settings()))
}

/// Notes for all shards whether a partition is open and has never had a record.
pub(crate) fn note_partition(shard: &Shard, key: LogKey, is_empty: bool) {
    let mut empty = lock(&shard.process().site.empty_partitions);
    if is_empty {
        empty.insert((key.topic_id, key.partition));
    } else {
        empty.remove(&(key.topic_id, key.partition));
    }
}

/// Notes what the last run is taken to have sent, before this run creates any topic.
pub(super) fn load(shard: &Shard, catalog: &Arc<CatalogSnapshot>, settings: &Arc<Config>) {
    let state = &shard.process().site;
    state.assumed_routes.get_or_init(|| {
        let site = site_of(shard, settings, Arc::clone(catalog));
        Baseline::assumed(&site, state.may_predate_baselines)
    });
}

/// The routes under the shard's settings and catalog.
pub fn current(shard: &Shard) -> Arc<Routes> {
    let (settings, catalog) = (shard.settings(), shard.catalog());
    let cached = shard.site.routes.cached.borrow().clone();
    if let Some((known, routes)) = &cached
        && Arc::ptr_eq(known, &settings)
        && routes.catalog().version() == catalog.version()
    {
        return Arc::clone(routes);
    }
    let stored = Baseline::stored(&catalog);
    let unreadable = stored.as_ref().err().cloned();
    shard.site.routes.unreadable.replace(unreadable);
    let previous = stored
        .unwrap_or_default()
        .or_else(|| cached.map(|(_, routes)| routes.baseline().clone()))
        .or_else(|| shard.process().site.assumed_routes.get().cloned());
    let site = site_of(shard, &settings, catalog);
    let routes = Arc::new(Routes::new(&previous.unwrap_or_default(), site));
    (shard.site.routes.cached).replace(Some((settings, Arc::clone(&routes))));
    routes
}

/// Whether the timestamps of a topic may be those of devices, which say nothing about its age. A
/// site that has never had a rule with `time=` derives no routes for this.
pub fn has_device_times(shard: &Shard, topic: &str) -> bool {
    let catalog = shard.catalog();
    let version = catalog.entries_changed_at(SPACE);
    let known = &shard.site.routes.has_timed_topics;
    if known.get().0 != version {
        let stored = Baseline::stored(&catalog).ok().flatten();
        known.set((
            version,
            stored.is_some_and(|baseline| baseline.has_timed_topics()),
        ));
    }
    let (_, has_timed_topics) = known.get();
    (has_timed_topics || shard.settings().mqtt_rules.reads_times())
        && !is_internal(topic)
        && current(shard).baseline().has_device_times(topic)
}

/// Returns a function that judges a change of the site settings. It may compute for a long time,
/// so the caller runs it on another thread. Its error is the way by which the change would let a
/// redacted field leave.
pub fn settings_check(
    shard: &Shard,
    next: &Arc<Config>,
) -> impl FnOnce() -> Result<Review, String> + Send + use<> {
    let (routes, site) = (shown_routes(shard), shown_site(shard, next));
    let process = shard.process();
    let follows_restore =
        process.site.is_awaiting_orders() && process.site_source().applied.is_some();
    move || routes.check(site.expecting_topics(follows_restore))
}

/// Judges a change of the deployed transforms, after which there are `transforms`.
///
/// # Errors
/// The way by which it would let a redacted field leave.
pub fn check_transforms(shard: &Shard, transforms: TransformList) -> Result<Review, String> {
    let site = site_with(shard, &shard.settings(), transforms, shard.catalog());
    current(shard).check(site)
}

/// Judges a planned creation of a topic, or a change of its configs.
///
/// # Errors
/// POLICY_VIOLATION, with the way by which a redacted field would reach the bucket.
pub fn check_command(
    routes: &Routes,
    catalog: &CatalogSnapshot,
    command: Command,
) -> Result<Command, CatalogFault> {
    match routes.check_command(catalog, &command) {
        Ok(()) => Ok(command),
        Err(message) => Err(CatalogFault {
            error_code: ErrorCode::PolicyViolation,
            message,
        }),
    }
}

/// Whether the node runs without the destinations of its site, so that its routes say nothing.
pub(super) fn lacks_destinations(shard: &Shard) -> bool {
    let config = shard.config();
    config.is_witness
        || config.is_rehearsal
        || config.tier.is_read_only
        || shard.process().site_source().error.is_some()
}

/// The standing problems. Shard 0 reports them for its node.
pub(crate) fn problems(shard: &Shard) -> Vec<Problem> {
    if shard.id() != CONTROLLER_SHARD || lacks_destinations(shard) {
        return Vec::new();
    }
    let warnings = current(shard).warnings().into_iter();
    if let Some(reason) = shard.site.routes.unreadable.borrow().clone() {
        return vec![Problem {
            description: Hold::UnreadableRoutes(reason).to_string(),
            cause: Cause::Unreadable,
        }];
    }
    warnings.map(problem).collect()
}

fn problem(warning: Warning) -> Problem {
    let cause = match warning.cause {
        routes::Cause::Exposure { transform, remedy } => Cause::Exposure { transform, remedy },
        routes::Cause::EarlyRecords {
            transform,
            permission,
        } => Cause::EarlyRecords {
            transform,
            permission,
        },
        routes::Cause::Gap { topic } => Cause::Gap { topic },
    };
    Problem {
        description: warning.detail,
        cause,
    }
}

/// See [`Routes::moves`]. Shard 0 reports them for its node.
pub(crate) fn moves(shard: &Shard) -> Vec<(Problem, String, String)> {
    if shard.id() != CONTROLLER_SHARD || lacks_destinations(shard) {
        return Vec::new();
    }
    let moves = current(shard).moves().into_iter();
    Vec::from_iter(moves.map(|(warning, filter, topic)| (problem(warning), filter, topic)))
}

/// Starts the task that logs new warnings and keeps the stored baseline up to date.
pub(crate) fn start(shard: &Rc<Shard>) {
    if shard.id() != CONTROLLER_SHARD || shard.config().is_witness {
        return;
    }
    let shard = Rc::clone(shard);
    task::spawn(async move {
        let mut logged = Vec::new();
        while !shard.is_stopping() {
            let findings = Vec::from_iter(problems(&shard).iter().map(Problem::finding));
            for finding in findings.iter().filter(|finding| !logged.contains(*finding)) {
                warn!(advice = finding.advice.as_deref(), "{}", finding.detail);
            }
            logged = findings;
            let pause = (!update(&shard).await).then_some(RETRY_INTERVAL);
            task::sleep(UPDATE_INTERVAL).await;
            shard.site.routes.changed.wait_at_most(pause).await;
        }
    });
}

/// Stores the baseline if that is this node's task. Returns whether nothing remains to be stored.
async fn update(shard: &Rc<Shard>) -> bool {
    let routes = current(shard);
    let is_due = match Baseline::stored(routes.catalog()) {
        Ok(Some(stored)) => stored != *routes.baseline(),
        Ok(None) => routes.baseline().is_worth_storing(routes.catalog()),
        Err(_) => false,
    };
    if !is_due || lacks_destinations(shard) {
        return true;
    }
    // One node writes, because the nodes' buckets and keys can differ without being compared.
    let mut writers = members(shard, routes.catalog()).0;
    writers.retain(|node| !routes.catalog().is_witness(*node));
    if writers.iter().min() != Some(&shard.node_id()) {
        return false;
    }
    let stored = store(shard, &routes, routes.baseline().clone()).await;
    stored
        .inspect_err(|reason| debug!(reason, "the routes are not stored yet"))
        .is_ok()
}

/// Replaces the stored baseline from which `routes` were derived.
async fn store(shard: &Rc<Shard>, routes: &Routes, baseline: Baseline) -> Result<(), String> {
    let has_caught_up = shard
        .controller()
        .is_some_and(|controller| controller.has_caught_up());
    if !has_caught_up || super::pending_version(shard).is_some() {
        return Err("this node does not have the latest settings yet".to_owned());
    }
    // During a rolling reload, one node would take another's new redaction for a removed one.
    if !shared_settings::are_routes_shared(shard) {
        return Err("the nodes have different site settings".to_owned());
    }
    let versions = |catalog: &CatalogSnapshot| {
        [SPACE, SITE_SPACE].map(|space| catalog.entries_changed_at(space))
    };
    let known = versions(routes.catalog());
    let changed = controller::change(shard, move |catalog, context| {
        let view = catalog.view();
        if versions(view) != known {
            return (Vec::new(), Err("another change came first".to_owned()));
        }
        let layers = view.layers(context.node_id, &context.static_configs);
        let mut planner = context.planner(catalog, layers);
        let entries = baseline.entries(view).into_iter();
        let commands = entries.map(|(key, value)| planner.set_entry(SPACE, &key, value));
        match commands.collect::<Result<Vec<_>, _>>() {
            Ok(commands) => (commands, Ok(())),
            Err(fault) => (Vec::new(), Err(fault.message)),
        }
    });
    let changed = changed.await;
    changed.map_err(|code| {
        format!(
            "the controller did not confirm the change ({})",
            code.name()
        )
    })?
}

/// The routes for the owner, who must ask a node that has the site's destinations.
///
/// # Errors
/// This node has none.
pub fn for_owner(shard: &Shard) -> Result<Arc<Routes>, Refusal> {
    let reason = "this node runs no mirror or bridge; ask a data node of the running site";
    match lacks_destinations(shard) {
        true => Err(Refusal::Invalid(reason.to_owned())),
        false => Ok(Arc::new(shown_routes(shard))),
    }
}

/// On shard 0: ends the warnings about readings that a topic, or any topic, keeps from a
/// destination. Returns a sentence for each.
///
/// # Errors
/// The topic has no such warning, or the catalog cannot be changed now.
#[inline(never)]
pub fn accept(
    shard: &Rc<Shard>,
    topic: Option<String>,
) -> impl Future<Output = Result<Vec<String>, Refusal>> {
    task::boxed(async move {
        let mut attempts_left = 3;
        loop {
            let routes = for_owner(shard)?;
            let (baseline, accepted) = routes.accept(topic.as_deref());
            if let Some(topic) = topic.as_deref().filter(|_| accepted.is_empty()) {
                let topic = health::text::printable(topic);
                let reason = format!("no change has left readings behind in topic {topic}");
                return Err(Refusal::Invalid(reason));
            }
            if accepted.is_empty() {
                return Ok(accepted);
            }
            // The task that stores the baseline may come first, right after a change.
            match store(shard, &routes, baseline).await {
                Ok(()) => return Ok(accepted),
                Err(reason) if attempts_left == 0 => return Err(Refusal::Unavailable(reason)),
                Err(_) => attempts_left -= 1,
            }
            task::sleep(RETRY_INTERVAL).await;
        }
    })
}

//! `sluice site export`, `apply` and `rollback`, on shard 0 of any node.
//!
//! Every node that is up checks the settings. One change of the catalog then commits them, unless
//! other settings were committed in between.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use admin_api::site::{ChangeReport, Outcome};
use daemon_config::remote_cause::RemoteCause;
use daemon_config::site::history::{FILES_KEY, History, Step};
use daemon_node::shard::{Process, Shard};
use daemon_node::site::{Refusal, members};
use daemon_node::{controller, peers};
use daemon_runtime::task;
use fleet::copy::{self, PENDING_KEY};
use kafka_lite::catalog::{CatalogSnapshot, SITE_SPACE};
use kafka_lite::order::CollectByInsert;

use super::ledger::{Entry, Ticket, serial_in_force};
use super::requests::{Proposal, Request, Response, ask};

/// The time for a node to try its changed uplinks.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// The time for all of a node's checks.
const CHECK_TIMEOUT: Duration = Duration::from_secs(11);

/// The time after which a change no longer waits for nodes. The command waits for 15 s.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(13);

const CHANGED_LOCALLY: &str = "the settings were changed at the site since the last order; see \
    them with `sluice fleet get site`, and add --overwrite to replace them";

const COPY_UNREAD: &str = "nothing was stored: the file changes nothing, and this gateway has yet \
    to read the copy of its settings at the centre; records that wait for that copy stay held back";

/// What the user asks for.
#[derive(Clone, Debug)]
pub enum Action {
    /// Put a file in force.
    Apply {
        /// For messages.
        name: String,
        /// Its contents.
        text: String,
        /// Whether changed uplinks are not tried.
        is_forced: bool,
    },
    /// Return to the previous settings.
    Rollback,
    /// Return to the nodes' own files.
    UseFiles,
}

/// The responses of the data nodes among `nodes`. There is at least one.
async fn ask_data_nodes(
    shard: &Rc<Shard>,
    nodes: &[i32],
    request: &Request,
) -> Result<Vec<(i32, Response)>, Refusal> {
    let mut responses = Vec::new();
    for (node, result) in ask(shard, nodes, request, CHECK_TIMEOUT).await {
        let response = result.map_err(|error| {
            Refusal::Unavailable(format!("node {node}: {error}; nothing was changed"))
        })?;
        let response = response.map_err(|reason| {
            match RemoteCause::of(&reason) == RemoteCause::NodeUnavailable {
                true => Refusal::Unavailable(on_node(shard, node, &reason)),
                false => Refusal::Invalid(on_node(shard, node, &reason)),
            }
        })?;
        if !shard.catalog().is_witness(node) {
            responses.push((node, response));
        }
    }
    match responses.is_empty() {
        true => Err(Refusal::Unavailable("no data node is reachable".to_owned())),
        false => Ok(responses),
    }
}

fn on_node(shard: &Shard, node: i32, text: &str) -> String {
    match shard.is_clustered() {
        true => format!("node {node}: {text}"),
        false => text.to_owned(),
    }
}

/// The settings in force on this node, or for a witness on a data node, as TOML.
///
/// # Errors
/// No data node responds.
#[inline(never)]
pub fn export(shard: &Rc<Shard>) -> impl Future<Output = Result<String, Refusal>> {
    task::boxed(async move {
        let (mut nodes, _) = members(shard, &shard.catalog());
        nodes.truncate(1);
        let responses = ask_data_nodes(shard, &nodes, &Request::Export).await?;
        Ok(responses.into_iter().map(|(_, one)| one.text).collect())
    })
}

/// Checks that this single node can use a text that an earlier card had in force.
///
/// # Errors
/// As [`change`].
#[inline(never)]
pub fn check_stored(
    shard: Rc<Shard>,
    revision: u64,
    text: String,
) -> impl Future<Output = Result<(), Refusal>> {
    task::boxed(async move {
        let request = Request::Check(Proposal::Stored(revision, text), false);
        let responses = ask_data_nodes(&shard, &[shard.node_id()], &request).await?;
        check_modules_stored(&merge(&shard, responses, false).0)
    })
}

/// Returns when this node has put the committed settings in force, or has failed to.
#[inline(never)]
pub fn follow(shard: Rc<Shard>) -> impl Future<Output = ()> {
    task::boxed(async move {
        // Settings that the node cannot use stop its uplinks, and have a finding of their own.
        drop(ask(&shard, &[shard.node_id()], &Request::Follow, CHANGE_TIMEOUT).await);
    })
}

fn check_modules_stored(outcome: &Outcome) -> Result<(), Refusal> {
    let mut warnings = outcome.warnings.iter();
    let missing = warnings.find(|line| RemoteCause::of(line) == RemoteCause::ModuleMissing);
    missing.map_or(Ok(()), |line| Err(Refusal::ModuleMissing(line.clone())))
}

/// Checks a change on all nodes and, unless it is a dry run, commits it and waits for them. The
/// same commit accepts the `order` that asks for the change, if there is one.
///
/// # Errors
/// A node refuses the settings, or the catalog cannot be changed now.
#[inline(never)]
pub fn change(
    shard: &Rc<Shard>,
    action: Action,
    is_dry: bool,
    order: Option<Ticket>,
) -> impl Future<Output = Result<Outcome, Refusal>> {
    task::boxed(async move {
        let began = Instant::now();
        controller::catch_up(shard).await.map_err(|_| {
            let reason = "this node cannot reach a majority of the cluster; nothing was changed";
            Refusal::Unavailable(reason.to_owned())
        })?;
        let catalog = shard.catalog();
        let (nodes, nodes_away) = members(shard, &catalog);
        let history = History::of(&catalog).map_err(Refusal::Invalid)?;
        if order.as_ref().is_some_and(|order| !order.overwrite)
            && serial_in_force(shard).is_some_and(|(_, is_changed)| is_changed)
        {
            return Err(Refusal::Invalid(CHANGED_LOCALLY.to_owned()));
        }
        let request = request_for(&action, &history, &catalog).map_err(Refusal::Invalid)?;
        let responses = ask_data_nodes(shard, &nodes, &request).await?;
        let files: BTreeSet<_> = responses
            .iter()
            .map(|(_, one)| one.own_checksum)
            .collect_by_insert();
        let files = Vec::from_iter(files.into_iter().flatten());
        let (mut outcome, text) = merge(shard, responses, order.is_some());
        if !is_dry {
            check_modules_stored(&outcome)?;
        }
        if order.as_ref().is_some_and(|order| order.is_restore) {
            outcome.warnings.append(&mut outcome.failed_uplinks);
        }
        (outcome.revision, outcome.nodes_away) = (history.applied(), nodes_away);
        let in_force = history.text(&catalog).ok().flatten().map(|(_, text)| text);
        let is_same = outcome.changes.is_empty() && in_force == Some(&text);
        let step = match action {
            // Stored, the gateway's own files would take the place of the site's settings.
            Action::Apply { .. }
                if order.is_none()
                    && outcome.changes.is_empty()
                    && in_force.is_none()
                    && is_copy_unread(shard.process(), &catalog) =>
            {
                outcome.warnings.push(COPY_UNREAD.to_owned());
                None
            }
            Action::Apply { .. } if is_same => {
                let is_noted = catalog.entry(SITE_SPACE, FILES_KEY) == Some(&files);
                (!is_noted || order.is_some() || is_restoring(&catalog)).then_some(Step::Keep)
            }
            Action::Apply { .. } => Some(Step::Apply(text)),
            Action::Rollback => Some(Step::Undo),
            Action::UseFiles => history.applied().map(|_| Step::UseFiles),
        };
        let Some(step) = step.filter(|_| !is_dry && outcome.failed_uplinks.is_empty()) else {
            return Ok(outcome);
        };
        outcome.revision = history.after(&step).map_err(Refusal::Invalid)?.applied();
        commit(shard, history, step, files, order).await?;
        outcome.committed = true;
        let left = CHANGE_TIMEOUT.saturating_sub(began.elapsed());
        for (node, result) in ask(shard, &nodes, &Request::Follow, left).await {
            match result.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(_) => outcome.nodes_in_force.push(node),
                Err(_) if !peers::is_up(shard, node) => outcome.nodes_away.push(node),
                Err(reason) => outcome.unconfirmed.push(format!("node {node}: {reason}")),
            }
        }
        outcome.nodes_in_force.sort_unstable();
        Ok(outcome)
    })
}

fn is_restoring(catalog: &CatalogSnapshot) -> bool {
    catalog.entry(copy::SPACE, PENDING_KEY).is_some()
}

fn is_copy_unread(process: &Process, catalog: &CatalogSnapshot) -> bool {
    process.config.keeps_copy()
        && !process.site.has_asked_for_copy.load(Ordering::Relaxed)
        && !is_restoring(catalog)
}

/// Whether an apply releases the records that wait for the gateway's copy at the centre.
pub fn ends_hold(process: &Process, catalog: &CatalogSnapshot, has_changes: bool) -> bool {
    let ends_wait = has_changes && !process.config.takes_orders();
    process.site.is_awaiting_orders()
        && (is_restoring(catalog) || ends_wait && is_copy_unread(process, catalog))
}

/// A rollback tries no uplink: it must also work while the link is down.
fn request_for(
    action: &Action,
    history: &History,
    catalog: &CatalogSnapshot,
) -> Result<Request, String> {
    let earlier = match action.clone() {
        Action::Apply {
            name,
            text,
            is_forced,
        } => {
            return Ok(Request::Check(Proposal::File { name, text }, !is_forced));
        }
        Action::Rollback => history.after(&Step::Undo)?.text(catalog)?,
        Action::UseFiles => None,
    };
    let stored = earlier.map(|(revision, text)| Proposal::Stored(revision, text.to_owned()));
    Ok(Request::Check(stored.unwrap_or(Proposal::OwnFiles), false))
}

/// What any node has found, and the text of the first. For an order, only this node's uplinks must
/// work, because a site may have one modem and nobody to force the change.
fn merge(shard: &Shard, responses: Vec<(i32, Response)>, is_order: bool) -> (Outcome, String) {
    let (mut outcome, mut changes, mut text) = (Outcome::default(), Vec::new(), None);
    for (node, mut response) in responses {
        if text.is_some() && response.changes != changes {
            let warning = format!("node {node} has other settings now, so its changes differ");
            outcome.warnings.push(warning);
        }
        response.changes.retain(|change| !changes.contains(change));
        changes.append(&mut response.changes);
        response.warnings.retain(|line| {
            // A new card gets ordered settings from the centre.
            let is_needless = is_order && RemoteCause::of(line) == RemoteCause::NoSettingsCopy;
            !is_needless && !outcome.warnings.contains(line)
        });
        outcome.warnings.append(&mut response.warnings);
        outcome.routes.append(&mut response.routes);
        let failed = (response.failed_uplinks.iter()).map(|line| on_node(shard, node, line));
        match is_order && node != shard.node_id() {
            true => outcome.warnings.extend(failed),
            false => outcome.failed_uplinks.extend(failed),
        }
        text.get_or_insert(response.text);
    }
    let report = |change| ChangeReport {
        change,
        waiting_records: None,
    };
    outcome.changes = changes.into_iter().map(report).collect();
    (outcome, text.unwrap_or_default())
}

async fn commit(
    shard: &Rc<Shard>,
    checked: History,
    step: Step,
    files: Vec<u8>,
    order: Option<Ticket>,
) -> Result<(), Refusal> {
    let revision = checked.after(&step).map_err(Refusal::Invalid)?.applied();
    let mut entries = checked.entries(&step).map_err(Refusal::Invalid)?;
    entries.push((FILES_KEY.to_owned(), Some(files)));
    let is_restore = order.as_ref().is_some_and(|order| order.is_restore);
    // The operator's new word takes the place of whatever a new card still lacks of its copy.
    let ends_restore = matches!(step, Step::Apply(_) | Step::Keep) && !is_restore;
    let plan = move |catalog: &CatalogSnapshot| {
        if History::of(catalog).as_ref() != Ok(&checked) {
            let reason =
                "the settings were changed meanwhile; check them with `sluice site export`";
            return Err(Refusal::Unavailable(reason.to_owned()));
        }
        let accepted = order.as_ref().map(|order| order.entry(catalog, revision));
        let settings = entries.iter().cloned();
        let settings = settings.map(|(key, value)| Ok((SITE_SPACE, key, value)));
        let pending = catalog
            .entry(copy::SPACE, PENDING_KEY)
            .filter(|_| ends_restore);
        let ended = pending.map(|_| Ok((copy::SPACE, PENDING_KEY.to_owned(), None)));
        let refusal = super::refusal::after_change(catalog, order.is_some());
        settings
            .chain(refusal.filter(|_| !is_restore).map(Ok))
            .chain(accepted)
            .chain(ended)
            .collect::<Result<Vec<Entry>, Refusal>>()
    };
    commit_entries(shard, plan).await
}

/// Commits in one batch the entries that `plan` derives from the controller's catalog.
///
/// # Errors
/// Those of `plan`, or the catalog cannot be changed now.
pub async fn commit_entries(
    shard: &Rc<Shard>,
    plan: impl Fn(&CatalogSnapshot) -> Result<Vec<Entry>, Refusal> + Send + 'static,
) -> Result<(), Refusal> {
    let changed = controller::change(shard, move |catalog, context| {
        let view = catalog.view();
        let entries = match plan(view) {
            Ok(entries) => entries.into_iter(),
            Err(refusal) => return (Vec::new(), Err(refusal)),
        };
        let layers = view.layers(context.node_id, &context.static_configs);
        let mut planner = context.planner(catalog, layers);
        let commands = entries.map(|(space, key, value)| planner.set_entry(space, &key, value));
        match commands.collect::<Result<Vec<_>, _>>() {
            Ok(commands) => (commands, Ok(())),
            Err(fault) => (Vec::new(), Err(Refusal::Invalid(fault.to_string()))),
        }
    });
    changed.await.map_err(|code| {
        Refusal::Unavailable(format!(
            "the controller did not confirm the change ({}); `sluice site export` shows what is \
             in force",
            code.name()
        ))
    })?
}

//! Changes the site settings of the running node, after a reload or a change of the catalog.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use daemon_admin::{Admin, process_info};
use daemon_config::remote_cause::REPLICAS_DOWN;
use daemon_config::site::hidden::TagKey;
use daemon_config::site::history::History;
use daemon_config::site::{changes, mirror_keys};
use daemon_config::{Config, ineffective};
use daemon_node::shard::control::NoAnswer;
use daemon_node::shard::{Process, Shard};
use daemon_node::site::{self, Source};
use daemon_runtime::lock::lock;
use daemon_site::base::{store_base, store_tag_key};
use daemon_site::ledger::unchanged_order;
use daemon_site::requests::{self, Proposal, Request, Response};
use health::settings::SettingsProblem;
use kafka_lite::catalog::{CatalogSnapshot, SITE_SPACE};
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tracing::{error, info, warn};

use super::file_watch::FileWatch;
use super::reload::{ConfigFiles, ReloadError};
use super::rollback_guard::RollbackGuard;
use super::site_checks::{self, Checked, blocking};

/// Requests that are handled at once. Each may hold connections to uplinks.
const REQUESTS_MAX: usize = 4;

/// Pause between attempts to store the base of later edits while the controller has no quorum.
const BASE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct SiteSettings {
    pub(super) admin: Arc<Admin>,
    pub(super) files: ConfigFiles,
    /// Held during a change.
    state: Mutex<State>,
}

struct State {
    /// The node's own settings, as they were last accepted.
    own: Arc<Config>,
    watch: FileWatch,
    rollback_guard: RollbackGuard,
}

impl SiteSettings {
    pub(super) fn new(admin: Arc<Admin>, files: ConfigFiles, watch: FileWatch) -> Arc<Self> {
        let source = admin.process.site_source();
        if let Some(revision) = source.applied {
            process_info::replace_site_settings(&admin.process.settings(), &source);
            info!(
                revision,
                "applied site settings take the place of those in the files"
            );
            warn_of_ineffective(&admin.process.settings());
        }
        let own = Arc::new(files.at_start.clone());
        note_overridden(&admin.process).unwrap_or_else(|line| warn!("{line}"));
        let state = Mutex::new(State {
            own,
            watch,
            rollback_guard: RollbackGuard::new(&admin.process),
        });
        Arc::new(Self {
            admin,
            files,
            state,
        })
    }

    /// Follows the catalog and serves requests, until the result is dropped.
    pub(super) fn start(self: &Arc<Self>) -> JoinSet<()> {
        let (mut tasks, site) = (JoinSet::new(), Arc::clone(self));
        tasks.spawn(async move {
            loop {
                if let Err(reason) = site.follow().await {
                    error!(reason, "failed to take the applied settings");
                }
                let changed = site.admin.process.site.catalog_changed.notified();
                let is_guarded = site.guard_against_rollback().await;
                if site.store_base().await && is_guarded {
                    changed.await;
                } else {
                    let _elapsed = tokio::time::timeout(BASE_RETRY_INTERVAL, changed).await;
                }
            }
        });
        if let Some(mut queue) = requests::queue() {
            let (mut running, site) = (JoinSet::new(), Arc::clone(self));
            tasks.spawn(async move {
                while let Some((request, response)) = queue.recv().await {
                    if running.len() >= REQUESTS_MAX {
                        running.join_next().await;
                    }
                    let site = Arc::clone(&site);
                    // The asker may have given up.
                    running.spawn(async move { drop(response.send(site.respond(request).await)) });
                }
            });
        }
        tasks
    }

    /// The node's own settings, as they were last accepted.
    pub(super) async fn own(&self) -> Arc<Config> {
        Arc::clone(&self.state.lock().await.own)
    }

    /// Starts the bridges of the settings in force, between two changes.
    pub(super) async fn start_bridges(&self) {
        let _state = self.state.lock().await;
        let settings = self.admin.process.settings();
        self.admin.bridges.start_missing(&settings).await;
    }

    /// Lets the bridges start again from their stored cursors, between two changes.
    pub(super) async fn restart_bridges(&self) {
        let _state = self.state.lock().await;
        let settings = self.admin.process.settings();
        let mut without = Box::new(Config::clone(&settings));
        without.remove_uplinks();
        self.admin.bridges.stop_changed(&without).await;
        self.admin.bridges.start_missing(&settings).await;
    }

    /// Puts the settings of the files in force, or their edits if applied settings are.
    pub(super) async fn reload(&self, loaded: Arc<Config>) -> Result<(), String> {
        let (mut state, process) = (self.state.lock().await, &self.admin.process);
        let catalog = self.catalog().await?;
        self.follow_catalog(&mut state, Arc::clone(&catalog))
            .await?;
        let mut source = process.site_source();
        if source.error.is_some() {
            state.own = loaded;
            return Ok(());
        }
        let (shared, files) = (Arc::clone(process), Arc::clone(&loaded));
        let edited = blocking(move || {
            let (written, ignored) = match History::of(&catalog)?.text(&catalog)? {
                Some(stored) => shared.with_edits(&catalog, stored, &files)?,
                None => (Config::clone(&files), Vec::new()),
            };
            Ok((shared.with_mirror_keys(written, &catalog, &files), ignored))
        });
        let checked = async {
            let (proposed, ignored) = edited.await?;
            source.ignored_edits = ignored;
            let checked = site_checks::check(&self.admin, Arc::new(proposed), true).await?;
            let is_changed = checked.next.transforms != process.settings().transforms;
            match checked.missing_module.filter(|_| is_changed) {
                Some(line) => Err(line),
                None => Ok((checked.next, checked.review)),
            }
        };
        let checked = checked.await;
        *lock(&process.site.reload_problem) =
            checked.is_err().then_some(SettingsProblem::ReloadRefused);
        let (next, review) = checked?;
        state.own = loaded;
        if next != process.settings() {
            review.warnings.iter().for_each(|line| warn!("{line}"));
        }
        self.put_in_force(&mut state, next, source).await?;
        // The files may have got their first hidden value.
        process.site.catalog_changed.notify_one();
        note_overridden(process)
    }

    async fn catalog(&self) -> Result<Arc<CatalogSnapshot>, String> {
        let catalog = (self.admin.control).run(0, |shard| async move { shard.catalog() });
        catalog.await.map_err(|error| error.to_string())
    }

    /// Takes the lock, and puts the settings of the catalog in force.
    async fn follow(&self) -> Result<MutexGuard<'_, State>, String> {
        let mut state = self.state.lock().await;
        let catalog = self.catalog().await?;
        self.follow_catalog(&mut state, catalog).await?;
        Ok(state)
    }

    async fn follow_catalog(
        &self,
        state: &mut State,
        catalog: Arc<CatalogSnapshot>,
    ) -> Result<(), String> {
        let (process, known) = (&self.admin.process, self.admin.process.site_source());
        if catalog.entries_changed_at(SITE_SPACE) > known.catalog_version {
            // A return to the files gives what a restart would.
            state.own = self
                .own_settings(state)
                .unwrap_or_else(|_| Arc::clone(&state.own));
        } else if !known.has_other_inputs(&catalog) {
            return Ok(());
        }
        let (shared, own) = (Arc::clone(process), Arc::clone(&state.own));
        let (next, source) = blocking(move || Ok(shared.settings_of(&catalog, &own))).await?;
        if next != process.settings() {
            warn_of_ineffective(&next);
        }
        self.put_in_force(state, next, source).await?;
        note_overridden(process).unwrap_or_else(|line| warn!("{line}"));
        Ok(())
    }

    /// Stops nothing if neither the settings nor their version are new.
    async fn put_in_force(
        &self,
        state: &mut State,
        next: Arc<Config>,
        source: Source,
    ) -> Result<(), String> {
        let process = &self.admin.process;
        let is_applied = source.catalog_version > process.site_source().catalog_version;
        if is_applied || next != process.settings() {
            let changed = self.change(state, next, source).await;
            return changed.map_err(|error| error.to_string());
        }
        if source.applied.is_some() {
            process_info::replace_site_settings(&next, &source);
        }
        process.set_settings(process.settings(), source);
        Ok(())
    }

    /// See [`daemon_site::base`].
    async fn store_base(&self) -> bool {
        let own = Arc::clone(&self.state.lock().await.own);
        let store = move |shard: Rc<Shard>| async move {
            store_base(Rc::clone(&shard), Arc::clone(&own)).await && store_tag_key(shard, own).await
        };
        self.admin.control.run(0, store).await.unwrap_or(false)
    }

    /// See [`RollbackGuard::update`].
    async fn guard_against_rollback(&self) -> bool {
        let mut state = self.state.lock().await;
        let Ok(catalog) = self.catalog().await else {
            return false;
        };
        let process = &self.admin.process;
        state.rollback_guard.update(process, catalog).await
    }

    /// What the node's files say now.
    fn own_settings(&self, state: &State) -> Result<Arc<Config>, ReloadError> {
        let loaded = self.files.load()?;
        Ok(loaded.map_or_else(|| Arc::clone(&state.own), |(config, _)| Arc::new(config)))
    }

    /// Stops what changes on all threads before any of them starts with the new settings.
    async fn change(
        &self,
        state: &mut State,
        next: Arc<Config>,
        source: Source,
    ) -> Result<(), NoAnswer> {
        let Admin {
            process, control, ..
        } = &*self.admin;
        let changes = changes::between(&process.settings(), &next);
        let settings = Arc::clone(&next);
        let store_starts = move |shard| daemon_node::readers::start::store(shard, &settings);
        control.run(0, store_starts).await?;
        self.admin.bridges.stop_changed(&next).await;
        let (settings, version) = (Arc::clone(&next), source.catalog_version);
        control
            .run_on_all(move |shard| site::prepare(shard, settings))
            .await?;
        self.wait_for_turn(&next, &source).await?;
        // Shard 0 is first, since the others get their modules from it.
        for id in control.shards() {
            let next = Arc::clone(&next);
            let switch = move |shard| async move { site::switch(&shard, next, version) };
            control.run(id, switch).await?;
        }
        process_info::replace_site_settings(&next, &source);
        let revision = source.applied;
        process.set_settings(Arc::clone(&next), source);
        self.admin.bridges.start_missing(&next).await;
        state.watch.follow(&self.admin).await;
        for change in changes {
            let (keys, effect) = (change.lines.join("; "), change.effects.join(" "));
            warn!(revision, keys, effect, "site settings: {change}");
        }
        Ok(())
    }

    /// See [`daemon_site::order`].
    async fn wait_for_turn(&self, next: &Config, source: &Source) -> Result<(), NoAnswer> {
        let (process, version) = (&self.admin.process, source.catalog_version);
        let is_applied = version > process.site_source().catalog_version;
        let is_ordered = next.cluster.is_some() && changes::needs_order(&process.settings(), next);
        if is_ordered && !is_applied {
            warn!(
                "MQTT rules and transforms on ingest change together; until all nodes have \
                 reloaded, a message can miss its transform"
            );
        }
        let turn = self.admin.control.run(0, move |shard| async move {
            daemon_site::order::set_prepared(&shard, version);
            if is_ordered && is_applied {
                let is_home = daemon_mqtt_storage::base::role::is_here(&shard);
                daemon_site::order::wait_for_others(&shard, version, is_home).await;
            }
        });
        turn.await
    }

    async fn wait_for_rules(&self) -> Result<(), String> {
        let postponed = self.admin.control.run(0, |shard| async move {
            daemon_mqtt_storage::log::rules::settled(&shard).await;
            daemon_mqtt_storage::log::rules::postponement(&shard)
        });
        match postponed.await.map_err(|error| error.to_string())? {
            Some(reason) => Err(format!("the MQTT rules are not in force yet: {reason}")),
            None => Ok(()),
        }
    }

    /// See [`unchanged_order`].
    async fn unchanged_order(&self) -> Result<Option<u64>, String> {
        let order = (self.admin.control).execute(0, |shard| unchanged_order(shard));
        order.await.map_err(|error| error.to_string())
    }

    async fn export(&self, current: &Config, applied: Option<u64>) -> Result<Response, String> {
        let origin = match applied {
            Some(revision) => format!("revision {revision}"),
            None => format!("from the configuration of node {}", current.node_id),
        };
        let (catalog, order) = (self.catalog().await?, self.unchanged_order().await?);
        let mut text = current.site_text_in_force();
        if let Some(key) = TagKey::of(&catalog) {
            text.add_references(&key, applied, order);
        }
        Ok(Response {
            text: format!("# Site settings, {origin}.\n{}", text.to_editable()),
            ..Response::default()
        })
    }

    async fn respond(&self, request: Request) -> Result<Response, String> {
        let (state, process) = (self.follow().await?, &self.admin.process);
        let (current, source) = (process.settings(), process.site_source());
        let (proposal, tries_uplinks) = match (request, source.error) {
            _ if current.is_witness => return Ok(Response::default()),
            (Request::Check(proposal, tries_uplinks), _) => (proposal, tries_uplinks),
            (_, Some(reason)) => return Err(format!("cannot use the applied settings: {reason}")),
            (Request::Follow, None) => {
                drop(state);
                // The files may be edited as soon as the command ends. A failure is retried.
                self.store_base().await;
                self.guard_against_rollback().await;
                return self.wait_for_rules().await.map(|()| Response::default());
            }
            (Request::Export, None) => {
                return self.export(&current, source.applied).await;
            }
        };
        let on_disk = self.own_settings(&state);
        let own = Arc::clone(on_disk.as_ref().unwrap_or(&state.own));
        let catalog = self.catalog().await?;
        let is_apply = matches!(proposal, Proposal::File { .. });
        let written = match proposal {
            Proposal::File { name, text } => {
                let order = self.unchanged_order().await?;
                site_checks::read_file(&name, &text, &current, &own, &catalog, order)?
            }
            Proposal::Stored(revision, text) => {
                let (edited, _) = process.with_fitting_edits(&catalog, (revision, &text), &own)?;
                edited
            }
            // The cause may quote a password, and goes to another machine.
            Proposal::OwnFiles => Arc::unwrap_or_clone(on_disk.map_err(
                |_| "its configuration files have an error; run `sluice config check` there",
            )?),
        };
        let proposed = Arc::new(process.with_mirror_keys(written, &catalog, &own));
        let Checked { next, review, .. } =
            site_checks::check(&self.admin, proposed, tries_uplinks).await?;
        if is_apply {
            mirror_keys::check_change(&current, &next)?;
        }
        let mut warnings = review.warnings;
        warnings.extend(warnings_of_new_card(
            &process.config,
            &next,
            [&current, &own],
        ));
        let changes = changes::between(&current, &next);
        if is_apply && daemon_site::apply::ends_hold(process, &catalog, !changes.is_empty()) {
            warnings.extend(warning_of_release(&current, &next));
        }
        drop(state);
        match site_checks::check_replicas(&self.admin, Arc::clone(&next)).await {
            Err(reason) if tries_uplinks => {
                return Err(reason + REPLICAS_DOWN);
            }
            checked => warnings.extend(checked.err()),
        }
        Ok(Response {
            text: next.site_text.to_stored(),
            changes,
            warnings,
            routes: review.difference,
            own_checksum: own.site_text.checksum(),
            failed_uplinks: match tries_uplinks {
                true => site_checks::try_uplinks(&self.admin, &current, &next).await,
                false => Vec::new(),
            },
        })
    }
}

/// Logs the settings without effect on each node, whoever has applied them.
fn warn_of_ineffective(settings: &Config) {
    for line in ineffective::of_site(settings) {
        warn!("{line}");
    }
}

/// Reports the edits of the files that the applied settings override.
fn note_overridden(process: &Process) -> Result<(), String> {
    let ignored = process.site_source().ignored_edits.join(", ");
    let problem = (!ignored.is_empty()).then_some(SettingsProblem::Overridden);
    *lock(&process.site.reload_problem) = problem;
    problem.map_or(Ok(()), |problem| {
        let (detail, advice) = (problem.detail(), problem.advice());
        Err(format!("{detail} for {ignored}; {advice}"))
    })
}

/// The warning for an apply that ends the hold of a new card, unless it adds a redaction.
fn warning_of_release(current: &Config, next: &Config) -> Option<String> {
    let warning = "this file adds no redaction, and releases the records that were held back: \
                   they leave with any field that only the previous card redacted. It also \
                   replaces the settings in the copy at the centre";
    let mut added = Vec::from_iter(next.transforms.iter().map(|table| &table.definition));
    for table in &current.transforms {
        added.retain(|definition| **definition != table.definition);
    }
    added.retain(|definition| definition.builtin.is_none() || definition.removes_members());
    added.is_empty().then(|| warning.to_owned())
}

/// A line for each redaction of `next` that is new, and that a new card would lack.
fn warnings_of_new_card(node: &Config, next: &Config, known: [&Config; 2]) -> Vec<String> {
    let mut added = Vec::from_iter(next.transforms.iter().map(|table| &table.definition));
    for table in known.into_iter().flat_map(|settings| &settings.transforms) {
        added.retain(|definition| **definition != table.definition);
    }
    let warning = |definition| node.warning_of_new_card(definition);
    added.into_iter().filter_map(warning).collect()
}

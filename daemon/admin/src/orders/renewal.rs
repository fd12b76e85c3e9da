//! Takes this node's bundle from its orders, and proves a new login before it replaces the old one.
//!
//! The rules are in [`fleet::renewal`], and the checks in [`daemon_config::bundle::renewal`]. The
//! result of an order follows from the node's state, so a restart at any step only repeats that
//! step.

use std::collections::BTreeSet;
use std::sync::Arc;

use daemon_config::Config;
use daemon_config::bundle::renewal::{check, omitted};
use daemon_config::bundle::{self, installed_files, overlay, store};
use daemon_config::site::edits::login_fingerprint;
use daemon_runtime::lock::lock;
use daemon_site::ledger;
use fleet::renewal::{BundleOrder, Decision, Outcome, Phase, Renewals, Status, result_key};
use fleet::{Order, OrderResult, Rejection};
use futures_util::future::BoxFuture;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::Task;
use super::login_trial::{Failure, Trial, needed_rights, uses_login_files};
use crate::access::Caller;
use crate::{Admin, bundle_users, cluster_secret};

const OUTDATED: &str = "the gateway has a newer bundle; run `sluice site init` in the site's \
                        current directory, and send its bundles";
const SUPERSEDED: &str =
    "an older bundle has been installed at the site since; send this one again";

/// The node's own configuration files.
pub trait OwnFiles: Send + Sync {
    /// Their settings, as last loaded.
    fn loaded(&self) -> BoxFuture<'_, Arc<Config>>;

    /// Reloads them and the files that they name. After an error, nothing has changed. The error
    /// goes to the centre, so it has only the position of a mistake in them.
    fn reload_renewed(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Discards the messages that the bridges have read ahead under these settings.
    fn restart_bridges(&self) -> BoxFuture<'_, ()>;
}

pub(super) struct Renewer {
    admin: Arc<Admin>,
    files: Arc<dyn OwnFiles>,
    state: Renewals,
    status: Status,
    /// Whether no copy of the stored state was intact at the start, and no bundle has come since.
    is_lost: bool,
    /// Why the state is not on the disk.
    save_error: Option<String>,
    /// Why the next login has not replaced the proven one.
    login_error: Option<Failure>,
    /// The serial of an order, and the parts of its bundle that a renewal cannot change.
    omitted: (u64, BTreeSet<String>),
    /// The result of the last order that failed its checks.
    refusal: Option<OrderResult>,
}

async fn blocking<T: Send + 'static>(
    function: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let finished = spawn_blocking(function).await;
    finished.map_err(|error| error.to_string())?
}

/// A result that a later one will replace.
pub(super) fn retrying(serial: u64, reason: &str) -> OrderResult {
    OrderResult {
        retrying: true,
        ..OrderResult::new(serial, 503, reason)
    }
}

impl Renewer {
    /// `None` on a node that was not installed from a bundle.
    pub(super) async fn start(task: &Task, files: Arc<dyn OwnFiles>) -> Option<Self> {
        let admin = Arc::clone(&task.admin);
        let status = lock(&admin.process.site.renewal).clone();
        lock(&task.link).inbox.bundles.node = Some(status.name.clone()?);
        let stored = bundle::stored_renewals(&admin.process.site.root);
        let empty = || Renewals::default().for_installation(bundle::installation().as_deref());
        let mut renewer = Self {
            admin,
            files,
            is_lost: stored.is_err(),
            state: stored.unwrap_or_else(|_| empty()),
            status,
            save_error: None,
            login_error: None,
            omitted: (0, BTreeSet::new()),
            refusal: None,
        };
        renewer.save_and_report().await;
        Some(renewer)
    }

    /// Follows each fetch. Returns whether the files in force have changed, so that the next fetch
    /// is due at once.
    pub(super) async fn serve(&mut self, task: &Task, has_fetched: bool) -> bool {
        // First, because the centre may accept only this login by now, and an order replaces it.
        let mut has_changed = self.try_next_login(task).await;
        let order = lock(&task.link).inbox.bundle_order().cloned();
        if let Some(order) = order.filter(|_| has_fetched && !has_changed) {
            match self.follow(task, &order).await {
                Some(result) => self.publish(task, result).await,
                None => has_changed = true,
            }
        }
        self.save_and_report().await;
        has_changed
    }

    /// Returns the order's result, or `None` if its bundle has just been put in force.
    async fn follow(&mut self, task: &Task, order: &BundleOrder) -> Option<OrderResult> {
        let serial = order.header.serial;
        self.refusal.take_if(|refusal| refusal.serial != serial);
        let bundle_serial = self.status.bundle.unwrap_or(0);
        match self.state.decide(&order.header, bundle_serial) {
            Decision::Current => {
                self.state.handle_repeated(serial);
                Some(self.outcome(order).await)
            }
            Decision::Outdated => Some(OrderResult::new(serial, 409, OUTDATED)),
            Decision::Superseded => Some(OrderResult::new(serial, 409, SUPERSEDED)),
            Decision::Take if self.refusal.is_some() => self.refusal.clone(),
            Decision::Take => {
                let failure = self.take(task, order).await.err();
                if failure.as_ref().is_none_or(|result| !result.retrying) {
                    self.refusal.clone_from(&failure);
                    self.audit(order, failure.as_ref().map_or(200, |result| result.status));
                }
                failure
            }
        }
    }

    async fn take(&mut self, task: &Task, order: &BundleOrder) -> Result<(), OrderResult> {
        let serial = order.header.serial;
        let read = self.admin.control.run(0, ledger::read).await;
        let read = read.unwrap_or_else(|error| Err(error.to_string()));
        let (ledger, _) = read.map_err(|reason| retrying(serial, &reason))?;
        if lock(&task.link).inbox.has_retired(order.signer, &ledger) {
            return Err(OrderResult::new(
                serial,
                403,
                &Rejection::Retired.to_string(),
            ));
        }
        let own = self.files.loaded().await;
        let state = self.state.clone();
        let order = order.clone();
        let checked = blocking(move || {
            let installed = installed_files();
            let bundle = check(&order, &installed, &own, &ledger)?;
            Ok((
                state.with_bundle(&installed, bundle.clone(), serial),
                bundle,
            ))
        });
        let (next, bundle) =
            (checked.await).map_err(|reason| OrderResult::new(serial, 400, &reason))?;
        let admin = Arc::clone(&self.admin);
        let stored = blocking(move || cluster_secret::take_from(&admin, &bundle));
        stored.await.map_err(|reason| retrying(serial, &reason))?;
        let switched = self.put_in_force(next).await;
        switched.map_err(|reason| retrying(serial, &reason))
    }

    /// Returns whether the next login has become the proven one.
    async fn try_next_login(&mut self, task: &Task) -> bool {
        if !self.state.has_next_login() {
            return false;
        }
        let asked = self
            .admin
            .control
            .execute(0, |shard| (needed_rights(shard), shard.catalog()));
        let Ok((needed, catalog)) = asked.await else {
            return false;
        };
        let proven = lock(&task.link).topic.mirror().clone();
        let centre = lock(&task.link).topic.cluster_id().map(str::to_owned);
        let trial = Trial {
            process: Arc::clone(&self.admin.process),
            catalog,
            proven,
            centre,
            needed,
            own: self.files.loaded().await,
            state: self.state.clone(),
            status: self.status.clone(),
            meter: task.progress.meter.clone(),
        };
        let switched = match spawn_blocking(move || trial.run()).await {
            Ok(Ok(next)) => self.put_in_force(next).await.map_err(Failure::Other),
            Ok(Err(failure)) => Err(failure),
            Err(error) => Err(Failure::Other(error.to_string())),
        };
        if let Err(failure) = switched {
            let (state, reason) = match &failure {
                Failure::Password(reason) => (Phase::Stored, reason),
                Failure::Other(reason) => (Phase::Refused, reason),
            };
            if self.login_error.as_ref() != Some(&failure) {
                info!(reason, "the new login at the centre does not work yet");
            }
            self.status.state = state;
            self.login_error = Some(failure);
            return false;
        }
        info!("the new login at the centre works, and replaces the previous one");
        // An open connection keeps the identity that it has logged in with.
        lock(&task.link).topic.disconnect();
        let reconnected = self
            .admin
            .control
            .run_on_all(daemon_mirror::reconnect_to_centre);
        if let Err(error) = reconnected.await {
            warn!(%error, "the mirror keeps its connections with the previous login");
        }
        true
    }

    async fn put_in_force(&mut self, next: Renewals) -> Result<(), String> {
        overlay::set(&next);
        let reloaded = self.files.reload_renewed().await;
        if reloaded.is_ok() {
            self.status = bundle::status(&self.admin.process.config, &next);
            self.state = next;
            self.login_error = None;
            self.is_lost = false;
        } else {
            overlay::set(&self.state);
        }
        reloaded.map_err(|reason| format!("the gateway cannot reload its configuration: {reason}"))
    }

    /// The result of an order whose bundle the node has.
    async fn outcome(&mut self, order: &BundleOrder) -> OrderResult {
        let serial = order.header.serial;
        let imported = bundle_users::import(&self.admin).await;
        if let Some(reason) = self.save_error.clone().or_else(|| imported.err()) {
            return retrying(serial, &reason);
        }
        let mut details = Vec::new();
        match &self.login_error {
            Some(Failure::Other(reason)) => {
                let reason = format!(
                    "the gateway still needs its old login, and keeps trying the new one: {reason}"
                );
                return OrderResult::new(serial, 424, &reason);
            }
            Some(Failure::Password(reason)) => {
                details.push(format!("the new login does not work yet: {reason}"));
            }
            None => {}
        }
        details.extend(self.omissions(order).await);
        details.extend(self.other_logins().await);
        if let Err(reason) = cluster_secret::wait_until_complete(&self.admin).await {
            return retrying(serial, &reason);
        }
        let state = self.status.state;
        let body = admin_api::to_json(&Outcome { state, details });
        OrderResult::new(serial, 200, &body)
    }

    /// A line with the parts of the order's bundle that the node has not taken.
    async fn omissions(&mut self, order: &BundleOrder) -> Option<String> {
        let serial = order.header.serial;
        if self.omitted.0 != serial || !self.omitted.1.is_empty() {
            let order = order.clone();
            let running = self.admin.process.settings();
            match blocking(move || omitted(&order, &installed_files(), &running)).await {
                Ok(names) => self.omitted = (serial, names),
                Err(reason) => return Some(format!("warning: {reason}")),
            }
        }
        let names = Vec::from_iter(self.omitted.1.iter().map(String::as_str)).join(", ");
        (!names.is_empty()).then(|| {
            format!(
                "not renewed: {names}; site settings need `sluice fleet apply`, and the rest \
                 `sluice site join`"
            )
        })
    }

    /// A line for each mirror that depends on the bundle, and does not have its address and login.
    async fn other_logins(&self) -> Vec<String> {
        let own = self.files.loaded().await;
        let running = self.admin.process.settings();
        let fleet_mirror = own.fleet.mirror.as_deref().unwrap_or_default();
        let of_bundle = login_fingerprint(&own.site_text, fleet_mirror);
        let mut lines = Vec::new();
        for mirror in &running.mirrors {
            let name = &mirror.name;
            if login_fingerprint(&running.site_text, name) == of_bundle {
                continue;
            }
            if uses_login_files(mirror) {
                lines.push(format!(
                    "warning: mirror {name} keeps another address or login, where the bundle's \
                     passwords and certificates must work too"
                ));
            } else if name == fleet_mirror {
                lines.push(format!(
                    "warning: mirror {name} keeps another address or login, which applied \
                     settings gave it; change those with `sluice fleet apply`"
                ));
            }
        }
        lines
    }

    /// After a failure, the next fetch finds that the topic lacks the result.
    async fn publish(&self, task: &Task, result: OrderResult) {
        if lock(&task.link).inbox.bundles.published.as_ref() == Some(&result) {
            return;
        }
        let key = result_key(self.status.name.as_deref().unwrap_or_default());
        let written = task.at_centre(move |link| link.topic.write(&key, &result.encode()));
        if let Err(problem) = written.await {
            warn!(reason = ?problem.detail, "failed to write the result of a renewal");
        }
    }

    fn audit(&self, order: &BundleOrder, status: u16) {
        let header = &order.header;
        let signer = format!("fleet-key:{}", order.signer.short_name());
        let mut call = Order::request(&header.site, "JOIN", &header.key);
        call.serial = header.serial;
        info!(serial = header.serial, %signer, status, "ran an order with a bundle");
        Caller::of_order(&self.admin.control, &signer, &call).report_order(&call, status);
    }

    async fn save_and_report(&mut self) {
        let root = self.admin.process.site.root.clone();
        let state = self.state.clone();
        let saved = blocking(move || {
            store::save(&root, state.clone())
                .map_err(|error| format!("a renewal is in force, but is not stored: {error}"))?;
            Ok(!state.files().0.is_empty() && state.hides_edit(&installed_files()))
        });
        let saved = saved.await;
        let hides_edit = saved == Ok(true);
        self.save_error = saved.err();
        *lock(&self.admin.bundle_problems.renewal) = health::bundle::Renewal {
            save_error: self.save_error.clone(),
            is_lost: self.is_lost,
            hides_edit,
        };
        if self.state.has_next_login() && self.login_error.is_none() {
            // The attempt that follows decides what is reported.
            return;
        }
        let mut status = self.status.clone();
        if self.refusal.is_some() && status.state != Phase::NoSecret {
            status.state = Phase::Refused;
        }
        *lock(&self.admin.process.site.renewal) = status;
    }
}

//! Takes this node's bundle from its orders, and proves a new login before it replaces the old one.
//!
//! The rules are in [`fleet::renewal`], and the checks in [`config::bundle::renewal`]. The result
//! of an order follows from the node's state, so a restart at any step only repeats that step.

use std::path::PathBuf;
use std::sync::Arc;

use config::Config;
use config::bundle::renewal::check;
use config::bundle::{self, installed_files, overlay};
use config::redactor::cut_after_position;
use config::site::edits::login_fingerprint;
use fleet::renewal::{BundleOrder, Decision, Outcome, Phase, Renewals, Status, result_key};
use fleet::{Order, OrderResult, Rejection};
use futures_util::future::BoxFuture;
use health::Finding;
use node::site::ledger;
use runtime::data_directory::write_renewal;
use runtime::lock::lock;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::Task;
use super::login_trial::{Trial, needed_rights};
use crate::access::Caller;
use crate::{Admin, bundle_users};

const CHECK: &str = "renewal";

const OUTDATED: &str = "the gateway has a newer bundle; run `sluice site init` in the site's \
                        current directory, and send its bundles";
const SUPERSEDED: &str =
    "an older bundle has been installed at the site since; send this one again";
const OWN_LOGIN: &str = "warning: the mirror keeps another address or login, which applied \
                         settings gave it; change those with `sluice fleet apply`";

/// The node's own configuration files.
pub trait OwnFiles: Send + Sync {
    /// Their settings, as last loaded.
    fn loaded(&self) -> BoxFuture<'_, Arc<Config>>;

    /// Reloads them and the files that they name. After an error, nothing has changed.
    fn reload_renewed(&self) -> BoxFuture<'_, Result<(), String>>;

    /// The data directory.
    fn root(&self) -> PathBuf;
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
    login_error: Option<String>,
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
        let stored = bundle::stored_renewals(&files.root());
        let empty = || Renewals::default().for_installation(bundle::installation().as_deref());
        let mut renewer = Self {
            admin,
            files,
            is_lost: stored.is_err(),
            state: stored.unwrap_or_else(|_| empty()),
            status,
            save_error: None,
            login_error: None,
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
            Decision::Current => Some(self.outcome(serial).await),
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
        let process = Arc::clone(&self.admin.process);
        let state = self.state.clone();
        let order = order.clone();
        let checked = blocking(move || {
            let installed = installed_files();
            let bundle = check(&order, &installed, &process.settings(), &ledger)?;
            Ok(state.with_bundle(&installed, bundle, serial))
        });
        let next = (checked.await).map_err(|reason| OrderResult::new(serial, 400, &reason))?;
        let switched = self.put_in_force(next).await;
        switched.map_err(|reason| retrying(serial, &reason))
    }

    /// Returns whether the next login has become the proven one.
    async fn try_next_login(&mut self, task: &Task) -> bool {
        if !self.state.has_next_login() {
            return false;
        }
        let needed = self.admin.control.execute(0, |shard| needed_rights(shard));
        let trial = Trial {
            needed: needed.await.unwrap_or_default(),
            own: self.files.loaded().await,
            state: self.state.clone(),
            status: self.status.clone(),
            meter: task.progress.meter.clone(),
        };
        let switched = match blocking(move || trial.run()).await {
            Ok(next) => self.put_in_force(next).await,
            Err(reason) => Err(reason),
        };
        if let Err(reason) = switched {
            if self.login_error.as_ref() != Some(&reason) {
                info!(reason, "the new login at the centre does not work yet");
            }
            self.login_error = Some(reason);
            return false;
        }
        info!("the new login at the centre works, and replaces the previous one");
        // An open connection keeps the identity that it has logged in with.
        lock(&task.link).topic.disconnect();
        let reconnected = self
            .admin
            .control
            .run_on_all(mirror_service::reconnect_to_centre);
        if let Err(error) = reconnected.await {
            warn!(%error, "the mirror keeps its connections with the previous login");
        }
        true
    }

    async fn put_in_force(&mut self, next: Renewals) -> Result<(), String> {
        overlay::set(next.files().clone());
        let reloaded = self.files.reload_renewed().await;
        if reloaded.is_ok() {
            self.status = bundle::status(&self.admin.process.config, &next);
            self.state = next;
            self.login_error = None;
            self.is_lost = false;
        } else {
            overlay::set(self.state.files().clone());
        }
        // The guard against a rollback waits for this.
        self.admin.process.site.routes_changed.notify_one();
        reloaded.map_err(|reason| {
            let place = cut_after_position(&reason);
            format!("the gateway cannot reload its configuration: {place}")
        })
    }

    /// The result of an order whose bundle the node has.
    async fn outcome(&self, serial: u64) -> OrderResult {
        let imported = bundle_users::import(&self.admin).await;
        if let Some(reason) = self.save_error.clone().or_else(|| imported.err()) {
            return retrying(serial, &reason);
        }
        let mut details = Vec::new();
        if let Some(reason) = &self.login_error {
            details.push(format!("the new login does not work yet: {reason}"));
        }
        let own = self.files.loaded().await;
        let mirror = own.fleet.mirror.as_deref().unwrap_or_default();
        let in_force = login_fingerprint(&self.admin.process.settings().site_text, mirror);
        if in_force.is_some() && in_force != login_fingerprint(&own.site_text, mirror) {
            details.push(OWN_LOGIN.to_owned());
        }
        let state = self.status.state;
        let body = serde_json::to_string(&Outcome { state, details }).unwrap_or_default();
        OrderResult::new(serial, 200, &body)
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

    /// Writes only a copy that differs, so it also repairs a damaged one.
    async fn save_and_report(&mut self) {
        let root = self.files.root();
        let state = self.state.clone();
        let saved = blocking(move || {
            let Some(entries) = state.encode() else {
                return Ok(false);
            };
            write_renewal(&root, &entries)
                .map_err(|error| format!("a renewal is in force, but is not stored: {error}"))?;
            Ok(state.hides_edit(&installed_files()))
        });
        let saved = saved.await;
        let hides_edit = saved == Ok(true);
        self.save_error = saved.err();
        *lock(&self.admin.bundle_problems.renewal) = self.problem(hides_edit);
        let mut status = self.status.clone();
        if self.refusal.is_some() && status.state != Phase::NoSecret {
            status.state = Phase::Refused;
        }
        *lock(&self.admin.process.site.renewal) = status;
    }

    fn problem(&self, hides_edit: bool) -> Option<Finding> {
        let (detail, advice) = match &self.save_error {
            Some(error) => (error.as_str(), "free disk space; the node tries again"),
            None if self.is_lost => (
                "both copies of sluice.renewal are damaged, so the installed bundle is in force",
                "make new bundles, and send them with `sluice fleet join`; if the centre refuses \
                 the installed login, use `sluice site join`",
            ),
            None if hides_edit => (
                "a file in /etc/sluice has changed, but a renewal takes its place",
                "make the change in the site's directory, and send it with `sluice fleet join`",
            ),
            None => return None,
        };
        Some(Finding::warning(CHECK, detail).advise(advice))
    }
}

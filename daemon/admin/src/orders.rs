//! Fetches the site's orders from the centre, and runs them as calls of the admin routes.
//!
//! The rules are in [`fleet::Inbox`]. The connection ignores its mirror's pause, windows, rate and
//! cap, so no order can keep the next one away.

mod copy;
mod download;
mod fallback;
mod in_force;
mod login_trial;
mod modules;
mod pacing;
mod refusal;
mod renewal;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::http::Request;
use daemon_config::Config;
use daemon_config::fleet::order_topic;
use daemon_config::mirror::MirrorConfig;
use daemon_node::site::Refusal;
use daemon_node::site::routes;
use daemon_outbound::Meter;
use daemon_outbound::kafka::Problem;
use daemon_outbound::order_topic::OrderTopic;
use daemon_runtime::lock::lock;
use daemon_runtime::metrics::{Collector, Family, Kind};
use daemon_site::ledger::{self, Ticket};
use daemon_site::order_copy;
use fleet::{
    Action, Claim, Inbox, Ledger, LocalState, MissingSettings, Order, OrderHold, OrderResult,
    Readiness, Rejection, Slot,
};
use futures_util::future::OptionFuture;
use health::orders::{CentreError, Orders};
use kafka_lite::catalog::SITE_SPACE;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tower_service::Service;
use tracing::{info, warn};

use self::copy::Copier;
use self::in_force::Copies;
use self::modules::Job;
use self::pacing::Pacing;
pub use self::renewal::OwnFiles;
use self::renewal::Renewer;
use crate::Admin;
use crate::access::Caller;

/// Failures in a row from which the verdict warns. One is usual on a mobile link.
const FAILURES_REPORTED: u32 = 3;

/// What the task reports of itself; `None` on a node that takes no orders.
#[derive(Default)]
pub struct OrderStatus(Mutex<Option<Progress>>);

#[derive(Clone, Default)]
struct Progress {
    meter: Meter,
    executed: u64,
    rejected: [u64; Rejection::ALL.len()],
    last_rejection: Option<Rejection>,
    /// Why the topic cannot be used, after [`FAILURES_REPORTED`] attempts or a denial.
    problem: Option<Problem>,
    /// An attempt has ended, and the node still waits for its first orders.
    is_holding: bool,
    /// The cause is the gateway's copy, which has a finding of its own.
    is_held_by_copy: bool,
    /// Why the node does not have the settings that were in force.
    missing: Option<MissingSettings>,
    /// Why the topic does not say which order is in force.
    copy_problem: Option<Problem>,
    download: Option<watch::Receiver<download::State>>,
}

/// What moves to a helper thread for each call to the centre.
struct Link {
    topic: OrderTopic,
    inbox: Inbox,
    /// The last read has used the running mirror's connection.
    is_on_fallback: bool,
}

struct Task {
    admin: Arc<Admin>,
    link: Arc<Mutex<Link>>,
    started: Instant,
    progress: Progress,
    /// The node's own settings, as of this round.
    files: Arc<Config>,
    /// `fleet.mirror`, as those last had it.
    own_mirror: MirrorConfig,
    own_files: Arc<dyn OwnFiles>,
    /// As of the last read of the ledger.
    local: LocalState,
    copies: Copies,
    download: Option<Job>,
    download_ended: Arc<Notify>,
}

impl OrderStatus {
    pub(crate) fn collect(&self, collector: &mut Collector) {
        let Some(progress) = lock(&self.0).clone() else {
            return;
        };
        let (sent, received) = progress.meter.totals();
        collector.number(&BYTES, &[("direction", "sent")], sent);
        collector.number(&BYTES, &[("direction", "received")], received);
        collector.number(&EXECUTED, &[], progress.executed);
        for (reason, count) in Rejection::ALL.into_iter().zip(progress.rejected) {
            collector.number(&REJECTED, &[("reason", reason.name())], count);
        }
    }

    pub(crate) fn facts(&self, is_awaiting_first: bool) -> Option<Orders> {
        let progress = lock(&self.0).clone()?;
        let (sent, received) = progress.meter.totals();
        Some(Orders {
            is_awaiting_first,
            hold: (progress.is_holding).then(|| OrderHold::FirstOrders.to_string()),
            is_held_by_copy: progress.is_held_by_copy,
            topic_error: progress.problem.as_ref().map(centre_error),
            in_force_error: progress.copy_problem.as_ref().map(centre_error),
            missing_settings: progress.missing.as_ref().map(ToString::to_string),
            download: (progress.download.as_ref()).and_then(|state| state.borrow().facts()),
            last_rejection: progress.last_rejection.map(|reason| reason.to_string()),
            executed_count: progress.executed,
            link_bytes: sent + received,
        })
    }
}

fn centre_error(problem: &Problem) -> CentreError {
    CentreError {
        detail: problem.detail.clone(),
        advice: problem.advice.clone(),
        is_denied: problem.is_denied,
    }
}

/// Takes orders and keeps the gateway's copy, or does one of those, until it is dropped.
pub async fn take_orders(admin: Arc<Admin>, own_files: Arc<dyn OwnFiles>) {
    let site = admin.process.config.centre_site();
    let Some(mut task) = Task::new(&admin, &site, &own_files).await else {
        return;
    };
    let mut copier = Box::pin(Copier::start(&admin, &site)).await;
    if let Some(copier) = copier.take_if(|_| !admin.process.config.takes_orders()) {
        return Box::pin(copier.run_without_orders(task)).await;
    }
    let longest_pause = lock(&task.link).inbox.backoff_max();
    let mut pacing = Pacing::new(admin.process.config.fleet.interval, longest_pause);
    let mut renewer = Renewer::start(&task, own_files).await;
    loop {
        task.report();
        task.load_files().await;
        lock(&task.link).set_keys(&task.files.fleet.keys);
        let served = Box::pin(task.serve(copier.as_mut())).await;
        if let Some(renewer) = &mut renewer
            && Box::pin(renewer.serve(&task, served.is_ok())).await
        {
            continue;
        }
        let is_holding = task.progress.is_holding;
        let pause = pacing.handle_round(served.is_err(), is_holding);
        if let Err(problem) = &served
            && (pacing.failures() == 1 || pause > Duration::from_secs(60) && !pacing.was_wanted())
        {
            warn!(reason = ?problem.detail, "failed to take orders; trying again later");
        }
        task.progress.problem = served.err().filter(|problem| {
            is_holding || problem.is_denied || pacing.failures() >= FAILURES_REPORTED
        });
        task.report();
        task.try_own_connection().await;
        let copy_due = OptionFuture::from(copier.as_mut().map(Copier::wait));
        let is_due = tokio::select! {
            Some(()) = copy_due => false,
            () = pacing.wait(&task.admin.process.site, pause) => false,
            () = task.download_ended.notified() => true,
        };
        if is_due || pacing.was_wanted() {
            lock(&task.link).inbox.retry_settings_now();
        }
    }
}

impl Task {
    async fn new(admin: &Arc<Admin>, site: &str, own_files: &Arc<dyn OwnFiles>) -> Option<Self> {
        let config = &admin.process.config;
        let mirror = config.centre_mirror()?.clone();
        let node = admin.control.execute(0, |shard| shard.node_id());
        let node = node.await.ok()?;
        let progress = Progress::default();
        let link = Link {
            topic: OrderTopic::new(order_topic(site), mirror.clone(), progress.meter.clone()),
            inbox: Inbox::new(site, &config.fleet.keys, node, config.fleet.interval),
            is_on_fallback: false,
        };
        Some(Self {
            admin: Arc::clone(admin),
            link: Arc::new(Mutex::new(link)),
            started: Instant::now(),
            progress,
            files: own_files.loaded().await,
            own_mirror: mirror,
            own_files: Arc::clone(own_files),
            local: LocalState::default(),
            copies: Copies::default(),
            download: None,
            download_ended: Arc::default(),
        })
    }

    async fn load_files(&mut self) {
        self.files = self.own_files.loaded().await;
        let mut mirrors = self.files.mirrors.iter();
        if let Some(mirror) = mirrors.find(|mirror| mirror.name == self.own_mirror.name) {
            self.own_mirror = mirror.clone();
        }
    }

    fn report(&mut self) {
        let link = lock(&self.link);
        let rejected = Rejection::ALL.map(|reason| link.inbox.rejected(reason));
        self.progress.last_rejection = link.inbox.last_rejection();
        if let Some(reason) = self.progress.last_rejection
            && rejected != self.progress.rejected
        {
            warn!(%reason, "rejected an order");
        }
        self.progress.rejected = rejected;
        self.progress.download = self.download.as_ref().map(|job| job.state.clone());
        *lock(&self.admin.orders.0) = Some(self.progress.clone());
    }

    /// Reads the topic, does all that the inbox asks for, and lets the records leave if they may.
    async fn serve(&mut self, mut copier: Option<&mut Copier>) -> Result<(), Problem> {
        if let Some(copier) = &mut copier {
            copier.begin_round().await;
        }
        let process = Arc::clone(&self.admin.process);
        let began = Instant::now();
        let read = self.read_orders().await;
        let is_read = read.is_ok();
        if read.as_ref().is_err_and(|problem| problem.is_denied) {
            // Waiting does not help a site that has its settings.
            process.site.handle_orders_read(began);
        }
        let served = match read {
            Ok(()) => {
                self.update_download();
                // First, because it has the ledger and the hidden values that orders depend on.
                if let Some(copier) = &mut copier {
                    Box::pin(copier.restore(self)).await;
                }
                self.follow_inbox().await
            }
            Err(problem) => Err(problem),
        };
        self.progress.is_holding = process.site.is_awaiting_orders();
        let (ledger, _) = self.ledger().await?;
        // Before the records, so that a centre that has any also knows their settings.
        if served.is_ok() {
            let has_order = !lock(&self.link).inbox.lacks_order_in_force(&ledger);
            if let Some(copier) = copier.as_mut().filter(|_| has_order) {
                Box::pin(copier.save(self)).await;
            }
            self.keep_copies(ledger).await;
        }
        let copier = copier.as_deref().filter(|_| is_read);
        self.progress.is_held_by_copy = copier.is_some_and(Copier::holds_records);
        let readiness = is_read.then(|| match copier.is_some_and(Copier::needs_modules) {
            true => Readiness::Pending,
            false => lock(&self.link).inbox.readiness(&ledger),
        });
        if let Some(readiness) = &readiness {
            self.note_readiness(readiness);
            self.download.take_if(|_| *readiness != Readiness::Pending);
        }
        if self.are_settings_running().await {
            if matches!(readiness, Some(Readiness::Ready | Readiness::Missing(_))) {
                process.site.handle_orders_read(began);
            }
            // A node that has joined a site with ordered settings does not need the centre.
            let is_informed = is_read || process.config.cluster.is_some();
            let has_order = ledger.in_force().is_some()
                && self.download.is_none()
                && !lock(&self.link).inbox.lacks_order_in_force(&ledger);
            let has_settings = (is_informed && has_order) || readiness == Some(Readiness::Ready);
            if has_settings && !self.progress.is_held_by_copy {
                self.end_wait().await;
            }
        }
        served
    }

    fn note_readiness(&mut self, readiness: &Readiness) {
        let missing = match readiness {
            Readiness::Missing(cause) => Some(cause.clone()),
            Readiness::Ready | Readiness::Pending => None,
        };
        if let Some(cause) = &missing
            && missing != self.progress.missing
        {
            warn!(%cause, "cannot take the settings that were in force at this site");
        }
        let site = &self.admin.process.site;
        let is_held = self.progress.is_held_by_copy && *readiness != Readiness::Pending;
        site.lacks_settings
            .store(missing.is_some() || is_held, Ordering::Relaxed);
        self.progress.missing = missing;
    }

    /// Whether every shard runs the settings of the catalog. Another node may have committed them
    /// a moment ago.
    async fn are_settings_running(&self) -> bool {
        for shard in self.admin.control.shards() {
            let is_running = self.admin.control.execute(shard, |shard| {
                let committed = shard.catalog().entries_changed_at(SITE_SPACE);
                let process = shard.process();
                process.site_source().catalog_version >= committed
                    && daemon_node::site::pending_version(shard).is_none()
                    && (!process.site.is_awaiting_orders()
                        || routes::current(shard).are_early_records_stored())
            });
            if is_running.await != Ok(true) {
                return false;
            }
        }
        true
    }

    async fn follow_inbox(&mut self) -> Result<(), Problem> {
        // One time for the whole round, so that a slow attempt is not repeated before a new read.
        let now = self.started.elapsed();
        loop {
            let (ledger, nodes_up) = self.ledger().await?;
            self.hold_if_outdated(&ledger).await;
            let action = lock(&self.link).inbox.poll(now, &ledger, &nodes_up);
            // Before a result, whose reader may ask for the status at once.
            Box::pin(self.store_refusal(&ledger)).await;
            match action {
                None => return Ok(()),
                Some(Action::Run(order, claim)) => self.run(now, &order, claim).await,
                Some(Action::Restore(order, claim, local)) => {
                    self.restore(now, order, claim, local).await;
                }
                Some(Action::Publish(slot, result)) => {
                    // Whoever reads the result may stop the gateway, and move it to another centre.
                    self.copy_to_catalog(&ledger).await;
                    self.at_centre(move |link| link.publish(slot, result))
                        .await?;
                }
            }
        }
    }

    async fn at_centre(
        &self,
        call: impl FnOnce(&mut Link) -> Result<(), Problem> + Send + 'static,
    ) -> Result<(), Problem> {
        let link = Arc::clone(&self.link);
        let finished = spawn_blocking(move || call(&mut lock(&link))).await;
        finished.map_err(local_problem)?
    }

    /// The ledger and the nodes that are up. The inbox gets the state that belongs to it.
    async fn ledger(&mut self) -> Result<(Ledger, Vec<i32>), Problem> {
        let read = self.admin.control.run(0, ledger::read).await;
        let (ledger, nodes_up) = read.map_err(local_problem)?.map_err(local_problem)?;
        let files = Arc::clone(&self.files);
        let local = self.admin.control.execute(0, move |shard| {
            order_copy::local_state(shard, &ledger, &files.site_text)
        });
        self.local = local.await.map_err(local_problem)?;
        lock(&self.link).inbox.set_local_state(self.local.clone());
        Ok((ledger, nodes_up))
    }

    fn ticket(&self, order: &Order, claim: Claim) -> Ticket {
        Ticket {
            keys: lock(&self.link).inbox.keys().to_vec(),
            slot: order.slot,
            claim,
            overwrite: order.overwrite,
            is_restore: false,
        }
    }

    async fn run(&mut self, now: Duration, order: &Order, claim: Claim) {
        let signer = format!("fleet-key:{}", claim.signer.short_name());
        let caller = Caller::of_order(&self.admin.control, &signer, order);
        let ticket = self.ticket(order, claim);
        let Some((status, body)) = self.respond(order, &caller, ticket).await else {
            return lock(&self.link).inbox.postpone_settings(now);
        };
        // The response must reach the inbox, whatever happens to this read.
        let (ledger, _) = self.ledger().await.unwrap_or_default();
        let response = (status, body.as_str());
        let result = (lock(&self.link).inbox).handle_response(now, &ledger, order.slot, response);
        if let Some(OrderResult {
            status, retrying, ..
        }) = result
        {
            let (serial, method, path) = (order.serial, &order.method, &order.path);
            info!(serial, %signer, %method, %path, status, retrying, "ran an order");
            caller.report_order(order, status);
            self.progress.executed += u64::from(!retrying);
        }
    }

    /// A request's serial is committed before its call. That of settings is committed with them,
    /// or alone once they have been refused for good. `None` while they wait for modules.
    async fn respond(
        &mut self,
        order: &Order,
        caller: &Caller,
        ticket: Ticket,
    ) -> Option<(u16, String)> {
        if order.slot == Slot::Request
            && let Err(reason) = self.accept(ticket.clone()).await
            && !order.is_read()
        {
            return Some((503, reason));
        }
        let called = self.call_with_modules(order, caller.clone(), ticket.clone());
        let (status, body) = called.await?;
        if order.slot == Slot::Settings && (400..500).contains(&status) {
            // The ledger shows whether it worked.
            drop(self.accept(ticket).await);
        }
        Some((status, body))
    }

    async fn accept(&self, ticket: Ticket) -> Result<(), String> {
        let accepted = (self.admin.control).run(0, move |shard| ledger::accept(shard, ticket));
        let accepted = accepted.await.map_err(|error| error.to_string())?;
        accepted.map_err(
            |(Refusal::Invalid(reason)
             | Refusal::Unavailable(reason)
             | Refusal::ModuleMissing(reason))| reason,
        )
    }

    /// The status and the body of an order's route, and whether it lacks a module.
    async fn call(
        &self,
        order: &Order,
        caller: Caller,
        ticket: Ticket,
    ) -> Result<(u16, String, bool), String> {
        let request = Request::builder()
            .method(order.method.as_str())
            .uri(order.path.as_str())
            .extension(caller)
            .extension(ticket)
            .body(Body::from(order.body.clone()))
            .map_err(|error| error.to_string())?;
        let mut router: axum::Router = crate::api_routes().with_state(Arc::clone(&self.admin));
        let Ok(response) = router.call(request).await;
        let status = response.status().as_u16();
        let lacks_module = response
            .extensions()
            .get::<crate::site::ModuleMissing>()
            .is_some();
        let body = to_bytes(response.into_body(), usize::MAX).await;
        let body = body.map_err(|error| error.to_string())?;
        let body = String::from_utf8_lossy(&body).into_owned();
        Ok((status, body, lacks_module))
    }
}

impl Link {
    /// Turning orders off needs a restart.
    fn set_keys(&mut self, keys: &[fleet::PublicKey]) {
        if !keys.is_empty() && self.inbox.set_keys(keys) {
            self.topic.rewind();
        }
    }

    fn publish(&mut self, slot: Slot, result: OrderResult) -> Result<(), Problem> {
        self.topic.write(slot.result_key(), &result.encode())?;
        self.inbox.handle_published(slot, result);
        Ok(())
    }
}

fn local_problem(error: impl std::fmt::Display) -> Problem {
    Problem::new(error.to_string(), "see the log of this node")
}

static BYTES: Family = Family {
    name: "sluice_orders_link_bytes_total",
    help: "Bytes of the connection that fetches orders, by direction.",
    kind: Kind::Counter,
};
static EXECUTED: Family = Family {
    name: "sluice_orders_executed_total",
    help: "Orders that this node has run, whatever their result.",
    kind: Kind::Counter,
};
static REJECTED: Family = Family {
    name: "sluice_orders_rejected_total",
    help: "Records in the topic of orders that were not run, by reason.",
    kind: Kind::Counter,
};

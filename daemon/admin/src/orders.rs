//! Fetches the site's orders from the centre, and runs them as calls of the admin routes.
//!
//! The rules are in [`fleet::Inbox`]. The connection comes from a mirror of the node's own files,
//! and ignores that mirror's pause, windows, rate and cap, so no order can keep the next one away.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::http::Request;
use config::Config;
use config::fleet::order_topic;
use config::mirror::MirrorConfig;
use fleet::{Action, Claim, Inbox, Ledger, Order, OrderResult, Rejection, Slot};
use health::Finding;
use kafka_lite::backoff::Backoff;
use kafka_lite::catalog::SITE_SPACE;
use mirror::limits::RECONNECT_PAUSE;
use node::site::apply::Refusal;
use node::site::first_orders;
use node::site::ledger::{self, Ticket};
use outbound::Meter;
use outbound::kafka::Problem;
use outbound::order_topic::OrderTopic;
use runtime::lock::lock;
use runtime::metrics::{Collector, Family, Kind};
use tokio::task::spawn_blocking;
use tower_service::Service;
use tracing::{info, warn};

use crate::Admin;
use crate::access::Caller;

/// Failures in a row from which the verdict warns. One is usual on a mobile link.
const FAILURES_REPORTED: u32 = 3;

const CHECK: &str = "orders";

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
    /// An attempt has ended, and the node still waits for its [`first_orders`].
    is_holding: bool,
}

/// What moves to a helper thread for each call to the centre.
struct Link {
    topic: OrderTopic,
    inbox: Inbox,
}

struct Task {
    admin: Arc<Admin>,
    link: Arc<Mutex<Link>>,
    started: Instant,
    progress: Progress,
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

    pub(crate) fn finding(&self) -> Option<Finding> {
        let progress = lock(&self.0).clone()?;
        let (sent, received) = progress.meter.totals();
        Some(match (progress.problem, progress.last_rejection) {
            (problem, _) if progress.is_holding => {
                let Problem { detail, advice, .. } = problem.unwrap_or_else(|| {
                    Problem::new(
                        "the ordered settings cannot be applied yet",
                        "the node tries again; its log and the order's result name the cause",
                    )
                });
                let detail = format!("{}: {detail}", first_orders::REASON);
                Finding::warning(CHECK, detail).advise(advice)
            }
            (Some(Problem { detail, advice, .. }), _) => {
                Finding::warning(CHECK, format!("cannot take orders: {detail}")).advise(advice)
            }
            (None, Some(reason)) => {
                Finding::warning(CHECK, format!("an order was rejected: {reason}")).advise(
                    "check the key and the clock that signed it, and who may write to the site's \
                     topics; the next valid order ends this warning",
                )
            }
            (None, None) => {
                let (count, bytes) = (progress.executed, health::text::size(sent + received));
                Finding::ok(
                    CHECK,
                    format!("{count} run since the start; {bytes} on the link"),
                )
            }
        })
    }
}

/// Takes orders until it is dropped. `own_files` returns the node's own settings as last loaded.
pub async fn take_orders<F: Future<Output = Arc<Config>>>(
    admin: Arc<Admin>,
    own_files: impl Fn() -> F,
) {
    let settings = admin.process.config.fleet.clone();
    let find = |files: Arc<Config>| -> Option<MirrorConfig> {
        let mut mirrors = files.mirrors.iter();
        (mirrors.find(|mirror| Some(&mirror.name) == settings.mirror.as_ref())).cloned()
    };
    let (Some(site), Some(mirror)) = (&settings.site, find(own_files().await)) else {
        return;
    };
    let Ok(node) = admin.control.execute(0, |shard| shard.node_id()).await else {
        return;
    };
    let progress = Progress::default();
    let inbox = Inbox::new(site, &settings.keys, node, settings.interval);
    let (longest, mut backoff) = (inbox.backoff_max(), Backoff::default());
    let topic = OrderTopic::new(order_topic(site), mirror, progress.meter.clone());
    let mut task = Task {
        admin,
        link: Arc::new(Mutex::new(Link { topic, inbox })),
        started: Instant::now(),
        progress,
    };
    let mut random = outbound::jitter();
    loop {
        task.report();
        if let Some(mirror) = find(own_files().await) {
            lock(&task.link).topic.set_mirror(&mirror);
        }
        let served = Box::pin(task.serve()).await;
        let is_holding = task.progress.is_holding;
        let (first, last) = match is_holding {
            true => RECONNECT_PAUSE,
            false => (settings.interval, longest),
        };
        let pause = if served.is_err() || is_holding {
            backoff.fail(&mut random, first, last)
        } else {
            backoff.reset();
            settings.interval
        };
        if let Err(problem) = &served
            && (backoff.failures() == 1 || pause > Duration::from_secs(60))
        {
            warn!(reason = ?problem.detail, "failed to take orders; trying again later");
        }
        task.progress.problem = served.err().filter(|problem| {
            is_holding || problem.is_denied || backoff.failures() >= FAILURES_REPORTED
        });
        task.report();
        tokio::time::sleep(pause).await;
    }
}

impl Task {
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
        *lock(&self.admin.orders.0) = Some(self.progress.clone());
    }

    /// Reads the topic, does all that the inbox asks for, and ends a new node's wait if it can.
    async fn serve(&mut self) -> Result<(), Problem> {
        let read = (self.at_centre(|link| link.topic.read(&mut link.inbox))).await;
        let has_response = read.as_ref().err().is_none_or(|problem| problem.is_denied);
        let served = match read {
            Ok(()) => self.follow_inbox().await,
            Err(problem) => Err(problem),
        };
        let process = Arc::clone(&self.admin.process);
        if process.site.is_awaiting_orders() && self.may_send(has_response).await {
            let end_wait = spawn_blocking(move || process.site.end_wait_for_orders());
            end_wait.await.map_err(local_problem)?;
        }
        self.progress.is_holding = self.admin.process.site.is_awaiting_orders();
        served
    }

    /// Whether a new node has the settings that its site's orders ask for. One that has joined a
    /// site with ordered settings needs no response from the centre.
    async fn may_send(&self, has_response: bool) -> bool {
        let Ok((ledger, _)) = self.ledger().await else {
            return false;
        };
        let is_settled = ledger.in_force().is_some()
            || has_response && !lock(&self.link).inbox.has_pending_settings(&ledger);
        // Another node may have committed the settings a moment ago.
        let is_in_force = self.admin.control.execute(0, |shard| {
            let committed = shard.catalog().entries_changed_at(SITE_SPACE);
            shard.process().site_source().catalog_version >= committed
        });
        is_settled && is_in_force.await.unwrap_or(false)
    }

    async fn follow_inbox(&mut self) -> Result<(), Problem> {
        if lock(&self.link).inbox.is_empty() {
            return Ok(());
        }
        // One time for the whole round, so that a slow attempt is not repeated before a new read.
        let now = self.started.elapsed();
        loop {
            let (ledger, nodes_up) = self.ledger().await?;
            let action = lock(&self.link).inbox.poll(now, &ledger, &nodes_up);
            match action {
                None => return Ok(()),
                Some(Action::Run(order, claim)) => self.run(now, &order, claim).await,
                Some(Action::Publish(slot, result)) => {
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

    async fn ledger(&self) -> Result<(Ledger, Vec<i32>), Problem> {
        let read = self.admin.control.run(0, ledger::read).await;
        read.map_err(local_problem)?.map_err(local_problem)
    }

    async fn run(&mut self, now: Duration, order: &Order, claim: Claim) {
        let signer = format!("fleet-key:{}", claim.signer.short_name());
        let caller = Caller::of_order(&self.admin.control, &signer, order);
        let ticket = Ticket {
            keys: self.admin.process.config.fleet.keys.clone(),
            slot: order.slot,
            claim,
            overwrite: order.overwrite,
        };
        let (status, body) = self.respond(order, &caller, ticket).await;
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
    /// or alone once they have been refused for good.
    async fn respond(&self, order: &Order, caller: &Caller, ticket: Ticket) -> (u16, String) {
        if order.slot == Slot::Request
            && let Err(reason) = self.accept(ticket.clone()).await
            && !order.is_read()
        {
            return (503, reason);
        }
        let called = self.call(order, caller.clone(), ticket.clone()).await;
        let (status, body) = called.unwrap_or_else(|reason| (400, reason));
        if order.slot == Slot::Settings && (400..500).contains(&status) {
            // The ledger shows whether it worked.
            drop(self.accept(ticket).await);
        }
        (status, body)
    }

    async fn accept(&self, ticket: Ticket) -> Result<(), String> {
        let accepted = (self.admin.control).run(0, move |shard| ledger::accept(shard, ticket));
        let accepted = accepted.await.map_err(|error| error.to_string())?;
        accepted.map_err(|(Refusal::Invalid(reason) | Refusal::Unavailable(reason))| reason)
    }

    async fn call(
        &self,
        order: &Order,
        caller: Caller,
        ticket: Ticket,
    ) -> Result<(u16, String), String> {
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
        let body = to_bytes(response.into_body(), usize::MAX).await;
        let body = body.map_err(|error| error.to_string())?;
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }
}

impl Link {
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

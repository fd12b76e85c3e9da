//! Restores the order in force from the centre, and keeps a copy of it there for the next card.

use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_api::site::ApplyRequest;
use daemon_config::fleet::order_topic;
use daemon_config::mirror::MirrorConfig;
use daemon_config::site::parse_ordered;
use daemon_outbound::kafka::Problem;
use daemon_outbound::order_topic::OrderTopic;
use daemon_runtime::lock::lock;
use daemon_site::ledger::Ticket;
use daemon_site::order_copy;
use fleet::{Claim, InForce, Inbox, Ledger, LocalChanges, Order, Slot};
use tokio::task::spawn_blocking;
use tracing::{debug, info, warn};

use super::{Link, Task, local_problem};
use crate::access::Caller;

/// How far the centres have the order in force.
#[derive(Default)]
pub(super) struct Copies {
    /// What a second centre was last given.
    mirrored: Option<(MirrorConfig, InForce, Option<LocalChanges>)>,
    /// After a failure, which usually lasts until somebody grants a right.
    retry_at: Option<Instant>,
    retry_mirrored_at: Option<Instant>,
}

fn is_due(retry_at: Option<Instant>) -> bool {
    retry_at.is_none_or(|at| Instant::now() >= at)
}

impl Task {
    /// What a restored gateway has stored since its backup has missed the order, as on a new one.
    pub(super) async fn hold_if_outdated(&self, ledger: &Ledger) {
        let is_clustered = self.admin.process.config.cluster.is_some();
        let must_hold = lock(&self.link)
            .inbox
            .must_hold_records(ledger, is_clustered);
        if must_hold {
            self.hold_records().await;
        }
    }

    /// Begins the wait of a new gateway.
    pub(super) async fn hold_records(&self) {
        let process = Arc::clone(&self.admin.process);
        if process.site.is_awaiting_orders() {
            return;
        }
        let marked = spawn_blocking(move || process.site.set_awaiting_orders(true));
        if let Err(error) = marked.await {
            warn!(%error, "failed to hold the records back");
        }
        self.own_files.restart_bridges().await;
    }

    /// Ends that wait.
    pub(super) async fn end_wait(&mut self) {
        let process = Arc::clone(&self.admin.process);
        if !process.site.is_awaiting_orders() {
            return;
        }
        match spawn_blocking(move || process.site.set_awaiting_orders(false)).await {
            Ok(()) => {
                info!("the wait for the first orders has ended; records are sent from now on");
                self.progress.is_holding = false;
            }
            Err(error) => warn!(%error, "failed to end the wait for the first orders"),
        }
    }

    /// Applies an order that the site has applied before. It gets no second result.
    pub(super) async fn restore(
        &mut self,
        now: Duration,
        mut order: Order,
        claim: Claim,
        local: LocalChanges,
    ) {
        if local.has_own_connection
            && let Some(body) = self.with_own_connection(&order.body)
        {
            order.body = body;
        }
        let signer = format!("fleet-key:{}", claim.signer.short_name());
        let caller = Caller::of_order(&self.admin.control, &signer, &order);
        let ticket = Ticket {
            is_restore: true,
            ..self.ticket(&order, claim)
        };
        let called = self.call_with_modules(&order, caller.clone(), ticket).await;
        let Some((status, body)) = called else {
            return lock(&self.link).inbox.postpone_restore(now);
        };
        lock(&self.link).inbox.handle_restored(now, (status, &body));
        caller.report_order(&order, status);
        let serial = order.serial;
        if status == 200 {
            info!(serial, %signer, "restored the settings that were in force");
            self.progress.executed += 1;
        } else {
            warn!(serial, reason = ?body, "failed to restore the settings that were in force");
        }
    }

    /// The order may name a centre that the site has left since. `None` if the text is invalid,
    /// which the apply then reports.
    fn with_own_connection(&self, body: &str) -> Option<String> {
        let mut request: ApplyRequest = serde_json::from_str(body).ok()?;
        let ordered = parse_ordered(&request.text).ok()?.site_text;
        let mirror = self.files.fleet.mirror.as_deref()?;
        let adapted = ordered.with_connection_of(&self.files.site_text, mirror);
        if !adapted.has_same_values(&ordered) {
            request.text = adapted.to_stored();
        }
        serde_json::to_string(&request).ok()
    }

    /// Gives the catalog and the centres the order in force, where they lack it. A failure delays
    /// no order.
    pub(super) async fn keep_copies(&mut self, ledger: Ledger) {
        self.copy_to_catalog(&ledger).await;
        let retry_at = Instant::now() + lock(&self.link).inbox.backoff_max();
        if lock(&self.link).inbox.poll_correction(&ledger).is_none() {
            self.progress.copy_problem = None;
        } else if is_due(self.copies.retry_at) {
            let corrected = self.at_centre(move |link| link.correct(&ledger)).await;
            self.copies.retry_at = corrected.is_err().then_some(retry_at);
            self.progress.copy_problem = corrected.err();
        }
        if is_due(self.copies.retry_mirrored_at)
            && let Some(in_force) = ledger.in_force()
            && let Err(problem) = self.copy_to_mirrored_centre(ledger, in_force).await
        {
            warn!(reason = ?problem.detail, "failed to copy the order to the mirror's centre");
            self.copies.retry_mirrored_at = Some(retry_at);
        }
    }

    pub(super) async fn copy_to_catalog(&mut self, ledger: &Ledger) {
        let Some(InForce { serial, .. }) = ledger.in_force() else {
            return;
        };
        if self.local.stored_order.is_some() {
            return;
        }
        let value = (lock(&self.link).inbox.order_in_force(ledger)).map(<[u8]>::to_vec);
        self.local.stored_order.clone_from(&value);
        let Some(value) = value else {
            return;
        };
        let store = move |shard| order_copy::store(shard, serial, value);
        let stored = self.admin.control.run(0, store).await;
        if !matches!(stored, Ok(Ok(()))) {
            debug!(?stored, "the order in force is not stored yet");
        }
    }

    /// An order can move the mirror to another centre, which the files of the next card then name.
    async fn copy_to_mirrored_centre(
        &mut self,
        ledger: Ledger,
        in_force: InForce,
    ) -> Result<(), Problem> {
        let files = Arc::clone(&self.files);
        let settings = self.admin.process.settings();
        let is_named = |mirror: &&MirrorConfig| Some(&mirror.name) == files.fleet.mirror.as_ref();
        let own = files.mirrors.iter().find(is_named);
        let running = settings.mirrors.iter().find(is_named);
        let (Some(site), Some(own), Some(running)) = (&files.fleet.site, own, running) else {
            return Ok(());
        };
        let wanted = Some((running.clone(), in_force, self.local.changes));
        if own.bootstrap == running.bootstrap || self.copies.mirrored == wanted {
            return Ok(());
        }
        let meter = self.progress.meter.clone();
        let mut link = Link {
            topic: OrderTopic::new(order_topic(site), running.clone(), meter),
            // It runs nothing, so it needs no node.
            inbox: Inbox::new(site, &files.fleet.keys, -1, files.fleet.interval),
            is_on_fallback: false,
        };
        link.inbox.set_local_state(self.local.clone());
        let copying = spawn_blocking(move || {
            link.topic.read(&mut link.inbox)?;
            link.correct(&ledger)
        });
        copying.await.map_err(local_problem)??;
        self.copies.mirrored = wanted;
        Ok(())
    }
}

impl Link {
    /// Makes the topic say which order is in force, after a read.
    fn correct(&mut self, ledger: &Ledger) -> Result<(), Problem> {
        self.topic.create_if_missing(&mut self.inbox)?;
        match self.inbox.poll_correction(ledger) {
            Some(result) => self.publish(Slot::Settings, result),
            None => Ok(()),
        }
    }
}

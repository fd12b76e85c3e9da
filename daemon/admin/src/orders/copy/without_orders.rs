//! The rounds of a gateway that keeps a copy and takes no orders.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use daemon_outbound::kafka::Problem;
use daemon_runtime::lock::lock;
use fleet::limits::{COPY_CHECK_INTERVAL, COPY_RETRY_PAUSE};
use health::copy::CopyState;
use tokio::time::sleep;

use super::Copier;
use crate::orders::Task;
use crate::orders::download::rate_delay;
use crate::orders::pacing::Pacing;

/// How often the gateway checks whether its mirror may use the link again.
const CLOSED_LINK_PAUSE: Duration = Duration::from_secs(10);

impl Copier {
    /// Runs until it is dropped.
    pub(in crate::orders) async fn run_without_orders(mut self, mut task: Task) {
        let process = Arc::clone(&self.admin.process);
        let mut pacing = Pacing::new(COPY_RETRY_PAUSE, COPY_CHECK_INTERVAL);
        loop {
            if process.site.has_asked_for_copy.load(Ordering::Relaxed)
                && !process.site.is_awaiting_orders()
            {
                self.wait_for_open_link(&task.own_mirror.name).await;
            }
            task.load_files().await;
            self.begin_round().await;
            let has_failed = Box::pin(self.serve(&mut task)).await;
            let is_awaiting = process.site.is_awaiting_orders();
            let mut pause = pacing.handle_round(has_failed, is_awaiting);
            // Otherwise the wait ends as soon as all shards have the settings.
            let is_idle = !has_failed && (self.holds_records || !is_awaiting);
            if is_idle && self.keeper.has_caught_up() {
                pause = COPY_CHECK_INTERVAL;
                let mut link = lock(&task.link);
                link.topic.disconnect();
                link.is_on_fallback = false;
            } else if is_idle {
                pause = process.config.fleet.interval;
            }
            tokio::select! {
                () = pacing.wait(&process.site, pause) => {}
                () = self.wait() => {}
            }
        }
    }

    /// Waits while the mirror is paused, outside its windows or at its monthly cap.
    async fn wait_for_open_link(&self, mirror: &str) {
        loop {
            let name = mirror.to_owned();
            let delay = (self.admin.control).execute(0, move |shard| rate_delay(shard, &name));
            if !matches!(delay.await, Ok(None)) {
                return;
            }
            if self.keeper.has_caught_up()
                && let Ok((_, card)) = self.card().await
                && card.has_uncopied_changes()
            {
                self.report(CopyState::Outdated);
            }
            sleep(CLOSED_LINK_PAUSE).await;
        }
    }

    /// Returns whether the topic could not be read.
    async fn serve(&mut self, task: &mut Task) -> bool {
        let read = task.read_orders().await;
        match &read {
            Ok(()) => {
                self.is_retry_wanted = false;
                self.restore(task).await;
                self.save(task).await;
            }
            Err(problem) => self.handle_unread(problem).await,
        }
        if task.are_settings_running().await {
            // Only a start can bring a new card or a backup, so later connections need not wait.
            let site = &self.admin.process.site;
            if read.as_ref().err().is_none_or(|problem| problem.is_denied) {
                site.end_connection_waits();
            } else {
                // An outage of the centre must not delay the records for other destinations.
                site.limit_connection_waits_to(&task.own_mirror.name);
            }
            if !self.holds_records {
                task.end_wait().await;
            }
        }
        read.is_err()
    }

    /// A site without the right to read starts by its files, and applied settings end any wait.
    async fn handle_unread(&mut self, problem: &Problem) {
        let Ok((_, card)) = self.card().await else {
            return;
        };
        if problem.is_denied {
            self.note_answer();
        }
        self.holds_records &=
            card.pending.is_some() || card.applied.is_none() && !problem.is_denied;
        if self.holds_records {
            self.is_retry_wanted = !problem.is_denied;
            self.report(CopyState::Unread(problem.detail.clone()));
        } else {
            self.handle_failure(problem, card.has_uncopied_changes());
        }
    }
}

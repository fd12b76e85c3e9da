//! The rounds of a gateway that keeps a copy and takes no orders.

use std::sync::Arc;

use fleet::limits::{COPY_CHECK_INTERVAL, COPY_RETRY_PAUSE};
use health::copy::CopyState;
use outbound::kafka::Problem;
use runtime::lock::lock;

use super::Copier;
use crate::orders::Task;
use crate::orders::pacing::Pacing;

impl Copier {
    /// Runs until it is dropped.
    pub(in crate::orders) async fn run_without_orders(mut self, mut task: Task) {
        let process = Arc::clone(&self.admin.process);
        let mut pacing = Pacing::new(COPY_RETRY_PAUSE, COPY_CHECK_INTERVAL);
        loop {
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
            if read.as_ref().err().is_none_or(|problem| problem.is_denied) {
                self.admin.process.site.end_connection_waits();
            }
            if !self.holds_records {
                task.end_wait().await;
            }
        }
        read.is_err()
    }

    /// A site without the right to read starts by its files, and an apply ends any wait.
    async fn handle_unread(&mut self, problem: &Problem) {
        if self.holds_records
            && let Ok((_, card)) = self.card().await
        {
            self.holds_records =
                card.pending.is_some() || card.applied.is_none() && !problem.is_denied;
        }
        if self.holds_records {
            self.is_retry_wanted = !problem.is_denied;
            self.report(CopyState::Unread(problem.detail.clone()));
        } else {
            self.handle_failure(problem);
        }
    }
}

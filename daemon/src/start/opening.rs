//! While the shards open, tells the service manager and the admin listener why that needs other
//! nodes.

use std::net::TcpListener;
use std::time::Instant;

use daemon_admin::degraded::Background;
use daemon_node::shard::Process;
use tracing::warn;

use crate::limits::ADMIN_DELAY;
use crate::service_manager;
use crate::service_manager::start_progress::StartProgress;

/// The status line from the end of the recovery until the wait is long enough to need advice.
const AWAITING_CLUSTER: &str = "Waiting for other nodes";

/// Serves the admin listener from the first reason to wait until it is dropped.
pub(super) struct OpeningReport<'a> {
    process: &'a Process,
    progress: StartProgress,
    /// The admin listener, until it is served.
    listener: Option<&'a TcpListener>,
    admin: Option<Background>,
    awaits_cluster_since: Option<Instant>,
    is_ready_sent: bool,
}

impl<'a> OpeningReport<'a> {
    pub(super) fn new(
        process: &'a Process,
        listener: Option<&'a TcpListener>,
        progress: StartProgress,
    ) -> Self {
        Self {
            process,
            progress,
            listener,
            admin: None,
            awaits_cluster_since: None,
            is_ready_sent: false,
        }
    }

    /// Reports the present state.
    pub(super) fn update(&mut self) {
        if self.progress.awaits_cluster() && self.awaits_cluster_since.is_none() {
            self.awaits_cluster_since = Some(Instant::now());
            service_manager::status(AWAITING_CLUSTER);
        }
        let Some(reason) = repair_obstacle(self.process).or_else(|| self.missing_metadata()) else {
            let waiting = self.awaits_cluster_since.map(|_| AWAITING_CLUSTER);
            self.progress.report(waiting);
            return;
        };
        let line = format!("Waiting for other nodes: {reason}");
        self.show_reason(reason);
        if self.is_metadata_overdue() && !self.is_ready_sent {
            // Otherwise `systemctl start` would hang until the other nodes reach this one.
            service_manager::ready(&line);
            self.is_ready_sent = true;
        }
        self.progress.report(Some(&line));
    }

    fn is_metadata_overdue(&self) -> bool {
        self.awaits_cluster_since
            .is_some_and(|since| since.elapsed() >= ADMIN_DELAY)
    }

    fn missing_metadata(&self) -> Option<String> {
        if !self.is_metadata_overdue() {
            return None;
        }
        let address = self.process.endpoint.as_ref()?.advertised();
        Some(format!(
            "the node is waiting for the cluster's metadata; check that the other nodes are \
             running and can connect to {address} (rpc.advertise), which a firewall may prevent"
        ))
    }

    fn show_reason(&mut self, reason: String) {
        if let Some(listener) = self.listener.take() {
            match Background::start(listener) {
                Ok(admin) => self.admin = Some(admin),
                Err(error) => warn!(%error, "failed to serve admin.listen during the start"),
            }
        }
        if let Some(admin) = &self.admin {
            admin.set_reason(reason);
        }
    }
}

fn repair_obstacle(process: &Process) -> Option<String> {
    if process.repairs.has_corrupt_replica() {
        Some("the node is waiting for a copy of a corrupt log; start the other nodes".to_owned())
    } else if process.doubt.is_some() {
        daemon_node::startup_obstacle(process)
    } else {
        None
    }
}

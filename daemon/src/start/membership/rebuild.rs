//! A member whose journal, checkpoint or marker is corrupt starts again as an empty node.
//!
//! Invariants        1. nothing is changed until another node confirms that the cluster serves
//!                      everything without this directory.
//!                   2. each start judges the directory anew, so restored files are used.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::thread;
use std::time::Instant;

use cluster::control::{Rebuild, RebuildRequest, Visit, VisitResponse};
use runtime::data_directory::{CorruptDirectory, DataDirectory, DataDirectoryError, Identity};
use tracing::{error, warn};

use super::{JOIN_TIMEOUT, ROUND_PAUSE_MAX, ROUND_PAUSE_MIN, Responder, Visitor};
use crate::limits::START_SIGNAL_PAUSE;
use crate::start::not_started::{NotStarted, refused};

/// Passes a failed recovery on to the next program image: the directory's incarnation, a space and
/// the reason. It is no setting, and a file could not be written on a full disk.
const FAILURE_VARIABLE: &str = "_SLUICE_RECOVERY_FAILURE";

/// After recovery has failed on corruption: a member starts again with the same process id, which
/// is the only way to close the files and rings of its shards. Returns on a single node.
pub(in crate::start) fn restart_for_rebuild(data: &DataDirectory, reason: &str) {
    let identity = data.identity();
    if identity.founder.is_none() || recovery_failure(identity).is_some() {
        return;
    }
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program)
            .args(std::env::args_os().skip(1))
            .env(
                FAILURE_VARIABLE,
                format!("{} {reason}", identity.incarnation),
            )
            .exec(),
        Err(error) => error,
    };
    warn!(%error, "cannot restart to rebuild the data directory");
}

fn recovery_failure(identity: &Identity) -> Option<String> {
    let value = std::env::var(FAILURE_VARIABLE).ok()?;
    let (incarnation, reason) = value.split_once(' ')?;
    (incarnation == identity.incarnation.to_string()).then(|| reason.to_owned())
}

impl Visitor<'_> {
    /// Empties the data directory if it is corrupt, as soon as the cluster can do without it.
    pub(super) fn rebuild_if_corrupt(&mut self) -> Result<(), NotStarted> {
        let unusable = |error: DataDirectoryError| refused(error.is_of_the_disk(), error);
        let corrupt = CorruptDirectory::detect(&self.config.data_dir, recovery_failure);
        let Some(corrupt) = corrupt.map_err(unusable)? else {
            return Ok(());
        };
        error!(
            reason = corrupt.reason,
            "the data directory is corrupt; it is rebuilt from the other nodes once they serve \
             everything without it"
        );
        let Rebuild { kept_topics } = self.wait_for_permission(corrupt.cluster_id.clone())?;
        let remains = corrupt.set_aside(kept_topics.as_deref());
        let remains = remains.map_err(unusable)?;
        let remains = remains.display();
        warn!(%remains, "set the corrupt data directory aside; joining as an empty node");
        if kept_topics.as_ref().is_none_or(|topics| !topics.is_empty()) {
            let topics = kept_topics.map_or_else(|| "many".to_owned(), |all| all.join(", "));
            error!(
                topics, %remains,
                "the other nodes may lack records of these topics; their files are kept"
            );
        }
        Ok(())
    }

    fn wait_for_permission(&mut self, cluster_id: Option<String>) -> Result<Rebuild, NotStarted> {
        let status = VisitResponse::Unavailable("its data directory is corrupt".to_owned());
        let _responder = Responder::start(self.endpoint, &status)?;
        let (cluster, own) = (self.cluster, self.endpoint.advertised().clone());
        let visit = Visit::Rebuild(RebuildRequest {
            cluster_id,
            rpc_host: own.host.clone(),
            rpc_port: own.port,
        });
        loop {
            let mut reasons = Vec::new();
            for address in cluster.seeds.iter().filter(|address| **address != own) {
                for seed in self.ask(std::slice::from_ref(address), &visit, JOIN_TIMEOUT) {
                    let reason = match seed.response {
                        Ok(VisitResponse::Rebuild(rebuild)) => return Ok(rebuild),
                        Ok(VisitResponse::Unavailable(reason)) | Err(reason) => reason,
                        Ok(_) => "still starting".to_owned(),
                    };
                    reasons.push(format!("{address} ({reason})"));
                }
            }
            self.report(format!(
                "a healthy cluster to rebuild the corrupt data directory from: {}",
                reasons.join(", ")
            ));
            let pause = (self.started.elapsed() / 20).clamp(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX);
            let until = Instant::now() + pause;
            while let Some(left) = until.checked_duration_since(Instant::now()) {
                self.stay_responsive();
                thread::sleep(left.min(START_SIGNAL_PAUSE));
            }
        }
    }
}

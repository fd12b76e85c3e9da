//! A member whose journal, checkpoint or marker is corrupt, or whose directory is an older copy,
//! starts again as an empty node.
//!
//! Invariants        1. nothing is given up until another node confirms that the cluster serves
//!                      everything without this directory.
//!                   2. each start judges the directory anew, so restored files are used.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use cluster::control::{Rebuild, RebuildRequest, Rejection, RejectionAction, Visit, VisitResponse};
use daemon_node::shard::Process;
use daemon_runtime::data_directory::{CorruptDirectory, Identity, mark_outdated, mark_refused};
use tracing::{error, warn};

use super::unusable;
use super::visitor::{JOIN_TIMEOUT, Visitor};
use crate::offline_disk::with_disk;
use crate::start::not_started::NotStarted;

/// Passes a failed recovery on to the next program image: the directory's incarnation, a space and
/// the reason. It is no setting, and a file could not be written on a full disk.
const FAILURE_VARIABLE: &str = "_SLUICE_RECOVERY_FAILURE";

/// One node of two is no majority, so it cannot rebuild the other.
const PAIR_ADVICE: &str = ". If this is the first of two gateways, stop it and promote the standby \
                           with `sluice cluster promote`; then start this one on an empty directory";

/// This node has lost its votes, so it cannot help the others to a majority.
const MAJORITY_ADVICE: &str = ". If the other nodes will never have a majority again, stop all but \
                               one intact data node and run `sluice cluster recover --force` \
                               there; then start this one on an empty directory";

/// After recovery has failed on corruption: a member starts again with the same process id, which
/// is the only way to close the files and rings of its shards. Returns on a single node.
pub(in crate::start) fn restart_for_rebuild(identity: &Identity, reason: &str) {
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

/// Stores why the running node was rejected, if it was.
pub(in crate::start) fn record_rejection(process: &Process) {
    if let Some(rejection) = process.endpoint.as_ref().and_then(|one| one.rejection()) {
        store_rejection(&process.config.data_dir, rejection);
    }
}

/// Starts again if the running node was found to be an older copy. Returns otherwise.
pub(in crate::start) fn restart_if_outdated(process: &Process) {
    let rejection = process.endpoint.as_ref().and_then(|one| one.rejection());
    if let Some(rejection) = rejection.filter(|one| one.action == RejectionAction::Rebuild) {
        restart_for_rebuild(&process.identity, &rejection.reason);
    }
}

/// Makes a rejection hold at later starts, when the node that knows the reason may be down.
pub(super) fn store_rejection(root: &Path, rejection: &Rejection) {
    let stored = match rejection.action {
        RejectionAction::Exit => Ok(()),
        RejectionAction::Bar => mark_refused(root, &rejection.reason),
        RejectionAction::Rebuild => mark_outdated(root, &rejection.reason),
    };
    if let Err(error) = stored {
        warn!(%error, "failed to record in the data directory why it is refused");
    }
}

fn recovery_failure(identity: &Identity) -> Option<String> {
    let value = std::env::var(FAILURE_VARIABLE).ok()?;
    let (incarnation, reason) = value.split_once(' ')?;
    (incarnation == identity.incarnation.to_string()).then(|| reason.to_owned())
}

impl Visitor<'_> {
    /// Empties the data directory if it is corrupt or `outdated`, as soon as the cluster can do
    /// without it.
    pub(super) fn rebuild_if_corrupt(&mut self, outdated: Option<&str>) -> Result<(), NotStarted> {
        let failure =
            |identity: &_| recovery_failure(identity).or_else(|| outdated.map(str::to_owned));
        let corrupt = CorruptDirectory::detect(&self.config.data_dir, failure);
        let Some(corrupt) = corrupt.map_err(unusable)? else {
            return Ok(());
        };
        error!(
            reason = corrupt.reason,
            "the data directory is corrupt; it is rebuilt from the other nodes once they serve \
             everything without it"
        );
        let Some(Rebuild { kept_topics }) = self.wait_for_permission(&corrupt)? else {
            drop(corrupt);
            return self.rebuild_if_corrupt(outdated);
        };
        let kept_topics = kept_topics.filter(|_| !corrupt.has_diverged);
        let extracted = with_disk(&self.config.data_dir, false, async |disk| {
            Ok(daemon_node::offline::extract_journals(&disk).await?)
        });
        if let Err(error) = &extracted {
            warn!(%error, "failed to copy the records of the old journal; it is kept");
        }
        let remains = corrupt.set_aside(kept_topics.as_deref(), extracted.is_ok());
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

    /// `None` if the directory has to be judged again.
    fn wait_for_permission(
        &mut self,
        corrupt: &CorruptDirectory,
    ) -> Result<Option<Rebuild>, NotStarted> {
        let status = VisitResponse::Unavailable("its data directory is corrupt".to_owned());
        let _responder = self.respond_with(&status)?;
        let own = self.endpoint.advertised().clone();
        let visit = Visit::Rebuild(RebuildRequest {
            cluster_id: corrupt.cluster_id.clone(),
            rpc_host: own.host.clone(),
            rpc_port: own.port,
        });
        while !corrupt.is_readable_again() {
            let mut reasons = Vec::new();
            for address in self.contacts().iter().filter(|address| **address != own) {
                for seed in self.ask(std::slice::from_ref(address), &visit, JOIN_TIMEOUT) {
                    reasons.push(seed.to_string());
                    if let Ok(VisitResponse::Rebuild(rebuild)) = seed.response {
                        return Ok(Some(rebuild));
                    }
                }
            }
            self.wait_for(format!(
                "a healthy cluster to rebuild the corrupt data directory from ({}): {}{}",
                corrupt.reason,
                reasons.join(", "),
                if self.contacts().len() == 2 {
                    PAIR_ADVICE
                } else {
                    MAJORITY_ADVICE
                }
            ));
        }
        Ok(None)
    }
}

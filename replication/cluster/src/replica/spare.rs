//! The segments that this node had before its data directory was rebuilt. Other replicas repair
//! themselves from them, and they are deleted only when a whole copy has been read and verified.
//!
//! That copy is the new log of this node. If both do not fit the disk it is the leader's log, and
//! the replica takes no entries until then. A witness is never a ready leader, so it never counts.

use std::ops::Range;
use std::rc::Rc;

use replication::planted;
use storage::IntactCache;
use storage_segments::disk::Clock;
use storage_segments::segment::Holding;

use super::Replica;
use super::exchange::NoResponse;
use super::refill::placeholders;
use crate::groups::limits::PATCH_RETRY_INTERVAL;
use crate::host::Host;

/// The log directories that rebuilds have set aside, relative to the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpareLogs {
    /// Those to delete once they have a verified copy.
    pub temporary: Vec<String>,
    /// Those that stay, because the other nodes may never have had all their records.
    pub kept: Vec<String>,
    /// The disk cannot hold the temporary ones twice.
    pub is_space_short: bool,
}

impl<H: Host> Replica<H> {
    /// Whether segments from before a rebuild still wait for their verified copy.
    pub fn has_spare(&self) -> bool {
        self.repair.has_spare.get()
    }

    pub(super) fn start_spare(&self) {
        if !self
            .own_directories(&self.shared.spares.borrow().temporary)
            .is_empty()
        {
            self.repair.has_spare.set(true);
            self.spawn(Self::release_spare);
        }
    }

    /// Whether entries must wait for the space of the spare segments. The catalog is small, and no
    /// other replica opens without it.
    pub(super) fn waits_for_spare(&self) -> bool {
        self.has_spare()
            && self.shared.spares.borrow().is_space_short
            && !self.is_kept_whole
            && !self.is_witness()
            && !self.is_member()
    }

    fn is_member(&self) -> bool {
        self.with_raft(|raft| raft.voters().set.is_member(raft.node()))
    }

    fn own_directories(&self, all: &[String]) -> Vec<String> {
        all.iter()
            .filter(|path| self.log.is_own_directory(path))
            .cloned()
            .collect()
    }

    pub(super) async fn read_spares(
        &self,
        cache: &mut IntactCache<H::Disk>,
        wanted: Range<i64>,
        term: u32,
    ) -> Option<Holding> {
        let mut directories = self.own_directories(&self.shared.spares.borrow().temporary);
        // A partition that had no other replica starts again, and repeats offsets and terms.
        if !self.with_raft(|raft| raft.voters().set.is_voter(raft.node())) {
            directories.extend(self.own_directories(&self.shared.spares.borrow().kept));
        }
        let mut end = wanted.end;
        for directory in directories {
            match self
                .log
                .read_set_aside(cache, &directory, (wanted.clone(), term))
                .await
                .ok()?
            {
                Holding::Missing(next) | Holding::Deleted(next) => end = end.min(next),
                found @ Holding::Batches(..) => return Some(found),
            }
        }
        Some(Holding::Missing(end))
    }

    pub(super) async fn read_own_spares(
        &self,
        wanted: Range<i64>,
        term: u32,
    ) -> Result<Holding, NoResponse> {
        let found = self
            .read_spares(&mut IntactCache::default(), wanted, term)
            .await;
        found.ok_or(NoResponse::Unavailable)
    }

    async fn release_spare(self: Rc<Self>) {
        // The log that is being verified, and how far that has come.
        let (mut source, mut offset) = (None, 0);
        while offset < i64::MAX && !planted!(SpareDeletedUnverified) {
            let leader = self.leader().filter(|_| self.waits_for_spare());
            let current = Some((leader, self.log.generation()));
            if std::mem::replace(&mut source, current) != current {
                offset = 0;
            }
            match self.verify_copy(offset).await {
                _ if self.is_closed.get() => return,
                Some(next) => offset = next,
                None => self.shared.clock.sleep(PATCH_RETRY_INTERVAL).await,
            }
        }
        self.close_intact_file();
        let directories = self.own_directories(&self.shared.spares.borrow().temporary);
        for directory in directories {
            if let Err(error) = self.log.remove_set_aside(&directory).await {
                tracing::warn!(directory, %error, "failed to delete segments that were set aside");
            }
        }
        self.repair.has_spare.set(false);
    }

    /// Verifies a part of the copy from `offset` on. Returns where to continue, `i64::MAX` at the
    /// end, or `None` if it has to be tried again.
    async fn verify_copy(&self, offset: i64) -> Option<i64> {
        let found = if self.waits_for_spare() {
            let leader = self
                .leader()
                .filter(|node| !self.shared.is_witness(*node))?;
            let response = self.request_batches(leader, offset..i64::MAX, None).await;
            if response == Err(NoResponse::Unsupported) && self.shared.may_warn() {
                tracing::warn!(
                    partition = ?self, ?leader,
                    "the old log is kept until the leader's is verified; upgrade the leader, or \
                     free disk space and restart this node"
                );
            }
            response.ok()?
        } else {
            // The entry that made this node a member follows all that the old directory had.
            let has_caught_up =
                self.with_raft(|raft| raft.voters().index.0) <= self.durable_index();
            (self.is_member() && has_caught_up && !self.is_stopped()).then_some(())?;
            self.read_committed(offset..i64::MAX).await?
        };
        match found {
            Holding::Batches(batches, next) => {
                for (lost, term) in placeholders(&batches).filter(|_| !self.is_compacted()) {
                    self.check_spare_lacks(lost, term).await?;
                }
                Some(next)
            }
            Holding::Deleted(next) | Holding::Missing(next) => Some(next),
        }
    }

    async fn check_spare_lacks(&self, mut lost: Range<i64>, term: u32) -> Option<()> {
        while !lost.is_empty() {
            let Ok(Holding::Missing(next)) = self.read_own_spares(lost.clone(), term).await else {
                // The other replicas fetch the records at their next sweep.
                self.shared
                    .clock
                    .sleep(self.shared.settings.sweep_interval)
                    .await;
                self.repair.compared.take();
                return None;
            };
            lost.start = next;
        }
        Some(())
    }
}

//! Receiving a copy of the leader's log.
//!
//! The parts go to a staging directory while the old log stays in use. Raft sees the install
//! request only when all of them are there; otherwise this replica could win an election with
//! records that it does not have.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use replication::{InstallRequest, Message, NodeId, planted};
use storage::{ChangeError, Install, Manifest};

use super::recover::{entry_id, recovered, voters_version};
use super::{Delivery, Replica};
use crate::groups::limits::COPY_TIMEOUT;
use crate::host::{Event, Host};
use crate::message::{CopyId, GroupMessage};

pub(super) type Staging<H> = Install<<H as Host>::Disk, <H as Host>::Clock>;

/// The copy that is arriving.
pub(super) struct Receiving<H: Host> {
    id: CopyId,
    /// The sender, from when a part is accepted until its own log fails.
    from: Option<NodeId>,
    /// Number of the next part.
    sequence: u64,
    /// `None` while a task works on it; parts that arrive then are repeated later.
    staging: Option<Staging<H>>,
    stored_at: Duration,
}

/// A complete copy.
pub(super) struct Staged<H: Host> {
    pub(super) staging: Staging<H>,
    pub(super) manifest: Manifest,
}

impl<H: Host> Replica<H> {
    pub(super) fn handle_copy_request(
        &self,
        from: NodeId,
        (id, sequence): (CopyId, u64),
        install: Option<InstallRequest>,
        payload: Bytes,
    ) {
        let mut receiving = self.receiving.borrow_mut();
        let is_current = id.term >= self.term();
        let (earlier, staging) = match receiving.as_deref_mut() {
            Some(copy) if copy.staging.is_none() => return,
            Some(copy) if copy.id == id && sequence < copy.sequence => {
                return self.respond(from, (id, sequence), true);
            }
            Some(copy) if copy.id == id && sequence == copy.sequence && is_current => {
                (None, copy.staging.take())
            }
            Some(copy) if copy.id < id && sequence == 0 && is_current => {
                (copy.staging.take(), None)
            }
            None if (sequence == 0 || planted!(CopyResumesWithoutStart)) && is_current => {
                (None, None)
            }
            Some(_) | None => return self.respond(from, (id, sequence), false),
        };
        *receiving = Some(Box::new(Receiving {
            id,
            from: None,
            sequence,
            staging: None,
            stored_at: self.shared.now(),
        }));
        drop(receiving);
        self.spawn(|this| async move {
            if let Some(earlier) = earlier {
                earlier.discard().await;
            }
            let stored = if staging.is_none() && this.is_patched_instead() {
                Err("it does not fit; repairing only the damaged segments".to_owned())
            } else {
                this.receiving
                    .borrow_mut()
                    .iter_mut()
                    .for_each(|copy| copy.from = Some(from));
                this.store_part(from, staging, install, payload).await
            };
            if let Err(reason) = &stored
                && this.shared.may_warn()
            {
                tracing::warn!(
                    partition = ?this, node = from.0, reason,
                    "failed to store a copy of the partition; the leader retries"
                );
            }
            this.respond(from, (id, sequence), stored.is_ok());
            this.receiving.replace(stored.ok().flatten().map(|staging| {
                Box::new(Receiving {
                    id,
                    from: Some(from),
                    sequence: sequence + 1,
                    staging: Some(staging),
                    stored_at: this.shared.now(),
                })
            }));
        });
    }

    fn respond(&self, to: NodeId, (copy, sequence): (CopyId, u64), is_stored: bool) {
        let response = GroupMessage::CopyResponse {
            copy,
            sequence,
            is_stored,
        };
        self.send_control(to, response);
    }

    /// Stores one part. Returns the staging directory unless that was the last one.
    async fn store_part(
        &self,
        from: NodeId,
        staging: Option<Staging<H>>,
        install: Option<InstallRequest>,
        payload: Bytes,
    ) -> Result<Option<Staging<H>>, String> {
        let mut staging = match staging {
            Some(staging) => staging,
            None => {
                let begun = self.log.begin_install().await;
                begun.map_err(|error| error.to_string())?
            }
        };
        let reason = match install {
            None => match self.stage(&mut staging, payload).await {
                Ok(()) => return Ok(Some(staging)),
                Err(error) => error.to_string(),
            },
            Some(request) => match decode_manifest(payload, &request) {
                Ok(manifest) if self.awaits_repair() => {
                    let staged = Staged { staging, manifest };
                    return self.repair(from, request, staged).await.map(|()| None);
                }
                Ok(manifest) => {
                    self.offer(from, request, Staged { staging, manifest })
                        .await;
                    return Ok(None);
                }
                Err(reason) => reason,
            },
        };
        staging.discard().await;
        Err(reason)
    }

    /// Lets Raft decide whether the copy replaces the log, and waits until that is done.
    async fn offer(&self, from: NodeId, request: InstallRequest, staged: Staged<H>) {
        let trimming = &self.trimming;
        self.changed.until(|| !trimming.is_compacting.get()).await;
        let mut delivery = Delivery {
            staged: Some(Box::new(staged)),
            ..Delivery::default()
        };
        if !self.is_stopped() && !self.is_unflushed(request.before) {
            self.step(from, Message::InstallRequest(request));
            self.drive_with(&mut delivery);
        }
        match delivery.staged {
            Some(unused) => unused.staging.discard().await,
            None => self.changed.until(|| !self.is_log_diverged()).await,
        }
    }

    /// Replaces the log, as Raft has ordered.
    pub(super) async fn install(&self, staged: Box<Staged<H>>) -> Result<(), ChangeError> {
        let Staged {
            staging,
            mut manifest,
        } = *staged;
        if self.is_stopped() {
            staging.discard().await;
            return Ok(());
        }
        manifest.raise_log_start(self.log.log_start_offset());
        if let Err(error) = staging.finish(&manifest).await {
            return self.keep_old_log(error);
        }
        let version = self.log.with_side_table(voters_version);
        self.voters_version
            .set(self.voters_version.get().max(version));
        let before = entry_id(manifest.last_index(), manifest.last_term());
        let now = self.shared.now();
        self.raft.borrow_mut().handle_installed(now, before);
        self.emit(Event::Installed);
        self.drive();
        Ok(())
    }

    /// Goes on with the old log after an install that failed, usually on a full disk. The leader
    /// sends another copy.
    fn keep_old_log(&self, error: ChangeError) -> Result<(), ChangeError> {
        if error == ChangeError::Closed || self.log.failure().is_some() {
            return Err(error);
        }
        let now = self.shared.now();
        let is_restored = recovered(&self.shared, &self.log, &self.founders).is_ok_and(|old| {
            let mut raft = self.raft.borrow_mut();
            raft.handle_install_failed(now, old).is_ok()
        });
        if !is_restored {
            return Err(error);
        }
        if self.shared.may_warn() {
            tracing::warn!(
                partition = ?self, %error,
                "failed to install a copy of the partition; the leader retries"
            );
        }
        // Storage does not report again what it had flushed, and a probe would wait for that.
        let (index, term) = self.log.persisted();
        let flushed = entry_id(index, term);
        self.raft
            .borrow_mut()
            .handle_persisted(now, flushed.index, flushed.term);
        self.drop_queued_writes();
        self.follow_members();
        Ok(())
    }

    /// Whether a copy has begun that its sender can still complete.
    pub(super) fn is_copy_arriving(&self) -> bool {
        let sender = self.receiving.borrow().as_ref().and_then(|copy| copy.from);
        sender.is_some_and(|node| self.shared.is_up(node))
    }

    pub(super) fn handle_sender_failed(&self, node: NodeId) {
        if let Some(copy) = self.receiving.borrow_mut().as_mut() {
            copy.from.take_if(|from| *from == node);
        }
    }

    /// Removes a copy whose sender has given up.
    pub(super) fn expire_copy(&self) {
        let now = self.shared.now();
        let staging = self.receiving.borrow_mut().as_mut().and_then(|copy| {
            let is_expired = now.saturating_sub(copy.stored_at) > COPY_TIMEOUT;
            copy.staging.take_if(|_| is_expired)
        });
        if let Some(staging) = staging {
            self.spawn(|this: Rc<Self>| async move {
                staging.discard().await;
                this.receiving.replace(None);
            });
        }
    }
}

fn decode_manifest(payload: Bytes, request: &InstallRequest) -> Result<Manifest, String> {
    let manifest = Manifest::decode(&payload).map_err(|error| error.to_string())?;
    if entry_id(manifest.last_index(), manifest.last_term()) != request.before {
        return Err("the manifest does not match the install request".to_owned());
    }
    Ok(manifest)
}

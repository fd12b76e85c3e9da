//! Restores a single gateway from its copy at the centre, and keeps that copy current.
//!
//! The rules are in [`fleet::copy`]. The copy travels over the connection of the orders. A gateway
//! without orders uses that connection only after a start or a change, and once a day.

mod contents;
mod rollback;
mod without_orders;
mod write;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use daemon_config::bundle;
use daemon_node::site::Refusal;
use daemon_outbound::kafka::Problem;
use daemon_runtime::data_directory::{read_access_base, remove_access_base, write_access_base};
use daemon_runtime::lock::lock;
use daemon_site::apply;
use fleet::copy::{Card, Contents, Entries, Keeper, Merge, Pending, Restore, Step, Stored};
use fleet::renewal::Secret;
use health::copy::CopyState;
use kafka_lite::backoff::Backoff;
use security::kafka::management::copy as access;
use tokio::task::spawn_blocking;
use tracing::{info, warn};
use transform::Definition;

use self::contents::{Change, Snapshot};
use self::write::Version;
use super::{Task, local_problem};
use crate::{Admin, bundle_users};

/// Steps after one read. A restore takes three, and more only if other changes come in between.
const STEPS_MAX: usize = 8;

pub(super) struct Copier {
    admin: Arc<Admin>,
    site: String,
    /// `None` for a bundle from before release 0.5.0.
    secret: Option<Secret>,
    /// The transforms that the bundle declares.
    of_bundle: Vec<Definition>,
    keeper: Keeper,
    /// The users and ACLs with which a gateway that is not new has started, until it has caught up.
    /// A restart before that keeps them.
    access_at_start: Entries,
    /// As of the last attempt to restore.
    holds_records: bool,
    /// The settings of the copy wait for a download.
    needs_modules: bool,
    /// What the last round has begun with.
    version: Version,
    /// The centre lacks a change, for a cause that a new connection may end.
    is_retry_wanted: bool,
    backoff: Backoff,
    /// After a write has failed.
    retry_at: Option<Instant>,
    /// The addresses of a second centre, and the counter of the copy that it has.
    mirrored: Option<(Vec<mirror_policy::brokers::Address>, u64)>,
}

/// The users and ACLs of the first start since the gateway has caught up or was restored. Blocks.
fn first_access(root: &Path, present: Entries) -> Entries {
    read_access_base(root).unwrap_or_else(|| {
        if let Err(error) = write_access_base(root, &present) {
            warn!(%error, "failed to write sluice.access");
        }
        present
    })
}

impl Copier {
    /// `None` on a node that keeps no copy.
    pub(super) async fn start(admin: &Arc<Admin>, site: &str) -> Option<Self> {
        if !admin.process.config.keeps_copy() {
            return None;
        }
        let mut copier = Self {
            admin: Arc::clone(admin),
            site: site.to_owned(),
            secret: bundle::order_secret(),
            of_bundle: bundle::transforms(),
            keeper: Keeper::default(),
            access_at_start: Entries::new(),
            holds_records: admin.process.site.is_awaiting_orders(),
            needs_modules: false,
            version: Version::default(),
            is_retry_wanted: false,
            backoff: Backoff::default(),
            retry_at: None,
            mirrored: None,
        };
        let (_, card) = copier.card().await.ok()?;
        if card.checkpoint.is_some() || !copier.holds_records {
            let root = admin.process.site.root.clone();
            let present = card.contents.access.unwrap_or_default();
            let loaded = spawn_blocking(move || first_access(&root, present));
            copier.access_at_start = loaded.await.ok()?;
        }
        copier.report(CopyState::Unconfirmed);
        Some(copier)
    }

    /// Whether the copy keeps the wait of a new gateway from ending.
    pub(super) const fn holds_records(&self) -> bool {
        self.holds_records
    }

    pub(super) const fn needs_modules(&self) -> bool {
        self.needs_modules
    }

    fn note_answer(&self) {
        let site = &self.admin.process.site;
        site.has_asked_for_copy.store(true, Ordering::Relaxed);
    }

    /// Returns whether the state is new.
    fn report(&self, state: CopyState) -> bool {
        let mut reported = lock(&self.admin.bundle_problems.copy);
        let is_new = reported.as_ref() != Some(&state);
        *reported = Some(state);
        is_new
    }

    async fn card(&self) -> Result<(Snapshot, Card), Problem> {
        let taken = self.admin.control.execute(0, |shard| Snapshot::take(shard));
        let snapshot = taken.await.map_err(local_problem)?;
        *lock(&self.admin.bundle_problems.missing_ports) = snapshot.missing_ports();
        let card = snapshot.card(&self.of_bundle, self.admin.process.config.takes_orders());
        Ok((snapshot, card))
    }

    /// What the last read has found.
    fn stored(&self, task: &Task) -> Stored {
        let link = lock(&task.link);
        let stored = Stored::open(link.inbox.copy.as_deref(), &self.site, self.secret.as_ref());
        self.keeper.check(stored)
    }

    async fn commit(&self, change: Change) -> Result<(), Refusal> {
        let committed = self.admin.control.run(0, |shard| change.commit(shard));
        let committed = committed.await;
        committed.map_err(|error| Refusal::Unavailable(error.to_string()))?
    }

    /// After a read: takes what the gateway lacks from the copy. A failure delays no order.
    pub(super) async fn restore(&mut self, task: &mut Task) {
        if self.keeper.has_caught_up() {
            return;
        }
        self.needs_modules = false;
        let outcome = self.take_steps(task).await;
        if outcome.is_ok() {
            self.note_answer();
        }
        if self.keeper.has_caught_up() {
            self.access_at_start.clear();
            let root = self.admin.process.site.root.clone();
            if let Ok(Err(error)) = spawn_blocking(move || remove_access_base(&root)).await {
                warn!(%error, "failed to remove sluice.access");
            }
        }
        let is_awaiting = self.admin.process.site.is_awaiting_orders();
        let waits = outcome.unwrap_or_else(|problem| {
            let reason = format!("it cannot be restored yet: {}", problem.detail);
            Some((reason, is_awaiting))
        });
        self.holds_records = matches!(waits, Some((_, true)));
        let Some((reason, holds_records)) = waits.filter(|_| !self.needs_modules) else {
            self.report(CopyState::Unconfirmed);
            return;
        };
        if holds_records {
            task.hold_records().await;
        }
        let state = CopyState::Unrestored {
            reason: reason.clone(),
            holds_records,
        };
        if self.report(state) {
            warn!(reason, holds_records, "cannot restore the site's copy");
        }
    }

    /// Returns why the restore is not complete, and whether that holds the records back.
    async fn take_steps(&mut self, task: &mut Task) -> Result<Option<(String, bool)>, Problem> {
        self.read_marker(task).await?;
        let stored = self.stored(task);
        if matches!(stored, Stored::Outdated(_)) {
            info!("the copy at the centre is from before a return to 0.8.0, and is not restored");
        }
        // The result of the import decides what a newer bundle overrules.
        let is_imported = bundle_users::import(&self.admin).await.is_ok();
        let mut refusal = None;
        for _ in 0..STEPS_MAX {
            let followed = self.admin.control.run(0, apply::follow).await;
            followed.map_err(local_problem)?;
            let (snapshot, card) = self.card().await?;
            let mut change = Change::new(&snapshot);
            match self.keeper.poll(&card, &stored, refusal.as_deref()) {
                Step::Write(_) | Step::Idle => return Ok(None),
                Step::Wait {
                    cause,
                    holds_records,
                } => return Ok(Some((cause.to_string(), holds_records))),
                Step::Finish => change.finish(&snapshot),
                Step::Restore(restore) => {
                    if card.checkpoint != Some(restore.checkpoint) {
                        self.store_marker(restore.checkpoint).await?;
                    }
                    change.set_checkpoint(restore.checkpoint);
                    if let Stored::Readable(_, copy) = &stored {
                        refusal = self.plan_settings(task, restore, copy, &mut change).await?;
                        let has_newer_bundle =
                            is_imported && card.contents.bundle_serial > copy.bundle_serial;
                        if let Some(merge) = restore.merge {
                            self.plan_merge(merge, copy, has_newer_bundle, &mut change);
                        }
                    }
                    change.set_pending(Some(match refusal {
                        Some(_) => Pending::Settings,
                        None => Pending::Redactions,
                    }));
                    // What the gateway has stored so far may have missed a redaction.
                    if refusal.is_none() || restore.merge.is_some() {
                        task.hold_records().await;
                    }
                }
            }
            match self.commit(change).await {
                Ok(()) => {}
                Err(Refusal::Unavailable(_) | Refusal::ModuleMissing(_)) => refusal = None,
                Err(Refusal::Invalid(reason)) => return Err(local_problem(reason)),
            }
        }
        Err(local_problem("the catalog does not take the change"))
    }

    /// Adds the settings to `change`, or returns why the node refuses them.
    async fn plan_settings(
        &mut self,
        task: &mut Task,
        restore: Restore,
        copy: &Contents,
        change: &mut Change,
    ) -> Result<Option<String>, Problem> {
        if !restore.takes_settings {
            return Ok(None);
        }
        let applied = match contents::applied_text(copy) {
            Ok(applied) => applied,
            Err(reason) => return Ok(Some(reason)),
        };
        if let Some((revision, text)) = applied {
            let proposed = text.clone();
            let check = move |shard| apply::check_stored(shard, revision, proposed);
            let checked = self.admin.control.run(0, check).await;
            match checked.map_err(local_problem)? {
                Ok(()) => info!(revision, "restoring the settings of the copy at the centre"),
                Err(Refusal::Invalid(reason)) => return Ok(Some(reason)),
                Err(Refusal::ModuleMissing(reason)) => {
                    self.needs_modules = task.download_for_copy(&self.site, &text);
                    return Ok(Some(reason));
                }
                Err(Refusal::Unavailable(reason)) => return Err(local_problem(reason)),
            }
        }
        change.restore_settings(copy);
        Ok(None)
    }

    fn plan_merge(
        &self,
        merge: Merge,
        copy: &Contents,
        has_newer_bundle: bool,
        change: &mut Change,
    ) {
        info!("restoring the users and the deployed transforms of the copy at the centre");
        change.record_ports(copy);
        change.restore_transforms(copy, merge.keeps_transforms);
        if let Some(saved) = &copy.access {
            change.restore_access(&access::Restore {
                saved,
                saved_serial: copy.bundle_serial,
                has_newer_bundle,
                at_start: &self.access_at_start,
            });
        }
    }
}

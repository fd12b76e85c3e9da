//! Stores the loss list in the journal of shard 0, and copies it to the other nodes.
//!
//! Every node passes on all lists that it has, so a list outlives its author. A site whose lists
//! are empty writes and sends nothing.

use std::rc::Rc;

use bytes::Bytes;
use daemon_node_base::limits::{
    LOSS_COPY_INTERVAL, LOSS_COPY_PAUSE, LOSS_COPY_TIMEOUT, LOSS_FLUSH_TIMEOUT,
    LOSS_REFUSALS_INTERVAL,
};
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use serde::{Deserialize, Serialize};
use storage_policy::losses::{CURSOR_PREFIX, Ledger, Versions};
use tracing::warn;

use super::{handle_changed, locked, metrics, record, running_ms};
use crate::controller::CONTROLLER_SHARD;
use crate::peers::{self, Call};
use crate::shard::Shard;
use crate::shard::long_work::Coalesced;

/// Wakes the tasks of shard 0.
#[derive(Default)]
pub(crate) struct Signals {
    unstored: Notify,
    uncopied: Notify,
    refused: Notify,
    /// A trim of many partitions has as many tasks that wait for the list to be stored.
    storing: Coalesced<bool>,
}

impl Signals {
    pub(super) fn handle_changed(&self) {
        self.unstored.notify();
    }

    pub(super) fn handle_refusal(&self) {
        self.refused.notify();
    }
}

/// Offers a list, or none. The response follows its flush, and names the lists that the node has.
#[derive(Serialize, Deserialize)]
struct CopyLosses(Option<Vec<u8>>);

impl Call for CopyLosses {
    const ID: u16 = 195;
    type Response = Versions;
}

/// To be called when the engine is open: on shard 0 first, which loads the list.
pub(crate) fn start(shard: &Rc<Shard>) {
    if shard.id() == CONTROLLER_SHARD {
        load(shard);
        metrics::register(shard);
        task::spawn(keep_storing(Rc::clone(shard)));
        task::spawn(keep_committing_refusals(Rc::clone(shard)));
        if shard.is_clustered() {
            task::spawn(keep_copying(Rc::clone(shard)));
        }
    }
    peers::serve(
        shard,
        |shard, _from, CopyLosses(list), _payload| async move {
            let versions = shard.call_async(CONTROLLER_SHARD, |zero| receive(zero, list));
            (versions.await, Bytes::new())
        },
    );
    task::spawn(follow_damage(Rc::clone(shard)));
}

fn load(shard: &Rc<Shard>) {
    let engine = shard.state().engine();
    let ledger = Ledger::from_cursors(&engine.cursors(), uuid::Uuid::new_v4().as_u64_pair().1);
    let is_empty = ledger.versions().is_empty();
    let (mut state, _) = locked(shard);
    state.ledger = ledger;
    state.ledger.handle_started(engine.total_uptime_ms());
    state.earlier_uptime_ms = engine.total_uptime_ms().saturating_sub(running_ms(shard));
    drop(state);
    if !is_empty {
        handle_changed(shard);
    }
}

/// Waits until the list is durable here and on the nodes that are up, or for a few seconds at most:
/// a deletion that frees space must not depend on them.
#[inline(never)]
pub fn flush(shard: &Rc<Shard>) -> impl Future<Output = ()> {
    task::boxed(async move {
        let flushed = shard.call_async(CONTROLLER_SHARD, |zero| async move {
            store(&zero).await;
            copy_to_all(&zero).await;
        });
        if task::timeout(LOSS_FLUSH_TIMEOUT, flushed).await.is_err() {
            warn!("the loss list is not stored yet; continuing");
        }
    })
}

/// Returns false if the journal has failed, which ends the process.
async fn store(zero: &Shard) -> bool {
    let write = async {
        let cursors = locked(zero).0.ledger.to_cursors();
        let engine = zero.state().engine();
        engine.replace_cursors(CURSOR_PREFIX, cursors).await.is_ok()
    };
    zero.state().loss_signals().storing.run(zero, write).await
}

async fn keep_storing(zero: Rc<Shard>) {
    let signals = zero.state().loss_signals();
    loop {
        signals.unstored.wait().await;
        if !store(&zero).await {
            return;
        }
        signals.uncopied.notify();
    }
}

/// Returns whether there were new refusals.
fn commit_refusals(shard: &Shard) -> bool {
    let (mut state, uptime_ms) = locked(shard);
    state.has_new_refusals = false;
    state.ledger.commit_refusals(uptime_ms)
}

async fn keep_committing_refusals(zero: Rc<Shard>) {
    loop {
        zero.state().loss_signals().refused.wait().await;
        if commit_refusals(&zero) {
            handle_changed(&zero);
        }
        task::sleep(LOSS_REFUSALS_INTERVAL).await;
    }
}

/// Stores the refusals of the last minute, at a stop when no shard has clients any more.
#[inline(never)]
pub fn store_last_refusals(shard: &Shard) -> impl Future<Output = ()> {
    task::boxed(async move {
        if shard.id() == CONTROLLER_SHARD && commit_refusals(shard) {
            store(shard).await;
        }
    })
}

async fn keep_copying(zero: Rc<Shard>) {
    let uncopied = &zero.state().loss_signals().uncopied;
    uncopied.wait().await;
    while !zero.is_stopping() {
        task::sleep(LOSS_COPY_PAUSE).await;
        copy_to_all(&zero).await;
        uncopied.wait_at_most(Some(LOSS_COPY_INTERVAL)).await;
    }
}

async fn copy_to_all(zero: &Rc<Shard>) {
    if !zero.is_clustered() {
        return;
    }
    let copy = |node| task::spawn_joinable(copy_to(Rc::clone(zero), node));
    let copies: Vec<_> = peers::nodes_up(zero).map(copy).collect();
    for copied in copies {
        copied.await;
    }
}

/// `None` if the node does not respond, or runs a release without a loss list.
async fn copy_to(zero: Rc<Shard>, node: i32) -> Option<()> {
    let offer = |list| {
        peers::call(
            &zero,
            node,
            CopyLosses(list),
            Bytes::new(),
            LOSS_COPY_TIMEOUT,
        )
    };
    let (theirs, _) = offer(None).await.ok()?;
    let ours = locked(&zero).0.ledger.versions();
    for (author, version) in ours {
        if theirs.get(&author).is_none_or(|known| *known < version) {
            offer(export(&zero, author)).await.ok()?;
        }
    }
    Some(())
}

fn export(shard: &Shard, author: u64) -> Option<Vec<u8>> {
    let (state, uptime_ms) = locked(shard);
    state.ledger.export(author, uptime_ms)
}

async fn receive(zero: Rc<Shard>, list: Option<Vec<u8>>) -> Versions {
    let is_new = list.is_some_and(|list| {
        let (mut state, uptime_ms) = locked(&zero);
        state.ledger.import(&list, uptime_ms)
    });
    if is_new {
        handle_changed(&zero);
        store(&zero).await;
    }
    locked(&zero).0.ledger.versions()
}

/// Moves what this shard's engine has lost to damage into the list.
async fn follow_damage(shard: Rc<Shard>) {
    shard.state().wait_until_open().await;
    let engine = shard.state().engine();
    loop {
        let losses = engine.wait_for_unlisted_losses().await;
        for loss in &losses {
            record(&shard, loss.clone());
        }
        let stored = shard.call_async(CONTROLLER_SHARD, |zero| async move { store(&zero).await });
        if !stored.await {
            return;
        }
        engine.handle_losses_listed(&losses);
    }
}

//! The task of shard 0 that keeps the site claimed. On the controller it also moves the site and
//! deletes the objects of deleted topics; elsewhere it finds out whether the process is cleared.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::controller;
use daemon_node::peers::{self, Call, CallError};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::TIER_DELETED_SPACE;
use serde::{Deserialize, Serialize};
use storage_segments::disk::Clock;
use tier::TierError;
use tier::sweep::Sweep;

use crate::backoff::{Backoff, random};
use crate::limits::{CONTROLLER_TICK, PURGE_DELAY};
use crate::site::{self, ClaimState};
use crate::store::ShardStore;
use crate::{TierService, branch, takeover};

/// Asks another node for its [`Clearance`].
#[derive(Clone, Serialize, Deserialize)]
struct AskClearance;

#[derive(Serialize, Deserialize)]
enum Clearance {
    Cleared,
    Pending,
    Fenced(String),
    Failed(String),
}

impl Call for AskClearance {
    const ID: u16 = 206;
    type Response = Clearance;
}

fn clearance(zero: &Shard) -> Clearance {
    let service = zero.service::<TierService>();
    match (service.claim.borrow().clone(), site::stored(zero)) {
        _ if service.site.is_cleared.get() => Clearance::Cleared,
        (ClaimState::Failed(TierError::Fenced(reason)), _) => Clearance::Fenced(reason),
        (ClaimState::Failed(error), _) | (_, Err(error)) => Clearance::Failed(error.to_string()),
        (ClaimState::Pending | ClaimState::Claimed | ClaimState::NotResponsible, Ok(_)) => {
            Clearance::Pending
        }
    }
}

/// Serves the other nodes on every shard, and starts the task on shard 0.
pub(crate) fn start(shard: &Rc<Shard>) {
    peers::serve(shard, |shard, _, _: AskClearance, _| async move {
        (shard.call(0, |zero| clearance(zero)).await, Bytes::new())
    });
    if shard.id() != 0 || !shard.config().tier.is_configured() {
        return;
    }
    let service = shard.service::<TierService>();
    service.site.naming.replace(takeover::naming(shard));
    match site::check_writable(shard) {
        Ok(()) => task::spawn(Owner::new(shard).run()),
        Err(error) => drop(service.claim.replace(ClaimState::Failed(error))),
    }
}

struct Owner {
    shard: Rc<Shard>,
    store: ShardStore,
    token: u64,
    backoff: Backoff,
    /// Since when the controller has been up without serving [`AskClearance`].
    unserved_since: Option<Duration>,
    has_stored_naming: bool,
    /// For each deleted series, its deletion and when its prefix was first found empty.
    purges: BTreeMap<String, (Sweep, Option<Duration>)>,
}

impl Owner {
    fn new(shard: &Rc<Shard>) -> Self {
        Self {
            shard: Rc::clone(shard),
            store: ShardStore::background(shard),
            token: random(),
            backoff: Backoff::default(),
            unserved_since: None,
            has_stored_naming: false,
            purges: BTreeMap::new(),
        }
    }

    fn is_claimed(&self) -> bool {
        let service = self.shard.service::<TierService>();
        matches!(*service.claim.borrow(), ClaimState::Claimed)
            && branch::next(&self.shard).is_none()
    }

    async fn run(mut self) {
        let shard = Rc::clone(&self.shard);
        let (service, mut seen) = (shard.service::<TierService>(), (None, None));
        let ends = takeover::ends_at_start(&shard).await;
        if !service.site.is_cleared.get() {
            service.site.ends_at_start.replace(ends);
        }
        while !shard.is_stopping() {
            // `sluice tier claim` may have run, on any node.
            let confirmed = site::stored(&shard).ok().and_then(|(one, _)| one.confirmed);
            let stored = (confirmed, branch::next(&shard).map(|next| next.site));
            if service.site.wants_retry.take() || stored != seen {
                (seen, self.backoff) = (stored, Backoff::default());
            }
            let as_member = self.ask_peers().await;
            if controller::leader(&shard) != Some(shard.node_id()) {
                (self.token, self.backoff) = (random(), Backoff::default());
                service.site.purge_error.take();
                site::set_state(&shard, as_member);
                self.store_naming().await;
            } else if self.backoff.left(&shard).is_none() {
                self.work().await;
            }
            let has_work =
                !self.is_claimed() || shard.catalog().deleted_tier_series().next().is_some();
            let tick = (has_work || shard.is_clustered()).then_some(CONTROLLER_TICK);
            service
                .site_changed
                .wait_at_most(self.backoff.left(&shard).or(tick))
                .await;
        }
    }

    /// Takes the clearance of any other node. Returns the state of a node that is no controller.
    async fn ask_peers(&mut self) -> ClaimState {
        let (shard, mut state) = (&self.shard, ClaimState::Pending);
        let is_cleared = &shard.service::<TierService>().site.is_cleared;
        if is_cleared.get() {
            return ClaimState::NotResponsible;
        }
        let (unserved_since, now) = (self.unserved_since.take(), shard.clock().now());
        for (node, response) in peers::call_others(shard, AskClearance, CONTROLLER_TICK).await {
            match response.map(|(clearance, _)| clearance) {
                Ok(Clearance::Cleared) => is_cleared.set(true),
                _ if controller::leader(shard) != Some(node) => {}
                Ok(Clearance::Fenced(reason)) => {
                    state = ClaimState::Failed(TierError::Fenced(reason))
                }
                Ok(Clearance::Failed(reason)) => {
                    let reason = format!("node {node} cannot claim the site: {reason}");
                    state = ClaimState::Failed(TierError::Local(reason));
                }
                // Release 0.2.0 claims without a comparison. Each leader still makes its own.
                Err(CallError::NotSent) if peers::is_up(shard, node) => {
                    let since = *self.unserved_since.insert(unserved_since.unwrap_or(now));
                    if now >= since + CONTROLLER_TICK {
                        state = ClaimState::NotResponsible;
                    }
                }
                Ok(Clearance::Pending) | Err(_) => {}
            }
        }
        if is_cleared.get() {
            ClaimState::NotResponsible
        } else {
            state
        }
    }

    async fn store_naming(&mut self) {
        if !self.has_stored_naming
            && self.shard.service::<TierService>().site.is_cleared.get()
            && site::catch_up(&self.shard).await.is_ok()
            && let Ok((ownership, _)) = site::stored(&self.shard)
        {
            self.has_stored_naming = takeover::accept_naming(&self.shard, &ownership.site)
                .await
                .is_ok();
        }
    }

    async fn work(&mut self) {
        let shard = Rc::clone(&self.shard);
        let service = shard.service::<TierService>();
        let (what, result) = if self.is_claimed() {
            let purged = self.purge().await;
            service.site.purge_error.replace(purged.clone().err());
            ("delete a topic's objects", purged)
        } else {
            let claimed = self.claim().await;
            // `sluice tier claim` may have come first.
            if !self.is_claimed() {
                site::set_state(
                    &shard,
                    claimed
                        .clone()
                        .map_or_else(ClaimState::Failed, |()| ClaimState::Claimed),
                );
            }
            ("claim the site", claimed)
        };
        if let Err(error) = &result {
            service.warn(what, None, error);
            self.backoff.handle_error(&shard, error);
        }
    }

    async fn claim(&self) -> Result<(), TierError> {
        let (shard, store) = (&self.shard, &self.store);
        site::catch_up(shard).await?;
        branch::carry_out(shard, store, self.token).await?;
        if !shard.service::<TierService>().site.is_cleared.get() {
            takeover::check_start(shard, store).await?;
        }
        site::claim_with(shard, store, (self.token, false)).await
    }

    /// Deletes the objects of deleted topics. Those that cannot be deleted delay no others.
    async fn purge(&mut self) -> Result<(), TierError> {
        let (shard, catalog, mut result) = (&self.shard, self.shard.catalog(), Ok(()));
        self.purges
            .retain(|key, _| catalog.entry(TIER_DELETED_SPACE, key).is_some());
        for (key, topic_id, series) in catalog.deleted_tier_series() {
            let (sweep, emptied_at) = self.purges.entry(key.to_owned()).or_default();
            if emptied_at.is_some_and(|at| shard.clock().now() < at + PURGE_DELAY) {
                continue;
            }
            let prefix = site::owned_site(shard).await?.0.topic(topic_id, series);
            let verify = async || site::owned_site(shard).await.map(drop);
            if let Err(error) = sweep.run((&self.store, &prefix), |_| true, verify).await {
                result = Err(error);
            } else if emptied_at.replace(shard.clock().now()).is_some() {
                let entry = (TIER_DELETED_SPACE, key.to_owned());
                site::replace_entry(shard, entry, Some(Vec::new()), None).await?;
            }
        }
        result
    }
}

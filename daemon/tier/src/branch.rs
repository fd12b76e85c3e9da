//! Moves the broker to another site name: the controller claims that name, copies the objects, and
//! then changes the catalog's claim. Until then reads use the old site, and nothing is uploaded.
//! The request is in the catalog, so the move continues after a restart or a failover.

use std::collections::BTreeMap;
use std::rc::Rc;

use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::{TIER_CLAIM_KEY, TIER_NEXT_KEY};
use tier::TierError;
use tier::branch::{LogCopy, is_unused, suggest_name};
use tier::claim::Ownership;
use tier::history::Candidate;
use tier::key::{Site, check_path};
use tracing::warn;

use crate::leaders::{Leaders, name_of, tiered_logs};
use crate::limits::POLL_TICK;
use crate::site::{self, ClaimState};
use crate::store::ShardStore;
use crate::takeover;

/// The claims on the site to which the broker is moving.
pub(crate) fn next(shard: &Shard) -> Option<Ownership> {
    Ownership::decode(&site::entry(shard, TIER_NEXT_KEY)?)
}

pub(crate) fn moving(next: &Ownership, detail: &str) -> TierError {
    TierError::Fenced(format!(
        "its objects are being copied to the site {}{detail}",
        next.site
    ))
}

/// Asks the controller to move the broker, and waits until it has.
pub(crate) async fn request(
    shard: &Rc<Shard>,
    store: &ShardStore,
    ownership: &Ownership,
    name: String,
) -> Result<(), TierError> {
    if check_path(&name).is_err() || name.contains('/') {
        let expected = "site: expected a name of ASCII letters, digits, `.`, `_` and `-`";
        return Err(TierError::Local(expected.to_owned()));
    }
    let (prefix, before) = (
        &shard.config().tier.prefix,
        site::entry(shard, TIER_NEXT_KEY),
    );
    let is_moving = || next(shard).is_some_and(|next| next.site == name);
    if !is_moving() {
        if !is_unused(store, &Site::new(prefix, &name)).await? {
            let unused = suggest_name(store, prefix, &name).await;
            return Err(TierError::Local(format!(
                "the site {name} is in use; run `sluice tier claim --site {unused}`"
            )));
        }
        let value = ownership.branch(name.clone()).encode();
        site::replace(shard, TIER_NEXT_KEY, before, Some(value)).await?;
        site::catch_up(shard).await?;
    }
    while is_moving() && !shard.is_stopping() {
        task::sleep(POLL_TICK).await;
    }
    match site::stored(shard)?.0.site == name {
        true => Ok(()),
        false => Err(TierError::Local(format!(
            "the move to {name} was interrupted"
        ))),
    }
}

/// The controller's part. Afterwards the new site is claimed like any other.
pub(crate) async fn carry_out(
    shard: &Rc<Shard>,
    store: &ShardStore,
    token: u64,
) -> Result<(), TierError> {
    let Some(mut next) = next(shard) else {
        return Ok(());
    };
    let (ownership, source) = site::stored(shard)?;
    if ownership.site != next.site {
        let before = site::entry(shard, TIER_CLAIM_KEY);
        let target = Site::new(&shard.config().tier.prefix, &next.site);
        next = site::claim_entry(shard, store, (TIER_NEXT_KEY, next), (token, false)).await?;
        let copied = copy_logs(shard, store, (&source, &target), &next).await;
        copied.map_err(|error| moving(&next, &format!(", which waits because {error}")))?;
        site::replace(shard, TIER_CLAIM_KEY, before, Some(next.encode())).await?;
    }
    takeover::accept_naming(shard, &next.site).await?;
    site::set_state(shard, ClaimState::Pending);
    site::replace(shard, TIER_NEXT_KEY, Some(next.encode()), None).await
}

/// Repeats until no head has changed, because a commit may have been in flight.
async fn copy_logs(
    shard: &Rc<Shard>,
    store: &ShardStore,
    sites: (&Site, &Site),
    claimed: &Ownership,
) -> Result<(), TierError> {
    let check = || {
        let is_controller = controller::leader(shard) == Some(shard.node_id());
        let is_wanted = is_controller && next(shard).as_ref() == Some(claimed);
        is_wanted
            .then_some(())
            .ok_or_else(|| TierError::Local("it was interrupted".to_owned()))
    };
    let (mut heads, mut has_changed) = (BTreeMap::new(), true);
    while std::mem::take(&mut has_changed) {
        let logs = tiered_logs(&shard.catalog());
        for (number, log) in (1_usize..).zip(&logs) {
            let probe = Leaders::new(shard, true).probe(*log, -1).await?;
            let state = probe.map(|probe| probe.state).unwrap_or_default();
            if heads.insert(*log, state.head) == Some(state.head) {
                continue;
            }
            check()?;
            let detail = format!(" ({}, {number} of {})", name_of(shard, *log), logs.len());
            site::set_state(shard, ClaimState::Failed(moving(claimed, &detail)));
            let mut copy = LogCopy::new(sites, *log, state);
            let mut has_more = true;
            while has_more {
                has_more = copy.advance(store).await?;
                for error in copy.skipped.drain(..) {
                    warn!(%error, "an object stays in the old site; copy it once it can be read");
                }
                check()?;
            }
            has_changed = true;
        }
    }
    check()
}

//! What has to hold before a broker claims its site, and `sluice tier claim`.
//!
//! Any start may be that of a clone or a backup. A process is *cleared* once it, or a running node
//! of its cluster, has compared names and histories and claimed. Until then it writes nothing.

use std::os::unix::fs::MetadataExt;
use std::rc::Rc;

use daemon_config::tier::TierConfig;
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::{TIER_BOUNDS_KEY, TIER_NAMES_KEY, TIER_NEXT_KEY};
use serde::Serialize;
use storage_segments::disk::Clock;
use tier::TierError;
use tier::branch::{Names, Naming, suggest_name};
use tier::challenge::is_challenged;
use tier::claim::Ownership;
use tier::history::{Bounds, Candidate, Comparison, Conflict};
use tier::key::LogId;
use tracing::warn;

use crate::backoff::random;
use crate::leaders::{Leaders, OwnLog, name_of, tiered_logs};
use crate::limits::FORCED_CLAIM_RETRIES;
use crate::site::{self, ClaimState, Owned};
use crate::store::ShardStore;
use crate::{Led, TierService, branch};

/// Files that differ between machines, even if those were made from one image.
const MACHINE_FILES: [&str; 2] = [
    "/etc/machine-id",
    "/sys/firmware/devicetree/base/serial-number",
];

/// On a read-only root, systemd makes a new machine id at each boot, and keeps it here.
const TRANSIENT_MACHINE_ID: &str = "/run/machine-id";

/// The result of `sluice tier claim`.
#[derive(Clone, Debug, Serialize)]
pub struct Claimed {
    /// Of the new claim.
    pub generation: u32,
}

/// Reads small files, so it is called once, at the start.
pub(crate) fn naming(shard: &Shard) -> Naming {
    let config = shard.config();
    let machine = (!shard.is_clustered()).then(|| {
        let transient = std::fs::read(TRANSIENT_MACHINE_ID).ok();
        let read = |path| {
            std::fs::read(path)
                .ok()
                .filter(|one| Some(one) != transient.as_ref())
        };
        let mut bytes = MACHINE_FILES
            .map(|path| read(path).unwrap_or_default())
            .concat();
        bytes.extend(
            std::fs::metadata(&config.data_dir)
                .map_or(0, |one| one.ino())
                .to_be_bytes(),
        );
        (TierConfig::default().site_name(), crc32c::crc32c(&bytes))
    });
    // A cluster fills the key in with its own name.
    let is_set = config.tier.site.is_some() && config.tier.site != shard.process().identity.site;
    Naming {
        configured: is_set.then(|| config.tier.site_name()),
        machine,
    }
}

fn new_name(shard: &Shard, ownership: &Ownership) -> Option<String> {
    let names = Names::decode(site::entry(shard, TIER_NAMES_KEY).as_deref());
    let naming = shard.service::<TierService>().site.naming.borrow();
    names.new_name(&ownership.site, &naming).map(str::to_owned)
}

/// Stores this node's naming, so that its next start does not look like that of a renamed clone.
pub(crate) async fn accept_naming(shard: &Rc<Shard>, site: &str) -> Result<(), TierError> {
    let naming = shard.service::<TierService>().site.naming.borrow().clone();
    let before = site::entry(shard, TIER_NAMES_KEY);
    let mut names = Names::decode(before.as_deref());
    names.accept(site, &naming);
    site::replace(shard, TIER_NAMES_KEY, before, names.encode()).await?;
    if naming.configured.is_some_and(|name| name != site) {
        warn!(
            site,
            "tier.site is not this broker's site in the bucket; a restore needs --site"
        );
    }
    Ok(())
}

/// Where the logs of a single node end, before clients have added much. In a cluster, other nodes
/// may be uploading.
pub(crate) async fn ends_at_start(shard: &Rc<Shard>) -> Vec<(LogId, i64)> {
    let (leaders, mut ends) = (Leaders::new(shard, false), Vec::new());
    for log in tiered_logs(&shard.catalog())
        .into_iter()
        .filter(|_| !shard.is_clustered())
    {
        if let Ok(Some(probe)) = leaders.probe(log, -1).await {
            ends.push((log, probe.end_offset));
        }
    }
    ends
}

/// Fails unless a process that is not cleared may claim by itself.
pub(crate) async fn check_start(shard: &Rc<Shard>, store: &ShardStore) -> Result<(), TierError> {
    let (ownership, _) = site::stored(shard)?;
    let Some(name) = new_name(shard, &ownership) else {
        compare(shard, store, false).await?;
        let waited = wait_for_original(shard, store).await;
        if waited.is_err() {
            store_bounds(shard, &bounds(shard, &ownership)).await;
        }
        return waited;
    };
    store_bounds(shard, &bounds(shard, &ownership)).await;
    Err(TierError::Fenced(format!(
        "this broker is named {name} now, but its data belongs to the site {old}; `sluice tier \
         claim` copies its objects to {name} and leaves {old} alone; if it is the only broker of \
         {old} and shall stay there, add --site {old}",
        old = ownership.site
    )))
}

/// Fails while the broker from which this one was copied may still respond to its challenge.
async fn wait_for_original(shard: &Rc<Shard>, store: &ShardStore) -> Result<(), TierError> {
    let (facts, (ownership, site)) = (&shard.service::<TierService>().site, site::stored(shard)?);
    let names = Names::decode(site::entry(shard, TIER_NAMES_KEY).as_deref());
    let is_copy = names.is_copy(&facts.naming.borrow());
    let Some(claim) = ownership.confirmed.filter(|_| is_copy) else {
        return Ok(());
    };
    let (mut challenge, interval) = (facts.challenge.get(), shard.config().tier.upload_interval);
    let now = (shard.clock().now(), shard.wall_clock_ms().unsigned_abs());
    let left = challenge
        .advance((store, &site), claim.generation, now, interval)
        .await?;
    facts.challenge.set(challenge);
    match left.is_zero() {
        true => Ok(()),
        false => Err(TierError::Fenced(format!(
            "this data directory was copied or moved, and takes over the site {} in about {} s \
             unless the original still runs; if that is gone, `sluice tier claim` ends the wait",
            ownership.site,
            left.as_secs() + 1
        ))),
    }
}

/// On the controller: has the site claimed again if a copy of this broker wants to take it over.
pub(crate) async fn respond_to_copies(shard: &Rc<Shard>, owned: &Owned) -> Result<(), TierError> {
    let store = ShardStore::background(shard);
    if is_challenged((&store, &owned.site), owned.generation).await? {
        warn!("a copy of this broker has started with the same tier.site; fencing it");
        site::set_state(shard, ClaimState::Pending);
        shard.service::<TierService>().site_changed.notify();
    }
    Ok(())
}

fn bounds(shard: &Shard, ownership: &Ownership) -> Bounds {
    let mut bounds = Bounds::decode(site::entry(shard, TIER_BOUNDS_KEY).as_deref(), ownership);
    for (log, end) in &*shard.service::<TierService>().site.ends_at_start.borrow() {
        bounds.handle_end(*log, *end);
    }
    bounds
}

/// If this fails, the next attempt to claim tries again.
async fn store_bounds(shard: &Rc<Shard>, bounds: &Bounds) {
    let before = site::entry(shard, TIER_BOUNDS_KEY);
    drop(site::replace(shard, TIER_BOUNDS_KEY, before, bounds.encode()).await);
}

/// Fails if the site has records that this broker lacks, or unless `is_forced`, another owner.
async fn compare(shard: &Rc<Shard>, store: &ShardStore, is_forced: bool) -> Result<(), TierError> {
    let (ownership, site) = &site::stored(shard)?;
    let mut bounds = bounds(shard, ownership);
    let compared = async {
        let fenced = match ownership.verify(store, site).await {
            Err(TierError::Fenced(reason)) => Some(reason),
            other => other.map(|()| None)?,
        };
        let candidate = &Leaders::new(shard, is_forced);
        let comparison = Comparison {
            store,
            site,
            candidate,
            ownership,
            bounds: &bounds,
        };
        let conflict = comparison
            .of_site(&shard.process().identity.cluster_id)
            .await?;
        let mut reasons = Vec::from_iter(fenced.filter(|_| !is_forced));
        if let Some(conflict) = conflict {
            bounds.handle_conflict(conflict);
            reasons.push(describe(shard, store, ownership, conflict).await);
        }
        match reasons.is_empty() {
            true => Ok(()),
            false => Err(TierError::Fenced(reasons.join("; "))),
        }
    };
    let result = compared.await;
    if result.is_err() {
        store_bounds(shard, &bounds).await;
    }
    result
}

async fn describe(
    shard: &Shard,
    store: &ShardStore,
    ownership: &Ownership,
    conflict: Conflict,
) -> String {
    let (site, name) = (&ownership.site, name_of(shard, conflict.log));
    let unused = suggest_name(store, &shard.config().tier.prefix, site).await;
    format!(
        "the site {site} has records that this broker lacks, up to offset {} of {name}; to keep \
         both histories, run `sluice tier claim --site {unused}`, which leaves {site} to its owner \
         or to a restore",
        conflict.end_offset - 1
    )
}

/// Fails if the newest object of a log is another's. Only that log's uploads stop.
pub(crate) async fn compare_log(
    shard: &Rc<Shard>,
    owned: &Owned,
    led: &Led,
) -> Result<(), TierError> {
    let (store, ownership) = (&ShardStore::background(shard), &owned.ownership);
    let comparison = Comparison {
        store,
        site: &owned.site,
        candidate: &OwnLog(&led.partition),
        ownership,
        bounds: &Bounds::default(),
    };
    match comparison.of_log(led.log).await? {
        Some(conflict) => Err(TierError::Local(
            describe(shard, store, ownership, conflict).await,
        )),
        None => Ok(()),
    }
}

/// Takes the site over, or continues under the name `wanted` or a newly configured one. It runs on
/// shard 0.
pub(crate) async fn claim(shard: &Rc<Shard>, wanted: Option<String>) -> Result<Claimed, TierError> {
    site::check_writable(shard)?;
    site::catch_up(shard).await?;
    let (store, (ownership, _)) = (ShardStore::foreground(shard), site::stored(shard)?);
    let wanted = wanted
        .or_else(|| branch::next(shard).map(|next| next.site))
        .or_else(|| new_name(shard, &ownership));
    if let Some(name) = wanted.filter(|name| *name != ownership.site) {
        branch::request(shard, &store, &ownership, name).await?;
    } else {
        force_claim(shard, &store).await?;
        let is_controller = controller::leader(shard) == Some(shard.node_id());
        site::set_state(
            shard,
            match is_controller {
                true => ClaimState::Claimed,
                false => ClaimState::NotResponsible,
            },
        );
    }
    let confirmed = site::stored(shard)?.0.confirmed;
    Ok(Claimed {
        generation: confirmed.map_or(0, |claim| claim.generation),
    })
}

/// Compares and claims. Each change of the claim wakes the controller's task, which may then
/// overtake this one, so a lost race is repeated.
async fn force_claim(shard: &Rc<Shard>, store: &ShardStore) -> Result<(), TierError> {
    let (mut retries, pause) = FORCED_CLAIM_RETRIES;
    loop {
        compare(shard, store, true).await?;
        let next = site::entry(shard, TIER_NEXT_KEY);
        site::replace(shard, TIER_NEXT_KEY, next, None).await?;
        match site::claim_with(shard, store, (random(), true)).await {
            Err(TierError::Local(_) | TierError::Fenced(_)) if retries > 0 => retries -= 1,
            result => return result,
        }
        task::sleep(pause).await;
        site::catch_up(shard).await?;
    }
}

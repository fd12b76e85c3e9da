//! The site's claim: how the catalog stores it, and how it is made and verified.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use daemon_node::controller;
use daemon_node::shard::Shard;
use kafka_lite::catalog::{Command, TIER_BOUNDS_KEY, TIER_CLAIM_KEY, TIER_SPACE};
use tier::TierError;
use tier::branch::Naming;
use tier::claim::Ownership;
use tier::key::{LogId, Site};
use tracing::info;

use crate::store::ShardStore;
use crate::{TierService, branch, takeover};

/// What shard 0 knows of this process and its site.
#[derive(Debug, Default)]
pub(crate) struct SiteFacts {
    /// See [`takeover`].
    pub(crate) is_cleared: Cell<bool>,
    pub(crate) naming: RefCell<Naming>,
    pub(crate) challenge: Cell<tier::challenge::Challenge>,
    /// Empty once the process is cleared.
    pub(crate) ends_at_start: RefCell<Vec<(LogId, i64)>>,
    /// An operator waits, so a failed claim is repeated at once.
    pub(crate) wants_retry: Cell<bool>,
    /// Why objects of deleted topics remain.
    pub(crate) purge_error: RefCell<Option<TierError>>,
}

/// Whether this node has claimed the site since it became the controller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum ClaimState {
    /// It is about to, or does not know its role yet.
    #[default]
    Pending,
    /// It has.
    Claimed,
    /// It is not the controller, and may use the claim of that.
    NotResponsible,
    /// Its last attempt failed.
    Failed(TierError),
}

/// The site's claims as the catalog has them, and its keys.
pub(crate) fn stored(shard: &Shard) -> Result<(Ownership, Site), TierError> {
    let config = &shard.config().tier;
    if !config.is_configured() {
        return Err(TierError::Refused(
            "this node has no [tier] configuration".to_owned(),
        ));
    }
    let ownership = match shard.catalog().entry(TIER_SPACE, TIER_CLAIM_KEY) {
        Some(bytes) => Ownership::decode(bytes),
        None => Some(Ownership::new(config.site_name())),
    };
    let corrupt = || TierError::Local("the catalog's claim cannot be decoded".to_owned());
    let ownership = ownership.ok_or_else(corrupt)?;
    let site = Site::new(&config.prefix, &ownership.site);
    Ok((ownership, site))
}

/// A verified claim.
#[derive(Debug)]
pub(crate) struct Owned {
    pub(crate) ownership: Ownership,
    pub(crate) site: Site,
    pub(crate) generation: u32,
}

/// Verifies the claim; `None` while the controller is making one.
pub(crate) async fn verify(shard: &Rc<Shard>) -> Result<Option<Owned>, TierError> {
    let verified = async {
        let state = shard.call(0, |zero| {
            zero.service::<TierService>().claim.borrow().clone()
        });
        let (state, (ownership, site)) = (state.await, stored(shard)?);
        match (state, ownership.confirmed) {
            (ClaimState::Failed(error), _) => Err(error),
            (ClaimState::Pending, _) => Ok(None),
            (ClaimState::Claimed | ClaimState::NotResponsible, confirmed) => {
                branch::next(shard).map_or(Ok(()), |next| Err(branch::moving(&next, "")))?;
                ownership
                    .verify(&ShardStore::background(shard), &site)
                    .await?;
                Ok(confirmed.map(|claim| Owned {
                    ownership,
                    site,
                    generation: claim.generation,
                }))
            }
        }
    };
    let result = verified.await;
    let mut bucket = crate::bucket_state::get();
    match &result {
        Ok(Some(_)) => bucket.set_fenced(None),
        Ok(None) => {}
        Err(error @ TierError::Fenced(_)) => bucket.set_fenced(Some(error.clone())),
        Err(error) => bucket.error = Some(error.clone()),
    }
    result
}

/// The site's keys and generation, after verifying that no other broker has claimed it.
///
/// # Errors
/// `Fenced`, the store's, or `Local` while the claim is being made.
pub async fn owned_site(shard: &Rc<Shard>) -> Result<(Site, u32), TierError> {
    let pending = || TierError::Local("the site is not claimed yet".to_owned());
    let owned = verify(shard).await?.ok_or_else(pending)?;
    Ok((owned.site, owned.generation))
}

/// Sets the state on shard 0, and wakes the upload tasks if it has changed.
pub(crate) fn set_state(shard: &Rc<Shard>, state: ClaimState) {
    let has_failed = matches!(state, ClaimState::Failed(_));
    if shard.service::<TierService>().claim.replace(state.clone()) != state {
        for other in 0..shard.shard_count() {
            shard.send(other, move |other| {
                let service = other.service::<TierService>();
                service.wants_verification.set(!has_failed);
                service.handle_changed();
            });
        }
    }
}

/// Fails on a directory from `sluice tier restore --read-only`.
pub(crate) fn check_writable(shard: &Shard) -> Result<(), TierError> {
    match shard.config().tier.is_read_only {
        true => Err(TierError::Fenced(
            "this is a read-only restore, which uploads and forwards nothing; to put it into \
             service, delete sluice.read-only in the data directory and restart"
                .to_owned(),
        )),
        false => Ok(()),
    }
}

/// Brings this node's catalog up to date.
pub(crate) async fn catch_up(shard: &Rc<Shard>) -> Result<(), TierError> {
    controller::catch_up(shard)
        .await
        .map_err(|code| catalog_error(code.name()))
}

/// Claims the site, which clears the process. The caller has compared the histories.
pub(crate) async fn claim_with(
    shard: &Rc<Shard>,
    store: &ShardStore,
    attempt: (u64, bool),
) -> Result<(), TierError> {
    let (ownership, site) = stored(shard)?;
    let ownership = claim_entry(shard, store, (TIER_CLAIM_KEY, ownership), attempt).await?;
    let generation = ownership.confirmed.map_or(0, |claim| claim.generation);
    info!(
        site = site.root(),
        generation, "claimed the site in the bucket"
    );
    let facts = &shard.service::<TierService>().site;
    facts.is_cleared.set(true);
    facts.ends_at_start.take();
    replace(shard, TIER_BOUNDS_KEY, entry(shard, TIER_BOUNDS_KEY), None).await?;
    takeover::accept_naming(shard, &ownership.site).await
}

/// Makes the next claim of `ownership`, which was just read from the entry `key`.
pub(crate) async fn claim_entry(
    shard: &Rc<Shard>,
    store: &ShardStore,
    (key, ownership): (&str, Ownership),
    attempt: (u64, bool),
) -> Result<Ownership, TierError> {
    let (site, mut expected) = (
        Site::new(&shard.config().tier.prefix, &ownership.site),
        entry(shard, key),
    );
    let save = async |next: &Ownership| {
        let (before, next) = (expected.replace(next.encode()), Some(next.encode()));
        replace_entry(shard, (TIER_SPACE, key.to_owned()), before, next).await
    };
    ownership.claim(store, &site, attempt, save).await
}

/// An entry of [`TIER_SPACE`].
pub(crate) fn entry(shard: &Shard, key: &str) -> Option<Vec<u8>> {
    shard.catalog().entry(TIER_SPACE, key).map(<[u8]>::to_vec)
}

/// [`replace_entry`] in [`TIER_SPACE`], if the value differs.
pub(crate) async fn replace(
    shard: &Rc<Shard>,
    key: &str,
    before: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
) -> Result<(), TierError> {
    match before == value {
        true => Ok(()),
        false => replace_entry(shard, (TIER_SPACE, key.to_owned()), before, value).await,
    }
}

fn catalog_error(reason: &str) -> TierError {
    TierError::Local(format!("failed to update the catalog: {reason}"))
}

/// Sets an entry unless somebody else has changed it.
pub(crate) async fn replace_entry(
    shard: &Rc<Shard>,
    (space, key): (&'static str, String),
    before: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
) -> Result<(), TierError> {
    let replaced = controller::change(shard, move |catalog, _| {
        let is_unchanged = catalog.view().entry(space, &key) == before.as_deref();
        let command = is_unchanged.then(|| Command::SetEntry {
            space: space.to_owned(),
            key: key.clone(),
            value: value.clone(),
        });
        (Vec::from_iter(command), is_unchanged)
    });
    match replaced.await.map_err(|code| catalog_error(code.name()))? {
        true => Ok(()),
        false => Err(catalog_error("another change came first")),
    }
}

//! Fencing of clones and restored backups, which Raft cannot see.
//!
//! At each start or controller term the site lists its claims, writes one of a higher generation
//! unless it finds a foreign one, and lists again. Of two racing claimants at least one sees the
//! other. This needs consistent listings, but no conditional PUT.

use bytes::Bytes;
use kafka_lite::serialize::to_postcard;
use serde::{Deserialize, Serialize};

use crate::backup::{SiteState, parse_key};
use crate::check::stored_logs;
use crate::key::Site;
use crate::limits::{CLAIM_ATTEMPTS_MAX, LISTING_KEYS_MAX};
use crate::planted::{Bug, is_planted};
use crate::reader::{Footers, Reader};
use crate::store::{Request, Store, TierError};

/// One claim; its key is all that matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Rises with each claim.
    pub generation: u32,
    /// Random, so that copies of a node make different claims.
    pub token: u64,
}

/// What the catalog stores about the site's claims.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The site's name, which the first claim fixes.
    pub site: String,
    /// The newest claim after which no foreign one was listed.
    pub confirmed: Option<Claim>,
    /// Foreign claims of this generation or a higher one fence the site.
    floor: u32,
    /// Claims that may have been written since.
    attempts: Vec<Claim>,
}

impl Claim {
    fn key(self, site: &Site) -> String {
        format!(
            "{}{:08x}-{:016x}",
            site.claims(),
            !self.generation,
            self.token
        )
    }

    pub(crate) fn parse(key: &str) -> Option<Self> {
        let (generation, token) = key.rsplit('/').next()?.split_once('-')?;
        Some(Self {
            generation: !u32::from_str_radix(generation, 16).ok()?,
            token: u64::from_str_radix(token, 16).ok()?,
        })
    }
}

impl Ownership {
    /// A site that has never claimed.
    pub fn new(site: String) -> Self {
        Self {
            site,
            ..Self::default()
        }
    }

    /// For a directory that is restored from a state of `generation`. It knows all that was written
    /// so far, and is fenced until it claims by force.
    ///
    /// # Errors
    /// The store's.
    pub async fn restored(
        (store, site): (&impl Store, &Site),
        name: String,
        generation: u32,
    ) -> Result<Self, TierError> {
        let listed = list(store, site).await?;
        let generation = listed
            .iter()
            .map(|one| one.generation)
            .fold(generation, u32::max);
        Ok(Self {
            confirmed: Some(Claim {
                generation,
                token: 0,
            }),
            ..Self::new(name)
        })
    }

    /// For an unused site, whose generations continue above those of the copied objects.
    #[must_use]
    pub fn branch(&self, name: String) -> Self {
        let floor = self
            .confirmed
            .map_or(0, |claim| claim.generation.saturating_add(1));
        Self {
            floor,
            ..Self::new(name)
        }
    }

    /// The value of the catalog entry.
    pub fn encode(&self) -> Vec<u8> {
        to_postcard(self)
    }

    /// Reads the catalog entry.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    /// Checks that nobody else has claimed the site.
    ///
    /// # Errors
    /// `Fenced`, or the store's.
    pub async fn verify(&self, store: &impl Store, site: &Site) -> Result<(), TierError> {
        self.list_verified(store, site).await.map(drop)
    }

    /// Checks that this is the site's bucket, so that a reader may believe what it lacks. A restore
    /// for a rehearsal has no claim of its own, and accepts that of the broker in service.
    pub(crate) async fn verify_bucket(
        &self,
        store: &impl Store,
        site: &Site,
    ) -> Result<(), TierError> {
        let Some(restored) = self.confirmed.filter(|own| own.generation >= self.floor) else {
            return self.verify(store, site).await;
        };
        let listed = list(store, site).await?;
        let is_current = |claim: &Claim| claim.generation >= restored.generation;
        match listed.iter().any(is_current) {
            true => Ok(()),
            false => self.check(&[], site),
        }
    }

    /// A claim that the bucket has lost is written again, if the site's newest data is from it.
    async fn list_verified(
        &self,
        store: &impl Store,
        site: &Site,
    ) -> Result<Vec<Claim>, TierError> {
        let mut listed = list(store, site).await?;
        // A restore for a rehearsal has no floor, and never had a claim.
        if let Some(own) = self.confirmed.filter(|own| own.generation < self.floor)
            && listed.iter().all(|one| one.generation < own.generation)
            && newest_generation(store, site).await? == Some(own.generation)
        {
            store
                .send(Request::Put(own.key(site), Bytes::new()))
                .await?;
            listed = list(store, site).await?;
        }
        self.check(&listed, site).map(|()| listed)
    }

    fn check(&self, listed: &[Claim], site: &Site) -> Result<(), TierError> {
        if is_planted(Bug::IgnoresClaim) {
            return Ok(());
        }
        let is_own =
            |claim: &Claim| self.confirmed == Some(*claim) || self.attempts.contains(claim);
        let (root, mut current) = (site.root(), listed.iter());
        if let Some(other) = current.find(|one| one.generation >= self.floor && !is_own(one)) {
            return Err(TierError::Fenced(format!(
                "another broker has claimed {root} with generation {}; it is a clone, a restored \
                 backup or a site of the same name",
                other.generation
            )));
        }
        match self.confirmed.is_none() || listed.iter().any(is_own) {
            true => Ok(()),
            false => Err(TierError::Fenced(format!(
                "this site's claim is missing from {root}; if the bucket or prefix was changed, \
                 change it back or copy the old objects there before claiming, because evicted \
                 records are nowhere else"
            ))),
        }
    }

    /// Claims the next generation. `save` must make each step durable. With `is_forced`, the site
    /// takes over from whoever has claimed it. Retries within one run pass the same `token`.
    ///
    /// # Errors
    /// `Fenced`, the store's, or that of `save`.
    pub async fn claim(
        mut self,
        store: &impl Store,
        site: &Site,
        (token, is_forced): (u64, bool),
        mut save: impl AsyncFnMut(&Self) -> Result<(), TierError>,
    ) -> Result<Self, TierError> {
        let listed = match is_forced {
            true => list(store, site).await?,
            false => self.list_verified(store, site).await?,
        };
        if is_forced {
            let newest = listed.iter().chain(&self.confirmed).chain(&self.attempts);
            let generations = newest.map(|one| one.generation.saturating_add(1));
            self.floor = generations.max().unwrap_or(0);
            self.attempts.clear();
        }
        let claim = self.next_attempt(token, &listed);
        save(&self).await?;
        store
            .send(Request::Put(claim.key(site), Bytes::new()))
            .await?;
        self.verify(store, site).await?;
        // A foreign claim of this generation may still arrive, but its writer then lists this one.
        (self.confirmed, self.floor) = (Some(claim), claim.generation.saturating_add(1));
        self.attempts.clear();
        save(&self).await?;
        for old in listed
            .iter()
            .filter(|one| one.generation < claim.generation)
        {
            // What is left is deleted after the next claim.
            if store.send(Request::Delete(old.key(site))).await.is_err() {
                break;
            }
        }
        Ok(self)
    }

    fn next_attempt(&mut self, token: u64, listed: &[Claim]) -> Claim {
        if let Some(last) = self.attempts.last().filter(|last| last.token == token) {
            return *last;
        }
        let own = self.attempts.iter().chain(&self.confirmed);
        let next = own.map(|one| one.generation.saturating_add(1)).max();
        let generation = next.unwrap_or(1).max(self.floor);
        if self.attempts.len() >= CLAIM_ATTEMPTS_MAX
            && let Some(index) = self.attempts.iter().position(|one| !listed.contains(one))
        {
            self.attempts.remove(index);
        }
        self.attempts.push(Claim { generation, token });
        Claim { generation, token }
    }
}

/// The highest generation of the site's states and objects.
async fn newest_generation(store: &impl Store, site: &Site) -> Result<Option<u32>, TierError> {
    let states = SiteState::list(store, site).await?;
    let mut newest = states.first().and_then(|(key, _)| Some(parse_key(key)?.0));
    for log in stored_logs(store, site).await? {
        let reader = Reader {
            store,
            footers: &Footers::new(0),
            prefix: site.log(log),
        };
        newest = newest.max(reader.newest_id().await?.map(|(id, _)| id.generation));
    }
    Ok(newest)
}

/// The newest claims.
async fn list(store: &impl Store, site: &Site) -> Result<Vec<Claim>, TierError> {
    let (mut claims, mut after) = (Vec::new(), None);
    loop {
        let mut page = store.list(&site.claims(), after, LISTING_KEYS_MAX).await?;
        claims.extend(page.keys.iter().filter_map(|(key, _)| Claim::parse(key)));
        if !page.is_truncated || claims.len() >= LISTING_KEYS_MAX {
            return Ok(claims);
        }
        after = page.keys.pop().map(|(key, _)| key);
    }
}

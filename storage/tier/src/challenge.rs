//! How a copy of the owner finds out whether the original still runs.
//!
//! A moved data directory and a clone look alike, and both have all uploaded records. So the copy
//! writes a *challenge* and waits. An original that runs lists it with its next state and claims
//! again, which fences the copy. Otherwise the copy takes over, without an operator.

use std::time::Duration;

use bytes::Bytes;

use crate::key::Site;
use crate::limits::{CHALLENGE_GRACE, LISTING_KEYS_MAX};
use crate::store::Request;
use crate::{Store, TierError};

/// The wait of one process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Challenge {
    /// Since when the bucket is known to have it.
    listed_since: Option<Duration>,
}

fn directory(site: &Site) -> String {
    format!("{}challenge/", site.root())
}

/// The challenged generation, and the challenger's clock.
fn parse(key: &str) -> Option<(u32, u64)> {
    let (generation, time_ms) = key.rsplit('/').next()?.split_once('-')?;
    generation.parse().ok().zip(time_ms.parse().ok())
}

impl Challenge {
    /// Challenges the owner of `generation`, and returns how long that still has to respond. The
    /// wall clock counts too, so that a machine which restarts often does not wait for ever.
    ///
    /// # Errors
    /// The store's.
    pub async fn advance(
        &mut self,
        (store, site): (&impl Store, &Site),
        generation: u32,
        (now, wall_ms): (Duration, u64),
        upload_interval: Duration,
    ) -> Result<Duration, TierError> {
        let prefix = format!("{}{generation}-", directory(site));
        let page = store.list(&prefix, None, 1).await?;
        let waited = match page.keys.first().and_then(|(key, _)| parse(key)) {
            Some((_, time_ms)) => Duration::from_millis(wall_ms.saturating_sub(time_ms))
                .max(now.saturating_sub(*self.listed_since.get_or_insert(now))),
            None => {
                let key = format!("{prefix}{wall_ms}");
                store.send(Request::Put(key, Bytes::new())).await?;
                Duration::ZERO
            }
        };
        let grace = upload_interval.clamp(CHALLENGE_GRACE.0, CHALLENGE_GRACE.1);
        Ok(upload_interval.saturating_add(grace).saturating_sub(waited))
    }
}

/// Whether the owner of `generation` has to claim again. It deletes challenges of earlier ones.
///
/// # Errors
/// That of the listing.
pub async fn is_challenged(
    (store, site): (&impl Store, &Site),
    generation: u32,
) -> Result<bool, TierError> {
    let page = store.list(&directory(site), None, LISTING_KEYS_MAX).await?;
    for (key, _) in page.keys {
        match parse(&key) {
            Some((challenged, _)) if challenged == generation => return Ok(true),
            // One that stays is harmless.
            Some((challenged, _)) if challenged < generation => {
                drop(store.send(Request::Delete(key)).await);
            }
            Some(_) | None => {}
        }
    }
    Ok(false)
}

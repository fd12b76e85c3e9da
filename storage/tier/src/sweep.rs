//! Deleting many keys, of which the store may refuse some for ever.

use crate::limits::{DELETE_FAILURES_MAX, LISTING_KEYS_MAX};
use crate::store::Request;
use crate::{Store, TierError};

/// Passes over the keys below one prefix. An attempt ends after a few failures, and the next one
/// continues there, so refused keys neither block the others nor cause unbounded requests.
#[derive(Debug, Default)]
pub struct Sweep {
    after: Option<String>,
    /// The last failure of the present pass.
    error: Option<TierError>,
}

impl Sweep {
    /// Deletes the keys for which `is_dead` holds. `verify` checks the claim before each page.
    ///
    /// # Errors
    /// The store's or that of `verify`, if such a key may be left.
    pub async fn run(
        &mut self,
        (store, prefix): (&impl Store, &str),
        is_dead: impl Fn(&str) -> bool,
        verify: impl AsyncFn() -> Result<(), TierError>,
    ) -> Result<(), TierError> {
        self.after.take_if(|after| !after.starts_with(prefix));
        let mut failures = 0;
        loop {
            let page = store
                .list(prefix, self.after.clone(), LISTING_KEYS_MAX)
                .await?;
            verify().await?;
            for (key, _) in page.keys {
                self.after = Some(key.clone());
                if is_dead(&key)
                    && let Err(error) = store.send(Request::Delete(key)).await
                {
                    (failures, self.error) = (failures + 1, Some(error.clone()));
                    if failures == DELETE_FAILURES_MAX {
                        return Err(error);
                    }
                }
            }
            if !page.is_truncated {
                return std::mem::take(self).error.map_or(Ok(()), Err);
            }
        }
    }
}

//! The deletion of expired objects. One that the store keeps is skipped, and tried again later.

use std::time::Duration;

use crate::key::ObjectId;
use crate::limits::{DELETE_FAILURES_MAX, LISTING_KEYS_MAX};
use crate::planted::{Bug, is_planted};
use crate::reader::Reader;
use crate::retry::Retry;
use crate::store::{Request, Store, TierError};

/// How far the objects of one log have been deleted.
#[derive(Debug, Default)]
pub(crate) struct Deletion {
    /// No object is left below this log start.
    pub(crate) done_below: i64,
    pub(crate) retry: Retry,
    pass: Option<Pass>,
}

/// One pass through the keys.
#[derive(Clone, Debug)]
struct Pass {
    log_start: i64,
    after: String,
    has_failed: bool,
}

/// Whether further deletions are worth trying after these failures.
pub(crate) fn may_continue(errors: &[TierError]) -> bool {
    errors.len() < DELETE_FAILURES_MAX && errors.last().is_none_or(TierError::may_be_one_object)
}

impl Deletion {
    /// Deletes one page of the objects that are older than `kept` and end at or below `log_start`,
    /// orphans included. Only a failed listing is an error.
    pub(crate) async fn run<S: Store>(
        &mut self,
        (now, longest_pause): (Duration, Duration),
        reader: &Reader<'_, S>,
        (kept, log_start): (ObjectId, i64),
    ) -> Result<(), TierError> {
        if is_planted(Bug::DeletesLiveObject) {
            reader.store.send(Request::Delete(reader.key(kept))).await?;
        }
        let pass = self.pass.get_or_insert_with(|| Pass {
            log_start,
            after: reader.key(kept),
            has_failed: false,
        });
        let (store, after) = (reader.store, Some(pass.after.clone()));
        let page = store.list(&reader.prefix, after, LISTING_KEYS_MAX).await?;
        let is_dead = |id: ObjectId| id < kept && id.end_offset <= log_start;
        let (mut keys, mut errors) = (page.keys.into_iter(), Vec::new());
        while may_continue(&errors)
            && let Some((key, _)) = keys.next()
        {
            if ObjectId::parse(&key).is_some_and(is_dead) {
                match store.send(Request::Delete(key.clone())).await {
                    Err(error) if is_planted(Bug::RefusedDeleteStopsUploads) => return Err(error),
                    result => errors.extend(result.err()),
                }
            }
            pass.after = key;
        }
        if let Some(error) = errors.pop() {
            pass.has_failed = true;
            self.retry.handle_failure(now, error, longest_pause);
        }
        let is_finished = !page.is_truncated && keys.next().is_none();
        if let Some(pass) = self.pass.take_if(|_| is_finished)
            && !pass.has_failed
        {
            (self.done_below, self.retry) = (pass.log_start, Retry::default());
        }
        Ok(())
    }
}

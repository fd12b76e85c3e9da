//! Whether records that cannot be read are lost, or the store is at fault and readers must wait.
//!
//! An object is *gone* if a listing confirms the failed read. Its failure is *isolated* if it
//! repeats right after another object was read.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use crate::claim::Ownership;
use crate::footer::ObjectRef;
use crate::key::Site;
use crate::limits::{
    CORRUPT_CHECKS, NEIGHBOUR_FAILURES_MAX, REPAIR_CHECKS, SUSPECT_PAUSE, SUSPECTS_MAX,
    UNREADABLE_CHECKS,
};
use crate::planted::{Bug, is_planted};
use crate::reader::{Footers, Reader};
use crate::store::{Store, TierError};

/// A failed read of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The object.
    pub object: ObjectRef,
    /// An offset in the block that was read; `None` for the footer.
    pub offset: Option<i64>,
    /// Why it failed.
    pub error: TierError,
}

/// Offsets that could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// Never empty.
    pub offsets: Range<i64>,
    /// The offsets are lost only if all these objects are.
    pub failures: Vec<Failure>,
}

/// The listed objects of a shard that readers fail to read.
#[derive(Debug, Default)]
pub struct Suspects(RefCell<VecDeque<Suspect>>);

#[derive(Clone, Debug)]
struct Suspect {
    key: String,
    /// How many checks it takes, and the time between them.
    checks: (u32, Duration),
    /// Consecutive checks that found the failure isolated.
    failed_count: u32,
    check_at: Duration,
}

/// What a second read has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Diagnosis {
    /// The object can be read.
    Readable,
    /// It cannot, while others can.
    Isolated,
    /// No other object can be read, or there is none.
    Unknown,
}

impl Failure {
    pub(crate) const fn of_footer(object: ObjectRef, error: TierError) -> Self {
        Self {
            object,
            offset: None,
            error,
        }
    }

    const fn is_local(&self) -> bool {
        matches!(self.error, TierError::Local(_) | TierError::Fenced(_))
    }

    const fn is_corrupt(&self) -> bool {
        matches!(self.error, TierError::Corrupt { .. })
    }

    async fn is_gone<S: Store>(&self, reader: &Reader<'_, S>) -> Result<bool, TierError> {
        if !self.error.may_be_one_object() {
            return Ok(false);
        }
        let key = reader.key(self.object.id);
        let page = reader.store.list(&key, None, 1).await?;
        let listed = page.keys.first().filter(|(listed, _)| *listed == key);
        let written = u64::from(self.object.size_bytes);
        Ok(listed.is_none_or(|(_, size)| self.is_corrupt() && *size < written))
    }

    /// Reads another object, which must have records if `needs_records`, and then this one again.
    async fn diagnose<S: Store>(
        &self,
        reader: &Reader<'_, S>,
        needs_records: bool,
    ) -> Result<Diagnosis, TierError> {
        let footers = Footers::new(0);
        let (reader, mut failed_count) = (reader.with_footers(&footers), 0);
        let neighbours = reader.neighbours(None).await?;
        for (id, size_bytes) in neighbours.into_iter().filter(|one| one.0 != self.object.id) {
            let other = ObjectRef::listed(id, size_bytes);
            match read_sample(&reader, other, Some(0)).await {
                Ok(false) if needs_records => {}
                Ok(_) => {
                    return match read_sample(&reader, self.object, self.offset).await {
                        Ok(_) => Ok(Diagnosis::Readable),
                        Err(error) if is_same_kind(&error, &self.error) => Ok(Diagnosis::Isolated),
                        Err(error) => Err(error),
                    };
                }
                Err(error) if !error.may_be_one_object() => return Err(error),
                Err(_) if failed_count < NEIGHBOUR_FAILURES_MAX => failed_count += 1,
                Err(_) => break,
            }
        }
        Ok(Diagnosis::Unknown)
    }
}

fn is_same_kind(one: &TierError, other: &TierError) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

/// Reads the footer, and the first block that ends above `offset`. Returns whether it has blocks.
async fn read_sample<S: Store>(
    reader: &Reader<'_, S>,
    object: ObjectRef,
    offset: Option<i64>,
) -> Result<bool, TierError> {
    let (object, footer) = reader.open(object.id, object.size_bytes.into()).await?;
    if let Some(offset) = offset {
        let read = reader.blocks(object, &footer, offset..i64::MAX, 0).await;
        read.map_err(|unreadable| unreadable.error())?;
    }
    Ok(!footer.blocks.is_empty())
}

impl Unreadable {
    /// What a reader gets. It is a loss of data only if no request has failed in another way.
    pub fn error(&self) -> TierError {
        let errors = self.failures.iter().map(|failure| &failure.error);
        let passing = errors.clone().find(|error| !error.is_data_loss());
        let error = passing.or_else(|| errors.clone().next_back()).cloned();
        error.unwrap_or_else(|| TierError::Local("no object holds these records".to_owned()))
    }

    /// Whether uploading the records again would help. A mistake costs only traffic, so this does
    /// not wait.
    pub(crate) async fn diagnose<S: Store>(
        &self,
        reader: &Reader<'_, S>,
    ) -> Result<Diagnosis, TierError> {
        let last = self.failures.iter().rfind(|failure| !failure.is_local());
        let failure = last.ok_or_else(|| self.error())?;
        if failure.is_gone(reader).await? {
            // The search for its predecessor has failed, so the range may be far too large.
            let is_undecided = self.failures.iter().any(Failure::is_local);
            return (!is_undecided)
                .then_some(Diagnosis::Isolated)
                .ok_or_else(|| self.error());
        }
        for _ in 0..REPAIR_CHECKS {
            let diagnosis = failure.diagnose(reader, false).await?;
            if diagnosis != Diagnosis::Isolated || failure.error.may_be_one_object() {
                return Ok(diagnosis);
            }
        }
        Ok(Diagnosis::Isolated)
    }
}

impl Suspects {
    /// Succeeds if the records are lost, so that readers may skip them.
    ///
    /// # Errors
    /// What the reader gets until then.
    pub async fn confirm<S: Store>(
        &self,
        now: Duration,
        reader: &Reader<'_, S>,
        (ownership, site): (&Ownership, &Site),
        unreadable: &Unreadable,
    ) -> Result<(), TierError> {
        let failures = &unreadable.failures;
        let is_waiting = |failure: &Failure| {
            let suspect = self.get(now, reader.key(failure.object.id), failure);
            failure.is_local() || now < suspect.check_at && !suspect.is_lost()
        };
        if is_planted(Bug::SkipsWithoutConfirmation) && unreadable.error().may_be_one_object() {
            return Ok(());
        } else if failures.iter().any(is_waiting) {
            return Err(unreadable.error());
        }
        // Only a bucket with the site's claim is the right one, before and after its listings.
        ownership.verify_bucket(reader.store, site).await?;
        let mut is_lost = true;
        for failure in failures {
            is_lost &= failure.is_gone(reader).await? || self.check(now, reader, failure).await;
        }
        match is_lost {
            true => ownership.verify_bucket(reader.store, site).await,
            false => Err(unreadable.error()),
        }
    }

    /// The records are on the loss list already, so one more check is enough after a restart.
    pub fn resume<S: Store>(&self, now: Duration, reader: &Reader<'_, S>, unreadable: &Unreadable) {
        for failure in &unreadable.failures {
            let mut suspect = self.get(now, reader.key(failure.object.id), failure);
            suspect.failed_count = suspect.failed_count.max(suspect.checks.0 - 1);
            self.insert(suspect);
        }
    }

    fn insert(&self, suspect: Suspect) {
        let mut suspects = self.0.borrow_mut();
        suspects.retain(|one| one.key != suspect.key || one.checks != suspect.checks);
        suspects.push_front(suspect);
        suspects.truncate(SUSPECTS_MAX);
    }

    fn get(&self, now: Duration, key: String, failure: &Failure) -> Suspect {
        let checks = match failure.is_corrupt() {
            true => CORRUPT_CHECKS,
            false => UNREADABLE_CHECKS,
        };
        let suspects = self.0.borrow();
        let known = suspects
            .iter()
            .find(|one| one.key == key && one.checks == checks);
        // If nobody has asked for long, the object may have been readable meanwhile.
        let known = known.filter(|one| one.is_lost() || now < one.check_at + UNREADABLE_CHECKS.1);
        known.cloned().unwrap_or(Suspect {
            key,
            checks,
            failed_count: 0,
            check_at: now,
        })
    }

    /// Checks a listed object once more; returns whether it counts as lost.
    async fn check<S: Store>(&self, now: Duration, reader: &Reader<'_, S>, of: &Failure) -> bool {
        let mut suspect = self.get(now, reader.key(of.object.id), of);
        let (count, interval) = (suspect.failed_count, suspect.checks.1);
        let diagnosis = of.diagnose(reader, true).await;
        (suspect.failed_count, suspect.check_at) = match diagnosis {
            Ok(Diagnosis::Isolated) => (count.saturating_add(1), now + interval),
            Ok(Diagnosis::Readable) => (0, now),
            Ok(Diagnosis::Unknown) => (0, now + SUSPECT_PAUSE),
            Err(_) => (count, now + interval.min(SUSPECT_PAUSE)),
        };
        let is_lost = suspect.is_lost();
        self.insert(suspect);
        is_lost && diagnosis.is_ok()
    }
}

impl Suspect {
    const fn is_lost(&self) -> bool {
        self.failed_count >= self.checks.0
    }
}

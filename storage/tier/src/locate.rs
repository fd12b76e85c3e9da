//! The search through the index for the object that holds an offset.
//!
//! The index keeps naming an object that is lost, so that it counts again if it returns. Until then
//! the search continues in its predecessor, which a listing finds. That may be an object of an
//! abandoned chain, whose index lacks a repair. So records that it does not lead to are also sought
//! in the objects before it.

use std::ops::{ControlFlow, Range};
use std::rc::Rc;

use crate::extent::Extent;
use crate::footer::{Footer, ObjectRef, Run};
use crate::key::ObjectId;
use crate::limits::{NEIGHBOUR_FAILURES_MAX, NEIGHBOURS_MAX};
use crate::loss::{Failure, Unreadable};
use crate::planted::{Bug, is_planted};
use crate::reader::{Object, Reader};
use crate::store::{Store, TierError};

/// A part of a log, and the object that is responsible for it.
#[derive(Clone, Debug)]
pub struct Located {
    /// Never empty. It may begin with offsets that have no records.
    pub offsets: Range<i64>,
    /// The object. If it cannot be read, the smallest known run that contains the offsets.
    pub run: Run,
    /// The object's footer.
    pub footer: Result<Rc<Footer>, Unreadable>,
    /// The objects that the search had to avoid. They may index another copy of the records.
    pub avoided: Vec<Failure>,
    /// The predecessors that the search has read in their place.
    pub(crate) detours: Vec<Rc<Footer>>,
}

impl Located {
    fn unreadable(
        offsets: Range<i64>,
        run: Run,
        failures: Vec<Failure>,
        detours: Vec<Rc<Footer>>,
    ) -> Self {
        Self {
            offsets: offsets.clone(),
            run,
            footer: Err(Unreadable { offsets, failures }),
            avoided: Vec::new(),
            detours,
        }
    }

    /// Whether another attempt would tell no more about it than `run` does.
    pub(crate) fn is_settled(&self) -> bool {
        let is_lasting = |unreadable: &Unreadable| {
            unreadable
                .failures
                .iter()
                .any(|one| one.error.may_be_one_object())
        };
        self.run.level == 0 || self.footer.as_ref().err().is_none_or(is_lasting)
    }

    /// Whether nothing that can be read tells its timestamps.
    pub(crate) fn has_unknown_age(&self) -> bool {
        self.run.max_timestamp == i64::MAX && self.footer.is_err() && self.is_settled()
    }
}

impl<S: Store> Reader<'_, S> {
    /// The first wanted part that begins within `offsets`. `is_wanted` must hold for a run if it
    /// holds for one of the run's objects.
    ///
    /// # Panics
    /// If a step of the search does not advance, which is a bug.
    pub async fn locate(
        &self,
        head: ObjectRef,
        mut offsets: Range<i64>,
        is_wanted: impl Fn(&Run) -> bool,
    ) -> Option<Located> {
        offsets.end = offsets.end.min(head.id.end_offset);
        while !offsets.is_empty() {
            match self.descend(head, offsets.clone(), &is_wanted).await {
                ControlFlow::Break(located) => return Some(located),
                ControlFlow::Continue(next) => {
                    assert!(next > offsets.start, "a search must advance");
                    offsets.start = next;
                }
            }
        }
        None
    }

    /// Follows one path from the head. Without a result, it returns where the next one begins.
    async fn descend(
        &self,
        head: ObjectRef,
        offsets: Range<i64>,
        is_wanted: &impl Fn(&Run) -> bool,
    ) -> ControlFlow<Located, i64> {
        let (mut run, mut failures) = (Run::unknown(head, u64::MAX), Vec::new());
        let mut part = offsets.start..head.id.end_offset;
        let mut detours = Vec::new();
        loop {
            let Some((object, footer)) = self.enter(run, part.start, &mut failures).await else {
                return ControlFlow::Break(Located::unreadable(part, run, failures, detours));
            };
            if object.id != run.last.id {
                detours.push(Rc::clone(&footer));
            }
            part.end = part.end.min(object.id.end_offset);
            // A chain that was continued without this footer counts its bytes from another origin.
            let shift = match run.last != head {
                true => run.total_bytes.saturating_sub(footer.total_bytes),
                false => 0,
            };
            let shifted = |run: Run| Run {
                total_bytes: run.total_bytes.saturating_add(shift),
                ..run
            };
            // An object's own records replace those that it indexes.
            let own_start = footer.first_offset().min(part.end);
            let inner = footer.index.iter().copied().map(shifted).find(|inner| {
                let end = inner.last.id.end_offset.min(own_start);
                let is_found = end > part.start && is_wanted(inner);
                match is_found {
                    true => part.end = end,
                    false => part.start = part.start.max(end),
                }
                is_found
            });
            if part.start >= offsets.end {
                return ControlFlow::Continue(part.start);
            } else if let Some(inner) = inner {
                run = inner;
                continue;
            } else if part.start < own_start && !failures.is_empty() {
                // Only the avoided objects could say whether this gap has records.
                let gap = part.start..own_start;
                return ControlFlow::Break(Located::unreadable(gap, run, failures, detours));
            }
            let own = footer.as_run(object).map(shifted);
            return match own.filter(|own| own_start < part.end && is_wanted(own)) {
                Some(run) => ControlFlow::Break(Located {
                    offsets: part,
                    run,
                    footer: Ok(footer),
                    avoided: failures,
                    detours,
                }),
                None => ControlFlow::Continue(part.end),
            };
        }
    }

    /// The last object of a run, or else the newest one before it that ends above `from`.
    pub(crate) async fn enter(
        &self,
        run: Run,
        from: i64,
        failures: &mut Vec<Failure>,
    ) -> Option<Object> {
        let error = match self.footer(run.last).await {
            Ok(footer) => return Some((run.last, footer)),
            Err(error) => error,
        };
        let is_lasting = error.may_be_one_object();
        failures.push(Failure::of_footer(run.last, error));
        if is_planted(Bug::LostObjectHidesOlderOnes) {
            return None;
        }
        let found = self.predecessor(run.last.id, is_lasting, from, failures);
        found.await.unwrap_or_else(|error| {
            // Older objects may be intact. No loss is ever concluded from a local error.
            let undecided = TierError::Local(error.to_string());
            failures.push(Failure::of_footer(run.last, undecided));
            None
        })
    }

    /// All objects of a generation hold the same history, and its first one indexes all earlier
    /// records. So an older generation, in which a fenced writer may have left other records, is
    /// used only if nothing is left of the newer one.
    async fn predecessor(
        &self,
        lost: ObjectId,
        is_lasting: bool,
        from: i64,
        failures: &mut Vec<Failure>,
    ) -> Result<Option<Object>, TierError> {
        let (mut generation, mut failed_count) = (None, 0);
        let neighbours = self.neighbours(Some(lost)).await?;
        for &(id, size_bytes) in &neighbours {
            if generation.is_some_and(|generation| generation != id.generation) {
                break;
            } else if id.end_offset <= from {
                generation = Some(id.generation);
                continue;
            } else if !is_lasting && id.generation != lost.generation {
                return Err(TierError::Unavailable(self.key(lost)));
            }
            let error = match self.open(id, size_bytes).await {
                Ok(object) => return Ok(Some(object)),
                Err(error) => error,
            };
            failed_count += 1;
            let failures_max = match error.is_data_loss() {
                true => NEIGHBOURS_MAX,
                false => NEIGHBOUR_FAILURES_MAX,
            };
            if !error.may_be_one_object() || failed_count >= failures_max {
                return Err(error);
            }
            failures.push(Failure::of_footer(ObjectRef::listed(id, size_bytes), error));
        }
        Ok(None)
    }

    /// Downloads the first `unreadable` offsets from an object that the index of `detour` may lack:
    /// one between it and its base. Otherwise `unreadable` gets the further failures, and ends
    /// where such an object has records.
    pub(crate) async fn download_unindexed(
        &self,
        detour: &Footer,
        unreadable: &mut Unreadable,
        bytes_max: usize,
    ) -> Option<Extent> {
        let Unreadable { offsets, failures } = unreadable;
        let neighbours = self.neighbours(Some(detour.id)).await;
        let neighbours = neighbours.unwrap_or_else(|error| {
            let undecided = TierError::Local(error.to_string());
            failures.push(Failure::of_footer(
                ObjectRef::listed(detour.id, 0),
                undecided,
            ));
            Vec::new()
        });
        for (id, size_bytes) in neighbours {
            if id.generation != detour.id.generation || Some(id) <= detour.base {
                break;
            }
            let has_failed = failures.iter().any(|failure| failure.object.id == id);
            if has_failed || id.end_offset <= offsets.start {
                continue;
            }
            let (object, footer) = match self.open(id, size_bytes).await {
                Ok((_, footer)) if footer.blocks.is_empty() => continue,
                Ok(opened) => opened,
                Err(error) => {
                    failures.push(Failure::of_footer(ObjectRef::listed(id, size_bytes), error));
                    continue;
                }
            };
            if footer.first_offset() > offsets.start {
                offsets.end = offsets.end.min(footer.first_offset());
                continue;
            }
            let wanted = offsets.start..offsets.end.min(id.end_offset);
            match self.blocks(object, &footer, wanted, bytes_max).await {
                Ok(extent) => return Some(extent),
                Err(copy) => {
                    offsets.end = copy.offsets.end;
                    failures.extend(copy.failures);
                }
            }
        }
        None
    }

    /// Up to [`NEIGHBOURS_MAX`] objects that are not empty, newest first, with their sizes.
    pub(crate) async fn neighbours(
        &self,
        before: Option<ObjectId>,
    ) -> Result<Vec<(ObjectId, u64)>, TierError> {
        let (mut after, mut found) = (before.map(|id| self.key(id)), Vec::new());
        loop {
            let mut page = self.store.list(&self.prefix, after, NEIGHBOURS_MAX).await?;
            let keys = page.keys.iter().filter(|(_, size)| *size > 0);
            let objects = keys.filter_map(|(key, size)| Some((ObjectId::parse(key)?, *size)));
            found.extend(objects.filter(|(id, _)| before.is_none_or(|before| *id < before)));
            if found.len() >= NEIGHBOURS_MAX || !page.is_truncated {
                found.truncate(NEIGHBOURS_MAX);
                return Ok(found);
            }
            after = page.keys.pop().map(|(key, _)| key);
        }
    }
}

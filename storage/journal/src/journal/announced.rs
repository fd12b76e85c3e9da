//! Announced records, which stay with their writer until their commit is about to start. The
//! writer can join them into fewer batches meanwhile.
//!
//! An announcement counts like an append for the start of the commit, so it delays nobody. In a
//! cluster, the records are collected [`COLLECTION_LEAD`] before the commit, and the followers get
//! the leader's deadline: they must not begin a wait of their own.
//!
//! Invariant: no commit starts while records are announced.

use std::rc::Rc;
use std::time::Duration;

use storage_segments::disk::{Clock, Disk};
use storage_segments::limits::FLUSH_EQUIVALENT_BYTES;
use storage_segments::notify::run_first;

use super::{Journal, State};
use crate::flush::{STEADY_INTERVAL, Urgency};

/// Time for forwarded records to reach their leader and come back, also on a slow board. Those that
/// miss the commit cause a second one.
const COLLECTION_LEAD: Duration = Duration::from_millis(6);

/// Appends all announced records before it returns. Their urgency must be at least the argument.
#[derive(Clone)]
pub struct Collector(pub Rc<dyn Fn(Option<Urgency>)>);

impl std::fmt::Debug for Collector {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Collector")
    }
}

/// What has been announced since the last collection.
#[derive(Debug, Default)]
pub(super) struct Announced {
    pub(super) records: u32,
    pub(super) bytes: usize,
    /// When their commit is due; `None` if there was no announcement.
    pub(super) due_at: Option<Duration>,
    /// The followers get them later than they would have without an announcement.
    delays_followers: bool,
}

impl Announced {
    fn deadline(&self, now: Duration) -> Option<Urgency> {
        let left = self.due_at?.saturating_sub(now);
        // An urgency counts whole milliseconds, and must not make the commit start early.
        let rounded_up = left + Duration::from_nanos(999_999);
        self.delays_followers.then(|| Urgency::within(rounded_up))
    }
}

impl<F> State<F> {
    /// When the open commit is due, if it is not urgent.
    pub(super) fn due_at(&self) -> Option<Duration> {
        let times = [self.open.due_at, self.announced.due_at];
        times.into_iter().flatten().min()
    }

    /// When a cluster member collects next; `None` if nothing is announced.
    ///
    /// While its own disk delays the commit, the pauses grow with that delay, up to the interval at
    /// which the followers flush. Otherwise each reading would be a batch of its own.
    fn collection_at(&self, now: Duration) -> Option<Duration> {
        self.announced.due_at?;
        let due_at = if self.open.is_urgent {
            now
        } else {
            self.due_at()?
        };
        let earliest = self.open.collections.as_ref().map_or(now, |times| {
            let delay = times.end.saturating_sub(times.start + COLLECTION_LEAD);
            times.end + delay.min(STEADY_INTERVAL)
        });
        Some(due_at.saturating_sub(COLLECTION_LEAD).max(earliest))
    }

    /// The records that somebody waits for in the open commit.
    pub(super) fn waiters(&self) -> u32 {
        self.open.waiters.saturating_add(self.announced.records)
    }

    /// Whether the open commit fills its pages, so that waiting would save no wear.
    pub(super) fn fills_pages(&self) -> bool {
        self.open.buffer.len() + self.announced.bytes >= FLUSH_EQUIVALENT_BYTES
    }
}

impl<D: Disk, C: Clock> Journal<D, C> {
    /// Sets the function that appends announced records. A cluster member also needs
    /// [`Self::run_collector`].
    pub fn set_collector(&self, collector: Collector) {
        self.state.borrow_mut().collector = Some(collector);
    }

    /// Whether the commit of an append with this urgency may wait, so that it is worth announcing.
    pub fn takes_announcement(&self, urgency: Urgency) -> bool {
        let state = self.state.borrow();
        let is_paced =
            state.budget.is_some() && !matches!(urgency, Urgency::Prompt | Urgency::Awaited);
        // The disks of a cluster are slow at different times.
        let is_gathering = !self.shape.is_cluster_member
            && state.scheduler.may_gather(!state.in_flight.is_empty());
        (is_paced || is_gathering)
            && state.announced.bytes < self.shape.commit_bytes as usize
            && state.collector.is_some()
            && state.poisoned.is_none()
            && !state.stopping
            && !self.shape.store_nothing
    }

    /// The caller keeps these records until the collector is called, or until [`Self::withdraw`].
    pub fn announce(&self, records: u32, bytes: usize, urgency: Urgency) {
        let (now, state) = (self.clock.now(), &mut *self.state.borrow_mut());
        state.announced.records = state.announced.records.saturating_add(records);
        state.announced.bytes += bytes;
        state.open.is_awaited |= matches!(urgency, Urgency::Awaited | Urgency::Paced(_));
        let (before, may_wait) = (
            state.due_at(),
            !state.open.is_urgent && !state.fills_pages(),
        );
        let budget = state.budget.as_mut().filter(|_| may_wait);
        let due_at = budget.map_or(now, |budget| budget.due_at(now, urgency, before));
        state.announced.delays_followers |=
            self.shape.is_cluster_member && due_at > now + COLLECTION_LEAD;
        if state.announced.due_at.replace(due_at) != Some(due_at) || due_at <= now {
            self.work.notify();
        }
    }

    /// The caller appends these announced records now, with at least the returned urgency.
    pub fn withdraw(&self, records: u32, bytes: usize) -> Option<Urgency> {
        let announced = &mut self.state.borrow_mut().announced;
        announced.records = announced.records.saturating_sub(records);
        announced.bytes = announced.bytes.saturating_sub(bytes);
        announced.deadline(self.clock.now())
    }

    /// Has all announced records appended now.
    pub fn collect_announced(&self) {
        let (now, mut state) = (self.clock.now(), self.state.borrow_mut());
        if state.announced.due_at.is_none() {
            return;
        }
        if state.fills_pages() {
            state.announced.due_at = Some(now);
        }
        state.open.due_at = state.due_at();
        state.open.collections.get_or_insert(now..now).end = now;
        let deadline = std::mem::take(&mut state.announced).deadline(now);
        let collector = state.collector.clone();
        drop(state);
        if let Some(collector) = collector {
            (collector.0)(deadline);
        }
    }

    /// Collects on a cluster member, until the journal stops. The writers cannot do that: while
    /// they wait for this node's disk, the followers may form a majority.
    pub async fn run_collector(&self) {
        while !self.is_stopping() {
            let (seen, now) = (self.work.seen(), self.clock.now());
            let collection_at = self.state.borrow().collection_at(now);
            match collection_at.map(|time| time.saturating_sub(now)) {
                None => self.work.after(seen).await,
                Some(Duration::ZERO) => self.collect_announced(),
                Some(pause) => run_first(self.clock.sleep(pause), self.work.after(seen)).await,
            }
        }
    }
}

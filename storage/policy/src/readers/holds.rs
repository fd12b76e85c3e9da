//! The undelivered records of a partition. Retention, the disk limit and compaction all ask here.
//!
//! A record is *undelivered* while a reader has yet to pass it, while it is a dead letter of a
//! mirror or bridge, and while the centre is known to have lost it. Retention waits for all these.
//!
//! A *firm* hold has a `when_full` setting. The others *yield*: their records go for space before
//! any that is held firmly, so they never stop appends. These are the holds of transforms and
//! orphans, and those of the records that wait for an operator.

use super::{ReaderKind, ReaderState};
use crate::room::Unmirrored;

const GOES_FIRST: Unmirrored = Unmirrored::Goes { priority: u8::MAX };

/// Records that a service needs on the local disk for another purpose than their first delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalHold {
    /// The first of them.
    pub first_offset: i64,
    /// What becomes of them when space runs out.
    pub when_full: Unmirrored,
}

/// The holds on one partition, each as its first offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holds {
    keep: Option<i64>,
    keep_for_orphans: Option<i64>,
    firm: Option<i64>,
    yielding: Option<i64>,
    orphaned: Option<i64>,
    local: Option<i64>,
    is_tiered: bool,
    when_full: Option<Unmirrored>,
}

fn lower(hold: &mut Option<i64>, offset: i64) {
    *hold = Some(hold.map_or(offset, |held| held.min(offset)));
}

impl Holds {
    /// The holds of these readers. The upload holds only against eviction, not against retention.
    /// A transform cannot advance on a full disk, so its hold would keep the disk full for good.
    pub fn of(readers: &[ReaderState], is_disk_full: bool) -> Self {
        let mut holds = Self::default();
        for state in readers {
            if is_disk_full && state.reader.kind == ReaderKind::Transform {
                lower(&mut holds.yielding, state.hold_from);
                continue;
            }
            if state.reader.kind == ReaderKind::Upload {
                holds.is_tiered = true;
                lower(&mut holds.local, state.hold_from);
                holds.tighten(state.when_full.unwrap_or(GOES_FIRST));
                continue;
            }
            if state.is_orphaned {
                holds.add_orphaned(state.hold_from);
                lower(&mut holds.keep_for_orphans, state.keep_from);
                continue;
            }
            holds.add(state.hold_from, state.when_full);
            lower(&mut holds.keep, state.keep_from);
        }
        holds
    }

    /// Adds a hold that a copy in the bucket does not satisfy.
    pub fn add_local(&mut self, hold: LocalHold) {
        self.add(hold.first_offset, Some(hold.when_full));
        lower(&mut self.local, hold.first_offset);
    }

    /// Adds records that are sent only if an operator asks for it: dead letters, and what the
    /// centre has lost. They are held like an orphan's, unless the topic has a limited retention of
    /// its own.
    pub fn add_awaiting_operator(&mut self, first_offset: i64, has_own_retention: bool) {
        if !has_own_retention {
            self.add_orphaned(first_offset);
        }
    }

    fn add_orphaned(&mut self, offset: i64) {
        lower(&mut self.keep_for_orphans, offset);
        lower(&mut self.yielding, offset);
        lower(&mut self.orphaned, offset);
    }

    /// Holds the whole log for readers that are not loaded. It yields once the load is overdue.
    pub fn add_unloaded(&mut self, first_offset: i64, is_overdue: bool) {
        self.add(first_offset, (!is_overdue).then_some(Unmirrored::Stays));
        lower(&mut self.orphaned, first_offset);
    }

    fn add(&mut self, offset: i64, when_full: Option<Unmirrored>) {
        lower(&mut self.keep, offset);
        match when_full {
            Some(when_full) => {
                lower(&mut self.firm, offset);
                self.tighten(when_full);
            }
            None => lower(&mut self.yielding, offset),
        }
    }

    fn tighten(&mut self, other: Unmirrored) {
        self.when_full = Some(match (self.when_full(), other) {
            (Unmirrored::Goes { priority }, Unmirrored::Goes { priority: other }) => {
                let priority = priority.min(other);
                Unmirrored::Goes { priority }
            }
            (Unmirrored::Stays, _) | (_, Unmirrored::Stays) => Unmirrored::Stays,
        });
    }

    /// First offset that retention by time or size must keep, in one tier or the other.
    pub fn keep_from(&self) -> Option<i64> {
        self.keep.into_iter().chain(self.keep_for_orphans).min()
    }

    /// Ends the orphans' hold on retention below `end`; returns whether that frees any offset.
    /// An orphan never advances, so it would fill the device. A tiered log is evicted instead.
    pub fn release_orphans_below(&mut self, end: i64) -> bool {
        let before = self.keep_from();
        if !self.is_tiered {
            self.keep_for_orphans = self.keep_for_orphans.map(|first| first.max(end));
        }
        self.keep_from() != before
    }

    /// First offset that replicas must not compact. An orphan counts only while there is space,
    /// because nothing but compaction shrinks a compacted log.
    pub fn compaction_end(&self, has_space: impl FnOnce() -> bool) -> Option<i64> {
        let orphaned = self.orphaned.filter(|_| has_space());
        self.firm.into_iter().chain(orphaned).min()
    }

    /// First offset that is held firmly on the disk. Readers get evicted records from the bucket.
    pub fn local_from(&self) -> Option<i64> {
        match self.is_tiered {
            true => self.local,
            false => self.firm,
        }
    }

    /// What becomes of the records from [`Self::local_from`] on when space runs out.
    pub fn when_full(&self) -> Unmirrored {
        self.when_full.unwrap_or(GOES_FIRST)
    }

    /// First offset of the holds that yield.
    pub fn yielding_from(&self) -> Option<i64> {
        self.yielding.filter(|_| !self.is_tiered)
    }
}

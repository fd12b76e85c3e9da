//! When a gateway restores the copy, holds its records back, and writes a new copy.
//!
//! The caller reads the topic, and then carries out each [`Step`] before it polls for the next.
//!
//! Invariants        1. nothing is written before a newer copy has been restored or given up.
//!                   2. a checkpoint is committed before its copy is written, so a gateway never
//!                      takes its own copy for a newer one.
//!                   3. a gateway that has caught up restores nothing until it starts again, so
//!                      neither a spare card nor the centre can change or stop a running site.
//!                   4. nothing is restored from a copy that a rollback has followed, and the next
//!                      copy has a higher counter than the marker of that rollback.

use std::time::Duration;

use thiserror::Error;

use super::{Checkpoint, Contents, Digests, Header, Origin, Pending, Stored};
use crate::limits::{COPY_DELAY, COPY_DELAY_MAX};

/// What a gateway has now.
#[derive(Clone, Debug, Default)]
pub struct Card {
    /// What its own copy would have.
    pub contents: Contents,
    /// The space and key, among those settings, of the applied text in force.
    pub applied: Option<(String, String)>,
    /// `None` until it has restored or written a copy.
    pub checkpoint: Option<Checkpoint>,
    /// What remains of a restore.
    pub pending: Option<Pending>,
    /// Whether it has `fleet.keys`, and so restores the order in force by itself.
    pub takes_orders: bool,
}

/// The next step of a gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Hold the records back, and commit this in one change.
    Restore(Restore),
    /// The restore cannot be completed now. Poll again after the next read.
    Wait {
        /// Why not.
        cause: Unrestored,
        /// Whether records must not leave meanwhile.
        holds_records: bool,
    },
    /// Delete [`Pending`].
    Finish,
    /// Commit the checkpoint, and then write the card's contents with its counter.
    Write(Checkpoint),
    /// The centre has all that a new card needs.
    Idle,
}

/// What to take from the copy. The same commit stores [`Pending`]: [`Pending::Settings`] if the
/// gateway refuses settings that it should take, and otherwise [`Pending::Redactions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The checkpoint to store.
    pub checkpoint: Checkpoint,
    /// Whether the copy's settings replace the card's.
    pub takes_settings: bool,
    /// How to take the deployed built-ins and the users; `None` leaves them alone.
    pub merge: Option<Merge>,
}

/// The parts that were changed on this card. There the copy only adds what the card lacks, and
/// elsewhere it also replaces and deletes. Users and ACLs are merged one by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Merge {
    /// For the deployed built-ins.
    pub keeps_transforms: bool,
}

/// Why a gateway does not have what its predecessor had.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unrestored {
    /// The seal does not open.
    #[error("the copy at the centre was sealed with another bundle's secret, or is damaged")]
    Unreadable,
    /// The site may have revoked a login, or changed its settings, since the copy.
    #[error("the site has run release 0.8.0 since it wrote the copy at the centre")]
    Outdated,
    /// The checks of an apply have failed.
    #[error("this gateway refuses the settings of the copy at the centre: {0}")]
    Refused(String),
    /// The copy does not contain this transform, or the card has settings of its own.
    #[error("this gateway lacks transform {0} as the site had it, which may redact")]
    Redaction(String),
}

/// The decisions of one run of a gateway.
#[derive(Debug, Default)]
pub struct Keeper {
    has_caught_up: bool,
    /// The copies up to this counter were followed by a rollback; 0 if none was.
    rollback_counter: u64,
}

impl Keeper {
    /// Whether the gateway has everything that it will take from the centre's copy.
    pub const fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    /// Takes the last [`Checkpoint::rollback_marker`] that the centre has.
    pub fn handle_rollback_marker(&mut self, value: Option<&[u8]>) {
        let header = value.and_then(Header::decode);
        self.rollback_counter = header.map_or(0, Header::bounded_counter);
    }

    /// Withholds the contents of a copy that a rollback has followed.
    pub fn check(&self, stored: Stored) -> Stored {
        if let Stored::Readable(counter, copy) = &stored
            && *counter <= self.rollback_counter
        {
            let (counter, origin) = (*counter, copy.origin());
            return Stored::Outdated(Header { counter, origin });
        }
        stored
    }

    /// `stored` is a result of [`Self::check`]. `refusal` is why the card has refused the copy's
    /// settings since the last read.
    pub fn poll(&mut self, card: &Card, stored: &Stored, refusal: Option<&str>) -> Step {
        if !self.has_caught_up {
            let step = card.begin_restore(stored).map(Step::Restore);
            if let Some(step) = step.or_else(|| card.continue_restore(stored, refusal)) {
                return step;
            }
            self.has_caught_up = true;
        }
        let write = card.next_write(stored, self.rollback_counter);
        write.map_or(Step::Idle, Step::Write)
    }
}

impl Card {
    /// Whether it was changed after its last checkpoint, so that no copy has those changes.
    pub fn has_uncopied_changes(&self) -> bool {
        match self.checkpoint {
            None => !self.contents.is_empty(),
            Some(last) => last.digests != self.contents.digests(),
        }
    }

    /// The restore that is due if the card is new, or is a backup from before the copy.
    fn begin_restore(&self, stored: &Stored) -> Option<Restore> {
        let counter = stored.counter();
        if self.checkpoint.is_some_and(|own| own.counter >= counter) {
            return None;
        }
        let without_contents = |origin| {
            let digests = Digests::default();
            self.may_lack_redaction(origin).then_some(Restore {
                checkpoint: Checkpoint { counter, digests },
                takes_settings: false,
                merge: None,
            })
        };
        let copy = match stored {
            Stored::Missing => return None,
            Stored::Readable(_, copy) => copy,
            Stored::Unreadable(None) => return without_contents(Origin::Site),
            Stored::Unreadable(Some(header)) | Stored::Outdated(header) => {
                return without_contents(header.origin);
            }
        };
        let own = self.contents.digests();
        let is_changed = |part: fn(&Digests) -> &super::Digest| {
            (self.checkpoint).is_none_or(|last| part(&last.digests) != part(&own))
        };
        // The copy's history shows whether it follows from the settings in force.
        let is_in_history =
            |key: &(String, String)| copy.settings.get(key) == self.contents.settings.get(key);
        let digests = copy.digests();
        Some(Restore {
            checkpoint: Checkpoint { counter, digests },
            takes_settings: self.applied.as_ref().is_none_or(is_in_history)
                || self.pending == Some(Pending::Settings)
                || !is_changed(|digests| &digests.settings),
            merge: Some(Merge {
                keeps_transforms: is_changed(|digests| &digests.transforms),
            }),
        })
    }

    /// Judges a copy of which only the header can be read.
    fn may_lack_redaction(&self, origin: Origin) -> bool {
        // Settings that were applied on a new card count, but not those of an older backup.
        let is_set_up = self.applied.is_some() && self.checkpoint.is_none();
        let has_redaction = is_set_up && self.contents.origin() > Origin::Bundle;
        match origin {
            Origin::Bundle => false,
            Origin::Order => !has_redaction && !self.takes_orders,
            Origin::Site => !has_redaction,
        }
    }

    fn continue_restore(&self, stored: &Stored, refusal: Option<&str>) -> Option<Step> {
        let pending = self.pending?;
        let hold = |cause| Step::Wait {
            cause,
            holds_records: true,
        };
        let (copy, checkpoint) = match (stored, self.checkpoint) {
            // Deleting the topic asks for a fresh start.
            (Stored::Missing, _) | (_, None) => return Some(Step::Finish),
            (Stored::Unreadable(_), _) => return Some(hold(Unrestored::Unreadable)),
            (Stored::Outdated(_), _) => return Some(hold(Unrestored::Outdated)),
            (Stored::Readable(_, copy), Some(checkpoint)) => (copy, checkpoint),
        };
        let missing = copy.redaction_missing_in(&self.contents);
        Some(match (pending, refusal, missing) {
            (Pending::Settings, None, _) => Step::Restore(Restore {
                checkpoint,
                takes_settings: true,
                merge: None,
            }),
            // Even a redaction that the card has may depend on the rules in those settings.
            (Pending::Settings, Some(reason), _) => Step::Wait {
                cause: Unrestored::Refused(reason.to_owned()),
                holds_records: missing.is_some() || copy.origin() > Origin::Bundle,
            },
            (Pending::Redactions, _, Some(missing)) => {
                hold(Unrestored::Redaction(missing.name.clone()))
            }
            (Pending::Redactions, _, None) => Step::Finish,
        })
    }

    fn next_write(&self, stored: &Stored, rollback_counter: u64) -> Option<Checkpoint> {
        let digests = self.contents.digests();
        let at_centre = stored.counter().max(rollback_counter);
        let after = |own: u64| Checkpoint {
            counter: own.max(at_centre).saturating_add(1),
            digests,
        };
        match self.checkpoint {
            None => (!self.contents.is_empty()).then(|| after(0)),
            Some(last) if last.digests != digests => Some(after(last.counter)),
            Some(last) if last.counter <= rollback_counter => Some(after(last.counter)),
            Some(last) if last.counter > stored.counter() => Some(last),
            // A readable copy with a higher counter is that of a card which was changed later.
            Some(last) => matches!(stored, Stored::Unreadable(_)).then(|| after(last.counter)),
        }
    }
}

/// Lets one write cover changes that follow each other closely.
#[derive(Clone, Copy, Debug)]
pub struct WriteDelay {
    first_change_at: Duration,
    last_change_at: Duration,
}

impl WriteDelay {
    /// Begins with the first change.
    pub const fn new(now: Duration) -> Self {
        Self {
            first_change_at: now,
            last_change_at: now,
        }
    }

    /// Takes a further change.
    pub const fn handle_change(&mut self, now: Duration) {
        self.last_change_at = now;
    }

    /// The time until the write.
    pub fn remaining(&self, now: Duration) -> Duration {
        let due_at = (self.last_change_at + COPY_DELAY).min(self.first_change_at + COPY_DELAY_MAX);
        due_at.saturating_sub(now)
    }
}

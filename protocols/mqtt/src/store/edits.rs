//! Stores a small change of a large session's subscriptions without the others.
//!
//! Otherwise a client that subscribes to its topics one by one would write the square of their
//! number. Each window record ends with all edits since the session record. The next save without
//! an edit writes the session whole, which is the form that release 0.3.0 reads.
//!
//! Layout: `docs/formats/mqtt-sessions.md`.

use serde::{Deserialize, Serialize};

use super::Client;
use crate::limits::{SESSION_EDITED_SUBSCRIPTIONS_MAX, SESSION_REWRITTEN_SUBSCRIPTIONS_MAX};
use crate::session::{Begin, SendWindow, Session, Subscription, decode, encode};

/// The stored subscriptions that a save leaves out, because they have not changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// At the beginning of the list.
    pub first_count: usize,
    /// At its end.
    pub last_count: usize,
}

/// A range of the list of subscriptions that is replaced.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Edit {
    /// The length of the list that it applies to.
    length: usize,
    start: usize,
    removed_count: usize,
    inserted: Vec<Subscription>,
}

impl Edit {
    /// The smallest edit that turns `old` into `new`, which both lie between the `kept` ones.
    fn between(kept: Kept, old: &[Subscription], new: &[Subscription]) -> Self {
        let is_equal = |(old, new): &(&Subscription, &Subscription)| old == new;
        let start = old.iter().zip(new).take_while(is_equal).count();
        let (old_rest, new_rest) = (old.split_at(start).1, new.split_at(start).1);
        let from_end = old_rest.iter().rev().zip(new_rest.iter().rev());
        let kept_count = from_end.take_while(is_equal).count();
        Self {
            length: kept.first_count + old.len() + kept.last_count,
            start: kept.first_count + start,
            removed_count: old_rest.len() - kept_count,
            inserted: new_rest.split_at(new_rest.len() - kept_count).0.to_vec(),
        }
    }

    fn count(&self) -> usize {
        self.removed_count.max(self.inserted.len())
    }

    /// Does nothing to another list, as after the loss of the session record.
    fn apply(&self, list: &mut Vec<Subscription>) {
        let end = self.start.saturating_add(self.removed_count);
        if list.len() == self.length && end <= list.len() {
            list.splice(self.start..end, self.inserted.iter().cloned());
        }
    }
}

/// Each window record repeats the earlier edits. That pays until they have cost as much as the
/// whole list.
fn are_worth_writing(edits: &[Edit], subscription_count: usize) -> bool {
    let mut edited_count = 0;
    let mut written_count = 0;
    for edit in edits {
        edited_count += edit.count();
        written_count += edited_count;
    }
    subscription_count > SESSION_REWRITTEN_SUBSCRIPTIONS_MAX
        && (edited_count <= SESSION_EDITED_SUBSCRIPTIONS_MAX || written_count < subscription_count)
}

impl Client {
    /// Moves the `kept` stored subscriptions around those of `next`. Returns the edit from the
    /// stored list to that one; `None` if there are fewer.
    pub(super) fn complete(&mut self, kept: Kept, next: &mut Session) -> Option<Edit> {
        let stored = self.session.as_mut().map(|it| &mut it.subscriptions);
        let mut none = Vec::new();
        let stored = stored.unwrap_or(&mut none);
        let changed = kept.first_count..stored.len().checked_sub(kept.last_count)?;
        let edit = Edit::between(kept, stored.get(changed.clone())?, &next.subscriptions);
        if kept != Kept::default() {
            stored.splice(changed, next.subscriptions.drain(..));
            next.subscriptions = std::mem::take(stored);
        }
        Some(edit)
    }

    /// Takes the subscriptions of `next` if a window record can hold their change; otherwise false.
    pub(super) fn take_subscriptions(&mut self, edit: Edit, next: &mut Session) -> bool {
        let Some(stored) = &mut self.session else {
            return false;
        };
        if edit.count() > 0 {
            self.edits.push(edit);
            if !are_worth_writing(&self.edits, next.subscriptions.len()) {
                return false;
            }
            stored.retained.clone_from(&next.retained);
            stored.begins.clone_from(&next.begins);
        } else if !self.edits.is_empty()
            || (&stored.retained, &stored.begins) != (&next.retained, &next.begins)
        {
            return false;
        }
        stored.subscriptions = std::mem::take(&mut next.subscriptions);
        true
    }

    /// The value of a window record.
    pub(super) fn encode_with_edits(&self, window: &SendWindow) -> Vec<u8> {
        match self.session.as_ref().filter(|_| !self.edits.is_empty()) {
            Some(session) => encode(&(window, &self.edits, &session.retained, &session.begins)),
            None => window.encode(),
        }
    }

    /// Applies the edits of a window record that no earlier one had.
    pub(super) fn load_edits(&mut self, value: &[u8]) {
        type Value = (SendWindow, Vec<Edit>, Vec<(String, String)>, Vec<Begin>);
        if let Some(session) = &mut self.session
            && let Ok((_, edits, retained, begins)) = decode::<Value>(value)
        {
            for edit in edits.iter().skip(self.edits.len()) {
                edit.apply(&mut session.subscriptions);
            }
            (session.retained, session.begins, self.edits) = (retained, begins, edits);
        }
    }
}

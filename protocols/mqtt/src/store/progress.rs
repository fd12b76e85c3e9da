//! Stores the moved cursors of a large session without its subscriptions, and the gaps of any.
//!
//! Cursors go into the `sent` offsets of the send window's record. Below such an offset only
//! messages in flight are sent again, so every release reads it correctly.
//!
//! Invariant: each window record has all cursors that have moved since the session record, because
//! compaction keeps only the last one.

use std::collections::BTreeMap;

use kafka_lite::order::CollectByInsert;
use mqtt_mapping::partition::PartitionName;

use super::{Change, Client, Edit, SessionStore};
use crate::gaps::{Gap, Gaps};
use crate::limits::{SESSION_REWRITTEN_BYTES_MAX, SHARD_GAPS_MAX};
use crate::session::{Cursor, SendWindow, Session, SessionKey, encode};

impl Change {
    /// The clients whose session records it writes.
    #[must_use]
    pub fn saved_sessions(&self) -> Vec<String> {
        let saved = self.records.iter().filter_map(|record| match record {
            (SessionKey::Session(client_id), Some(_)) => Some(client_id.clone()),
            _ => None,
        });
        saved.collect()
    }
}

impl SessionStore {
    /// The stored gaps of a session.
    #[must_use]
    pub fn gaps(&self, client_id: &str) -> Option<&Gaps> {
        self.clients.get(client_id).map(|client| &client.gaps)
    }

    /// Stores further gaps, and drops those that the stored cursors have passed. `None` if that
    /// changes nothing, or exceeds [`SHARD_GAPS_MAX`].
    pub fn save_gaps(&mut self, client_id: &str, found: Vec<Gap>) -> Option<Change> {
        let client = self.clients.get(client_id)?;
        let gaps = client.gaps.merged(found, &client.session.as_ref()?.cursors);
        let count_max = client.gaps.count() + SHARD_GAPS_MAX.saturating_sub(self.gap_count);
        if gaps == client.gaps || gaps.count() > count_max {
            return None;
        }
        let value = (gaps.count() > 0).then(|| encode(&gaps));
        self.update(client_id, |client| client.gaps = gaps);
        Some(Change::of(SessionKey::Gaps(client_id.to_owned()), value))
    }

    /// The commit of these [`Change::saved_sessions`] failed, so their next save writes them whole.
    pub fn save_failed(&mut self, client_ids: &[String]) {
        for client_id in client_ids {
            self.update(client_id, |client| client.is_unstored = true);
        }
    }
}

impl Client {
    /// Takes `next`, except for its window, if a window record can hold all its changes.
    pub(super) fn take_progress(&mut self, edit: Edit, next: &mut Session) -> bool {
        let is_taken = !self.is_unstored
            && next.list_bytes() > SESSION_REWRITTEN_BYTES_MAX
            && self
                .session
                .as_ref()
                .is_some_and(|stored| has_only_advanced(stored, next))
            && self.take_subscriptions(edit, next);
        let Some(stored) = self.session.as_mut().filter(|_| is_taken) else {
            return false;
        };
        let pairs = stored.cursors.iter().zip(&next.cursors);
        let moved = pairs.filter(|(old, new)| old != new);
        self.moved.extend(moved.map(|(_, new)| new.name));
        stored.cursors.clone_from(&next.cursors);
        true
    }

    /// The window as it is stored.
    pub(super) fn with_moved_cursors(&self, mut window: SendWindow) -> SendWindow {
        let Some(session) = self.session.as_ref().filter(|_| !self.moved.is_empty()) else {
            return window;
        };
        let mut sent = by_partition(&window.exact.sent);
        let cursors = session.cursors.iter();
        for cursor in cursors.filter(|cursor| self.moved.contains(&cursor.name)) {
            let end = sent.entry(cursor.name).or_default();
            *end = cursor.offset.max(*end);
        }
        let cursor = |(name, offset)| Cursor { name, offset };
        window.exact.sent = sent.into_iter().map(cursor).collect();
        window
    }

    /// Applies a window record, and moves the cursors past the messages that it has completed.
    pub(super) fn load_window(&mut self, window: Option<SendWindow>) {
        if let (Some(session), Some(window)) = (&mut self.session, &window) {
            let mut completed = by_partition(&window.exact.sent);
            for message in &window.in_flight {
                let end = completed.entry(message.name).or_default();
                *end = message.offset.min(*end);
            }
            for cursor in &mut session.cursors {
                if let Some(end) = completed
                    .get(&cursor.name)
                    .filter(|end| **end > cursor.offset)
                {
                    cursor.offset = *end;
                    self.moved.insert(cursor.name);
                }
            }
        }
        self.set_window(window);
    }
}

fn by_partition(cursors: &[Cursor]) -> BTreeMap<PartitionName, i64> {
    let pairs = cursors.iter().map(|cursor| (cursor.name, cursor.offset));
    pairs.collect_by_insert()
}

/// Whether `next` differs from `stored` only in higher cursors, its window and its subscriptions.
fn has_only_advanced(stored: &Session, next: &Session) -> bool {
    let Session {
        expiry_seconds,
        ended_at_ms,
        subscriptions: _,
        cursors,
        in_flight: _,
        retained: _,
        catalog_version,
        begins: _,
        exact: _,
        user,
        password_user,
    } = stored;
    let mut pairs = cursors.iter().zip(&next.cursors);
    (*expiry_seconds, *ended_at_ms) == (next.expiry_seconds, next.ended_at_ms)
        && (*catalog_version, user) == (next.catalog_version, &next.user)
        && *password_user == next.password_user
        && cursors.len() == next.cursors.len()
        && pairs.all(|(old, new)| old.name == new.name && old.offset <= new.offset)
}

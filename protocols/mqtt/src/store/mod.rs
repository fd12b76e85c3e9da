//! Persistent sessions and their QoS 2 intents: the state behind `__mqtt_sessions`.
//!
//! Each change returns the records to append. The caller appends them in the order of the calls,
//! and responds to the client after the commit.
//!
//! A QoS 2 publish is exactly once by this protocol: commit an [`Intent`], append the message with
//! the intent's delivery id, send PUBREC; on PUBREL commit the intent's tombstone, send PUBCOMP.
//! The connection writes these two records, and returns its [`Intents`] when it ends.
//!
//! Invariants:
//! 1. Replaying the returned records gives the same sessions and intents.
//! 2. An intent is released early only when its message is known not to be in the log. After a
//!    restart or an append with an unknown outcome it is unsettled, and the caller searches the log
//!    before the session resumes.
//! 3. A session that is not resumed leaves no intent behind.
//!
//! Source: MQTT 5.0 §4.1, §4.3.3.

mod edits;
mod intents;
mod progress;
mod registry;
#[cfg(test)]
mod tests;
mod wills;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::edits::Edit;
pub use self::edits::Kept;
pub use self::intents::Intents;
pub use self::registry::{Granted, Registry};
pub use self::wills::{Attempt, WillTask, Wills};
use kafka_lite::wall_clock::ExpiryClock;
use mqtt_mapping::partition::PartitionName;

use crate::gaps::{Gap, Gaps};
use crate::limits::{SESSION_ABANDONED_MS, SESSION_BYTES, SESSION_BYTES_MAX, SESSIONS_KEPT};
use crate::session::{Intent, SendWindow, Session, SessionFormatError, SessionKey, decode};

/// What the caller has to do after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Change {
    /// Records for `__mqtt_sessions`; `None` is a tombstone.
    pub records: Vec<(SessionKey, Option<Vec<u8>>)>,
    /// Shared subscriptions that lose a member: the group's filter and the client identifier.
    pub left_groups: Vec<(Arc<str>, Arc<str>)>,
}

/// A session as its client gets it.
#[derive(Clone, Debug, Default)]
pub struct Resumed {
    /// The Session Present flag.
    pub is_present: bool,
    /// The log has all that CONNACK confirms, so that need not wait for the commit of the change.
    pub is_stored: bool,
    /// Its state; empty for a new session.
    pub session: Session,
    /// What it need not read above its cursors.
    pub gaps: Gaps,
    /// Identifiers of QoS 2 publishes that are stored and wait for PUBREL.
    pub received_ids: Vec<u16>,
    /// The abandoned session that was deleted for this one, and its client.
    pub evicted: Option<Box<(Arc<str>, Session)>>,
}

/// There is no memory for another session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many persistent sessions")]
pub struct TooManySessions;

/// What became of the message of an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It is committed.
    Stored,
    /// It is not in the log and never will be.
    Absent,
    /// It may be in the log, now or after a restart.
    Unknown,
}

/// The sessions of the client identifiers that one shard owns.
#[derive(Debug, Default)]
pub struct SessionStore {
    /// Boxed, because the nodes of a tree are half empty.
    clients: BTreeMap<Arc<str>, Box<Client>>,
    count: usize,
    list_bytes: usize,
    shared_window_count: usize,
    gap_count: usize,
    is_full: bool,
    /// When a search last found no abandoned session, in seconds since 1970.
    searched_second: Option<i64>,
}

#[derive(Debug, Default)]
struct Client {
    session: Option<Session>,
    /// The log has a record for them unless there are none.
    gaps: Gaps,
    /// The log has a [`SendWindow`] record, which needs a tombstone of its own.
    has_window: bool,
    /// The partitions whose cursors have moved since the session record. See [`progress`].
    moved: BTreeSet<PartitionName>,
    /// The changes of its subscriptions since the session record. See [`edits`].
    edits: Vec<Edit>,
    /// The commit of its last session record has failed.
    is_unstored: bool,
    /// The end of its connection was set at the load, and the log does not have it.
    is_end_unstored: bool,
    /// An intent is kept only while it is unsettled, since a client may have many.
    intents: BTreeMap<u16, Option<Box<Intent>>>,
    /// Identifiers of deleted intents whose tombstones the log may lack.
    undeleted: Vec<u16>,
}

impl Change {
    fn of(key: SessionKey, value: Option<Vec<u8>>) -> Self {
        Self {
            records: vec![(key, value)],
            left_groups: Vec::new(),
        }
    }

    fn extend(&mut self, later: Self) {
        self.records.extend(later.records);
        self.left_groups.extend(later.left_groups);
    }
}

impl SessionStore {
    /// Number of sessions.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Number of sessions whose client is not connected, and of their subscriptions.
    #[must_use]
    pub fn disconnected(&self) -> (usize, usize) {
        let sessions = self.clients.values().flat_map(|client| &client.session);
        let away = sessions.filter(|session| session.ended_at_ms.is_some());
        away.fold((0, 0), |(count, subscriptions), session| {
            (count + 1, subscriptions + session.subscriptions.len())
        })
    }

    /// All sessions, with their client identifiers.
    pub fn sessions(&self) -> impl Iterator<Item = (&Arc<str>, &Session)> {
        let clients = self.clients.iter();
        clients.filter_map(|(client_id, client)| Some((client_id, client.session.as_ref()?)))
    }

    /// The session of a client, even if it has expired.
    #[must_use]
    pub fn session(&self, client_id: &str) -> Option<&Session> {
        self.clients.get(client_id)?.session.as_ref()
    }

    /// The memory of all sessions.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.count * SESSION_BYTES + self.list_bytes + self.gap_count * size_of::<Gap>()
    }

    /// While it is full, a new session can only take the place of an abandoned one.
    pub fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    /// What a session may add to its subscriptions, if the process has `available_bytes`. Its price
    /// covers a few.
    #[must_use]
    pub fn free_bytes(&self, client_id: &str, available_bytes: usize) -> usize {
        let own_bytes = self.session(client_id).map_or(0, Session::list_bytes);
        let covered_bytes = (SESSION_BYTES >> 1).saturating_sub(own_bytes);
        (available_bytes.max(covered_bytes)).min(SESSION_BYTES_MAX.saturating_sub(own_bytes))
    }

    /// The places of the shared send window that the sessions take.
    #[must_use]
    pub fn shared_window_count(&self) -> usize {
        self.shared_window_count
    }

    /// Applies a record at start-up.
    ///
    /// # Errors
    /// [`SessionFormatError`]: the record is skipped.
    pub fn load(
        &mut self,
        key: &SessionKey,
        value: Option<&[u8]>,
    ) -> Result<(), SessionFormatError> {
        match key {
            SessionKey::Group(_)
            | SessionKey::Will(_)
            | SessionKey::Forward(..)
            | SessionKey::Discovered(_)
            | SessionKey::Scanned(_) => {}
            SessionKey::Session(name) => {
                let session = value.map(Session::decode).transpose()?;
                self.update(name, |client| client.set_session(session));
            }
            SessionKey::Window(name) => {
                let window = value.map(SendWindow::decode).transpose()?;
                self.update(name, |client| {
                    client.load_window(window);
                    client.load_edits(value.unwrap_or_default());
                });
            }
            SessionKey::Gaps(name) => {
                let gaps = value.map(decode).transpose()?;
                self.update(name, |client| client.gaps = gaps.unwrap_or_default());
            }
            SessionKey::Intent(name, packet_id) => {
                let intent = value.map(Intent::decode).transpose()?;
                self.update(name, |client| match intent {
                    Some(intent) => client.intents.insert(*packet_id, Some(Box::new(intent))),
                    None => client.intents.remove(packet_id),
                });
            }
        }
        Ok(())
    }

    /// All records are loaded. Clients that were connected at a crash count as disconnected from
    /// now. Returns the members of shared subscriptions, as in [`Change::left_groups`].
    pub fn finish_loading(&mut self, now_ms: i64) -> Vec<(Arc<str>, Arc<str>)> {
        let mut members = Vec::new();
        for (client_id, client) in &mut self.clients {
            if let Some(session) = &mut client.session {
                client.is_end_unstored = session.ended_at_ms.is_none();
                session.ended_at_ms.get_or_insert(now_ms);
                members.extend(memberships(client_id, session));
            }
        }
        members
    }

    /// The intents whose messages must be searched in the log before [`SessionStore::open`] resumes
    /// the session. Report each with [`SessionStore::settle`].
    #[must_use]
    pub fn unsettled(&self, client_id: &str) -> Vec<(u16, Intent)> {
        let client = self.clients.get(client_id);
        let intents = client.into_iter().flat_map(|client| &client.intents);
        intents
            .filter_map(|(packet_id, intent)| Some((*packet_id, **intent.as_ref()?)))
            .collect()
    }

    /// Opens the session of a CONNECT. With an expiry of 0 it moves into the connection. From now
    /// on it belongs to `user`.
    ///
    /// # Errors
    /// [`TooManySessions`]; nothing has changed.
    pub fn open(
        &mut self,
        (client_id, user): (&str, Option<&str>),
        clean_start: bool,
        expiry_seconds: u32,
        clock: impl ExpiryClock,
    ) -> Result<(Resumed, Change), TooManySessions> {
        let mut resumed = Resumed::default();
        let is_new = expiry_seconds > 0 && self.session(client_id).is_none();
        if is_new && (self.is_full || self.count >= SESSIONS_KEPT) {
            resumed.evicted = self.abandoned(&clock).and_then(|id| {
                let session = self.session(&id)?.clone();
                Some(Box::new((id, session)))
            });
            if self.is_full && resumed.evicted.is_none() {
                return Err(TooManySessions);
            }
        }
        let client = self.clients.get(client_id);
        let stored = client.and_then(|client| client.session.as_ref());
        let live = stored.filter(|session| !clean_start && !session.is_expired(&clock));
        if let (Some(client), Some(session)) = (client, live) {
            resumed.is_present = true;
            resumed.is_stored = !client.is_unstored
                && client.undeleted.is_empty()
                && (session.expiry_seconds, session.user.as_deref()) == (expiry_seconds, user)
                && has_ended_recently(session, &clock);
            resumed.session = session.clone();
            resumed.gaps = client.gaps.clone();
            resumed.received_ids = client.intents.keys().copied().collect();
        }
        let mut change = match resumed.is_present && expiry_seconds > 0 {
            true => self.repeat_tombstones(client_id),
            false => self.discard(client_id),
        };
        if let Some((evicted, _)) = resumed.evicted.as_deref() {
            change.extend(self.discard(evicted));
        }
        if expiry_seconds > 0 {
            resumed.session.expiry_seconds = expiry_seconds;
            resumed.session.ended_at_ms = None;
            resumed.session.user = user.map(str::to_owned);
            change.extend(self.save(client_id, resumed.session.clone()));
        }
        Ok((resumed, change))
    }

    /// The client that has been offline the longest, if for [`SESSION_ABANDONED_MS`]. Sessions of
    /// MQTT 3 never expire, so clients with random identifiers would fill the store for good.
    fn abandoned(&mut self, clock: impl ExpiryClock) -> Option<Arc<str>> {
        let second = Some(clock.now_ms().div_euclid(1000));
        if self.searched_second == second {
            return None;
        }
        let ages = self
            .sessions()
            .filter_map(|(id, one)| Some((clock.age_ms(one.ended_at_ms?)?, id)));
        let oldest = ages
            .max()
            .filter(|(age_ms, _)| *age_ms >= SESSION_ABANDONED_MS);
        let found = oldest.map(|(_, client_id)| Arc::clone(client_id));
        self.searched_second = second.filter(|_| found.is_none());
        found
    }

    /// The user to whom the session of this client belongs, unless it has expired.
    #[must_use]
    pub fn user_of(&self, client_id: &str, clock: impl ExpiryClock) -> Option<&str> {
        let session = self.clients.get(client_id)?.session.as_ref()?;
        session
            .user
            .as_deref()
            .filter(|_| !session.is_expired(&clock))
    }

    /// Stores a session, or deletes it if its expiry is 0.
    pub fn save(&mut self, client_id: &str, session: Session) -> Change {
        self.save_rest(client_id, Kept::default(), session)
            .unwrap_or_default()
    }

    /// As [`SessionStore::save`], for a session that lacks the `kept` subscriptions
    /// because they are stored already. `None` if they are not; nothing has changed then.
    pub fn save_rest(
        &mut self,
        client_id: &str,
        kept: Kept,
        mut session: Session,
    ) -> Option<Change> {
        if session.expiry_seconds == 0 {
            return Some(self.discard(client_id));
        }
        self.update(client_id, |client| {
            let edit = client.complete(kept, &mut session)?;
            if client.take_progress(edit, &mut session) {
                let (in_flight, exact) = (session.in_flight, session.exact);
                return Some(client.save_window(client_id, SendWindow { in_flight, exact }));
            }
            let value = session.encode();
            client.set_session(Some(session));
            Some(Change::of(
                SessionKey::Session(client_id.to_owned()),
                Some(value),
            ))
        })
    }

    /// Stores only the send window of a session, which is small however many subscriptions it has.
    pub fn save_window(&mut self, client_id: &str, window: SendWindow) -> Change {
        self.update(client_id, |client| client.save_window(client_id, window))
    }

    /// Records the outcome of an append, or of a search in the log. An intent counts as
    /// [`Outcome::Stored`] until something else is reported.
    pub fn settle(
        &mut self,
        client_id: &str,
        (packet_id, intent): (u16, Intent),
        outcome: Outcome,
    ) -> Change {
        let unsettled = match outcome {
            Outcome::Absent => return self.release(client_id, packet_id),
            Outcome::Stored => None,
            Outcome::Unknown => Some(Box::new(intent)),
        };
        let client = self.clients.get_mut(client_id);
        if let Some(known) = client.and_then(|client| client.intents.get_mut(&packet_id)) {
            *known = unsettled;
        }
        Change::default()
    }

    /// Frees a packet identifier.
    fn release(&mut self, client_id: &str, packet_id: u16) -> Change {
        self.update(client_id, |client| client.intents.remove(&packet_id));
        Change::of(SessionKey::Intent(client_id.to_owned(), packet_id), None)
    }

    /// Deletes the sessions that have expired, with one change for each. Stores the ends that a
    /// load has set, or else each restart would renew those sessions.
    pub fn expire(&mut self, clock: impl ExpiryClock) -> Vec<Change> {
        let (mut expired, mut changes) = (Vec::new(), Vec::new());
        for (client_id, client) in &mut self.clients {
            if let Some(session) = &mut client.session {
                session.begin_anew_after_setting(&clock);
                if session.is_expired(&clock) {
                    expired.push(Arc::clone(client_id));
                } else if std::mem::take(&mut client.is_end_unstored)
                    && session.ended_at_ms.is_some()
                    && session.expiry_seconds < u32::MAX
                {
                    let key = SessionKey::Session(client_id.to_string());
                    changes.push(Change::of(key, Some(session.encode())));
                }
            }
        }
        changes.extend(expired.iter().map(|one| self.discard(one)));
        changes
    }

    fn discard(&mut self, client_id: &str) -> Change {
        let client = self.update(client_id, std::mem::take);
        let name = || client_id.to_owned();
        let session = client.session.as_ref().map(|_| SessionKey::Session(name()));
        let window = client.has_window.then(|| SessionKey::Window(name()));
        let intents = client.intents.keys().chain(&client.undeleted);
        let intents = intents.map(|packet_id| SessionKey::Intent(name(), *packet_id));
        let gaps = (client.gaps.count() > 0).then(|| SessionKey::Gaps(name()));
        let keys = session.into_iter().chain(window).chain(gaps).chain(intents);
        let groups = client
            .session
            .map(|one| memberships(&client_id.into(), &one));
        Change {
            records: keys.map(|key| (key, None)).collect(),
            left_groups: groups.unwrap_or_default(),
        }
    }

    /// Changes one client, keeps the totals current, and drops a client without state.
    fn update<T>(&mut self, client_id: &str, change: impl FnOnce(&mut Client) -> T) -> T {
        let known = self.clients.remove_entry(client_id);
        let (name, mut client) = known.unwrap_or_else(|| (client_id.into(), Box::default()));
        self.count -= usize::from(client.session.is_some());
        let list_bytes = |session: &Session| client_id.len() + session.list_bytes();
        self.list_bytes -= client.session.as_ref().map_or(0, list_bytes);
        self.shared_window_count -= client.shared_window_count();
        self.gap_count -= client.gaps.count();
        let result = change(&mut client);
        self.gap_count += client.gaps.count();
        self.shared_window_count += client.shared_window_count();
        self.count += usize::from(client.session.is_some());
        self.list_bytes += client.session.as_ref().map_or(0, list_bytes);
        let has_intents = !client.intents.is_empty() || !client.undeleted.is_empty();
        if client.session.is_some() || client.has_window || has_intents || client.gaps.count() > 0 {
            self.clients.insert(name, client);
        }
        result
    }
}

impl Client {
    fn save_window(&mut self, client_id: &str, window: SendWindow) -> Change {
        let value = self.encode_with_edits(&self.with_moved_cursors(window.clone()));
        self.set_window(Some(window));
        Change::of(SessionKey::Window(client_id.to_owned()), Some(value))
    }

    fn set_session(&mut self, mut session: Option<Session>) {
        if let Some(session) = &mut session {
            session.subscriptions.shrink_to_fit();
            session.cursors.shrink_to_fit();
        }
        (self.session, self.is_unstored) = (session, false);
        self.moved.clear();
        self.edits = Vec::new();
    }

    fn shared_window_count(&self) -> usize {
        self.session
            .as_ref()
            .map_or(0, Session::shared_window_count)
    }

    /// A window replaces that of the session record before it. A later session record has its own.
    fn set_window(&mut self, window: Option<SendWindow>) {
        self.has_window = window.is_some();
        if let (Some(session), Some(window)) = (&mut self.session, window) {
            session.set_window(window);
        }
    }
}

/// Whether the stored end of a session leaves it three quarters of its life. That end counts again
/// if a crash loses the record of its client's return. On a full shard, no life exceeds
/// [`SESSION_ABANDONED_MS`].
fn has_ended_recently(session: &Session, clock: impl ExpiryClock) -> bool {
    let life_ms = (i64::from(session.expiry_seconds) * 1000).min(SESSION_ABANDONED_MS);
    let age_ms = session.ended_at_ms.and_then(|at_ms| clock.age_ms(at_ms));
    age_ms.is_some_and(|age_ms| (0..life_ms >> 2).contains(&age_ms))
}

fn memberships(client_id: &Arc<str>, session: &Session) -> Vec<(Arc<str>, Arc<str>)> {
    let shared = session.subscriptions.iter().filter(|one| one.is_shared());
    shared
        .map(|one| (one.filter.as_str().into(), Arc::clone(client_id)))
        .collect()
}

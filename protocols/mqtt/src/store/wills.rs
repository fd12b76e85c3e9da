//! The wills of the client identifiers that one shard owns: when each is due, and what is stored.
//!
//! A will is due after its delay or when its session ends, whichever is first, and is cancelled
//! when the client resumes the session before that [MQTT-3.1.3-9]. A will that is loaded from the
//! log has lost its connection with the broker. It is due after a grace period, and is cancelled
//! when its client returns before that. If a client under a new identifier may be its client, it is
//! due at once, so that it cannot follow that client's birth message.
//!
//! Invariants:
//! 1. Replaying the returned records gives the stored forms of the wills that may still be due, and
//!    of those published less than [`PUBLISHED_WILL_KEPT_MS`] ago.
//! 2. A record is returned only when the stored form changes.
//! 3. No will is handed out while its client is connected, nor while an attempt is running.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Change;
use crate::limits::{OVERDUE_WILL_BYTES_MAX, PUBLISHED_WILL_KEPT_MS, WILL_RETRY_MS};
use crate::session::{Intent, SessionFormatError, SessionKey};
use crate::will::LastWill;

/// Memory of a will beside its encoded bytes.
const OVERHEAD_BYTES: usize = 512;

/// At most one will per client identifier.
#[derive(Debug, Default)]
pub struct Wills {
    entries: BTreeMap<Arc<str>, Entry>,
    /// Client identifiers by [`Entry::timeout_ms`].
    timeouts: BTreeSet<(u64, Arc<str>)>,
    /// Topic and client identifier of each will that was read from the log, until it is published.
    /// A retained will whose append has failed counts too: it must not follow its client's return.
    loaded: BTreeSet<(Arc<str>, Arc<str>)>,
    grace_end_ms: u64,
    overdue_bytes: usize,
}

#[derive(Debug)]
struct Entry {
    will: Arc<LastWill>,
    /// What the log holds, if that is known.
    stored: Option<Arc<LastWill>>,
    /// The log may hold a record.
    has_record: bool,
    /// It was read from the log, and its client has not set another one.
    is_loaded: bool,
    state: State,
    timeout_ms: Option<u64>,
}

#[derive(Debug)]
enum State {
    Connected,
    /// The connection has ended, and the will's delay is running.
    Delayed,
    /// Read from the log; its client has not returned.
    Loaded,
    /// Without a timeout, an attempt is running.
    Due(Box<Retries>),
    /// Only the record is left.
    Published,
}

#[derive(Debug, Default)]
struct Retries {
    failures: u32,
    /// Its share of [`Wills::overdue_bytes`].
    bytes: usize,
    unsettled: Option<Intent>,
    /// Its client is back and waits: a failure from this time on is final.
    deadline_ms: Option<u64>,
}

/// What the caller has to do.
#[derive(Debug, PartialEq, Eq)]
pub enum WillTask {
    /// Try to publish a will, and report with [`Wills::handle_attempt`].
    Publish {
        /// Whose it is.
        client_id: Arc<str>,
        /// The will.
        will: Arc<LastWill>,
        /// An earlier attempt that may be in the log.
        unsettled: Option<Intent>,
    },
    /// Append these records.
    Write(Change),
}

/// The outcome of [`WillTask::Publish`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The will is committed, or is refused for good.
    Finished,
    /// A later attempt may succeed. With an intent, the will may be in the log already.
    Failed(Option<Intent>),
}

impl Wills {
    /// Applies a record at start-up.
    ///
    /// # Errors
    /// [`SessionFormatError`]: the record is skipped.
    pub fn load(
        &mut self,
        client_id: &str,
        value: Option<&[u8]>,
    ) -> Result<(), SessionFormatError> {
        self.take(client_id);
        if let Some(will) = value.map(LastWill::decode).transpose()?.map(Arc::new) {
            let entry = Entry {
                stored: Some(Arc::clone(&will)),
                will,
                has_record: true,
                is_loaded: true,
                state: State::Loaded,
                timeout_ms: None,
            };
            self.put(client_id.into(), entry);
        }
        Ok(())
    }

    /// Clients can connect from now on. Without a grace period, the loaded wills are deleted.
    pub fn begin_grace(&mut self, now_ms: u64, grace_ms: Option<u64>) {
        self.grace_end_ms = now_ms + grace_ms.unwrap_or(0);
        for (_, client_id) in self.loaded.clone() {
            self.update(&client_id, |entry| {
                let delay_ms = u64::from(entry.will.delay_seconds) * 1000;
                entry.timeout_ms = Some(now_ms + grace_ms.map_or(0, |ms| ms.max(delay_ms)));
                if grace_ms.is_none() {
                    entry.state = State::Published;
                }
            });
        }
    }

    /// A client connects. It has to wait while its previous will [is due](Self::is_due), but a
    /// failed attempt is repeated only until `deadline_ms`.
    pub fn handle_return(
        &mut self,
        (client_id, user): (&str, Option<&str>),
        resumes_session: bool,
        now_ms: u64,
        deadline_ms: u64,
    ) {
        self.update(client_id, |entry| {
            let is_ended = match entry.state {
                State::Delayed => !resumes_session,
                State::Loaded => entry.will.user_name().is_some_and(|own| Some(own) != user),
                State::Connected | State::Due(_) | State::Published => false,
            };
            if is_ended {
                entry.state = State::Due(Box::default());
                entry.timeout_ms = Some(now_ms);
            }
            entry.handle_waiting_client(deadline_ms);
        });
    }

    /// Whether the client's will is being published.
    #[must_use]
    pub fn is_due(&self, client_id: &str) -> bool {
        let entry = self.entries.get(client_id);
        entry.is_some_and(|entry| matches!(entry.state, State::Due(_)))
    }

    /// Whether a client may be one from before the start, under a new identifier.
    #[must_use]
    pub fn may_be_renamed(&self, client_id: &str, now_ms: u64) -> bool {
        (now_ms < self.grace_end_ms || !self.loaded.is_empty())
            && !self.entries.contains_key(client_id)
    }

    /// Such a client has set this will. Deletes one loaded will with the same user and message.
    pub fn cancel_equal(&mut self, will: &LastWill) -> Option<Change> {
        let mut loaded = self.loaded_like(will);
        let client_id = Arc::clone(loaded.find(|(_, one)| one.message == will.message)?.0);
        drop(loaded);
        Some(self.discard(&client_id))
    }

    /// Up to two clients whose loaded will would be retained in the place of this retained one. If
    /// all shards have only one, the topic is that client's state, whatever the payloads are.
    #[must_use]
    pub fn retained_like(&self, will: &LastWill) -> Vec<Arc<str>> {
        if !will.message.retain {
            return Vec::new();
        }
        let retained = self.loaded_like(will).filter(|(_, one)| one.message.retain);
        retained.take(2).map(|(name, _)| Arc::clone(name)).collect()
    }

    /// Deletes the client's will if it is still the loaded one.
    pub fn cancel_loaded(&mut self, client_id: &str) -> Change {
        match self.entries.get(client_id).map(|entry| &entry.state) {
            Some(State::Loaded) => self.discard(client_id),
            _ => Change::default(),
        }
    }

    /// Makes the loaded wills due that may be earlier ones of the client that has set `will`. That
    /// client waits while [any is due](Self::is_similar_due), as in [`Self::handle_return`]. A will
    /// with a delay belongs to a session, whose client keeps its identifier.
    pub fn expedite_similar(&mut self, will: &LastWill, deadline_ms: u64) {
        let similar = self
            .similar(will)
            .filter(|(_, entry)| entry.will.delay_seconds == 0);
        for client_id in Vec::from_iter(similar.map(|(name, _)| Arc::clone(name))) {
            self.update(&client_id, |entry| {
                if matches!(entry.state, State::Loaded) {
                    (entry.state, entry.timeout_ms) = (State::Due(Box::default()), Some(0));
                }
                entry.handle_waiting_client(deadline_ms);
            });
        }
    }

    /// Whether a will of [`Self::expedite_similar`] is still being published.
    #[must_use]
    pub fn is_similar_due(&self, will: &LastWill) -> bool {
        self.similar(will).any(|(_, entry)| {
            matches!(&entry.state, State::Due(retries) if retries.deadline_ms.is_some())
        })
    }

    /// The wills with the same topic and user that wait for their clients.
    fn loaded_like<'a>(
        &'a self,
        will: &'a LastWill,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a LastWill)> {
        let waiting = self
            .similar(will)
            .filter(|(_, entry)| matches!(entry.state, State::Loaded));
        waiting.map(|(name, entry)| (name, &*entry.will))
    }

    /// The unpublished wills from the log with the same topic and user.
    fn similar<'a>(
        &'a self,
        will: &'a LastWill,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Entry)> {
        let topic = &will.message.topic;
        let from = self.loaded.range((Arc::clone(topic), Arc::from(""))..);
        from.take_while(move |(one, _)| one == topic)
            .filter_map(move |(_, name)| Some((name, self.entries.get(name)?)))
            .filter(move |(_, entry)| entry.will.user_name() == will.user_name())
    }

    /// The client is accepted with this will, of which `stored` is the form for the log.
    ///
    /// # Panics
    /// Its previous will is due.
    pub fn handle_connected(
        &mut self,
        client_id: &Arc<str>,
        will: Option<Arc<LastWill>>,
        stored: Option<Arc<LastWill>>,
    ) -> Change {
        assert!(!self.is_due(client_id), "the client has to wait");
        let Some(will) = will else {
            return self.discard(client_id);
        };
        let previous = self.take(client_id).map(|(_, entry)| entry);
        let is_changed = match &stored {
            Some(_) => previous.is_none_or(|previous| previous.stored != stored),
            None => previous.is_some_and(|previous| previous.has_record),
        };
        let change = is_changed.then(|| record(client_id, stored.as_deref()));
        let entry = Entry {
            will,
            has_record: stored.is_some(),
            is_loaded: false,
            stored,
            state: State::Connected,
            timeout_ms: None,
        };
        self.put(Arc::clone(client_id), entry);
        change.unwrap_or_default()
    }

    /// The record of [`Self::handle_connected`] was not committed.
    pub fn handle_write_failed(&mut self, client_id: &str) {
        self.update(client_id, |entry| {
            entry.stored = None;
            entry.has_record = true;
        });
    }

    /// The connection has ended and left its will. The session outlives it by `expiry_seconds`.
    pub fn handle_lost(&mut self, client_id: &str, expiry_seconds: u32, now_ms: u64) {
        self.update(client_id, |entry| {
            let delay_ms = u64::from(entry.will.delay_seconds.min(expiry_seconds)) * 1000;
            entry.timeout_ms = Some(now_ms + delay_ms);
            entry.state = match delay_ms {
                0 => State::Due(Box::default()),
                _ => State::Delayed,
            };
        });
    }

    /// Deletes the client's will without publishing it.
    pub fn discard(&mut self, client_id: &str) -> Change {
        let entry = self.take(client_id).filter(|(_, entry)| entry.has_record);
        entry.map(|_| record(client_id, None)).unwrap_or_default()
    }

    /// When [`Self::poll_task`] has something next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<u64> {
        self.timeouts.first().map(|(timeout_ms, _)| *timeout_ms)
    }

    /// The next thing to do at `now_ms`.
    pub fn poll_task(&mut self, now_ms: u64) -> Option<WillTask> {
        let (_, client_id) = self.timeouts.first().filter(|(at, _)| *at <= now_ms)?;
        let (client_id, mut entry) = self.take(&Arc::clone(client_id))?;
        let retries = match entry.state {
            State::Published => return Some(WillTask::Write(record(&client_id, None))),
            State::Due(retries) => retries,
            State::Connected | State::Delayed | State::Loaded => Box::default(),
        };
        let task = WillTask::Publish {
            client_id: Arc::clone(&client_id),
            will: Arc::clone(&entry.will),
            unsettled: retries.unsettled,
        };
        (entry.state, entry.timeout_ms) = (State::Due(retries), None);
        self.put(client_id, entry);
        Some(task)
    }

    /// An attempt has ended. Returns whether the will is given up although it failed.
    pub fn handle_attempt(&mut self, client_id: &str, attempt: Attempt, now_ms: u64) -> bool {
        let Some((client_id, mut entry)) = self.take(client_id) else {
            return false;
        };
        if let (Attempt::Failed(unsettled), State::Due(retries)) = (attempt, &mut entry.state) {
            let bytes = entry.will.encode().len() + OVERHEAD_BYTES;
            let is_late = retries.deadline_ms.is_some_and(|at| now_ms >= at);
            if !is_late && self.overdue_bytes + bytes <= OVERDUE_WILL_BYTES_MAX {
                let (first_ms, longest_ms) = WILL_RETRY_MS;
                let retry_ms = now_ms + longest_ms.min(first_ms << retries.failures.min(16));
                entry.timeout_ms = Some(retry_ms.min(retries.deadline_ms.unwrap_or(u64::MAX)));
                retries.failures = retries.failures.saturating_add(1);
                (retries.bytes, retries.unsettled) = (bytes, unsettled);
                self.put(client_id, entry);
                return false;
            }
        }
        if entry.has_record {
            entry.state = State::Published;
            entry.timeout_ms = Some(now_ms + PUBLISHED_WILL_KEPT_MS);
            self.put(client_id, entry);
        }
        attempt != Attempt::Finished
    }

    /// Deletes the records of published wills now, before a stop.
    pub fn delete_published(&mut self) -> Change {
        let entries = self.entries.iter();
        let published = entries.filter(|(_, entry)| matches!(entry.state, State::Published));
        let published: Vec<_> = published.map(|(name, _)| Arc::clone(name)).collect();
        let mut change = Change::default();
        for client_id in published {
            change.extend(self.discard(&client_id));
        }
        change
    }

    /// Forgets the loaded wills, and leaves their records.
    pub fn unload(&mut self) {
        for (_, client_id) in self.loaded.clone() {
            self.take(&client_id);
        }
    }

    fn update(&mut self, client_id: &str, change: impl FnOnce(&mut Entry)) {
        if let Some((client_id, mut entry)) = self.take(client_id) {
            change(&mut entry);
            self.put(client_id, entry);
        }
    }

    /// Removes an entry from the table and its indexes.
    fn take(&mut self, client_id: &str) -> Option<(Arc<str>, Entry)> {
        let (client_id, entry) = self.entries.remove_entry(client_id)?;
        if let Some(timeout_ms) = entry.timeout_ms {
            self.timeouts.remove(&(timeout_ms, Arc::clone(&client_id)));
        }
        let topic = Arc::clone(&entry.will.message.topic);
        self.loaded.remove(&(topic, Arc::clone(&client_id)));
        if let State::Due(retries) = &entry.state {
            self.overdue_bytes -= retries.bytes;
        }
        Some((client_id, entry))
    }

    fn put(&mut self, client_id: Arc<str>, entry: Entry) {
        if let Some(timeout_ms) = entry.timeout_ms {
            self.timeouts.insert((timeout_ms, Arc::clone(&client_id)));
        }
        let is_overdue_state = entry.will.message.retain
            && matches!(&entry.state, State::Due(retries) if retries.failures > 0);
        if (entry.is_loaded || is_overdue_state) && !matches!(entry.state, State::Published) {
            let topic = Arc::clone(&entry.will.message.topic);
            self.loaded.insert((topic, Arc::clone(&client_id)));
        }
        if let State::Due(retries) = &entry.state {
            self.overdue_bytes += retries.bytes;
        }
        self.entries.insert(client_id, entry);
    }
}

impl Entry {
    /// A client waits for the will, if that is due: it goes first, and is retried until a deadline.
    fn handle_waiting_client(&mut self, deadline_ms: u64) {
        if let State::Due(retries) = &mut self.state {
            retries.deadline_ms.get_or_insert(deadline_ms);
            self.timeout_ms = self.timeout_ms.map(|_| 0);
        }
    }
}

fn record(client_id: &str, will: Option<&LastWill>) -> Change {
    let key = SessionKey::Will(client_id.to_owned());
    Change::of(key, will.map(LastWill::encode))
}

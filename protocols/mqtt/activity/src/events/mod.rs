//! Connection events: the records of `mqtt.events.topic`.
//!
//! An [`EventQueue`] keeps each event until it is committed. Its [`Roster`] knows which clients the
//! topic lists as connected, so that the ends which a crash has left out can be added. [`Pace`]
//! decides when to append.
//!
//! Invariants:
//! 1. Once the queue is empty, the last record of each key says whether that client is connected.
//! 2. Events are appended in their order. After a failure, all later ones are appended again.
//! 3. Beyond [`WAITING_BYTES_MAX`], the queue grows only with the clients that are connected or
//!    listed as connected.

mod pace;
mod record;
mod roster;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use self::pace::{DUE_WAIT, Pace, Turn};
pub use self::record::{Change, Connection, Event};
pub use self::roster::{Checkpoint, Roster};

/// Each time that this much has been added to the waiting events, each client keeps only its last.
const THINNING_BYTES: usize = 1 << 20;

/// If they still exceed this, the clients that have come and gone meanwhile get no record.
const WAITING_BYTES_MAX: usize = 3 << 20;

/// The events that are not committed yet.
#[derive(Debug, Default)]
pub struct EventQueue {
    waiting: VecDeque<Event>,
    waiting_bytes: usize,
    /// What the last thinning has left, and still waits.
    thinned_bytes: usize,
    /// The batches without a result, oldest first.
    in_flight: VecDeque<Vec<Event>>,
    in_flight_bytes: usize,
    /// What the committed events say.
    pub roster: Roster,
}

impl EventQueue {
    /// Adds an event. Returns the number of events that it has left out to stay bounded.
    pub fn push(&mut self, event: Event) -> usize {
        self.waiting_bytes += event.size_bytes();
        self.waiting.push_back(event);
        let count = self.waiting.len();
        if self.waiting_bytes > self.thinned_bytes + THINNING_BYTES {
            self.keep_last_events();
            if self.waiting_bytes > WAITING_BYTES_MAX {
                self.drop_unlisted_ends();
            }
            self.thinned_bytes = self.waiting_bytes;
        }
        count - self.waiting.len()
    }

    /// If more than `bytes_max` wait, each client keeps only its last event. Returns the number of
    /// events that it has left out.
    pub fn thin_above(&mut self, bytes_max: usize) -> usize {
        let count = self.waiting.len();
        if self.waiting_bytes > bytes_max {
            self.keep_last_events();
            self.thinned_bytes = self.thinned_bytes.min(self.waiting_bytes);
        }
        count - self.waiting.len()
    }

    fn keep_last_events(&mut self) {
        let mut seen = BTreeSet::new();
        for event in std::mem::take(&mut self.waiting).into_iter().rev() {
            match seen.insert(Arc::clone(&event.client_id)) {
                true => self.waiting.push_front(event),
                false => self.waiting_bytes -= event.size_bytes(),
            }
        }
    }

    /// The topic already says that these clients are not connected.
    fn drop_unlisted_ends(&mut self) {
        let in_flight = client_ids(self.in_flight.iter().flatten());
        self.waiting.retain(|event| {
            event.is_connected()
                || self.roster.clients.contains_key(&event.client_id)
                || in_flight.contains(&*event.client_id)
        });
        self.waiting_bytes = self.waiting.iter().map(Event::size_bytes).sum();
    }

    /// Takes the stored roster, and ends its connections with `end`, ahead of all other events.
    /// Those that an [`Change::Ongoing`] event names are still open.
    ///
    /// # Panics
    /// A batch is in flight.
    pub fn handle_loaded(&mut self, now: Duration, roster: Roster, end: Change) {
        assert!(self.in_flight.is_empty(), "nothing is sent before the load");
        let mut open = BTreeSet::new();
        for event in &self.waiting {
            let entry = roster.clients.get(&event.client_id);
            let is_listed = entry.is_some_and(|entry| entry.connection == event.connection);
            if is_listed && event.change == Change::Ongoing {
                open.insert(Arc::clone(&event.client_id));
            }
        }
        let time = self.waiting.front().map_or(now, |first| first.time);
        for (client_id, entry) in roster.clients.iter().rev() {
            if !open.contains(client_id) {
                self.push_front(Event {
                    client_id: Arc::clone(client_id),
                    connection: Arc::clone(&entry.connection),
                    change: end,
                    time,
                });
            }
        }
        self.thinned_bytes = self.waiting_bytes;
        self.roster = roster;
    }

    fn push_front(&mut self, event: Event) {
        self.waiting_bytes += event.size_bytes();
        self.waiting.push_front(event);
    }

    /// If the topic no longer has the record of a connected client, repeats those of all, so that
    /// they next expire together. Returns whether it has.
    pub fn handle_log_start(&mut self, now: Duration, log_start_offset: i64) -> bool {
        let entries = self.roster.clients.values();
        let mut offsets = entries.filter_map(|entry| entry.offset);
        if offsets.all(|offset| offset >= log_start_offset) {
            return false;
        }
        let newer = client_ids(self.in_flight.iter().flatten().chain(&self.waiting));
        let mut repeated = Vec::new();
        for (client_id, entry) in &self.roster.clients {
            if !newer.contains(&**client_id) {
                repeated.push(Event {
                    client_id: Arc::clone(client_id),
                    connection: Arc::clone(&entry.connection),
                    change: Change::Ongoing,
                    time: now,
                });
            }
        }
        self.waiting_bytes += repeated.iter().map(Event::size_bytes).sum::<usize>();
        self.waiting.extend(repeated);
        true
    }

    /// The next batch, of about `bytes_max`. It is in flight until its result is reported.
    pub fn poll_batch(&mut self, bytes_max: usize) -> Option<&[Event]> {
        let mut batch = vec![self.waiting.pop_front()?];
        let mut bytes: usize = batch.iter().map(Event::size_bytes).sum();
        while bytes < bytes_max
            && let Some(event) = self.waiting.pop_front()
        {
            bytes += event.size_bytes();
            batch.push(event);
        }
        self.waiting_bytes -= bytes;
        self.thinned_bytes = self.thinned_bytes.saturating_sub(bytes);
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(batch);
        self.in_flight.back().map(Vec::as_slice)
    }

    /// The oldest batch in flight is committed; `offset` is `None` if a transform has dropped it.
    /// Returns the number of its events.
    pub fn handle_committed(&mut self, offset: Option<i64>) -> usize {
        let batch = self.in_flight.pop_front().unwrap_or_default();
        let count = batch.len();
        for event in batch {
            self.in_flight_bytes -= event.size_bytes();
            let connection = event.is_connected().then_some(event.connection);
            self.roster.set(event.client_id, connection, offset);
        }
        if let Some(offset) = offset {
            self.roster.set_offset(offset);
        }
        count
    }

    /// The oldest batch in flight has failed. It and the later ones wait again, and their clients
    /// count as listed, because any of these batches may be stored.
    pub fn handle_failed(&mut self) {
        for event in std::mem::take(&mut self.in_flight)
            .into_iter()
            .flatten()
            .rev()
        {
            if event.is_connected() {
                let client_id = Arc::clone(&event.client_id);
                let connection = Arc::clone(&event.connection);
                self.roster.set(client_id, Some(connection), None);
            }
            self.push_front(event);
        }
        self.in_flight_bytes = 0;
    }

    /// About the size of the events that are not appended yet.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// About the size of those that are appended and have no result.
    #[must_use]
    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// The number of events that are not committed.
    #[must_use]
    pub fn count(&self) -> usize {
        self.waiting.len() + self.in_flight.iter().map(Vec::len).sum::<usize>()
    }
}

fn client_ids<'a>(events: impl Iterator<Item = &'a Event>) -> BTreeSet<&'a str> {
    let mut client_ids = BTreeSet::new();
    client_ids.extend(events.map(|event| &*event.client_id));
    client_ids
}

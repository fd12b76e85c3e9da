//! Writes that Raft has ordered, in order.
//!
//! An entry goes straight to the log if nothing waits and there is space. Truncations and installs
//! take time, and entries queue after them. The queue is bounded by the links' receive budget,
//! because its entries are slices of received frames.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::record_batch::BatchHeader;
use storage::{AppendError, ChangeError, Entry};
use storage_journal::flush::Urgency;
use storage_segments::disk::Clock;
use storage_segments::notify::unless;

use super::Replica;
use super::copy_receive::Staged;
use crate::groups::limits::WRITE_BLOCKED_TIMEOUT;
use crate::host::Host;

/// One change of the log.
pub(super) enum Write<H: Host> {
    Entry(Entry),
    /// Remove this index and all above it.
    Truncate(u64),
    /// Replace the log by a copy.
    Install(Box<Staged<H>>),
}

/// The writes that wait. While this exists, a task works on them.
pub(super) struct Writes<H: Host> {
    queue: VecDeque<Write<H>>,
    /// Truncations and installs that are queued or running.
    replacements: usize,
    /// Since when the first entry waits for space.
    blocked_since: Option<Duration>,
    /// No queued entry refers to a received frame.
    is_detached: bool,
}

impl<H: Host> Replica<H> {
    pub(super) fn write(&self, write: Write<H>) {
        self.write_with(write, Urgency::Prompt);
    }

    /// An entry that has to queue loses its urgency and is flushed at once.
    pub(super) fn write_with(&self, write: Write<H>, urgency: Urgency) {
        if self.writes.borrow().is_none() {
            if let Write::Entry(entry) = &write
                && self.try_append(entry, urgency)
            {
                return;
            }
            self.spawn(Self::run_writes);
        }
        let mut writes = self.writes.borrow_mut();
        let writes = writes.get_or_insert_with(|| {
            Box::new(Writes {
                queue: VecDeque::new(),
                replacements: 0,
                blocked_since: None,
                is_detached: false,
            })
        });
        writes.replacements += usize::from(!matches!(write, Write::Entry(_)));
        writes.is_detached = false;
        writes.queue.push_back(write);
    }

    /// Whether the log holds entries that Raft has already replaced.
    pub(super) fn is_log_diverged(&self) -> bool {
        let writes = self.writes.borrow();
        writes.as_ref().is_some_and(|one| one.replacements > 0)
    }

    /// Whether entries would wait for disk space, rather than for a moment of backpressure.
    pub(super) fn is_full(&self) -> bool {
        let blocked_since = self.with_writes(|one| one.blocked_since).flatten();
        let is_long = |since| self.shared.now().saturating_sub(since) >= WRITE_BLOCKED_TIMEOUT;
        self.engine.full_since().is_some() && !self.log.has_room(0)
            || blocked_since.is_some_and(is_long)
    }

    /// Copies the entries that wait for a full disk out of their frames. Otherwise they would hold
    /// the receive budget and stall the other groups, the controller among them.
    pub(super) fn detach_writes(&self) {
        if self.writes.borrow().is_none() || !self.is_full() {
            return;
        }
        self.with_writes(|writes| {
            if std::mem::replace(&mut writes.is_detached, true) {
                return;
            }
            for write in &mut writes.queue {
                if let Write::Entry(Entry::Batch { bytes, .. }) = write {
                    *bytes = Bytes::copy_from_slice(bytes);
                }
            }
        });
    }

    /// Forgets the writes that wait for the one in progress.
    pub(super) fn drop_queued_writes(&self) {
        self.with_writes(|writes| {
            let dropped = writes.queue.drain(..);
            writes.replacements -= dropped
                .filter(|one| !matches!(one, Write::Entry(_)))
                .count();
        });
    }

    fn with_writes<T>(&self, change: impl FnOnce(&mut Writes<H>) -> T) -> Option<T> {
        self.writes.borrow_mut().as_deref_mut().map(change)
    }

    /// Appends an entry, or stops the replica. False if the entry has to wait for space.
    fn try_append(&self, entry: &Entry, urgency: Urgency) -> bool {
        if self.is_stopped() {
            return true;
        }
        // A sole voter does not stop when it fails. The entries after a refused one fail likewise.
        let appended = match self.failure() {
            Some(error) => Err(error),
            None if self.is_next(entry) => self.log.append_with(entry.clone(), urgency).map(drop),
            None => {
                let index = first_index(entry);
                tracing::error!(
                    partition = ?self, index,
                    "an entry from the leader does not follow the log; stopping the replica"
                );
                Err(AppendError::Malformed("it does not follow the log"))
            }
        };
        match appended {
            Ok(()) => {
                if let Entry::Batch { bytes, .. } = entry {
                    self.record_received_losses(bytes);
                }
                true
            }
            Err(AppendError::NoRoom | AppendError::DiskFull) => false,
            Err(error) => {
                self.fail(&error);
                true
            }
        }
    }

    /// Whether an entry gets the index and the offsets here that it has on the leader.
    fn is_next(&self, entry: &Entry) -> bool {
        let has_offset = match entry {
            Entry::Batch { bytes, .. } => BatchHeader::decode(bytes)
                .is_ok_and(|header| header.base_offset == self.log.log_end_offset()),
            Entry::Side { .. } => true,
        };
        has_offset && first_index(entry) == self.log.next_index()
    }

    async fn run_writes(self: Rc<Self>) {
        while let Some(write) = self.with_writes(|one| one.queue.pop_front()).flatten() {
            let replaced = match write {
                Write::Entry(entry) => {
                    self.append_or_wait(entry).await;
                    continue;
                }
                Write::Truncate(_) if self.is_stopped() => Ok(()),
                Write::Truncate(index) => self.log.truncate_from(index).await,
                Write::Install(staged) => self.install(staged).await,
            };
            if let Err(error) = replaced {
                self.fail_change(error);
            }
            self.with_writes(|writes| writes.replacements -= 1);
        }
        self.writes.replace(None);
        self.resume_sending();
        self.drive();
    }

    /// Appends an entry, or puts it back and waits for space.
    async fn append_or_wait(&self, entry: Entry) {
        if self.try_append(&entry, Urgency::Prompt) {
            self.with_writes(|writes| writes.blocked_since = None);
            return;
        }
        let size_bytes = match &entry {
            Entry::Batch { bytes, .. } => bytes.len(),
            Entry::Side { .. } => 0,
        };
        let now = self.shared.now();
        self.with_writes(|writes| {
            writes.blocked_since.get_or_insert(now);
            writes.queue.push_front(Write::Entry(entry));
        });
        // What was written so far may be committed.
        self.settle();
        if self.log.has_room(size_bytes) {
            // The journal refused although there is space; it frees a buffer with its next commit.
            self.shared.clock.sleep(Duration::from_millis(1)).await;
        } else if let Some(Err(error)) = self.wait_room(size_bytes).await {
            self.fail(&error);
        }
    }

    /// The log may get the reserve at any time, and must then not stand behind other logs that wait
    /// for space.
    async fn wait_room(&self, size_bytes: usize) -> Option<Result<(), AppendError>> {
        let room = self.log.wait_room(size_bytes);
        unless(self.shared.clock.sleep(WRITE_BLOCKED_TIMEOUT), room).await
    }

    fn fail_change(&self, error: ChangeError) {
        if error != ChangeError::Closed {
            tracing::error!(
                partition = ?self, %error, "failed to replace entries; stopping the replica"
            );
        }
        self.fail(&match error {
            ChangeError::Disk(error) => AppendError::Poisoned(error),
            ChangeError::Corrupt(damage) => AppendError::Halted(damage),
            ChangeError::Closed => AppendError::Closed,
        });
    }
}

/// The first index that an entry covers.
pub(super) fn first_index(entry: &Entry) -> u64 {
    match entry {
        Entry::Batch { first_index, .. } => *first_index,
        Entry::Side { index, .. } => *index,
    }
}

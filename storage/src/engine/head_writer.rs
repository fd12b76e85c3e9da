//! Keeps the journal head up to date, off the path of every acknowledgement.
//!
//! The head is overwritten in the page cache and flushed only at a start, at a stop, when the ring
//! gets a file, after a cluster member's checkpoint, and when its summary gets a log. Otherwise it
//! costs the device one write per write-back interval of the kernel.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use kafka_lite::serialize::append_postcard;
use storage_journal::checkpoint::Checkpoint;
use storage_journal::journal::head::{
    CheckpointId, Head, LogEnd, LogSummary, Summary, head_copy_path, head_path,
};
use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{
    Clock, Disk, DiskError, OVERWRITE_MODE, OpenMode, Operation, Resize, overwrite,
};
use storage_segments::limits;
use storage_segments::notify::{Changes, Gate, unless};
use storage_segments::segment::remove_if_there;

use crate::engine::{Engine, EngineState};
use crate::partition::state::Log;

const HEAD_MODE: OpenMode = OpenMode {
    create: true,
    write: true,
    durable: false,
    direct: false,
};

/// The state of a shard's head.
pub(crate) struct HeadWriter<D: Disk> {
    /// Something that the head records may have changed.
    pub(crate) changed: Changes,
    /// The summary has got a log.
    new_logs: Changes,
    checkpoint: Cell<CheckpointId>,
    /// That checkpoint has the logs of the slots below.
    checkpoint_slots: Cell<u32>,
    /// Slots of the logs with large batches that no checkpoint covers.
    slots: RefCell<BTreeSet<u32>>,
    file: RefCell<Option<D::File>>,
    written: RefCell<Head>,
    /// Memory for the next head, if heads are small and therefore frequent.
    spare: Cell<(Head, Option<AlignedBuffer>)>,
    gate: Rc<Gate>,
}

impl<D: Disk> Default for HeadWriter<D> {
    fn default() -> Self {
        Self {
            changed: Changes::default(),
            new_logs: Changes::default(),
            checkpoint: Cell::default(),
            checkpoint_slots: Cell::default(),
            slots: RefCell::default(),
            file: RefCell::default(),
            written: RefCell::default(),
            spare: Cell::default(),
            gate: Rc::default(),
        }
    }
}

impl<D: Disk> HeadWriter<D> {
    pub(crate) fn set_checkpoint(&self, checkpoint: CheckpointId, next_slot: u32) {
        self.checkpoint_slots.set(next_slot);
        self.checkpoint.set(checkpoint);
    }

    /// A log has batches that only its segments know of.
    pub(crate) fn track(&self, slot: u32) {
        let mut slots = self.slots.borrow_mut();
        if slots.len() < limits::HEAD_LOGS_MAX {
            slots.insert(slot);
        }
        self.changed.notify();
    }
}

impl<D: Disk, C: Clock> Engine<D, C> {
    /// Whether the head covers everything that has been acknowledged.
    pub fn is_head_current(&self) -> bool {
        *self.shared.head.written.borrow() == self.shared.build_head(Head::default())
    }
}

impl<D: Disk, C: Clock> EngineState<D, C> {
    /// Writes the head after each change, at most once per interval, until the engine stops.
    pub(crate) async fn run_head_writer(&self) {
        // The old head may be the only evidence for the suspicions that recovery has queued.
        if self.journal.flush().await.is_err() {
            return;
        }
        self.renew_head_copy().await;
        let mut has_warned = false;
        while !self.stopped() {
            let seen = self.head.changed.seen();
            let new_log = self.head.new_logs.after(self.head.new_logs.seen());
            match self.write_head(false).await {
                Ok(()) => self.clock.sleep(self.head.interval()).await,
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, "failed to write the journal head");
                    }
                    unless(new_log, self.clock.sleep(limits::DISK_FULL_PAUSE)).await;
                }
            }
            self.head.changed.after(seen).await;
        }
    }

    /// Ends the pause after a failed write: if the entry that has created a log is damaged, only
    /// the summary names that log.
    pub(super) fn hasten_head_for_new_log(&self) {
        if self.options.salvages() && !planted!(HeadPausesDespiteNewLog) {
            self.head.new_logs.notify();
        }
    }

    /// Flushes the journal and then the head. Returns whether recovery would now notice the loss of
    /// anything that has been acknowledged.
    pub(super) async fn flush_head(&self) -> bool {
        self.journal.flush().await.is_ok()
            && self.head.slots.borrow().len() < limits::HEAD_LOGS_MAX
            && !self.closing.get()
            && self.write_head(true).await.is_ok()
    }

    /// Makes the copy of the head cover everything that is durable, or else removes it. Returns
    /// false if an outdated copy may remain.
    pub(super) async fn renew_head_copy(&self) -> bool {
        if !self.options.keeps_head_copy {
            return true;
        }
        let _turn = self.head.gate.enter().await;
        let (head, shard) = (self.build_head(Head::default()), self.options.shard);
        let lists_all_logs = self.head.slots.borrow().len() < limits::HEAD_LOGS_MAX;
        if lists_all_logs && head.write_copy(&self.disk, shard).await.is_ok() {
            return true;
        }
        let removed = remove_if_there(&self.disk, &head_copy_path(shard)).await;
        removed.is_ok()
    }

    /// Writes the head if it has changed.
    pub(crate) async fn write_head(&self, is_last: bool) -> Result<(), DiskError> {
        if !self.options.keeps_head {
            return Ok(());
        }
        let _turn = self.head.gate.enter().await;
        let (spare, buffer) = self.head.spare.take();
        let head = self.build_head(spare);
        if !is_last && *self.head.written.borrow() == head {
            self.head.keep_spare(head, buffer);
            return Ok(());
        }
        let path = || head_path(self.options.shard);
        let buffer = head.encode(buffer).map_err(|error| DiskError::Io {
            operation: Operation::Other("encode"),
            path: path(),
            code: None,
            reason: error.to_string(),
        })?;
        // After a failure the file is gone from here, and the next attempt makes a new one.
        let Some(file) = self.head.file.take() else {
            let file = match self.replace_head(&path(), buffer.as_slice()).await {
                Err(DiskError::Full { .. }) => self.overwrite_head(&path(), buffer).await?,
                file => file?,
            };
            self.head.keep(file, head, None);
            return Ok(());
        };
        let (written, buffer) = self.disk.write(&file, 0, buffer).await;
        written?;
        let is_flush_due = {
            let written = self.head.written.borrow();
            let next_slot = |head: &Head| head.summary.as_ref().map(|one| one.next_slot);
            written.ring != head.ring
                || next_slot(&written) != next_slot(&head)
                || written.checkpoint != head.checkpoint && self.options.is_cluster_member
        };
        if is_last || is_flush_due {
            self.disk.sync(&file).await?;
        }
        self.head.keep(file, head, Some(buffer));
        Ok(())
    }

    async fn replace_head(&self, path: &str, bytes: &[u8]) -> Result<D::File, DiskError> {
        let temporary = format!("{path}.tmp");
        let file = self.disk.open(&temporary, HEAD_MODE).await?;
        overwrite(&self.disk, &temporary, 0, bytes).await?;
        self.disk.rename(&temporary, path).await?;
        Ok(file)
    }

    /// Continues the file of the previous run, on a disk that has no space for a new one.
    async fn overwrite_head(&self, path: &str, bytes: AlignedBuffer) -> Result<D::File, DiskError> {
        let file = self.disk.open(path, OVERWRITE_MODE).await?;
        if bytes.len() > limits::SEGMENT_BLOCK_BYTES as usize {
            // A write that needs another block could fail halfway, and corrupt the head.
            let length = Resize::Reserve(bytes.len() as u64);
            self.disk.resize(&file, length).await?;
        }
        self.disk.write(&file, 0, bytes).await.0?;
        self.disk.sync(&file).await?;
        Ok(file)
    }

    /// A checkpoint is durable, and takes over what the head said about logs.
    pub(crate) fn advance_head(&self, checkpoint: &Checkpoint) {
        self.head
            .set_checkpoint(CheckpointId::of(checkpoint), checkpoint.next_slot);
        self.head.slots.borrow_mut().retain(|slot| {
            let stored = checkpoint.logs.binary_search_by_key(slot, |log| log.slot);
            let stored = stored.ok().and_then(|index| checkpoint.logs.get(index));
            let covered = stored.map_or(0, |log| log.segments_end_offset);
            let log = self.log(*slot);
            log.is_some_and(|log| log.state.borrow().segments_end_offset > covered)
        });
        self.head.changed.notify();
    }

    /// The present head, in the memory of `spare`.
    fn build_head(&self, mut spare: Head) -> Head {
        let slots = self.head.slots.borrow();
        let logs = slots.iter().filter_map(|slot| self.log(*slot));
        spare.logs.clear();
        spare.logs.extend(logs.map(|log| log_end(&log)));
        spare.ring.clear();
        self.journal
            .with_ring(|ring| spare.ring.extend(ring.lengths()));
        let encoded = spare.summary.unwrap_or_default().encoded;
        Head {
            incarnation: self.journal.incarnation(),
            acknowledged: self.journal.acknowledged(),
            checkpoint: self.head.checkpoint.get(),
            ring: spare.ring,
            logs: spare.logs,
            summary: self
                .options
                .salvages()
                .then(|| self.build_summary(encoded))
                .flatten(),
        }
    }

    fn build_summary(&self, mut encoded: Vec<u8>) -> Option<Summary> {
        encoded.clear();
        encoded.reserve_exact(self.head.summary_bytes());
        for log in self.logs.borrow().values() {
            let state = log.state.borrow();
            let is_new = log.slot >= self.head.checkpoint_slots.get();
            let summary = LogSummary {
                slot: log.slot,
                start_offset: state.log_start_offset,
                end_offset: state.log_end_offset,
                created: is_new.then_some((log.key, state.home, &log.name)),
            };
            encoded = append_postcard(encoded, &summary);
        }
        Some(Summary {
            next_slot: self.next_slot.get(),
            encoded,
        })
    }
}

impl<D: Disk> HeadWriter<D> {
    fn summary_bytes(&self) -> usize {
        let written = self.written.borrow();
        written.summary.as_ref().map_or(0, |one| one.encoded.len())
    }

    fn interval(&self) -> Duration {
        let count = self
            .summary_bytes()
            .div_ceil(limits::HEAD_BYTES_PER_INTERVAL)
            .max(1);
        limits::HEAD_INTERVAL * u32::try_from(count).unwrap_or(u32::MAX)
    }

    fn keep(&self, file: D::File, written: Head, buffer: Option<AlignedBuffer>) {
        self.file.replace(Some(file));
        self.keep_spare(self.written.replace(written), buffer);
    }

    fn keep_spare(&self, head: Head, buffer: Option<AlignedBuffer>) {
        let summary_bytes = head.summary.as_ref().map_or(0, |one| one.encoded.len());
        if summary_bytes <= limits::HEAD_BYTES_PER_INTERVAL {
            self.spare.set((head, buffer));
        }
    }
}

fn log_end<D: Disk>(log: &Log<D>) -> LogEnd {
    let state = log.state.borrow();
    // Recovery does not read a segment until the journal mentions its log, which an
    // acknowledgement waits for.
    let released = state.durable.released_index();
    let acknowledged = state.side.offset_of_index(released + 1);
    LogEnd {
        slot: log.slot,
        generation: state.replica.generation,
        end_offset: match state.lasting_side {
            // Recovery has halted it, and the next one must do the same.
            Some(_) => state.marked_end_offset,
            None => state.segments_end_offset.min(acknowledged),
        },
    }
}

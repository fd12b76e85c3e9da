//! A refused record on its way to the dead-letter topic. Its lane waits until it is stored there.

use bytes::Bytes;
use mirror_policy::limits::WRITE_PAUSE;
use mirror_policy::time::Now;

use super::Lane;

/// A dead letter that is not durable yet.
#[derive(Debug)]
pub(super) struct PendingDeadLetter {
    /// The last source offset of the refused batch. The others in its range need no sending.
    last_offset: i64,
    /// The dead letter, which is kept in case the write fails; `None` if it could not be built.
    batch: Option<Bytes>,
    is_writing: bool,
}

impl Lane {
    /// Stops the lane until `batch` is stored in place of the source offsets up to `last_offset`.
    pub(crate) fn begin_dead_letter(&mut self, last_offset: i64, batch: Option<Bytes>) {
        self.dead_letter = Some(PendingDeadLetter {
            last_offset,
            batch,
            is_writing: false,
        });
    }

    /// The dead letter to write now.
    pub(crate) fn poll_dead_letter(&mut self, now: &Now) -> Option<Bytes> {
        if !self.has_paused(now) || self.is_writing_dead_letter() {
            return None;
        }
        let letter = self.dead_letter.as_mut()?;
        letter.is_writing = letter.batch.is_some();
        letter.batch.clone()
    }

    pub(super) fn is_writing_dead_letter(&self) -> bool {
        (self.dead_letter.as_ref()).is_some_and(|letter| letter.is_writing)
    }

    /// The write of the dead letter has ended.
    pub(crate) fn handle_dead_letter(&mut self, now: &Now, is_durable: bool) {
        let Some(letter) = &mut self.dead_letter else {
            return;
        };
        letter.is_writing = false;
        if !is_durable {
            let fault = format!("{}: failed to write to the dead-letter topic", self.topic);
            self.last_fault = Some(fault.into());
            self.retry_at = Some(now.monotonic + WRITE_PAUSE);
            return;
        }
        let end_offset = letter.last_offset.saturating_add(1);
        self.dead_letter = None;
        self.progress.dead_letters += 1;
        self.handle_skipping();
        self.advance_cursor(now, end_offset);
        self.write_soon(now);
        self.refused.backoff.reset();
        self.retry_at = None;
        self.adaptations.handle_cursor(self.progress.cursor);
    }
}

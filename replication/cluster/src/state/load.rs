//! Replays a state log, with one policy for everything that can go wrong.
//!
//! | Fault | With another voter | Only replica |
//! |---|---|---|
//! | A read fails | Retry; after three failures in a row, hand over | Retry |
//! | A batch is corrupt | Hand over | [`OnCorruption`] |
//! | Offsets are lost | Continue | Restore second copies, and continue |
//! | The log is halted | The replica resigns and is repaired | Fail |
//! | The service rejects a record | Fail: every replica has the same | Fail |

use std::rc::Rc;
use std::time::Duration;

use kafka_lite::record_batch::{
    BatchHeader, BatchView, DecompressLimits, Record, patch_base_offset_and_leader_epoch,
};
use replication::planted;
use storage::{AppendError, ReadError, join_parts};
use tracing::{error, info, warn};

use super::copies::SecondCopies;
use super::replica::Task;
use super::{StateError, StateLog, StateRecord, outcome_channel};

/// Bytes that are read at a time.
const READ_BYTES: usize = 256 << 10;

/// Pause after a read that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Failed reads in a row after which another replica is asked to lead.
const READ_ATTEMPTS_MAX: u32 = 3;

/// What an only replica does with a batch whose checksum is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCorruption {
    /// The load fails, and nothing is served.
    Fail,
    /// The batch is left out, with this log message: for records that do not depend on each other.
    Skip(&'static str),
}

type Apply<'a> = &'a mut dyn FnMut(&BatchHeader, &Record<'_>) -> Result<(), String>;

/// Why a read was not applied to its end.
enum Interruption {
    /// Another attempt, or another replica, may succeed.
    Retry(StateError),
    Stop(StateError),
}

impl StateLog {
    /// Gives `apply` every record that was committed before this leadership, once and in order.
    /// Call it once. A read that fails is retried for as long as the leadership lasts.
    ///
    /// # Errors
    /// [`StateError::NotLeader`], or [`StateError::Corrupt`], which an error of `apply` causes too.
    /// What was applied until then must be dropped.
    pub async fn load(
        &self,
        on_corruption: OnCorruption,
        mut apply: impl FnMut(&Record<'_>) -> Result<(), String>,
    ) -> Result<(), StateError> {
        let apply = |batch: &BatchHeader, record: &Record<'_>| match batch.is_control() {
            true => Ok(()),
            false => apply(record),
        };
        self.load_with_markers(on_corruption, apply).await
    }

    /// As [`Self::load`], for a log with transactions: `apply` also gets the records of markers,
    /// and the header of each record's batch.
    ///
    /// # Errors
    /// As there.
    pub async fn load_with_markers(
        &self,
        on_corruption: OnCorruption,
        mut apply: impl FnMut(&BatchHeader, &Record<'_>) -> Result<(), String>,
    ) -> Result<(), StateError> {
        self.load_boxed(on_corruption, &mut apply).await
    }

    /// Keeps the code of the load in this crate.
    #[inline(never)]
    fn load_boxed<'a>(
        &'a self,
        policy: OnCorruption,
        apply: Apply<'a>,
    ) -> Task<'a, Result<(), StateError>> {
        Box::pin(self.load_all(policy, apply))
    }

    async fn load_all(
        &self,
        on_corruption: OnCorruption,
        apply: Apply<'_>,
    ) -> Result<(), StateError> {
        let mut apply = |batch: &BatchHeader, record: &Record<'_>| {
            if let Some(copies) = self.copies.get()
                && let Some(hash) = record.key.and_then(|key| copies.hash(key))
            {
                copies.handle_record(hash, record.offset, record.value.is_none());
            }
            apply(batch, record)
        };
        // Compaction may have removed their placeholders.
        self.lost.replace(self.replica.lost_ranges());
        let mut loaded = self.replay(on_corruption, &mut apply).await;
        if let (Ok(()), Some(copies)) = (&loaded, self.copies.get()) {
            loaded = self.restore(&**copies, &mut apply).await;
            Rc::clone(copies).start_writing();
        }
        if let Err(error @ StateError::Corrupt(_)) = &loaded {
            error!(partition = ?self.replica, %error, "failed to load the state; it is not served");
        }
        self.set_status(loaded.clone());
        loaded
    }

    /// The last lost offset below `offset`, which the load has reached. Any record before the
    /// result may have been replaced by a lost one.
    pub fn last_loss_before(&self, offset: i64) -> Option<i64> {
        let lost = self.lost.borrow();
        let earlier = lost.iter().filter(|range| range.start < offset);
        earlier.map(|range| range.end.min(offset) - 1).max()
    }

    /// After the load, the last lost offset.
    pub fn last_loss(&self) -> Option<i64> {
        self.last_loss_before(i64::MAX)
    }

    /// Appends and applies the lost records that have a second copy.
    async fn restore(&self, copies: &dyn SecondCopies, apply: Apply<'_>) -> Result<(), StateError> {
        let is_lost = |offset| {
            offset >= self.leadership.own_offset
                || self
                    .lost
                    .borrow()
                    .iter()
                    .any(|range| range.contains(&offset))
        };
        for hash in copies.list().await {
            let Some(copy) = copies.compare(hash, &is_lost).await else {
                continue;
            };
            let batch = self.encode(None, [StateRecord::new(&copy.key, Some(&copy.value))])?;
            let (report, outcome) = outcome_channel();
            let done = |result: Result<_, _>| report(result.map_err(StateError::Append));
            self.writer.append(
                batch.clone(),
                self.term(),
                storage_journal::flush::Urgency::Prompt,
                Box::new(done),
            );
            // If the disk is full, the record is served all the same, and the file stays.
            let (offset, mut batch) = (outcome.await.unwrap_or(copy.offset), batch.to_vec());
            let patched = patch_base_offset_and_leader_epoch(&mut batch, offset, 0);
            let view = patched.and_then(|()| BatchView::new(&batch));
            apply_batch(
                &view.map_err(|error| StateError::Corrupt(error.to_string()))?,
                apply,
            )?;
            warn!(partition = ?self.replica, copy.offset, "restored a lost record from its copy");
        }
        Ok(())
    }

    fn handle_placeholder(&self, header: &BatchHeader, policy: OnCorruption) {
        let offset = header.base_offset;
        self.lost.borrow_mut().push(offset..header.next_offset());
        if let OnCorruption::Skip(message) = policy {
            error!(partition = ?self.replica, offset, "{message}");
            self.skipped_batches.set(self.skipped_batches.get() + 1);
        }
    }

    /// Corrupt batches that the load has left out.
    pub fn skipped_batches(&self) -> u64 {
        self.skipped_batches.get()
    }

    async fn replay(&self, policy: OnCorruption, apply: Apply<'_>) -> Result<(), StateError> {
        let (replica, mut offset, mut failures) = (&self.replica, 0, 0);
        loop {
            self.check_log()?;
            offset = replica.log_start_offset().max(offset);
            if offset >= self.leadership.own_offset {
                if *self.status.borrow() != Err(StateError::Loading) {
                    info!(partition = ?replica, "loaded the state after a retry");
                }
                return Ok(());
            }
            let error = match self.replay_read(&mut offset, policy, apply).await {
                Ok(()) => {
                    failures = 0;
                    continue;
                }
                Err(Interruption::Stop(error)) => return Err(error),
                Err(Interruption::Retry(_)) if planted!(ServesPartialLoad) => return Ok(()),
                Err(Interruption::Retry(error)) => error,
            };
            failures += 1;
            let is_lasting = failures >= READ_ATTEMPTS_MAX || !matches!(error, StateError::Disk(_));
            if is_lasting && replica.hand_over() {
                warn!(partition = ?replica, %error, "failed to load the state; handing it over");
            } else if failures == 1 {
                warn!(partition = ?replica, %error, "failed to load the state; retrying");
            }
            self.set_status(Err(error));
            replica.sleep(RETRY_PAUSE).await;
        }
    }

    /// Applies one read from `offset`, and moves that past each batch that it is done with.
    async fn replay_read(
        &self,
        offset: &mut i64,
        policy: OnCorruption,
        apply: Apply<'_>,
    ) -> Result<(), Interruption> {
        let (from, end) = (*offset, self.leadership.own_offset);
        let read = self.replica.read(from..end, READ_BYTES).await;
        self.check_log().map_err(Interruption::Stop)?;
        let pieces = match read {
            Ok(pieces) => join_parts(pieces),
            // The log start has moved during the read.
            Err(ReadError::OutOfRange { start, .. }) if start > from => return Ok(()),
            Err(error) => return Err(self.read_failure(from, error)),
        };
        if pieces.is_empty() {
            // Compaction has removed the rest.
            *offset = end;
            return Ok(());
        }
        for piece in &pieces {
            let mut rest: &[u8] = piece;
            while let Some((batch, after)) =
                BatchView::split_first(rest).map_err(|error| self.corruption(*offset, error))?
            {
                match batch.check_crc() {
                    Ok(()) if batch.header().is_placeholder() => {
                        self.handle_placeholder(batch.header(), policy)
                    }
                    Ok(()) => apply_batch(&batch, apply).map_err(Interruption::Stop)?,
                    Err(error) => self.skip(*offset, policy, error).await?,
                }
                (*offset, rest) = (batch.header().next_offset(), after);
            }
        }
        match *offset > from {
            true => Ok(()),
            false => Err(self.corruption(from, "no batch continues the log")),
        }
    }

    /// Leaves out a batch whose checksum is wrong, if that is allowed and its end is certain.
    async fn skip(
        &self,
        offset: i64,
        policy: OnCorruption,
        error: impl std::fmt::Display,
    ) -> Result<(), Interruption> {
        let (OnCorruption::Skip(message), false) = (policy, self.replica.has_other_voters()) else {
            return Err(self.corruption(offset, error));
        };
        let checked = self.replica.check_extent(offset).await;
        checked.map_err(|error| self.read_failure(offset, error))?;
        error!(partition = ?self.replica, offset, %error, "{message}");
        self.skipped_batches.set(self.skipped_batches.get() + 1);
        Ok(())
    }

    fn read_failure(&self, offset: i64, error: ReadError) -> Interruption {
        match error {
            ReadError::Disk(error) => Interruption::Retry(StateError::Disk(error)),
            ReadError::Corrupt(_) | ReadError::OutOfRange { .. } => self.corruption(offset, error),
        }
    }

    fn corruption(&self, offset: i64, reason: impl std::fmt::Display) -> Interruption {
        let error = StateError::Corrupt(format!("offset {offset}: {reason}"));
        match self.replica.has_other_voters() {
            true => Interruption::Retry(error),
            false => Interruption::Stop(error),
        }
    }

    /// A log that has failed may have lost its end.
    fn check_log(&self) -> Result<(), StateError> {
        match self.replica.failure() {
            _ if !self.replica.is_serving(self.leadership) => Err(StateError::NotLeader),
            Some(AppendError::Closed) => Err(StateError::NotLeader),
            Some(failure) => Err(StateError::Corrupt(failure.to_string())),
            None => Ok(()),
        }
    }

    fn set_status(&self, status: Result<(), StateError>) {
        *self.status.borrow_mut() = status;
        self.status_changed.notify();
    }
}

fn apply_batch(batch: &BatchView<'_>, apply: Apply<'_>) -> Result<(), StateError> {
    let base_offset = batch.header().base_offset;
    let invalid =
        |offset: i64, reason: String| StateError::Corrupt(format!("offset {offset}: {reason}"));
    let mut scratch = Vec::new();
    let records = batch.records(&DecompressLimits::default(), &mut scratch);
    for record in records.map_err(|error| invalid(base_offset, error.to_string()))? {
        let record = record.map_err(|error| invalid(base_offset, error.to_string()))?;
        apply(batch.header(), &record).map_err(|reason| invalid(record.offset, reason))?;
    }
    Ok(())
}

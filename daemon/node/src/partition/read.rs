//! The one way to read a partition's records for a client or a service.
//!
//! The log begins at [`Partition::first_offset`], in whichever tier that is. Offsets that neither
//! tier has come as a placeholder, like those that were lost to damage.
//!
//! Invariants        1. no read begins a batch at or above [`Partition::readable_end`].
//!                   2. nobody waits for the bucket while holding what other topics need, such as
//!                      memory, a lock or a turn. Such a reader uses [`Partition::try_read`].

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use daemon_node_base::limits::{DOWNLOAD_PAUSE, TIER_READ_TIMEOUT};
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use kafka_lite::producer::{AbortedTransaction, batch_headers, without_aborted};
use storage::{LogRead, ReadError, join_parts};
use storage_segments::disk::{DiskError, Operation};
use storage_segments::lost::placeholder;

use super::{Partition, RemoteRead};

/// Which records a reader may see (KIP-98).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// All below the high watermark.
    ReadUncommitted,
    /// Only those below the last stable offset, aborted ones included: services that pass records
    /// on use [`Partition::read_stable`].
    ReadCommitted,
}

/// The result of one read.
#[derive(Debug, Default)]
pub struct Records {
    /// Each holds whole batches; the first and the last may reach beyond the range.
    pub pieces: Vec<Bytes>,
    /// Objects list their aborted transactions. For local batches the log is asked when needed.
    aborted: Option<Vec<AbortedTransaction>>,
}

impl Records {
    /// The aborted transactions with a batch among these records of `partition`.
    ///
    /// # Errors
    /// Those of [`storage::PartitionLog::read`].
    #[inline(never)]
    pub fn aborted(
        &self,
        partition: &Partition,
    ) -> impl Future<Output = Result<Vec<AbortedTransaction>, ReadError>> {
        task::outlined(async move {
            match &self.aborted {
                Some(aborted) => Ok(aborted.clone()),
                None => partition.aborted_in(&self.pieces).await,
            }
        })
    }

    /// The batches for a service that passes records on. Markers and aborted batches come without
    /// their records, so that a cursor still moves past them.
    ///
    /// # Errors
    /// Those of [`storage::PartitionLog::read`].
    #[inline(never)]
    pub fn into_stable(
        self,
        partition: &Partition,
    ) -> impl Future<Output = Result<Vec<Bytes>, ReadError>> {
        task::outlined(async move {
            let aborted = self.aborted(partition).await?;
            Ok(without_aborted(self.pieces, &aborted))
        })
    }
}

/// Paces a reader that asks a leader again for records that are being downloaded.
#[derive(Debug, Default)]
pub struct DownloadPause {
    waited: Duration,
}

impl DownloadPause {
    /// The next pause: a quarter of all earlier ones, within bounds.
    pub fn next_pause(&mut self) -> Duration {
        let pause = (self.waited / 4).clamp(DOWNLOAD_PAUSE.0, DOWNLOAD_PAUSE.1);
        self.waited += pause;
        pause
    }

    /// Sleeps for the next pause.
    #[inline(never)]
    pub fn wait(&mut self) -> impl Future<Output = ()> {
        task::outlined(async move {
            task::sleep(self.next_pause()).await;
        })
    }

    /// Whether a reader that must respond should give up.
    pub fn is_exhausted(&self) -> bool {
        self.waited >= TIER_READ_TIMEOUT
    }
}

impl Partition {
    /// First offset that a reader does not get.
    pub fn readable_end(&self, isolation: Isolation) -> i64 {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark(),
            Isolation::ReadCommitted => self.last_stable_offset(),
        }
    }

    /// Whether the records from `offset` on are still in the append buffer.
    #[inline(never)]
    pub fn is_buffered(&self, offset: i64) -> bool {
        self.log().is_buffered(offset)
    }

    /// Reads the readable batches that hold `offsets`, about `bytes_max` of them and at least one.
    /// `None` if they have to be downloaded first, which this starts.
    ///
    /// # Errors
    /// Those of [`storage::PartitionLog::read`], and that of the last download.
    #[inline(never)]
    pub fn try_read(
        &self,
        offsets: Range<i64>,
        isolation: Isolation,
        bytes_max: usize,
    ) -> impl Future<Output = Result<Option<Records>, ReadError>> {
        task::outlined(async move {
            let (start, end) = (offsets.start, offsets.end.min(self.readable_end(isolation)));
            if !self.is_remote(start) {
                let read = self.read_parts(offsets, isolation, bytes_max, true).await;
                // Unless they were evicted during the read.
                if !self.is_remote(start) {
                    let pieces = join_parts(read?.pieces);
                    return Ok(Some(Records {
                        pieces,
                        aborted: None,
                    }));
                }
            }
            if start >= end {
                return Ok(Some(Records::default()));
            }
            let read = self.try_read_remote(start..end, bytes_max, true);
            let (piece, aborted) = match read.map_err(|error| self.download_error(&error))? {
                RemoteRead::Found { batches, aborted } => (batches, aborted),
                RemoteRead::Gap(gap_end) => (placeholder(start..gap_end, 0), Vec::new()),
                RemoteRead::Pending => return Ok(None),
                RemoteRead::TooLarge => return Err(self.download_error(&"its block has no batch")),
            };
            Ok(Some(Records {
                pieces: vec![piece],
                aborted: Some(aborted),
            }))
        })
    }

    /// As [`Self::try_read`] below the last stable offset, with [`Records::into_stable`].
    ///
    /// # Errors
    /// Those of [`Self::try_read`].
    #[inline(never)]
    pub fn try_read_stable(
        &self,
        offsets: Range<i64>,
        bytes_max: usize,
    ) -> impl Future<Output = Result<Option<Vec<Bytes>>, ReadError>> {
        task::outlined(async move {
            let start = offsets.start;
            let Some(records) = self
                .try_read(offsets, Isolation::ReadCommitted, bytes_max)
                .await?
            else {
                return Ok(None);
            };
            match records.into_stable(self).await {
                // Evicted during the search for their markers.
                Err(_) if self.is_remote(start) => Ok(None),
                stable => stable.map(Some),
            }
        })
    }

    /// Waits until those who [watch](Self::watch) the partition are signalled, or for `timeout`.
    #[inline(never)]
    pub(crate) fn wait_for_change(&self, timeout: Duration) -> impl Future<Output = ()> {
        task::outlined(async move {
            let signal = ReadSignal::new();
            self.watch(&signal);
            let _idle: Result<(), _> = task::timeout(timeout, signal.raised()).await;
        })
    }

    /// Whether a read of `offsets` would wait for a download, which this starts.
    pub fn needs_download(&self, mut offsets: Range<i64>) -> bool {
        self.skip_downloaded(&mut offsets) == Ok(false)
    }

    /// Moves the start of `offsets` past what is downloaded. True if the rest needs no bucket.
    fn skip_downloaded(&self, offsets: &mut Range<i64>) -> Result<bool, ReadError> {
        while offsets.start < offsets.end && self.is_remote(offsets.start) {
            let found = self.downloaded(offsets.start..offsets.start, (0, false));
            let Some(found) = found.map_err(|error| self.download_error(&error))? else {
                return Ok(false);
            };
            offsets.start = found.next_offset;
        }
        Ok(true)
    }

    /// Waits until the remote part of `offsets` has been downloaded, for at most `timeout`.
    ///
    /// # Errors
    /// A download has failed or not ended, or this node no longer leads the partition.
    #[inline(never)]
    pub fn wait_for_download(
        &self,
        mut offsets: Range<i64>,
        timeout: Duration,
    ) -> impl Future<Output = Result<(), ReadError>> {
        task::outlined(async move {
            if self.skip_downloaded(&mut offsets)? {
                return Ok(());
            }
            let downloading = async {
                while !self.skip_downloaded(&mut offsets)? {
                    if self.is_deleted() || !self.is_ready() {
                        return Err(self.download_error(&"this node no longer leads it"));
                    }
                    // No signal comes if the queue of downloads was full.
                    self.wait_for_change(DOWNLOAD_PAUSE.1).await;
                }
                Ok(())
            };
            let ended = Box::pin(task::timeout(timeout, downloading)).await;
            ended.map_err(|_| self.download_error(&"the bucket has not sent the records yet"))?
        })
    }

    fn download_error(&self, reason: &dyn std::fmt::Display) -> ReadError {
        ReadError::Disk(DiskError::Io {
            operation: Operation::Other("download"),
            path: format!("{self:?}"),
            code: None,
            reason: reason.to_string(),
        })
    }

    /// As [`Self::try_read`], but waits for the bucket.
    async fn read_waiting(
        &self,
        offsets: Range<i64>,
        isolation: Isolation,
        bytes_max: usize,
    ) -> Result<Records, ReadError> {
        loop {
            if let Some(records) = self.try_read(offsets.clone(), isolation, bytes_max).await? {
                return Ok(records);
            }
            let first = offsets.start..offsets.start + 1;
            self.wait_for_download(first, TIER_READ_TIMEOUT).await?;
        }
    }

    /// The batches of [`Self::try_read`], for a reader that can afford to wait for the bucket.
    ///
    /// # Errors
    /// Those of [`Self::try_read`] and [`Self::wait_for_download`].
    #[inline(never)]
    pub fn read(
        &self,
        offsets: Range<i64>,
        isolation: Isolation,
        bytes_max: usize,
    ) -> impl Future<Output = Result<Vec<Bytes>, ReadError>> {
        task::outlined(async move {
            Ok(self
                .read_waiting(offsets, isolation, bytes_max)
                .await?
                .pieces)
        })
    }

    /// As [`Self::read`] below the last stable offset, with [`Records::into_stable`]. With
    /// `usize::MAX` it reads the whole range, from both tiers.
    ///
    /// # Errors
    /// Those of [`Self::read`].
    #[inline(never)]
    pub fn read_stable(
        &self,
        mut offsets: Range<i64>,
        bytes_max: usize,
    ) -> impl Future<Output = Result<Vec<Bytes>, ReadError>> {
        task::outlined(async move {
            let mut earlier = Vec::new();
            loop {
                let read = self.read_waiting(offsets.clone(), Isolation::ReadCommitted, bytes_max);
                let records = read.await?;
                let may_continue = bytes_max == usize::MAX && records.aborted.is_some();
                let last = batch_headers(&records.pieces)
                    .take_while(|_| may_continue)
                    .last();
                let mut pieces = records.into_stable(self).await?;
                pieces.splice(..0, earlier);
                match last.filter(|last| last.next_offset() < offsets.end) {
                    Some(last) => (offsets.start, earlier) = (last.next_offset(), pieces),
                    None => return Ok(pieces),
                }
            }
        })
    }

    /// As [`Self::read`], locally and without copying: a batch may come in two pieces. One that is
    /// larger than `bytes_max` is read only with `at_least_one`.
    ///
    /// # Errors
    /// Those of [`storage::PartitionLog::read`].
    #[inline(never)]
    pub fn read_parts(
        &self,
        offsets: Range<i64>,
        isolation: Isolation,
        bytes_max: usize,
        at_least_one: bool,
    ) -> impl Future<Output = Result<LogRead, ReadError>> {
        task::outlined(async move {
            let end = offsets.end.min(self.readable_end(isolation));
            (self
                .log()
                .read_on(offsets.start, end, bytes_max, at_least_one))
            .await
        })
    }
}

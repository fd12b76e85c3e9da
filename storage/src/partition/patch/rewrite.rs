//! Writes one damaged segment again, under the name that a compaction uses, and renames it.

use std::ops::Range;

use kafka_lite::record_batch::{BatchView, ControlRecord, patch_base_offset_and_leader_epoch};
use storage_segments::compaction::CleanedWriter;
use storage_segments::disk::{Clock, Disk, DiskError};
use storage_segments::error::Corrupt;
use storage_segments::lost::placeholder;
use storage_segments::segment::{
    ClosedSegment, FileKind, Holding, IntactFile, SegmentFile, file_path, remove_index_files,
    write_index_files,
};

use super::Gap;
use crate::errors::ChangeError;
use crate::partition::PartitionLog;
use crate::partition::producers::ProducerReplay;

pub(super) struct Rewrite<'a, D: Disk, C: Clock> {
    log: &'a PartitionLog<D, C>,
    source: IntactFile<D>,
    producers: &'a mut ProducerReplay,
    /// Created with the first batch, which may begin below the log start.
    output: Option<CleanedWriter<D>>,
    base_offset: i64,
    written_end: i64,
    /// Offsets and term of the next placeholder. The batch after it may begin inside.
    skipped: Option<(Range<i64>, u32)>,
}

impl<'a, D: Disk, C: Clock> Rewrite<'a, D, C> {
    pub(super) async fn open(
        log: &'a PartitionLog<D, C>,
        file: SegmentFile,
        producers: &'a mut ProducerReplay,
    ) -> Result<Self, ChangeError> {
        let base_offset = file.offsets.start;
        Ok(Self {
            log,
            source: IntactFile::open(&log.shared.store, file).await?,
            producers,
            output: None,
            base_offset,
            written_end: if base_offset > log.log_start_offset() {
                base_offset
            } else {
                0
            },
            skipped: None,
        })
    }

    /// Replaces the segment by one that holds `offsets`.
    pub(super) async fn run(
        mut self,
        offsets: Range<i64>,
        fetch: &mut impl AsyncFnMut(Gap) -> Option<Holding>,
    ) -> Result<ClosedSegment, ChangeError> {
        let replaced = match self.copy(offsets.clone(), fetch).await {
            Ok(()) => self.replace(offsets.end).await,
            Err(error) => Err(error),
        };
        if replaced.is_err() {
            // If this fails too, the next attempt or the next start removes it.
            drop(
                self.log
                    .shared
                    .disk
                    .remove(&self.path(FileKind::Cleaned))
                    .await,
            );
        }
        replaced
    }

    async fn copy(
        &mut self,
        Range {
            start: mut offset,
            end,
        }: Range<i64>,
        fetch: &mut impl AsyncFnMut(Gap) -> Option<Holding>,
    ) -> Result<(), ChangeError> {
        while offset < end {
            self.log.check_replaceable()?;
            let run = self.log.term_run(offset);
            let (term, limit) = run.ok_or_else(|| self.invalid(&"an offset of no known term"))?;
            let limit = limit.min(end);
            let found = self.find(offset..limit, term, fetch).await?;
            let (Holding::Batches(_, next) | Holding::Deleted(next) | Holding::Missing(next)) =
                found;
            if next <= offset || next > limit {
                return Err(self.invalid(&format!("offsets {offset} to {next}")).into());
            }
            match found {
                Holding::Batches(batches, _) => self.append(&batches, term, next).await?,
                Holding::Deleted(_) => self.skip(offset..next, term).await?,
                Holding::Missing(_) => {
                    self.record_loss(offset..next).await?;
                    self.skip(offset..next, term).await?;
                }
            }
            offset = next;
        }
        self.write_skipped(end).await
    }

    /// From the old file, the append buffer or another node, in this order.
    async fn find(
        &mut self,
        wanted: Range<i64>,
        term: u32,
        fetch: &mut impl AsyncFnMut(Gap) -> Option<Holding>,
    ) -> Result<Holding, ChangeError> {
        let start = wanted.start;
        let mut found = self.source.read(wanted, term).await?;
        if let Holding::Missing(end) = found {
            found = self.log.read_buffered(&(start..end), term);
        }
        let Holding::Missing(end) = found else {
            return Ok(found);
        };
        let offsets = start..end;
        let is_known_loss = self.log.shared.loss_list(self.log.key()).unlisted(&offsets) == 0;
        fetch(Gap {
            offsets,
            term,
            is_known_loss,
        })
        .await
        .ok_or(ChangeError::Closed)
    }

    async fn record_loss(&self, offsets: Range<i64>) -> Result<(), DiskError> {
        let (file, position) = self.source.keep_damage(offsets.start).await;
        let damage = Corrupt {
            file,
            position,
            expected: "valid record batches".to_owned(),
            got: "none here or on any reachable replica".to_owned(),
        };
        self.log.record_loss(offsets, &damage);
        self.log.shared.journal.flush().await
    }

    async fn skip(&mut self, offsets: Range<i64>, term: u32) -> Result<(), ChangeError> {
        self.write_skipped(offsets.start).await?;
        self.skipped = Some((offsets, term));
        Ok(())
    }

    async fn write_skipped(&mut self, below: i64) -> Result<(), ChangeError> {
        let Some((offsets, term)) = self.skipped.take().filter(|(one, _)| one.start < below) else {
            return Ok(());
        };
        self.write(&placeholder(offsets.start..offsets.end.min(below), term))
            .await
    }

    /// Appends batches that end at or below `end`, with the leader epoch `term`.
    async fn append(&mut self, mut rest: &[u8], term: u32, end: i64) -> Result<(), ChangeError> {
        while !rest.is_empty() {
            let header = *BatchView::new(rest)
                .map_err(|error| self.invalid(&error))?
                .header();
            if header.base_offset >= end
                || header.last_offset_delta < 0
                || header.next_offset() > end
            {
                return Err(self
                    .invalid(&format!("base offset {}", header.base_offset))
                    .into());
            }
            let (batch, later) = rest.split_at(header.size_bytes);
            let mut batch = batch.to_vec();
            patch_base_offset_and_leader_epoch(&mut batch, header.base_offset, term.cast_signed())
                .map_err(|error| self.invalid(&error))?;
            self.write_skipped(header.base_offset).await?;
            self.write(&batch).await?;
            rest = later;
        }
        Ok(())
    }

    async fn write(&mut self, batch: &[u8]) -> Result<(), ChangeError> {
        let view = BatchView::new(batch).map_err(|error| self.invalid(&error))?;
        view.check_crc().map_err(|error| self.invalid(&error))?;
        let header = view.header();
        if header.base_offset < self.written_end {
            return Err(self
                .invalid(&format!("base offset {}", header.base_offset))
                .into());
        }
        self.base_offset = self.base_offset.min(header.base_offset);
        self.written_end = header.next_offset();
        if header.base_offset >= self.log.log_end_offset() {
            self.producers
                .handle_batch(header, ControlRecord::decode(batch));
        }
        let output = self.take_output().await?;
        Ok(self.output.insert(output).append(header, batch).await?)
    }

    async fn take_output(&mut self) -> Result<CleanedWriter<D>, DiskError> {
        let (store, directory) = (&self.log.shared.store, &self.source.file.directory);
        match self.output.take() {
            Some(output) => Ok(output),
            None => CleanedWriter::create(store, directory, self.base_offset).await,
        }
    }

    async fn replace(&mut self, next_offset: i64) -> Result<ClosedSegment, ChangeError> {
        let written = self.take_output().await?.finish().await?;
        let (shared, file) = (&self.log.shared, &self.source.file);
        shared.journal.flush().await?;
        let _turn = self.log.log.gate.enter().await;
        self.log.check_replaceable()?;
        remove_index_files(&shared.disk, &file.directory, self.base_offset).await?;
        shared
            .disk
            .rename(&self.path(FileKind::Cleaned), &self.path(FileKind::Log))
            .await?;
        match shared.disk.remove(&self.path(FileKind::Packed)).await {
            Ok(()) | Err(DiskError::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        shared.store.forget(&file.directory, self.base_offset);
        write_index_files(&shared.disk, &file.directory, &written.index).await?;
        Ok(ClosedSegment {
            base_offset: self.base_offset,
            next_offset,
            max_timestamp: written.index.max_timestamp(),
            size_bytes: written.size_bytes,
            packed_bytes: 0,
        })
    }

    fn path(&self, kind: FileKind) -> String {
        file_path(&self.source.file.directory, self.base_offset, kind)
    }

    fn invalid(&self, got: &dyn std::fmt::Display) -> Corrupt {
        Corrupt {
            file: self.path(FileKind::Cleaned),
            position: 0,
            expected: format!("valid batches that follow offset {}", self.written_end),
            got: got.to_string(),
        }
    }
}

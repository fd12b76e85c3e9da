//! Reads a mirror's source partitions, and builds its batches on the compute thread.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::partition::Partition;
use daemon_node::shard::service::MirrorRead;
use daemon_node::site::exit::{self, Content};
use daemon_node::site::routes::has_device_times;
use daemon_node_base::limits::TIER_READ_TIMEOUT;
use daemon_runtime::task;
use kafka_lite::producer::batch_headers;
use mirror::{Mirror, PartitionMapping, ReadKind};
use mirror_policy::limits::{BATCH_BYTES_DEFAULT, READ_BYTES_MAX};
use mirror_state::progress::LaneKey;
use mirror_state::schemas::Binary;
use storage_policy::losses::{Recipient, RecipientKind};
use storage_segments::disk::Clock;

use crate::base::limits::MIRROR_MORE_RECORDS_TIMEOUT;
use crate::base::sources::Source;
use crate::forward::runner::Runner;
use crate::link::connection::Host;

/// What is read, and what is built of it.
const RESERVED_BYTES: u64 = (READ_BYTES_MAX + BATCH_BYTES_DEFAULT) as u64;

impl Runner {
    pub(crate) fn read(
        self: &Rc<Self>,
        lane: LaneKey,
        offsets: Range<i64>,
        bytes_max: usize,
        kind: ReadKind,
    ) {
        let runner = Rc::clone(self);
        let source = self.sources.active(lane.source);
        task::spawn(async move {
            let result = match &source {
                Some(source) => {
                    runner
                        .read_and_build(lane, source, offsets, bytes_max, kind)
                        .await
                }
                None => Err("the partition was deleted".to_owned()),
            };
            match result {
                Ok(()) => {}
                // The next batch meets the same error, and reports it.
                Err(_) if kind == ReadKind::MoreOfNew => {
                    runner.build(lane, Vec::new(), Binary::new(), kind).await;
                }
                Err(reason) => {
                    runner.input(|mirror, now| mirror.handle_read_failed(now, lane, &reason));
                }
            }
        });
    }

    async fn read_and_build(
        self: &Rc<Self>,
        lane: LaneKey,
        source: &Source,
        mut offsets: Range<i64>,
        bytes_max: usize,
        kind: ReadKind,
    ) -> Result<(), String> {
        // No wait may hold the memory that the read reserves.
        self.permit(&self.destination(), Content::State).await?;
        let mut committed_by: Duration = self.shard().clock().now();
        if kind == ReadKind::New {
            let Some(paced) = self.wait_for_check(lane, source, offsets.clone()).await else {
                return Ok(());
            };
            (offsets.end, committed_by) = paced;
        }
        let partition = &source.partition;
        let needed = offsets.start..offsets.end.min(offsets.start + 1);
        if !self.wait_for_bucket(lane, partition, needed, kind).await? {
            return Ok(());
        }
        let budget = &self.shard().budgets().mirror_reads;
        let _reserved = budget.reserve(RESERVED_BYTES).await;
        let read = if offsets.is_empty() {
            // What was asked for has been removed meanwhile.
            Ok(Vec::new())
        } else {
            self.read_source(lane, partition, offsets, bytes_max, kind)
                .await
        };
        let (pieces, binary) = self.examine_ids(Some(source), read, committed_by).await?;
        self.build(lane, pieces, binary, kind).await;
        Ok(())
    }

    async fn build(
        self: &Rc<Self>,
        lane: LaneKey,
        pieces: Vec<Bytes>,
        binary: Binary,
        kind: ReadKind,
    ) {
        let mut draft = None;
        self.input(|mirror, now| draft = mirror.take_draft(now, lane, &pieces, binary));
        let Some(mut draft) = draft else {
            return;
        };
        let source = self.sources.active(lane.source);
        if source.is_some_and(|source| has_device_times(self.shard(), source.partition.topic())) {
            draft.expect_device_times();
        }
        let work_bytes = match kind {
            ReadKind::New | ReadKind::Rebuild => estimated_record_bytes(&pieces),
            ReadKind::MoreOfNew | ReadKind::MoreOfRebuild => usize::MAX,
        };
        let job = move || (draft.add(&pieces), draft);
        let (result, draft) = self.shard().helper().compute(work_bytes, job).await;
        self.input(|mirror, now| mirror.handle_drafted(now, lane, draft, result));
    }

    /// The first read of a batch waits without its read slot. Returns false if that has cancelled
    /// the read.
    async fn wait_for_bucket(
        self: &Rc<Self>,
        lane: LaneKey,
        partition: &Partition,
        offsets: Range<i64>,
        kind: ReadKind,
    ) -> Result<bool, String> {
        if !partition.needs_download(offsets.clone()) {
            return Ok(true);
        }
        let is_first = matches!(kind, ReadKind::New | ReadKind::Rebuild);
        if is_first {
            self.input(Mirror::suspend_read);
        }
        let timeout = match kind {
            ReadKind::MoreOfNew => MIRROR_MORE_RECORDS_TIMEOUT,
            ReadKind::New | ReadKind::Rebuild | ReadKind::MoreOfRebuild => TIER_READ_TIMEOUT,
        };
        let result = partition.wait_for_download(offsets, timeout).await;
        if is_first && !self.resume_read(lane) {
            return Ok(false);
        }
        result.map(|()| true).map_err(|error| error.to_string())
    }

    /// The stored batches, or what a transform makes of them.
    async fn read_source(
        &self,
        lane: LaneKey,
        partition: &Rc<Partition>,
        range: Range<i64>,
        bytes_max: usize,
        kind: ReadKind,
    ) -> Result<Vec<Bytes>, String> {
        let destination = self.destination();
        self.permit(&destination, Content::Topic(partition.topic()))
            .await?;
        let (first, end) = (range.start, range.end);
        // An earlier leader's batch is rebuilt whole, so this one waits until it has the markers.
        if partition.last_stable_offset() < end.min(partition.high_watermark()) {
            return Err("a transaction has not ended on this node yet".to_owned());
        }
        let unacknowledged = self.inspect(|mirror, _| mirror.unacknowledged_from(lane.source));
        let is_by_key = self.config().mapping == PartitionMapping::Key;
        let read = MirrorRead {
            mirror: &self.config().name,
            partition,
            range,
            bytes_max: READ_BYTES_MAX,
            acknowledged_offset: unacknowledged.unwrap_or(first),
            is_optional: is_by_key && kind == ReadKind::MoreOfNew,
            is_retry: lane.source.is_retry(),
        };
        let shard = self.shard();
        let transformed = (shard.transforms()).and_then(|all| all.read_for_mirror(shard, &read));
        let is_transformed = transformed.is_some();
        self.set_transformed(lane, is_transformed);
        if let Some(transformed) = transformed {
            return transformed.await;
        }
        let stored = partition.read_stable(first..end, bytes_max).await;
        let stored = stored.map_err(|error| error.to_string())?;
        let reader = Recipient::new(RecipientKind::Mirror, &self.config().name);
        exit::release(shard, reader, (partition, first..end), stored).await
    }
}

/// The bytes of whole batches before compression, roughly.
pub(crate) fn estimated_record_bytes(pieces: &[Bytes]) -> usize {
    let headers = batch_headers(pieces);
    headers.map(|header| header.estimated_record_bytes()).sum()
}

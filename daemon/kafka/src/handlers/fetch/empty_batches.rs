//! Keeps batches without records from consumers. A filter on ingest stores them for the sequences
//! of idempotent producers, and compaction and damage leave them too.
//!
//! kafka-go panics at two of them in a row, and it and KafkaJS advance only by records. Other
//! clients need the last one to reach the end of the partition.
//!
//! Invariants        1. only the last batch of a response may be empty. 2. it is alone only if no
//!                   record follows it, and then the fetch waits as on an idle partition.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use kafka_lite::api::fetch::FetchRequest;
use kafka_lite::primitive::Uuid;
use kafka_lite::producer::{aborted_among, batch_headers};
use kafka_lite::record_batch::{BatchView, emptied};
use kafka_lite::wall_clock::MIRROR_CLIENT_ID;
use storage::join_parts;

use super::read::{PartitionRead, ReadOrder, read_partition};
use crate::KafkaService;
use crate::handlers::RequestContext;

/// The version of Fetch that kafka-go's `Reader` and `Conn` send.
const KAFKA_GO_VERSION: i16 = 10;

/// Which empty batches a client gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EmptyBatches {
    /// All: a mirror compares the stored batches with those that it has sent.
    All,
    /// One at the end of a response.
    Last,
    /// One at the end of a response that has records. Without records, kafka-go would return to
    /// offset 1. It is the client whose two size limits are equal.
    LastAfterRecords,
}

impl EmptyBatches {
    pub(super) fn of(request: &RequestContext, body: &FetchRequest<'_>) -> Self {
        let mut partitions = body.topics.iter().flat_map(|topic| &topic.partitions);
        if request.client_id() == Some(MIRROR_CLIENT_ID) {
            Self::All
        } else if request.version == KAFKA_GO_VERSION
            && partitions.all(|partition| partition.partition_max_bytes == body.max_bytes)
        {
            Self::LastAfterRecords
        } else {
            Self::Last
        }
    }
}

/// Committed offsets without records.
#[derive(Clone, Copy, Debug)]
struct EmptyRun {
    leader_epoch: i32,
    start_offset: i64,
    /// The first offset of its last batch.
    last_batch_offset: i64,
    end_offset: i64,
}

/// The newest run of each partition. A client that stays at its start does not read it again with
/// each fetch.
#[derive(Debug, Default)]
pub(crate) struct EmptyRuns(RefCell<BTreeMap<(Uuid, i32), EmptyRun>>);

impl EmptyRuns {
    pub(crate) fn forget(&self, partition: &Partition) {
        let key = (partition.topic_id(), partition.index());
        self.0.borrow_mut().remove(&key);
    }

    fn get(&self, order: &ReadOrder, leader_epoch: i32) -> Option<EmptyRun> {
        let run = self.0.borrow().get(&order.partition()).copied();
        run.filter(|run| run.leader_epoch == leader_epoch)
    }

    /// A later offset from which the read finds the same records.
    fn skip(&self, partition: &Partition, order: &ReadOrder) -> Option<i64> {
        let run = self.get(order, partition.leader_epoch())?;
        let start_offset = run.start_offset.max(partition.first_offset());
        // The check for a diverging log needs the client's own offset.
        let may_skip = order.last_fetched_epoch.is_none()
            && order.empty_batches != EmptyBatches::All
            && (start_offset..run.last_batch_offset).contains(&order.offset)
            && run.end_offset <= partition.readable_end(order.isolation);
        may_skip.then_some(run.last_batch_offset)
    }

    fn insert(&self, order: &ReadOrder, mut run: EmptyRun) {
        match self.get(order, run.leader_epoch) {
            Some(known) if known.end_offset > run.end_offset => return,
            Some(known) if known.end_offset >= run.start_offset => {
                run.start_offset = run.start_offset.min(known.start_offset);
            }
            Some(_) | None => {}
        }
        self.0.borrow_mut().insert(order.partition(), run);
    }
}

/// As [`read_partition`], but it reads on until it finds records or the end.
pub(super) async fn read_records(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    order: &ReadOrder,
    limits: (usize, bool),
) -> PartitionRead {
    let runs = &shard.service::<KafkaService>().empty_runs;
    let leader_epoch = partition.leader_epoch();
    let mut next = order.clone();
    next.offset = runs.skip(partition, order).unwrap_or(order.offset);
    loop {
        let mut read = read_partition(shard, partition, &next, limits).await;
        if order.empty_batches == EmptyBatches::All
            || batch_headers(&read.pieces).all(|header| header.records_count != 0)
        {
            return read;
        }
        read.pieces = without_empty_batches(std::mem::take(&mut read.pieces));
        read.aborted = aborted_among(&read.pieces, &read.aborted);
        let first = batch_headers(&read.pieces).next();
        let Some(empty) = first.filter(|header| header.records_count == 0) else {
            return read;
        };
        // An empty batch with a wrong CRC stays in front, and the client must report it.
        if read.byte_count() != empty.size_bytes || !read.pieces.iter().all(is_intact) {
            return read;
        }
        let run = EmptyRun {
            leader_epoch,
            start_offset: order.offset,
            last_batch_offset: empty.base_offset,
            end_offset: empty.next_offset(),
        };
        runs.insert(order, run);
        if (next.offset + 1..partition.readable_end(order.isolation)).contains(&run.end_offset) {
            (next.offset, next.last_fetched_epoch) = (run.end_offset, None);
            shard.yield_if_due().await;
            continue;
        }
        read.is_idle = true;
        if order.empty_batches == EmptyBatches::LastAfterRecords {
            read.pieces.clear();
            read.aborted.clear();
        }
        return read;
    }
}

fn is_intact(batch: &Bytes) -> bool {
    BatchView::new(batch).is_ok_and(|batch| batch.check_crc().is_ok())
}

/// Leaves out each empty batch that another batch follows.
fn without_empty_batches(pieces: Vec<Bytes>) -> Vec<Bytes> {
    let (mut kept, mut last_empty) = (Vec::new(), None);
    for piece in join_parts(pieces) {
        let (mut kept_from, mut rest) = (0, piece.as_ref());
        while let Ok(Some((batch, later))) = BatchView::split_first(rest) {
            let is_empty = batch.header().records_count == 0 && batch.check_crc().is_ok();
            last_empty = is_empty.then(|| emptied(&batch));
            if is_empty {
                kept.push(piece.slice(kept_from..piece.len() - rest.len()));
                kept.pop_if(|piece| piece.is_empty());
                kept_from = piece.len() - later.len();
            }
            rest = later;
        }
        kept.push(piece.slice(kept_from..));
        kept.pop_if(|piece| piece.is_empty());
    }
    kept.extend(last_empty.map(|batch| Bytes::copy_from_slice(&batch)));
    kept
}

#[cfg(test)]
mod tests {
    use kafka_lite::record_batch::{
        BatchBuilder, BatchOptions, patch_base_offset_and_leader_epoch,
    };

    use super::{BatchView, Bytes, batch_headers, emptied, without_empty_batches};

    fn batch(offset: i64, has_record: bool) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(0, None, Some(b"value"), &[]).unwrap();
        let mut bytes = builder.finish().unwrap();
        patch_base_offset_and_leader_epoch(&mut bytes, offset, 0).unwrap();
        match has_record {
            true => bytes,
            false => emptied(&BatchView::new(&bytes).unwrap()).to_vec(),
        }
    }

    #[test]
    fn every_record_stays_and_only_the_last_batch_may_be_empty() {
        for pattern in 0..64 {
            let has_record = |offset: i64| pattern >> offset & 1 == 1;
            let batches = Vec::from_iter((0..6).map(|offset| batch(offset, has_record(offset))));
            let expected = (0..6).filter(|offset| has_record(*offset) || *offset == 5);
            for batches_per_piece in 1..=6 {
                let pieces = batches.chunks(batches_per_piece);
                let kept = without_empty_batches(pieces.map(|all| all.concat().into()).collect());
                let offsets = batch_headers(&kept).map(|header| header.base_offset);
                assert!(offsets.eq(expected.clone()), "{pattern:06b}");
            }
        }
    }

    #[test]
    fn a_damaged_batch_is_not_taken_for_an_empty_one() {
        let mut damaged = batch(0, true);
        damaged[57..61].fill(0);
        let stored = Bytes::from([damaged, batch(1, true)].concat());
        assert_eq!(without_empty_batches(vec![stored.clone()]), [stored]);
    }
}

//! What happens to logs of the centre without the mirror: others write, leaders die.

use kafka_lite::producer::{ProducerTable, ProducerTableOptions};
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView, emptied};

use super::{Centre, Partition};

impl Centre {
    /// Others append batches of one record of this size to a partition.
    pub(crate) fn append_foreign(&mut self, topic: &str, index: i32, batches: u64, bytes: usize) {
        let partition = self.partition(topic, index);
        for _ in 0..batches {
            let mut builder = BatchBuilder::new(BatchOptions {
                base_offset: partition.end_offset,
                ..BatchOptions::default()
            });
            let value = vec![0; bytes];
            builder.append(0, None, Some(&value), &[]).expect("room");
            partition.batches.push(builder.finish().expect("a batch"));
            partition.end_offset += 1;
        }
    }

    /// The leader of a partition dies, and the replica that takes over lacks its last batches.
    pub(crate) fn lose_end(&mut self, topic: &str, index: i32, batches: usize) {
        let now_ms = self.now_ms;
        let partition = self.partition(topic, index);
        partition.truncate(partition.batches.len().saturating_sub(batches), now_ms);
    }

    /// Followers that are not stalled catch up; one that is may become the leader, which is a clean
    /// election: only what is above the high watermark is lost.
    pub(super) fn replicate(&mut self) {
        let topics = self.topics.values_mut();
        for partition in topics.flat_map(|topic| &mut topic.partitions) {
            partition.follow(self.now_ms, self.is_alone);
            let committed = partition.high_watermark;
            if committed < partition.end_offset && self.random.below(1000) < self.faults.elect {
                let base = |batch| BatchView::new(batch).expect("a batch").header().base_offset;
                let kept = partition.batches.iter().filter(|one| base(one) < committed);
                partition.truncate(kept.count(), self.now_ms);
            }
        }
    }

    /// Removes all records so far, by retention or else by compaction, and forgets their producers.
    pub(crate) fn clean(&mut self, topic: &str, index: i32, is_retention: bool) {
        let partition = self.partition(topic, index);
        let last = partition.batches.pop().expect("a batch");
        partition.batches.clear();
        partition.producers = None;
        if is_retention {
            partition.start_offset = partition.end_offset;
        } else {
            // Compaction keeps the header of the last batch.
            let header = emptied(&BatchView::new(&last).expect("a batch"));
            partition.batches.push(header.to_vec());
        }
    }

    /// The centre is restored from a backup in which the topic had fewer partitions.
    pub(crate) fn lose_partitions(&mut self, topic: &str, kept: usize) {
        let topic = self.topics.get_mut(topic).expect("a topic");
        topic.partitions.truncate(kept);
    }

    /// The topic gets more partitions.
    pub(crate) fn add_partition(&mut self, topic: &str) {
        let topic = self.topics.get_mut(topic).expect("a topic");
        topic.partitions.push(Partition::default());
    }
}

impl Partition {
    pub(super) fn follow(&mut self, now_ms: i64, is_alone: bool) {
        if !is_alone && now_ms >= self.stalled_until_ms {
            self.high_watermark = self.end_offset;
        }
    }

    /// A replica with only the first `batches` leads from now on.
    fn truncate(&mut self, batches: usize, now_ms: i64) {
        self.batches.truncate(batches);
        self.end_offset = 0;
        let mut producers = ProducerTable::new(ProducerTableOptions::default());
        for batch in &self.batches {
            let header = *BatchView::new(batch).expect("a batch").header();
            producers.record(&header, header.base_offset, None, now_ms);
            self.end_offset = header.next_offset();
        }
        self.producers = Some(producers);
        self.high_watermark = self.end_offset;
        self.stalled_until_ms = 0;
    }
}

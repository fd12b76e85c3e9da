//! A model of one replicated partition, whose leaders run the real uploader.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};

use super::bucket::{Bucket, pause};
use crate::claim::Ownership;
use crate::footer::{Aborted, ObjectRef};
use crate::key::{LogId, Site};
use crate::reader::{Footers, Reader};
use crate::uploader::{Facts, Log, Settings, Step, Uploader};
use crate::{State, TierError};

pub(super) const LOG: LogId = LogId {
    topic_id: [7; 16],
    series: 1,
    partition: 0,
};

/// Every batch has two records.
pub(super) const RECORDS: i64 = 2;

#[derive(Clone)]
pub(super) struct Batch {
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    pub(super) bytes: Bytes,
    /// It was deleted for space before it was committed to the bucket, or lost there when evicted.
    pub(super) is_dropped: bool,
}

/// What the replicas of a partition agree on. A backup is a clone of it.
#[derive(Clone, Default)]
pub(super) struct Partition {
    /// All that was ever acknowledged.
    pub(super) batches: Vec<Batch>,
    pub(super) local_start: i64,
    /// The local start that housekeeping has asked for.
    pub(super) evict_to: i64,
    /// Offsets per segment on the present leader.
    pub(super) segment_offsets: i64,
    pub(super) state: State,
    pub(super) term: u32,
    pub(super) ownership: Ownership,
    pub(super) retention_ms: Option<u64>,
    pub(super) retention_bytes: Option<u64>,
    pub(super) keep_from: Option<i64>,
    /// The end of the present leader's tip.
    pub(super) uploaded_end: i64,
    /// A leader has uploaded since this copy was started.
    pub(super) has_uploaded: bool,
    /// Another copy has claimed the site.
    pub(super) is_superseded: bool,
}

/// What all copies share.
pub(super) struct World {
    pub(super) bucket: Bucket,
    pub(super) site: Site,
    pub(super) now: Cell<Duration>,
    pub(super) wall_ms: Cell<i64>,
    pub(super) steps: RefCell<Vec<Step>>,
}

impl World {
    pub(super) fn new(seed: u64) -> Rc<Self> {
        Rc::new(Self {
            bucket: Bucket::new(seed),
            site: Site::new("", "site"),
            now: Cell::default(),
            wall_ms: Cell::new(1_800_000_000_000),
            steps: RefCell::default(),
        })
    }

    pub(super) fn reader<'a>(&'a self, footers: &'a Footers) -> Reader<'a, Bucket> {
        Reader {
            store: &self.bucket,
            footers,
            prefix: self.site.log(LOG),
        }
    }
}

impl Partition {
    pub(super) fn end(&self) -> i64 {
        self.batches.last().map_or(0, |last| last.offset + RECORDS)
    }

    pub(super) fn append(&mut self, timestamp: i64, salt: u32) {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: self.end(),
            partition_leader_epoch: self.term.cast_signed(),
            ..BatchOptions::default()
        });
        let value = salt.to_string().repeat(1 + salt as usize % 9);
        for _ in 0..RECORDS {
            builder
                .append(timestamp, None, Some(value.as_bytes()), &[])
                .unwrap();
        }
        self.batches.push(Batch {
            offset: self.end(),
            timestamp,
            bytes: builder.finish().unwrap().into(),
            is_dropped: false,
        });
    }

    /// The batches that hold these offsets.
    pub(super) fn range(&self, offsets: Range<i64>) -> &[Batch] {
        let index = |offset: i64| usize::try_from(offset.min(self.end()).div_euclid(RECORDS));
        let end = index(offsets.end.saturating_add(RECORDS - 1)).unwrap();
        match offsets.is_empty() {
            true => &[],
            false => &self.batches[index(offsets.start).unwrap()..end],
        }
    }

    fn bytes_from(&self, offset: i64) -> u64 {
        self.range(offset..i64::MAX)
            .iter()
            .map(|one| one.bytes.len() as u64)
            .sum()
    }

    /// Retention may remove only what is too old or too much, and what no mirror needs.
    fn check_expiry(&self, start: i64, wall_ms: i64) {
        let first = self.state.first_offset(self.local_start);
        assert!(
            start <= first || Some(start) <= self.keep_from.or(Some(start)),
            "expired: held"
        );
        for batch in self
            .range(first..start)
            .iter()
            .filter(|one| !one.is_dropped)
        {
            let age_ms = u64::try_from(wall_ms - batch.timestamp).unwrap_or(0);
            let is_old = self.retention_ms.is_some_and(|ms| age_ms > ms);
            let after_bytes = self.bytes_from(batch.offset + RECORDS);
            let is_surplus = self
                .retention_bytes
                .is_some_and(|bytes| after_bytes >= bytes);
            assert!(
                is_old || is_surplus,
                "expired: {} is within retention",
                batch.offset
            );
        }
    }
}

/// Every seventh batch is an aborted transaction.
pub(super) fn aborted(offset: i64) -> Option<Aborted> {
    (offset % (7 * RECORDS) == 0).then_some(Aborted {
        first_offset: offset,
        last_offset: offset + 1,
        producer_id: offset,
        epoch: 0,
    })
}

/// One leadership. Once deposed, it goes on with what it knew.
pub(super) struct Leader {
    world: Rc<World>,
    /// Replaced by a copy when it is deposed.
    partition: RefCell<Rc<RefCell<Partition>>>,
    is_deposed: Cell<bool>,
    /// The step that runs, and whether the site was superseded when it began.
    pub(super) step: Cell<(Step, bool)>,
    pub(super) is_idle: Cell<bool>,
    /// Why its last failed step has failed.
    pub(super) error: RefCell<Option<TierError>>,
}

impl Leader {
    pub(super) fn new(world: &Rc<World>, partition: &Rc<RefCell<Partition>>) -> Rc<Self> {
        let mut shared = partition.borrow_mut();
        (shared.term, shared.uploaded_end) = (shared.term + 1, 0);
        shared.segment_offsets = RECORDS * i64::from(5 + world.bucket.random.below(20));
        Rc::new(Self {
            world: Rc::clone(world),
            partition: RefCell::new(Rc::clone(partition)),
            is_deposed: Cell::new(false),
            step: Cell::new((Step::Adopt, false)),
            is_idle: Cell::new(false),
            error: RefCell::default(),
        })
    }

    pub(super) fn depose(&self) {
        let copy = self.with(|partition| partition.clone());
        self.partition.replace(Rc::new(RefCell::new(copy)));
        self.is_deposed.set(true);
    }

    fn with<T>(&self, change: impl FnOnce(&mut Partition) -> T) -> T {
        change(&mut self.partition.borrow().borrow_mut())
    }

    /// Works for ever.
    pub(super) async fn run(self: Rc<Self>, object_bytes: usize) {
        let (world, footers) = (&self.world, Footers::new(4096));
        let mut uploader = Uploader::new(
            self.with(|one| one.term),
            world.bucket.random.below(1 << 30),
        );
        loop {
            pause().await;
            let ownership = self.with(|one| one.ownership.clone());
            let settings = Settings {
                generation: ownership.confirmed.map_or(0, |claim| claim.generation),
                upload_interval: Duration::from_secs(20),
                check_interval: Duration::from_secs(30),
                object_bytes,
                is_metered: false,
            };
            let step = uploader.poll(world.now.get(), &*self, &settings);
            self.is_idle.set(step.is_none());
            let Some(step) = step else { continue };
            self.step.set((step, self.with(|one| one.is_superseded)));
            // As in the broker, uploads may rely on a verification that is out of date.
            if step == Step::Adopt
                && let Err(error) = ownership.verify(&world.bucket, &world.site).await
            {
                self.error.replace(Some(error));
                continue;
            }
            let (reader, context) = (world.reader(&footers), (&ownership, &world.site, &settings));
            match uploader
                .run((world.now.get(), step), &*self, &reader, context)
                .await
            {
                Ok(_) => world.steps.borrow_mut().push(step),
                Err(error @ TierError::Corrupt { .. }) => panic!("unreadable: {error}"),
                Err(error) => {
                    self.error.replace(Some(error));
                    continue;
                }
            }
            self.with(|partition| {
                partition.uploaded_end = uploader.uploaded_end(&partition.state);
                partition.has_uploaded |= step == Step::Upload;
            });
        }
    }
}

impl Log for Leader {
    fn facts(&self) -> Facts {
        self.with(|partition| Facts {
            state: partition.state,
            local_start: partition.local_start,
            stable_end: partition.end(),
            evict_to: partition.evict_to,
            keep_from: partition.keep_from,
            retention_ms: partition.retention_ms,
            retention_bytes: partition.retention_bytes,
            wall_ms: self.world.wall_ms.get(),
            aged_end: 0,
            has_peers: true,
            is_copying: true,
            is_disk_full: false,
        })
    }

    fn bytes_from(&self, offset: i64) -> u64 {
        self.with(|partition| partition.bytes_from(offset.max(partition.local_start)))
    }

    fn segment_end_after(&self, offset: i64) -> Option<i64> {
        self.with(|partition| {
            let size = partition.segment_offsets;
            let end = (offset.max(partition.local_start).div_euclid(size) + 1) * size;
            (end <= partition.end()).then_some(end)
        })
    }

    async fn read(&self, offsets: Range<i64>, bytes_max: usize) -> Result<Vec<Bytes>, String> {
        pause().await;
        self.with(|partition| {
            let (mut bytes, is_local) = (0, offsets.start >= partition.local_start);
            let batches = partition.range(offsets).iter().take_while(|batch| {
                let before = bytes;
                bytes += batch.bytes.len();
                before == 0 || bytes <= bytes_max
            });
            let pieces = batches.map(|batch| batch.bytes.clone()).collect();
            is_local
                .then_some(pieces)
                .ok_or_else(|| "out of range".to_owned())
        })
    }

    async fn aborted_in(&self, pieces: &[Bytes]) -> Result<Vec<Aborted>, String> {
        let offset = |piece: &Bytes| i64::from_be_bytes(piece[..8].try_into().unwrap());
        Ok(pieces.iter().map(offset).filter_map(aborted).collect())
    }

    async fn evict(&self, offset: i64) -> Result<(), String> {
        self.with(|partition| partition.local_start = partition.local_start.max(offset));
        Ok(())
    }

    async fn commit(&self, head: Option<ObjectRef>, log_start: i64) -> Result<(), String> {
        let (step, was_superseded) = self.step.get();
        pause().await;
        if !self.is_deposed.get() {
            assert!(
                !was_superseded,
                "fencing: {step:?} of a site that another has claimed"
            );
            self.with(|partition| {
                if step == Step::Expire {
                    partition.check_expiry(log_start, self.world.wall_ms.get());
                }
                partition.state = partition
                    .state
                    .advanced(head, log_start, partition.local_start);
            });
        }
        pause().await;
        match self.is_deposed.get() {
            true => Err("deposed".to_owned()),
            false => Ok(()),
        }
    }
}

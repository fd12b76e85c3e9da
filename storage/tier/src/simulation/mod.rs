//! The real core against a faulty bucket, through failovers, deposed leaders and clones.
//!
//! `TIER_SEEDS=N` runs more seeds. A failure prints its seed, and replays.

mod bucket;
mod cases;
mod damage;
mod site;
mod takeover;

use std::cell::RefCell;
use std::panic::catch_unwind;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use test_seeds::{KnownFailure, KnownFailures};

use self::bucket::block_on;
use self::site::{Batch, Leader, Partition, RECORDS, World, aborted};
use crate::TierError;
use crate::claim::{Claim, Ownership};
use crate::key::ObjectId;
use crate::loss::Unreadable;
use crate::planted::{Bug, PLANTED, is_planted};
use crate::reader::Footers;
use crate::uploader::Step;

const OBJECT_BYTES: usize = 400;

type Task = Pin<Box<dyn Future<Output = ()>>>;

struct Run {
    world: Rc<World>,
    /// The copy that owns the site.
    partition: Rc<RefCell<Partition>>,
    leader: Rc<Leader>,
    /// The present leader's task is the last one.
    tasks: Vec<Task>,
    backup: Option<Partition>,
    /// The copy that owned the site before. It keeps running.
    superseded: Option<Rc<RefCell<Partition>>>,
}

impl Run {
    fn new(seed: u64, object_bytes: usize) -> Self {
        let world = World::new(seed);
        let mut partition = Partition {
            ownership: Ownership::new("site".to_owned()),
            has_uploaded: true,
            ..Partition::default()
        };
        assert!(claim(&world, &mut partition, false));
        let partition = Rc::new(RefCell::new(partition));
        let leader = Leader::new(&world, &partition);
        Self {
            tasks: vec![Box::pin(Rc::clone(&leader).run(object_bytes))],
            world,
            partition,
            leader,
            backup: None,
            superseded: None,
        }
    }

    fn below(&self, bound: u32) -> i64 {
        self.world.bucket.random.below(bound).into()
    }

    fn poll(&mut self, index: usize) {
        let mut context = Context::from_waker(Waker::noop());
        assert!(self.tasks[index].as_mut().poll(&mut context).is_pending());
    }

    fn pass(&self, seconds: u32) {
        self.world
            .now
            .update(|now| now + Duration::from_secs(seconds.into()));
        self.world
            .wall_ms
            .update(|ms| ms + i64::from(seconds) * 1000);
    }

    fn elect(&mut self) {
        self.leader = Leader::new(&self.world, &self.partition);
        self.tasks
            .push(Box::pin(Rc::clone(&self.leader).run(OBJECT_BYTES)));
        if self.tasks.len() > 4 {
            drop(self.tasks.remove(0));
        }
    }

    fn produce(&self, partition: &RefCell<Partition>) {
        // Timestamps are out of order by up to a minute.
        let timestamp = self.world.wall_ms.get() - self.below(60_000);
        partition
            .borrow_mut()
            .append(timestamp, self.world.bucket.random.below(1 << 30));
    }

    fn evict(&self, is_verified: bool) {
        let mut partition = self.partition.borrow_mut();
        let end = match is_planted(Bug::EvictsBeforeCommit) {
            true => partition.uploaded_end,
            false => partition.state.end_offset(),
        };
        let start = end - end % partition.segment_offsets;
        partition.evict_to = partition.evict_to.max(start);
        // For space, uploaded records may also go without being read back.
        let start = if is_verified { 0 } else { start };
        partition.local_start = (partition.local_start.max(start)).max(partition.state.log_start);
    }

    /// The disk is full while the bucket is down.
    fn drop_oldest(&self) {
        let mut partition = self.partition.borrow_mut();
        let start = partition.local_start + partition.segment_offsets;
        let start = (start - start % RECORDS).min(partition.end());
        let lost = partition.state.end_offset().max(partition.local_start) - 1..start;
        let committed = partition.state.end_offset();
        for batch in &mut partition.batches {
            batch.is_dropped |= lost.contains(&batch.offset) && batch.offset + RECORDS > committed;
        }
        partition.local_start = partition.local_start.max(start);
    }

    fn delete_records(&self, partition: &RefCell<Partition>) {
        let mut partition = partition.borrow_mut();
        let (state, local_start) = (partition.state, partition.local_start);
        let start = (state.first_offset(local_start) + self.below(40)).min(partition.end());
        partition.state = state.advanced(state.head, start, local_start);
        partition.local_start = local_start.max(start);
    }

    /// Starts the backup beside the original. If it is fenced, the operator may insist.
    fn restore(&mut self) {
        let Some(mut copy) = self.backup.take() else {
            return;
        };
        let failure_percent = self.world.bucket.failure_percent.replace(0);
        let has_won = claim(&self.world, &mut copy, false)
            || self.below(2) == 0 && claim(&self.world, &mut copy, true);
        self.world.bucket.failure_percent.set(failure_percent);
        if has_won {
            copy.has_uploaded = false;
            self.partition.borrow_mut().is_superseded = true;
            let copy = Rc::new(RefCell::new(copy));
            self.superseded = Some(std::mem::replace(&mut self.partition, copy));
            // Its clients write before it reaches the bucket.
            (0..self.below(60)).for_each(|_| self.produce(&self.partition));
            self.elect();
        }
    }

    fn event(&mut self) {
        let (bucket, is_settled) = (&self.world.bucket, self.partition.borrow().has_uploaded);
        match self.below(1000) {
            0..500 => self.poll(self.tasks.len() - 1),
            500..700 => self.poll(bucket.random.below(4) as usize % self.tasks.len()),
            700..840 => self.produce(&self.partition),
            840..860 => self.superseded.iter().for_each(|other| self.produce(other)),
            860..862 => self
                .superseded
                .iter()
                .for_each(|other| self.delete_records(other)),
            862..940 => self.pass(3),
            940..960 => self.evict(self.below(2) == 0),
            960..965 => bucket.apply_late(),
            965..970 => bucket
                .failure_percent
                .set([0, 0, 10, 30, 100][bucket.random.below(5) as usize]),
            970..977 => {
                self.leader.depose();
                self.elect();
            }
            977..979 => drop(claim(&self.world, &mut self.partition.borrow_mut(), false)),
            979 if is_settled => self.drop_oldest(),
            980..982 => self.delete_records(&self.partition),
            982..985 if is_settled => self.backup = Some(self.partition.borrow().clone()),
            985..987 => self.restore(),
            987..990 => {
                let mut partition = self.partition.borrow_mut();
                let cursor = partition
                    .keep_from
                    .map(|at| (at + self.below(200)).min(partition.end()));
                partition.keep_from = cursor;
            }
            990.. if is_settled => self.audit(),
            _ => {}
        }
    }

    /// Every acknowledged record within retention reads back identically, by offset and by time.
    fn audit(&self) {
        let (partition, footers) = (self.partition.borrow(), Footers::new(1 << 20));
        let (state, reader) = (partition.state, self.world.reader(&footers));
        let offsets = state.first_offset(partition.local_start)..partition.local_start;
        let failure_percent = self.world.bucket.failure_percent.replace(0);
        let (mut found, mut offset) = (Vec::<&Batch>::new(), offsets.start);
        while offset < offsets.end.min(state.end_offset()) {
            let extent = block_on(reader.extent(state.head.unwrap(), offset, 300));
            let extent = extent.map_err(|unreadable| unreadable.error());
            let read = extent.and_then(|extent| extent.read(offset..i64::MAX, 200, true));
            let read = read.unwrap_or_else(|error| panic!("unreadable: {error}"));
            let mut rest = read.bytes.as_ref();
            while let Some(base) = rest.first_chunk().copied().map(i64::from_be_bytes) {
                let batch = partition.range(base..base + 1).first();
                let batch = batch.filter(|batch| rest.starts_with(&batch.bytes));
                let batch = batch.unwrap_or_else(|| panic!("different: offset {base}"));
                assert!(aborted(base).is_none_or(|one| read.aborted.contains(&one)));
                rest = &rest[batch.bytes.len()..];
                found.push(batch);
            }
            offset = read.next_offset;
        }
        let mut read = found.iter().map(|batch| batch.offset);
        for batch in partition
            .range(offsets.clone())
            .iter()
            .filter(|one| !one.is_dropped)
        {
            assert!(
                read.any(|offset| offset == batch.offset),
                "lost: offset {}",
                batch.offset
            );
        }
        if let Some(head) = state.head.filter(|_| !found.is_empty()) {
            let timestamp = found[0].timestamp - 60_000 + self.below(300_000);
            let expected = found.iter().find(|batch| batch.timestamp >= timestamp);
            let expected = expected.map(|batch| batch.offset.max(offsets.start));
            let search = reader.offset_for_timestamp(head, offsets.clone(), timestamp, &never_skip);
            let searched = block_on(search).unwrap().map(|(record, _)| record.offset);
            let remote = |offset: Option<i64>| offset.filter(|offset| *offset < offsets.end);
            assert_eq!(
                remote(searched),
                remote(expected),
                "search: for {timestamp}"
            );
        }
        self.world.bucket.failure_percent.set(failure_percent);
    }

    /// Lets the present leader work until it has nothing to do.
    fn settle(&mut self) {
        for _ in 0..2 {
            self.pass(31);
            self.leader.is_idle.set(false);
            let is_idle = (0..100_000).any(|_| {
                self.poll(self.tasks.len() - 1);
                self.leader.is_idle.get()
            });
            let error = self.leader.error.take();
            assert!(is_idle, "stalled: the leader keeps working after {error:?}");
        }
    }

    /// A claim of a later generation that timed out may arrive after the owner's. The owner cannot
    /// tell it from a takeover, so the operator has to claim. No other fencing is excused.
    fn claim_after_late_claim(&self) -> Option<KnownFailure> {
        let (world, mut partition) = (&self.world, self.partition.borrow_mut());
        let verified = block_on(partition.ownership.verify(&world.bucket, &world.site));
        let is_later = |key: &String| {
            let late = Claim::parse(key).filter(|_| key.starts_with(&world.site.claims()));
            let owned = partition.ownership.confirmed;
            late.is_some_and(|late| owned.is_some_and(|own| late.generation > own.generation))
        };
        let is_fenced = matches!(verified, Err(TierError::Fenced(_)));
        if !is_fenced || !world.bucket.late_keys.borrow().iter().any(is_later) {
            return None;
        }
        assert!(claim(world, &mut partition, true));
        Some(KnownFailure::FencedByLateClaim)
    }

    /// Without faults, all is uploaded; and once all is deleted, only the newest object stays.
    fn finish(&mut self) -> Option<KnownFailure> {
        let world = Rc::clone(&self.world);
        world.bucket.failure_percent.set(0);
        world.bucket.apply_late();
        let known_failure = self.claim_after_late_claim();
        self.produce(&self.partition);
        self.settle();
        let end = self.partition.borrow().end();
        assert_eq!(
            self.partition.borrow().uploaded_end,
            end,
            "stalled: not all is uploaded"
        );
        self.evict(false);
        self.audit();
        self.produce(&self.partition);
        self.settle();
        let mut partition = self.partition.borrow_mut();
        partition.state = partition
            .state
            .advanced(partition.state.head, end + RECORDS, 0);
        drop(partition);
        self.settle();
        let objects = world.bucket.objects.borrow();
        let ids = objects.keys().filter_map(|key| ObjectId::parse(key));
        assert_eq!(
            ids.filter(|id| id.end_offset <= end + RECORDS).count(),
            1,
            "left over"
        );
        known_failure
    }
}

async fn never_skip(unreadable: &Unreadable) -> Result<(), TierError> {
    bucket::pause().await;
    Err(unreadable.error())
}

/// Claims the site, as a start does. Returns whether that has succeeded.
fn claim(world: &World, partition: &mut Partition, is_forced: bool) -> bool {
    let attempt = (world.bucket.random.below(1 << 30).into(), is_forced);
    let ownership = partition.ownership.clone();
    let save = async |next: &Ownership| {
        partition.ownership = next.clone();
        Ok::<(), TierError>(())
    };
    block_on(ownership.claim(&world.bucket, &world.site, attempt, save)).is_ok()
}

/// Returns the steps that succeeded, and the known failure that the run has met.
fn simulate(seed: u64) -> (Vec<Step>, Option<KnownFailure>) {
    let mut run = Run::new(seed, OBJECT_BYTES);
    let mut partition = run.partition.borrow_mut();
    partition.retention_ms = (seed & 1 > 0).then_some(200_000);
    partition.retention_bytes = (seed & 2 > 0).then_some(12_000);
    partition.keep_from = (seed & 12 == 12).then_some(0);
    drop(partition);
    (0..3000).for_each(|_| run.event());
    let known_failure = run.finish();
    (run.world.steps.take(), known_failure)
}

#[test]
fn acknowledged_records_survive_faults_failovers_and_clones() {
    let seeds = test_seeds::choose("TIER_SEEDS", 0..24, 1000);
    let (mut steps, mut failed) = (Vec::new(), Vec::new());
    let mut known = KnownFailures::default();
    for seed in seeds {
        match catch_unwind(|| simulate(seed)) {
            Ok((done, known_failure)) => {
                steps.extend(done);
                known.record(seed, known_failure);
            }
            Err(_) => failed.push(seed),
        }
    }
    assert!(failed.is_empty(), "the seeds {failed:?} have failed");
    known.assert_rare();
    for step in [
        Step::Adopt,
        Step::Commit,
        Step::Expire,
        Step::Publish,
        Step::Delete,
    ] {
        assert!(steps.contains(&step), "no {step:?} has happened");
    }
}

#[test]
fn planted_bugs_are_found() {
    for (bug, check) in [
        (Bug::EvictsBeforeCommit, "lost: "),
        (Bug::IgnoresClaim, "fencing: "),
        (Bug::ReusesKeys, "overwritten: "),
        (Bug::NeedsAlignedSegment, "stalled: "),
        (Bug::DeletesLiveObject, "unreadable: "),
        (Bug::SearchesBelowStart, "search: "),
        (Bug::CountsBytesTwice, "expired: "),
        (Bug::AdoptsForeignHistory, "different: "),
        (Bug::ServesOnePartition, "starved: "),
    ] {
        PLANTED.set(Some(bug));
        let is_found = (0..300).any(|seed| {
            let result = catch_unwind(|| match bug == Bug::ServesOnePartition {
                true => cases::one_fetch_starts_the_downloads_of_all_its_partitions(),
                false => drop(simulate(seed)),
            });
            let message = result
                .err()
                .and_then(|panic| panic.downcast::<String>().ok());
            message.is_some_and(|message| message.contains(check))
        });
        PLANTED.set(None);
        assert!(is_found, "{bug:?} was not found");
    }
}

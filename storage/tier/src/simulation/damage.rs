//! A bucket that loses, damages, withholds and keeps single objects, or fails as a whole.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::catch_unwind;

use bytes::Bytes;

use super::bucket::{Outage, block_on};
use super::cases::uploaded;
use super::site::RECORDS;
use super::{OBJECT_BYTES, Run, claim};
use crate::footer::{Footer, ObjectRef};
use crate::key::ObjectId;
use crate::loss::Suspects;
use crate::planted::{Bug, PLANTED};
use crate::reader::Footers;
use crate::uploader::Step;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Deleted,
    Flipped,
    Truncated,
    Denied,
}

const DAMAGES: [Damage; 4] = [
    Damage::Deleted,
    Damage::Flipped,
    Damage::Truncated,
    Damage::Denied,
];

impl Run {
    /// Newest first.
    fn keys(&self) -> Vec<String> {
        let objects = self.world.bucket.objects.borrow();
        let keys = objects.keys().filter(|key| ObjectId::parse(key).is_some());
        keys.cloned().collect()
    }

    /// The offsets that were written to an object.
    fn offsets_of(&self, key: &str) -> Range<i64> {
        let body = &self.world.bucket.written.borrow()[key];
        let object = ObjectRef::listed(ObjectId::parse(key).unwrap(), body.len() as u64);
        Footer::decode(body, object).unwrap().first_offset()..object.id.end_offset
    }

    /// It may cost the object's own records that are evicted, or being evicted.
    fn damage(&self, key: &str, damage: Damage) {
        let (bucket, mut partition) = (&self.world.bucket, self.partition.borrow_mut());
        let mut body = bucket.written.borrow()[key].to_vec();
        let position = bucket.random.below(body.len().try_into().unwrap()) as usize;
        match damage {
            Damage::Deleted => {}
            Damage::Flipped => body[position] ^= 1,
            Damage::Truncated => body.truncate(position),
            Damage::Denied => drop(bucket.denied.borrow_mut().insert(key.to_owned())),
        }
        let mut objects = bucket.objects.borrow_mut();
        objects.remove(key);
        objects.extend((!matches!(damage, Damage::Deleted)).then(|| (key.to_owned(), body.into())));
        let is_evicting = self.leader.step.get().0 == Step::Evict && !self.leader.is_idle.get();
        let end = (partition.local_start).max(partition.evict_to * i64::from(is_evicting));
        let offsets = self.offsets_of(key);
        for batch in &mut partition.batches {
            batch.is_dropped |= offsets.contains(&batch.offset) && batch.offset < end;
        }
    }

    /// Reads the evicted records as a consumer does, until it has to wait. Returns how far it came,
    /// and how many offsets it skipped.
    fn consume(&self, suspects: &Suspects, from: i64) -> (i64, i64) {
        let (partition, footers) = (self.partition.borrow(), Footers::new(1 << 20));
        let (world, state) = (&self.world, partition.state);
        let (reader, end) = (
            world.reader(&footers),
            partition.local_start.min(state.end_offset()),
        );
        let (mut offset, mut skipped) = (from.max(state.log_start), 0);
        while offset < end {
            let (next, bytes) = match block_on(reader.extent(state.head.unwrap(), offset, 300)) {
                Ok(extent) => {
                    let read = extent.read(offset..end, usize::MAX, true).unwrap();
                    (read.next_offset, read.bytes)
                }
                Err(lost) => {
                    let owner = (&partition.ownership, &world.site);
                    if block_on(suspects.confirm(world.now.get(), &reader, owner, &lost)).is_err() {
                        break;
                    }
                    (lost.offsets.end, Bytes::new())
                }
            };
            let mut rest = bytes.as_ref();
            for batch in partition.range(offset..next.min(end)) {
                let after = rest.strip_prefix(batch.bytes.as_ref());
                assert!(
                    after.is_some() || batch.is_dropped,
                    "skipped: offset {}",
                    batch.offset
                );
                skipped += RECORDS * i64::from(after.is_none());
                rest = after.unwrap_or(rest);
            }
            assert!(rest.is_empty(), "different: offset {offset}");
            offset = next;
        }
        (offset, skipped)
    }

    /// Reads all evicted records, however long that takes; returns how many offsets were skipped.
    fn consume_all(&self) -> i64 {
        let (suspects, mut offset, mut skipped) = (Suspects::default(), 0, 0);
        for _ in 0..1000 {
            let read = self.consume(&suspects, offset);
            (offset, skipped) = (read.0, skipped + read.1);
            if offset >= self.partition.borrow().local_start {
                return skipped;
            }
            self.pass(900);
        }
        panic!("stalled: the reader waits at {offset}");
    }

    /// Evicts below `end`, through any pauses.
    fn evict_below(&mut self, end: i64) {
        self.partition.borrow_mut().evict_to = end;
        let is_evicted = (0..20).any(|_| {
            self.settle();
            self.partition.borrow().local_start >= end
        });
        assert!(is_evicted, "stalled: not evicted below {end}");
    }

    fn fail_over(&mut self) {
        self.leader.depose();
        self.elect();
    }

    /// Moves the site to a bucket with these objects, and returns those of the previous one.
    fn change_bucket(&mut self, objects: BTreeMap<String, Bytes>) -> BTreeMap<String, Bytes> {
        let previous = self.world.bucket.objects.replace(objects);
        assert!(claim(&self.world, &mut self.partition.borrow_mut(), true));
        self.fail_over();
        previous
    }

    fn damaging_event(&mut self, suspects: &Suspects) {
        let bucket = &self.world.bucket;
        let pick = |bound: usize| bucket.random.below(bound.max(1).try_into().unwrap()) as usize;
        let any_key = || self.keys().into_iter().nth(pick(self.keys().len().min(40)));
        match self.below(2000) {
            0..1500 => self.poll(self.tasks.len() - 1),
            1500..1700 => self.poll(pick(self.tasks.len())),
            1700..1860 => self.produce(&self.partition),
            1860..1940 => self.pass(3),
            1940..1946 => self.evict(true),
            1946..1950 => bucket.failure_percent.set([0, 0, 0, 10][pick(4)]),
            1950..1953 => self.fail_over(),
            1953..1955 => self.delete_records(&self.partition),
            1955..1961 => any_key()
                .iter()
                .for_each(|key| self.damage(key, DAMAGES[pick(4)])),
            // The store returns to a snapshot.
            1961 => {
                (self.keys().iter().take(pick(6))).for_each(|key| self.damage(key, Damage::Deleted))
            }
            1962..1966 => bucket.locked.borrow_mut().extend(any_key()),
            1966..1969 => {
                let outages = [
                    Outage::Denies,
                    Outage::FindsNothing,
                    Outage::Garbles,
                    Outage::IsAnother,
                ];
                bucket.outage.set(Some(outages[pick(4)]));
            }
            1969..1985 => bucket.outage.set(None),
            1985 => drop(claim(&self.world, &mut self.partition.borrow_mut(), false)),
            _ => drop(self.consume(suspects, 0)),
        }
    }
}

/// A failure prints every object that was written, as `TERM.NUMBER:END`.
#[expect(
    clippy::print_stdout,
    reason = "the test harness shows it with the failure"
)]
impl Drop for Run {
    fn drop(&mut self) {
        if !std::thread::panicking() || PLANTED.get().is_some() {
            return;
        }
        let (bucket, partition) = (&self.world.bucket, self.partition.borrow());
        let name = |id: ObjectId| format!("{}.{}:{}", id.term, id.number, id.end_offset);
        println!(
            "{:?}, local from {}, {:?}",
            partition.state, partition.local_start, bucket.outage
        );
        for (key, body) in bucket.written.borrow().iter() {
            let Some(id) = ObjectId::parse(key) else {
                continue;
            };
            let footer = Footer::decode(body, ObjectRef::listed(id, body.len() as u64)).unwrap();
            let is_sound = bucket.objects.borrow().get(key) == Some(body)
                && !bucket.denied.borrow().contains(key);
            let runs = footer
                .index
                .iter()
                .map(|run| name(run.last.id) + &"+".repeat(run.level.into()));
            println!(
                "generation {} {} from {}, {} bytes, sound {is_sound}: {}",
                id.generation,
                name(id),
                footer.first_offset(),
                footer.total_bytes,
                runs.collect::<Vec<_>>().join(" ")
            );
        }
    }
}

/// Returns the steps that succeeded.
fn simulate(seed: u64) -> Vec<Step> {
    let (mut run, suspects) = (Run::new(seed, OBJECT_BYTES), Suspects::default());
    run.partition.borrow_mut().retention_bytes = (seed & 1 > 0).then_some(12_000);
    (0..4000).for_each(|_| run.damaging_event(&suspects));
    run.world.bucket.failure_percent.set(0);
    run.world.bucket.outage.set(None);
    (0..30).for_each(|_| run.produce(&run.partition));
    run.settle();
    let partition = run.partition.borrow().clone();
    assert_eq!(
        partition.uploaded_end,
        partition.end(),
        "stalled: not all is uploaded"
    );
    run.evict_below(partition.state.end_offset());
    run.consume_all();
    run.world.steps.take()
}

#[test]
fn a_damaged_object_costs_at_most_its_evicted_records() {
    let all = test_seeds::choose("TIER_SEEDS", 0..16, 1000);
    let (mut steps, mut failed) = (Vec::new(), Vec::new());
    for seed in test_seeds::number("TIER_SEED").map_or(all, |seed| seed..seed + 1) {
        match catch_unwind(|| simulate(seed)) {
            Ok(done) => steps.extend(done),
            Err(_) => failed.push(seed),
        }
    }
    assert!(failed.is_empty(), "the seeds {failed:?} have failed");
    assert!(steps.contains(&Step::Repair));
}

/// The object that leads to a repair is lost. A deposed leader has written the one before it, with
/// an index from before the repair.
#[test]
fn an_abandoned_index_hides_no_repair() {
    let run = || drop(simulate(149_012));
    PLANTED.set(Some(Bug::TrustsAbandonedIndex));
    let result = catch_unwind(run);
    PLANTED.set(None);
    let message = result.unwrap_err().downcast::<String>().unwrap();
    assert!(message.starts_with("skipped: "), "{message}");
    run();
}

#[test]
fn planted_bugs_are_found() {
    for (bug, check) in [
        (Bug::EvictsUnverified, "skipped: "),
        (Bug::LostObjectHidesOlderOnes, "skipped: "),
        (Bug::SkipsWithoutConfirmation, "skipped: "),
        (Bug::RefusedDeleteStopsUploads, "stalled: "),
        (Bug::RepairDropsLaterObjects, "traffic: "),
    ] {
        PLANTED.set(Some(bug));
        let is_found = (0..100).any(|seed| {
            let result = catch_unwind(|| match bug == Bug::RepairDropsLaterObjects {
                true => only_the_damaged_records_are_uploaded_again(),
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

/// Of 40 objects: the head, one beside it, one that indexes a run, one within that, and the oldest.
fn each_damage() -> impl Iterator<Item = (usize, Damage)> {
    let places = [0, 1, 8, 20, 39].into_iter();
    places.flat_map(|place| DAMAGES.map(|damage| (place, damage)))
}

#[test]
fn only_the_damaged_records_are_uploaded_again() {
    for (place, damage) in each_damage() {
        let (mut run, head) = uploaded(0..40);
        let before = run.keys();
        run.damage(&before[place], damage);
        run.fail_over();
        run.evict_below(head.id.end_offset);
        let added = run.keys().into_iter().filter(|key| !before.contains(key));
        let offsets = added.flat_map(|key| run.offsets_of(&key));
        assert!(
            offsets.eq(run.offsets_of(&before[place])),
            "traffic: {place} {damage:?}"
        );
        assert_eq!(run.consume_all(), 0);
    }
}

#[test]
fn searches_and_retention_pass_a_lost_object() {
    for (place, damage) in each_damage() {
        let now_ms = Run::new(0, 1).world.wall_ms.get();
        let (mut run, head) = uploaded(now_ms..now_ms + 40);
        run.evict_below(head.id.end_offset);
        run.damage(&run.keys()[place], damage);
        run.fail_over();
        for timestamp in [now_ms + 100, now_ms + 1_000_000_000] {
            run.partition.borrow_mut().segment_offsets = RECORDS;
            run.partition.borrow_mut().append(timestamp, 1);
            run.settle();
        }
        assert_eq!(run.consume_all(), RECORDS, "{place} {damage:?}");
        let (footers, head) = (
            Footers::new(1 << 20),
            run.partition.borrow().state.head.unwrap(),
        );
        let reader = run.world.reader(&footers);
        let found =
            block_on(reader.offset_for_timestamp(head, 0..99, now_ms + 25, &async |_| Ok(())));
        assert_eq!(found.unwrap().unwrap().0.offset, 25 * RECORDS);
        let found = block_on(reader.max_timestamp(head, 0, &async |_| Ok(())));
        assert_eq!(found.unwrap().unwrap().0.offset, 41 * RECORDS);
        run.partition.borrow_mut().retention_ms = Some(1000);
        run.settle();
        assert_eq!(
            run.partition.borrow().state.log_start,
            41 * RECORDS,
            "{place} {damage:?}"
        );
    }
}

#[test]
fn a_new_bucket_is_filled_and_the_old_one_can_return() {
    let (mut run, head) = uploaded(0..200);
    run.partition.borrow_mut().retention_bytes = Some(1 << 20);
    run.evict_below(41);
    let old = run.change_bucket(BTreeMap::new());
    (0..30).for_each(|_| run.produce(&run.partition));
    run.evict_below(head.id.end_offset);
    assert_eq!(
        run.consume(&Suspects::default(), 41),
        (head.id.end_offset, 0)
    );
    run.change_bucket(old);
    let end = run.partition.borrow().state.end_offset();
    run.evict_below(end);
    assert_eq!(
        (run.partition.borrow().state.log_start, run.consume_all()),
        (0, 0)
    );
}

#[test]
fn a_store_that_cannot_be_read_causes_no_eviction_no_repair_and_no_skip() {
    for outage in [Outage::Denies, Outage::FindsNothing, Outage::Garbles] {
        let ((mut run, head), suspects) = (uploaded(0..4), Suspects::default());
        run.evict_below(RECORDS);
        run.world.bucket.outage.set(Some(outage));
        run.partition.borrow_mut().evict_to = head.id.end_offset;
        run.fail_over();
        for _ in 0..20 {
            run.pass(600);
            run.produce(&run.partition);
            run.settle();
            assert_eq!(run.consume(&suspects, 0), (0, 0));
        }
        let partition = run.partition.borrow().clone();
        assert_eq!(
            (partition.local_start, partition.uploaded_end),
            (RECORDS, partition.end())
        );
        assert!(!run.world.steps.borrow().contains(&Step::Repair));
        run.world.bucket.outage.set(None);
        run.evict_below(head.id.end_offset);
        assert_eq!(run.consume_all(), 0);
    }
}

#[test]
fn a_locked_object_is_deleted_later_and_the_others_at_once() {
    let (mut run, head) = uploaded(0..40);
    let locked = run.keys().swap_remove(5);
    run.world.bucket.locked.borrow_mut().insert(locked.clone());
    run.partition.borrow_mut().state.log_start = head.id.end_offset;
    (0..10).for_each(|_| run.settle());
    assert_eq!(run.keys()[1..], [locked]);
    run.world.bucket.locked.take();
    run.settle();
    assert_eq!(run.keys().len(), 1);
}

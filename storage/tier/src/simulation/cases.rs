//! Cases that need a particular history.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::bucket::block_on;
use super::site::{LOG, RECORDS, World};
use super::{Run, never_skip};
use crate::cache::ReadCache;
use crate::challenge::{Challenge, is_challenged};
use crate::claim::Ownership;
use crate::footer::ObjectRef;
use crate::key::LogId;
use crate::reader::Footers;

/// A run with one object for each timestamp, and the newest of them.
pub(super) fn uploaded(timestamps: impl IntoIterator<Item = i64>) -> (Run, ObjectRef) {
    let mut run = Run::new(1, 1);
    for timestamp in timestamps {
        run.partition.borrow_mut().append(timestamp, 1);
    }
    run.partition.borrow_mut().segment_offsets = RECORDS;
    run.settle();
    let head = run.partition.borrow().state.head.unwrap();
    (run, head)
}

#[test]
fn a_cold_seek_takes_one_request_per_level_and_two_more() {
    let (run, head) = uploaded(0..1100);
    for number in [0, 31, 32, 500, 1023, 1024, 1099] {
        let (footers, before) = (Footers::new(1 << 20), run.world.bucket.requests.get());
        let reader = run.world.reader(&footers);
        let found = block_on(reader.offset_for_timestamp(head, 0..i64::MAX, number, &never_skip));
        assert_eq!(found.unwrap().unwrap().0.offset, number * RECORDS);
        assert!(run.world.bucket.requests.get() - before <= 5, "{number}");
    }
}

#[test]
fn the_largest_timestamp_is_that_of_a_record_that_is_not_deleted() {
    let (run, head) = uploaded((0..70).map(|at| [900, 5, 700, 800].get(at).map_or(1, |one| *one)));
    let footers = Footers::new(1 << 20);
    for (start, expected) in [(0, 900), (2, 800), (8, 1)] {
        let found = block_on(
            run.world
                .reader(&footers)
                .max_timestamp(head, start, &never_skip),
        );
        assert_eq!(found.unwrap().unwrap().0.timestamp, expected);
    }
}

#[test]
fn records_of_before_the_clock_was_set_expire_only_with_later_ones() {
    let now_ms = World::new(0).wall_ms.get();
    let (mut run, _) = uploaded([5_000, 6_000, now_ms, now_ms + 900_000]);
    run.partition.borrow_mut().retention_ms = Some(500_000);
    run.settle();
    assert_eq!(run.partition.borrow().state.log_start, 0);
    run.world.wall_ms.set(7_000_000);
    run.settle();
    assert_eq!(
        run.partition.borrow().state.log_start,
        0,
        "the clock is back in 1970"
    );
    run.world.wall_ms.set(now_ms + 600_000);
    run.settle();
    assert_eq!(run.partition.borrow().state.log_start, 3 * RECORDS);
}

#[test]
fn any_changed_byte_of_an_object_is_an_error() {
    let (run, head) = uploaded([1]);
    let key = run.world.reader(&Footers::new(0)).key(head.id);
    let whole = run.world.bucket.objects.borrow()[&key].to_vec();
    for position in 0..whole.len() {
        let mut changed = whole.clone();
        changed[position] ^= 0x10;
        run.world
            .bucket
            .objects
            .borrow_mut()
            .insert(key.clone(), changed.into());
        let extent = block_on(run.world.reader(&Footers::new(0)).extent(head, 0, 1));
        assert!(extent.unwrap_err().error().is_data_loss(), "{position}");
    }
}

#[test]
fn of_two_racing_copies_at_most_one_claims_the_site() {
    let mut winners = 0;
    for seed in test_seeds::shifted(0..200) {
        let world = World::new(seed);
        let claim = |token| {
            let ownership = Ownership::new("site".to_owned());
            ownership.claim(&world.bucket, &world.site, (token, false), async |_| Ok(()))
        };
        let (mut tasks, mut results) = ([pin!(claim(1)), pin!(claim(2))], [None; 2]);
        while results.contains(&None) {
            let index = world.bucket.random.below(2) as usize;
            let mut context = Context::from_waker(Waker::noop());
            for _ in 0..world.bucket.random.below(6) {
                if results[index].is_none()
                    && let Poll::Ready(result) = tasks[index].as_mut().poll(&mut context)
                {
                    results[index] = Some(result.is_ok());
                }
            }
        }
        assert_ne!(results, [Some(true); 2], "seed {seed}");
        winners += usize::from(results.contains(&Some(true)));
    }
    assert!(
        (1..200).contains(&winners),
        "both outcomes occur: {winners}"
    );
}

#[test]
fn a_late_claim_of_the_same_generation_fences_only_its_writer() {
    let world = World::new(0);
    // Returns what the claimant saves before its request, and what after it.
    let claim = |token| {
        let mut saved = Vec::new();
        let save = async |next: &Ownership| {
            saved.push(next.clone());
            Ok(())
        };
        let ownership = Ownership::new("site".to_owned());
        block_on(ownership.claim(&world.bucket, &world.site, (token, false), save)).unwrap();
        saved
    };
    let loser = claim(1).remove(0);
    let mut late = world.bucket.objects.take();
    let winner = claim(2).remove(1);
    world.bucket.objects.borrow_mut().append(&mut late);
    block_on(winner.verify(&world.bucket, &world.site)).unwrap();
    block_on(loser.verify(&world.bucket, &world.site)).unwrap_err();
}

#[test]
fn a_restored_backup_uploads_what_the_original_has_dropped() {
    let (mut run, _) = uploaded([1]);
    (0..3).for_each(|_| run.produce(&run.partition));
    let mut backup = run.partition.borrow().clone();
    run.partition.borrow_mut().local_start = 3 * RECORDS;
    run.settle();
    assert!(super::claim(&run.world, &mut backup, false));
    run.partition = Rc::new(RefCell::new(backup));
    run.elect();
    run.settle();
    run.partition.borrow_mut().local_start = 4 * RECORDS;
    run.produce(&run.partition);
    run.settle();
    run.audit();
}

/// Carries out the downloads that the cache permits.
fn download(run: &Run, head: ObjectRef, cache: &RefCell<ReadCache>, now: Duration) {
    let footers = Footers::new(1 << 20);
    while let Some(next) = { cache.borrow_mut().poll_download(now, 1000) } {
        let (position, reader) = (next.position, run.world.reader(&footers));
        let extent = block_on(reader.extent(head, position.1, next.bytes_max));
        cache
            .borrow_mut()
            .handle_downloaded(now, position, Ok(extent.unwrap()));
    }
}

#[test]
pub(super) fn one_fetch_starts_the_downloads_of_all_its_partitions() {
    let ((run, head), cache) = (uploaded([1]), RefCell::new(ReadCache::new(1 << 20)));
    let fetch = || {
        let logs = (0..5).map(|partition| LogId { partition, ..LOG });
        let read = |log| {
            cache
                .borrow_mut()
                .read(Duration::ZERO, log, 0..2, (1, true))
        };
        logs.filter_map(|log| read(log).unwrap()).count()
    };
    assert_eq!(fetch(), 0);
    download(&run, head, &cache, Duration::ZERO);
    assert_eq!(fetch(), 5, "starved: some partitions");
}

#[test]
fn more_readers_than_the_cache_holds_take_turns_without_waste() {
    let ((run, head), cache) = (uploaded(0..10), RefCell::new(ReadCache::new(1500)));
    let (mut offsets, mut rounds) = ([0; 40], 0);
    while offsets != [10 * RECORDS; 40] {
        for (partition, offset) in (0..).zip(&mut offsets).filter(|one| *one.1 < 10 * RECORDS) {
            let log = LogId { partition, ..LOG };
            let read = cache
                .borrow_mut()
                .read(Duration::ZERO, log, *offset..99, (1, true));
            *offset = read.unwrap().map_or(*offset, |read| read.next_offset);
        }
        download(&run, head, &cache, Duration::ZERO);
        // One block may exceed its share.
        assert!(cache.borrow().used_bytes() < 2000);
        rounds += 1;
        assert!(rounds < 400, "starved: {offsets:?}");
    }
}

#[test]
fn only_the_last_writer_of_a_site_replaces_its_lost_claim() {
    let (mut run, _) = uploaded([1]);
    let earlier = run.partition.borrow().ownership.clone();
    assert!(super::claim(
        &run.world,
        &mut run.partition.borrow_mut(),
        false
    ));
    run.produce(&run.partition);
    run.settle();
    let (bucket, site) = (&run.world.bucket, &run.world.site);
    let rehearsal = block_on(Ownership::restored((bucket, site), "site".to_owned(), 0)).unwrap();
    let owner = run.partition.borrow().ownership.clone();
    bucket
        .objects
        .borrow_mut()
        .retain(|key, _| !key.starts_with(&site.claims()));
    block_on(earlier.verify(bucket, site)).unwrap_err();
    block_on(rehearsal.verify(bucket, site)).unwrap_err();
    block_on(owner.verify(bucket, site)).unwrap();
    bucket.objects.take();
    block_on(owner.verify(bucket, site)).unwrap_err();
}

#[test]
fn a_challenge_runs_out_across_restarts_and_with_a_stopped_clock() {
    let (world, at) = (World::new(0), Duration::from_secs);
    let place = (&world.bucket, &world.site);
    let left = |challenge: &mut Challenge, uptime, wall: u64| {
        block_on(challenge.advance(place, 1, (at(uptime), wall * 1000), at(3600))).unwrap()
    };
    assert_eq!(left(&mut Challenge::default(), 0, 100), at(3900));
    assert_eq!(left(&mut Challenge::default(), 0, 3100), at(900));
    let mut in_1970 = Challenge::default();
    assert_eq!(left(&mut in_1970, 10, 0), at(3900));
    assert_eq!(left(&mut in_1970, 3910, 0), at(0));
    let responses = [1, 2, 1].map(|one| block_on(is_challenged(place, one)).unwrap());
    assert_eq!(responses, [true, false, false]);
}

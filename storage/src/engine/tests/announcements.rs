//! Announced records are collected when their commit starts, and that starts no later for it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use storage_journal::flush::{STEADY_INTERVAL, Urgency};
use storage_journal::journal::Collector;
use storage_journal::options::Options;
use storage_segments::testing::MemoryDisk;

use crate::Entry;
use crate::engine::tests::segments::small_ring;
use crate::engine::tests::{Harness, TestLog, batch, new_log};

const MS: Duration = Duration::from_millis(1);

/// The time and the argument of one call of the collector.
type Collection = (Duration, Option<Urgency>);

/// A journal on flash whose budget was used up at time zero, and the calls of its collector.
struct Site {
    harness: Harness,
    log: Rc<TestLog>,
    collections: Rc<RefCell<Vec<Collection>>>,
}

fn append_with(log: &TestLog, urgency: Urgency) {
    let entry = Entry::Batch {
        bytes: batch(1, 50, 0),
        first_index: log.next_index(),
        term: 1,
    };
    log.append_with(entry, urgency).unwrap();
}

impl Site {
    fn new(is_cluster_member: bool, collector_appends: bool) -> Self {
        let options = Options {
            is_flash: true,
            is_cluster_member,
            ..small_ring()
        };
        let mut harness = Harness::open(&MemoryDisk::new(), options);
        let log = Rc::new(new_log(&harness, 1));
        for _ in 0..8 {
            append_with(&log, Urgency::Prompt);
            harness.settle();
        }
        let collections = Rc::new(RefCell::new(Vec::new()));
        let (calls, clock) = (Rc::clone(&collections), harness.clock.clone());
        let own_log = Rc::clone(&log);
        let collect = move |deadline: Option<Urgency>| {
            calls.borrow_mut().push((clock.now.get(), deadline));
            if collector_appends {
                append_with(&own_log, deadline.unwrap_or(Urgency::Steady));
            }
        };
        harness.engine.set_collector(Collector(Rc::new(collect)));
        if is_cluster_member {
            let collecting = harness.engine.clone().run_collector();
            harness.workers.push(Some(Box::pin(collecting)));
        }
        Self {
            harness,
            log,
            collections,
        }
    }

    fn run_until(&mut self, end: Duration) {
        self.harness.settle();
        while self.harness.clock.now.get() < end {
            self.harness.clock.now.update(|now| now + MS);
            self.harness.settle();
        }
    }

    fn announce(&mut self, bytes: usize) {
        assert!(self.harness.engine.takes_announcement(Urgency::Steady));
        self.harness.engine.announce(1, bytes, Urgency::Steady);
        self.harness.settle();
    }

    fn is_flushed(&self) -> bool {
        self.harness.persisted(self.log.slot()) + 1 == self.log.next_index()
    }
}

#[test]
fn announced_records_are_in_the_commit_that_an_append_would_have_got() {
    let mut site = Site::new(false, true);
    for time in [10, 50, 89] {
        site.run_until(MS * time);
        site.announce(100);
    }
    assert_eq!(*site.collections.borrow(), []);
    site.run_until(STEADY_INTERVAL);
    assert_eq!(*site.collections.borrow(), [(STEADY_INTERVAL, None)]);
    assert!(site.is_flushed());
}

#[test]
fn a_prompt_append_or_a_full_commit_takes_the_announced_records_along() {
    let mut site = Site::new(false, true);
    assert!(!site.harness.engine.takes_announcement(Urgency::Awaited));
    site.announce(100);
    append_with(&site.log, Urgency::Prompt);
    site.run_until(MS);
    assert_eq!(site.collections.take(), [(Duration::ZERO, None)]);
    site.announce(64 * 1024);
    assert_eq!(site.collections.take(), [(MS, None)]);
    assert!(site.is_flushed());
}

#[test]
fn followers_get_the_records_before_the_commit_and_with_its_deadline() {
    let mut site = Site::new(true, true);
    site.run_until(MS * 10);
    site.announce(100);
    site.run_until(MS * 89);
    assert_eq!(
        site.collections.take(),
        [(MS * 84, Some(Urgency::Within(6)))]
    );
    // These were not delayed, so they must not cause a flush of their own on a follower.
    site.announce(100);
    assert_eq!(site.collections.take(), [(MS * 89, None)]);
    assert!(!site.is_flushed());
    site.run_until(STEADY_INTERVAL);
    assert!(site.is_flushed());
}

#[test]
fn records_that_are_refused_after_all_leave_no_commit_due() {
    let mut site = Site::new(false, false);
    let commits = site.harness.engine.stats().journal.commits;
    site.announce(100);
    site.run_until(STEADY_INTERVAL * 2);
    assert_eq!(site.collections.borrow().len(), 1);
    assert!(!site.harness.engine.has_due_commits());
    assert_eq!(site.harness.engine.stats().journal.commits, commits);
}

#[test]
fn readings_still_share_batches_while_the_disk_of_a_leader_is_slow() {
    let mut site = Site::new(true, true);
    // Only the collector runs, as when all writers wait for the disk.
    let collector = site.harness.workers.pop();
    let _writers = std::mem::replace(&mut site.harness.workers, Vec::from_iter(collector));
    for time in (0..600).step_by(3) {
        site.run_until(MS * time);
        site.announce(100);
    }
    let times = Vec::from_iter(site.collections.take().into_iter().map(|(time, _)| time));
    assert!((6..16).contains(&times.len()), "{times:?}");
    assert!(
        times
            .windows(2)
            .all(|pair| pair[1] <= pair[0] + STEADY_INTERVAL),
        "{times:?}"
    );
}

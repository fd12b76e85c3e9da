//! Many logs that wait for room at once.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use storage_segments::disk_budget::DeviceSpace;
use storage_segments::testing::MemoryDisk;

use super::segments::small_ring;
use super::{Harness, TestLog, append, batch, new_log};
use crate::AppendError;

const LOGS: u8 = 50;

struct Counted(Arc<AtomicUsize>);

impl Wake for Counted {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

type Waiting<'a> = Pin<Box<dyn Future<Output = Result<(), AppendError>> + 'a>>;

/// Polls each with a waker of its own, and drops those that have got room.
fn poll_all(waiting: &mut Vec<Waiting<'_>>, woken: &Arc<AtomicUsize>) {
    waiting.retain_mut(|future| {
        let waker = Waker::from(Arc::new(Counted(Arc::clone(woken))));
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        polled != Poll::Ready(Ok(()))
    });
}

#[test]
fn a_change_wakes_one_of_many_logs_and_all_get_room() {
    let mut harness = Harness::open(&MemoryDisk::new(), small_ring());
    let logs: Vec<TestLog> = (0..LOGS).map(|number| new_log(&harness, number)).collect();
    harness.settle();
    for seed in 0..u8::MAX {
        if logs[0].has_room(15_000) {
            append(&logs[0], batch(1, 15_000, seed));
        }
    }
    let woken = Arc::new(AtomicUsize::new(0));
    let mut waiting: Vec<Waiting<'_>> = logs
        .iter()
        .map(|log| Box::pin(log.wait_room(15_000)) as Waiting<'_>)
        .collect();
    poll_all(&mut waiting, &woken);
    assert_eq!(waiting.len(), usize::from(LOGS), "the buffers are full");
    logs[0].shared.journal.ring_changed.notify();
    assert_eq!(woken.load(Ordering::Relaxed), 1);
    for _ in 0..LOGS {
        harness.advance();
        poll_all(&mut waiting, &woken);
    }
    assert!(waiting.is_empty(), "{} still wait", waiting.len());
}

#[test]
fn a_log_that_goes_away_keeps_no_other_waiting() {
    let mut harness = Harness::open(&MemoryDisk::new(), small_ring());
    let logs: Vec<TestLog> = (0..2).map(|number| new_log(&harness, number)).collect();
    harness.settle();
    for seed in 0..u8::MAX {
        if logs[1].has_room(15_000) {
            append(&logs[1], batch(1, 15_000, seed));
        }
    }
    let woken = Arc::new(AtomicUsize::new(0));
    let mut gone: Vec<Waiting<'_>> = vec![Box::pin(logs[0].wait_room(15_000))];
    let mut other: Vec<Waiting<'_>> = vec![Box::pin(logs[1].wait_room(15_000))];
    poll_all(&mut gone, &woken);
    poll_all(&mut other, &woken);
    assert_eq!((gone.len(), other.len()), (1, 1));
    logs[0].shared.close_log(&logs[0].log);
    let polled = gone[0]
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()));
    assert_eq!(polled, Poll::Ready(Err(AppendError::Closed)));
    harness.advance();
    poll_all(&mut other, &woken);
    assert!(other.is_empty());
}

#[test]
fn what_fits_a_nearly_full_disk_does_not_wait_behind_what_does_not() {
    let mut harness = Harness::open(&MemoryDisk::new(), small_ring());
    let logs: Vec<TestLog> = (0..2).map(|number| new_log(&harness, number)).collect();
    harness.settle();
    harness.engine.disk_budget().set_device_space(DeviceSpace {
        free_bytes: 64 << 20,
        total_bytes: 1 << 30,
        reserve: Some(0),
    });
    let device_bytes = harness.engine.disk_budget().device_bytes();
    let large = usize::try_from(device_bytes).unwrap() + 1;
    let woken = Arc::new(AtomicUsize::new(0));
    let mut too_large: Vec<Waiting<'_>> = vec![Box::pin(logs[0].wait_room(large))];
    let mut fitting: Vec<Waiting<'_>> = vec![Box::pin(logs[1].wait_room(15_000))];
    // The large one calls the disk full for a moment.
    poll_all(&mut too_large, &woken);
    poll_all(&mut fitting, &woken);
    harness.advance();
    poll_all(&mut fitting, &woken);
    assert_eq!((too_large.len(), fitting.len()), (1, 0));
}

#[test]
fn what_a_nearly_full_disk_has_no_room_for_is_no_reason_to_look_without_a_pause() {
    let mut harness = Harness::open(&MemoryDisk::new(), small_ring());
    let log = new_log(&harness, 1);
    harness.settle();
    harness.engine.disk_budget().set_device_space(DeviceSpace {
        free_bytes: 600_000,
        total_bytes: 1 << 30,
        reserve: Some(0),
    });
    let woken = Arc::new(AtomicUsize::new(0));
    let mut waiting: Vec<Waiting<'_>> = vec![Box::pin(log.wait_room(700_000))];
    let changes = harness.engine.shared.journal.ring_changed.seen();
    for _ in 0..20 {
        poll_all(&mut waiting, &woken);
        harness.settle();
    }
    let changes = harness.engine.shared.journal.ring_changed.seen() - changes;
    assert!(waiting.len() == 1 && changes < 5, "{changes} changes");
    harness.engine.disk_budget().set_device_space(DeviceSpace {
        free_bytes: 900_000,
        total_bytes: 1 << 30,
        reserve: Some(0),
    });
    harness.advance();
    poll_all(&mut waiting, &woken);
    assert!(waiting.is_empty(), "there is room now");
}

//! Reading ahead: the disk reads on while a consumer takes what it has got.
//!
//! What it is        the next part of a partition, kept until the fetch that asks for it.
//! What it is not    a cache: what is kept is given once, to whoever asks for exactly that offset.
//! Invariants        1. it holds at most 3/4 of the budget for answers together with all who use
//!                   it, and gives everything back before anybody waits for it. 2. nothing at or
//!                   above the high watermark is read. 3. a failed read says nothing here: the
//!                   fetch reads again and answers with the error.
//! Reading order     [`read`], [`begin`], [`ReadAhead`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use backpressure::memory_budget::{MemoryBudget, Reservation};
use daemon_config::limits::FETCH_RESPONSE_BYTES_MAX;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_runtime::metrics::{Family, Kind};
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::primitive::Uuid;
use storage::{LogRead, ReadError};
use storage_segments::disk::Clock;

use super::forecast::Progress;
use super::read::ReadOrder;
use crate::KafkaService;
use crate::limits::{READ_AHEAD_BYTES_MIN, READ_AHEAD_KEPT, READ_AHEAD_PAUSES};

static READS: Family = Family {
    name: "sluice_fetch_read_ahead_total",
    help: "Read-aheads of a partition, by whether the consumer used them in time.",
    kind: Kind::Counter,
};

/// Topic, partition, and the offset from which on it was read.
type Key = (Uuid, i32, i64);

/// What is read ahead on one shard.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    reads: RefCell<BTreeMap<Key, Rc<AheadRead>>>,
    budget: Rc<MemoryBudget>,
    /// Fetches that still go without.
    pauses: Cell<u32>,
    used: Cell<u64>,
    unused: Cell<u64>,
}

/// One read, on its way or done. Its memory is given back when nobody has it any more.
#[derive(Debug)]
struct AheadRead {
    /// `None` while the disk is at work.
    found: RefCell<Option<LogRead>>,
    done: Notify,
    began: Duration,
    memory: Reservation,
}

/// Bounds of one read.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadBounds {
    /// Exclusive: the high watermark, or the last stable offset.
    pub(super) end_offset: i64,
    pub(super) max_bytes: usize,
    pub(super) at_least_one: bool,
}

/// Reads what was ordered, or takes it from what was read ahead.
///
/// # Errors
/// Those of [`storage::PartitionLog::read`].
pub(super) async fn read(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    order: &ReadOrder,
    bounds: ReadBounds,
) -> Result<(LogRead, Progress), ReadError> {
    let ahead = &shard.service::<KafkaService>().read_ahead;
    let ReadBounds {
        end_offset,
        max_bytes,
        at_least_one,
    } = bounds;
    let key = (order.topic_id, order.index, order.offset);
    // It may have been read for a consumer that reads past the last stable offset.
    let is_readable = |read: &LogRead| read.next_offset.is_none_or(|next| next <= end_offset);
    let taken = ahead.take(key, max_bytes, at_least_one).await;
    let read = match taken.filter(is_readable) {
        Some(read) => read,
        None => {
            let offsets = order.offset..end_offset;
            (partition.read_parts(offsets, order.isolation, max_bytes, at_least_one)).await?
        }
    };
    let full_bytes = ahead.answer_bytes(order.max_bytes);
    let is_full = read.byte_count() >= READ_AHEAD_BYTES_MIN.max(full_bytes >> 1);
    let progress = match read.next_offset.filter(|next| *next < end_offset) {
        Some(next) if is_full => Progress::Served(next),
        Some(next) => Progress::PassedOver(next),
        None if read.pieces.is_empty() => Progress::PassedOver(order.offset),
        None => Progress::CaughtUp,
    };
    Ok((read, progress))
}

/// Has this shard read what a consumer is expected to order.
pub(super) fn begin(shard: &Rc<Shard>, order: &ReadOrder) {
    let partition = shard.state().partitions().get(order.topic_id, order.index);
    if let Some(partition) = partition.filter(|partition| !partition.is_remote(order.offset)) {
        shard
            .service::<KafkaService>()
            .read_ahead
            .go_on(shard, partition, order);
    }
}

impl ReadAhead {
    /// Nothing is read ahead yet; the memory comes from `budget`.
    pub(crate) fn new(budget: &Rc<MemoryBudget>) -> Rc<Self> {
        let ahead = Rc::new(Self {
            reads: RefCell::default(),
            budget: Rc::clone(budget),
            pauses: Cell::new(0),
            used: Cell::new(0),
            unused: Cell::new(0),
        });
        let spare = Rc::downgrade(&ahead);
        budget.on_shortage(move || {
            if let Some(ahead) = spare.upgrade() {
                ahead.drop_where(|_| true);
            }
        });
        ahead
    }

    /// Shows the counters from now on.
    pub(crate) fn register(self: &Rc<Self>, shard: &Shard) {
        let ahead = Rc::clone(self);
        shard.register_collector(move |collector| {
            collector.number(&READS, &[("outcome", "used")], ahead.used.get());
            collector.number(&READS, &[("outcome", "unused")], ahead.unused.get());
        });
    }

    /// Bytes of the budget that it holds.
    pub(super) fn bytes(&self) -> u64 {
        let reads = self.reads.borrow();
        reads.values().map(|read| read.memory.bytes()).sum()
    }

    /// Forgets what nobody asked for in [`READ_AHEAD_KEPT`].
    pub(crate) fn drop_old(&self, now: Duration) {
        self.drop_where(|read| now.saturating_sub(read.began) >= READ_AHEAD_KEPT);
    }

    fn drop_where(&self, is_over: impl Fn(&AheadRead) -> bool) {
        let mut dropped = 0;
        self.reads.borrow_mut().retain(|_, read| {
            let is_kept = !is_over(read);
            dropped += u64::from(!is_kept);
            is_kept
        });
        if dropped > 0 {
            self.unused.set(self.unused.get() + dropped);
            self.pauses.set(READ_AHEAD_PAUSES);
        }
    }

    /// Bytes of an answer that is full, for one partition.
    fn answer_bytes(&self, max_bytes: usize) -> usize {
        let quarter = usize::try_from(self.budget.limit_bytes() >> 2).unwrap_or(usize::MAX);
        max_bytes.min(quarter).min(FETCH_RESPONSE_BYTES_MAX)
    }

    /// What was read from this offset on; the read may still be on its way. What does not fit stays
    /// for the next fetch. `None` when there is nothing, or nothing for who must get something: the
    /// log says why.
    async fn take(&self, key: Key, max_bytes: usize, at_least_one: bool) -> Option<LogRead> {
        let read = self.reads.borrow_mut().remove(&key)?;
        while read.found.borrow().is_none() {
            read.done.wait().await;
        }
        let (taken, is_rest) = {
            let mut found = read.found.borrow_mut();
            let found = found.as_mut()?;
            let taken = found.take_front(max_bytes, at_least_one);
            (taken, found.byte_count() > 0)
        };
        if taken.pieces.is_empty() && (at_least_one || !is_rest) {
            return None;
        }
        if !taken.pieces.is_empty() {
            self.used.set(self.used.get() + 1);
        }
        if is_rest {
            let rest_offset = taken.next_offset.unwrap_or(key.2);
            let rest_key = (key.0, key.1, rest_offset);
            self.reads.borrow_mut().insert(rest_key, read);
        }
        Some(taken)
    }

    /// Reads from the offset of the order on, or from the end of what is there already.
    fn go_on(&self, shard: &Shard, partition: Rc<Partition>, order: &ReadOrder) {
        let bytes = self.answer_bytes(order.max_bytes);
        let start = (order.topic_id, order.index, order.offset);
        let Some(offset) = self.end_of_chain(start, bytes >> 1) else {
            return;
        };
        let end_offset = partition.readable_end(order.isolation);
        if offset >= end_offset || self.is_paused() {
            return;
        }
        let Some(memory) = self.reserve(bytes) else {
            return;
        };
        let read = Rc::new(AheadRead {
            found: RefCell::default(),
            done: Notify::default(),
            began: shard.clock().now(),
            memory,
        });
        let key = (order.topic_id, order.index, offset);
        self.reads.borrow_mut().insert(key, Rc::clone(&read));
        let isolation = order.isolation;
        task::spawn_unboxed(async move {
            let found = (partition.read_parts(offset..end_offset, isolation, bytes, false)).await;
            read.found.replace(Some(found.unwrap_or_default()));
            read.done.notify();
        });
    }

    /// The first offset from this one on that is not read ahead; `None` while a read is on its way,
    /// and when more than `enough_bytes` are there.
    fn end_of_chain(&self, (topic_id, index, next): Key, enough_bytes: usize) -> Option<i64> {
        let reads = self.reads.borrow();
        let (mut offset, mut missing_bytes) = (next, enough_bytes);
        while let Some(read) = reads.get(&(topic_id, index, offset)) {
            let found = read.found.borrow();
            let found = found.as_ref()?;
            missing_bytes = missing_bytes.checked_sub(found.byte_count())?;
            offset = found.next_offset?;
        }
        Some(offset)
    }

    fn is_paused(&self) -> bool {
        let left = self.pauses.get();
        self.pauses.set(left.saturating_sub(1));
        left > 0
    }

    /// Not from the last quarter of the budget: that is a full answer for who waits already.
    fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let used = self.budget.used_bytes().saturating_add(bytes);
        let limit_bytes = self.budget.mark_bytes();
        if used > limit_bytes - (limit_bytes >> 2) {
            return None;
        }
        self.budget.try_reserve(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use bytes::Bytes;

    use super::*;
    use crate::test_batch::batch;

    const KEY: Key = (Uuid([7; 16]), 0, 0);

    fn ready<T>(future: impl Future<Output = T>) -> T {
        let polled = pin!(future).poll(&mut Context::from_waker(Waker::noop()));
        match polled {
            Poll::Ready(value) => value,
            Poll::Pending => panic!("it waits"),
        }
    }

    /// Keeps batches as what was read from offset 0 on at the time 0.
    fn keep(ahead: &ReadAhead, batches: &[Bytes], memory: Reservation) {
        let found = LogRead {
            pieces: vec![Bytes::from(batches.concat())],
            next_offset: i64::try_from(batches.len()).ok(),
        };
        keep_read(ahead, found, memory);
    }

    fn keep_read(ahead: &ReadAhead, found: LogRead, memory: Reservation) {
        let read = AheadRead {
            found: RefCell::new(Some(found)),
            done: Notify::default(),
            began: Duration::ZERO,
            memory,
        };
        ahead.reads.borrow_mut().insert(KEY, Rc::new(read));
    }

    #[test]
    fn a_quarter_of_the_budget_is_for_who_waits_already() {
        let budget = MemoryBudget::new("test", 100);
        let ahead = ReadAhead::new(&budget);
        let first = ahead.reserve(55).unwrap();
        assert!(ahead.reserve(21).is_none(), "76 of 100");
        let second = ahead.reserve(20).unwrap();
        drop(first);
        let answers = budget.try_reserve(80).unwrap();
        assert!(ahead.reserve(1).is_none(), "answers count as well");
        drop((second, answers));
    }

    #[test]
    fn what_was_read_ahead_goes_before_anybody_waits() {
        let budget = MemoryBudget::new("test", 100);
        let ahead = ReadAhead::new(&budget);
        keep(&ahead, &[batch(0)], ahead.reserve(50).unwrap());
        let answer = ready(budget.reserve(80));
        assert_eq!((answer.bytes(), budget.waits()), (80, 0));
        assert_eq!((ahead.used.get(), ahead.unused.get()), (0, 1));
        assert!(ahead.reads.borrow().is_empty());
    }

    #[test]
    fn what_does_not_fit_stays_for_the_next_fetch_and_is_given_once() {
        let budget = MemoryBudget::new("test", 100);
        let ahead = ReadAhead::new(&budget);
        let batches = [batch(0), batch(1), batch(2)];
        let size = batches[0].len();
        keep(&ahead, &batches, ahead.reserve(50).unwrap());
        let second = (KEY.0, KEY.1, 1);
        let taken = ready(ahead.take(KEY, size, false)).unwrap();
        assert_eq!(
            (taken.pieces.concat(), taken.next_offset),
            (batches[0].to_vec(), Some(1))
        );
        assert!(
            ready(ahead.take(KEY, size, false)).is_none(),
            "it was given"
        );
        assert_eq!(budget.used_bytes(), 50, "the rest is still there");
        let taken = ready(ahead.take(second, 3 * size, false)).unwrap();
        assert_eq!(taken.pieces.concat(), batches[1..].concat());
        assert_eq!((ahead.used.get(), budget.used_bytes()), (2, 0));
    }

    #[test]
    fn a_partition_that_is_not_asked_for_is_not_read_further_and_further() {
        let ahead = ReadAhead::new(&MemoryBudget::new("test", 100));
        let size = batch(0).len();
        assert_eq!(ahead.end_of_chain(KEY, size), Some(0));
        keep(&ahead, &[batch(0), batch(1)], ahead.reserve(50).unwrap());
        assert_eq!(ahead.end_of_chain(KEY, 3 * size), Some(2));
        assert_eq!(ahead.end_of_chain(KEY, size), None);
    }

    #[test]
    fn a_batch_that_came_in_two_parts_is_given() {
        let budget = MemoryBudget::new("test", 100);
        let ahead = ReadAhead::new(&budget);
        let mut rest = batch(0);
        let head = rest.split_to(16);
        let found = LogRead {
            pieces: vec![head, rest],
            next_offset: None,
        };
        keep_read(&ahead, found, ahead.reserve(50).unwrap());
        let taken = ready(ahead.take(KEY, usize::MAX, false)).unwrap();
        assert_eq!(taken.pieces.concat(), batch(0));
        assert_eq!((taken.next_offset, budget.used_bytes()), (Some(1), 0));
    }

    #[test]
    fn a_read_that_gives_nothing_is_not_kept_from_who_must_get_something() {
        let budget = MemoryBudget::new("test", 100);
        let ahead = ReadAhead::new(&budget);
        let cut = batch(0).slice(1..);
        keep(&ahead, &[cut], ahead.reserve(50).unwrap());
        assert!(
            ready(ahead.take(KEY, usize::MAX, true)).is_none(),
            "the fetch reads the log"
        );
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn what_nobody_asked_for_is_dropped_and_some_fetches_go_without() {
        let budget = MemoryBudget::new("test", 100);
        let ahead = ReadAhead::new(&budget);
        keep(&ahead, &[batch(0)], ahead.reserve(50).unwrap());
        ahead.drop_old(READ_AHEAD_KEPT - Duration::from_millis(1));
        assert_eq!((ahead.unused.get(), ahead.is_paused()), (0, false));
        ahead.drop_old(READ_AHEAD_KEPT);
        assert_eq!((ahead.unused.get(), budget.used_bytes()), (1, 0));
        let paused = (0..2 * READ_AHEAD_PAUSES).filter(|_| ahead.is_paused());
        assert_eq!(paused.count(), usize::try_from(READ_AHEAD_PAUSES).unwrap());
    }
}

//! Produce requests that wait for their acknowledgement, and for how long.
//!
//! What it is        the requests of a shard that wait, and the task that answers those whose time
//!                   is over: REQUEST_TIMED_OUT, as Kafka does. What they brought may still become
//!                   durable later; without an answer a client's requests would fill the memory for
//!                   requests while a disk is full or hangs.
//! What it is not    exact: the time is looked at once in [`PRODUCE_TIMEOUT_STEP`].
//! Invariants        1. a request is over when nobody else holds it; only then does its memory
//!                   serve another, so that no late outcome reaches the wrong one.
//! Source            `timeout_ms` of Produce.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use storage_segments::disk::Clock;

use super::outcomes::Outcomes;
use crate::KafkaService;
use crate::limits::PRODUCE_TIMEOUT_STEP;

/// What waits for a limited time.
pub(crate) trait Expire {
    /// The time is over.
    fn expire(&self);
}

/// The Produce requests of a shard with their deadlines, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct PendingProduces<R = Outcomes> {
    waiting: RefCell<VecDeque<(Duration, Rc<R>)>>,
    added: Notify,
}

impl<R: Expire + Default> PendingProduces<R> {
    /// A request that expires at `deadline` unless it is over before: a new one or a used one.
    pub(super) fn add(&self, deadline: Duration) -> Rc<R> {
        let mut waiting = self.waiting.borrow_mut();
        let used = match waiting.front() {
            Some((_, oldest)) if is_over(oldest) => waiting.pop_front(),
            Some(_) => None,
            None => {
                self.added.notify();
                None
            }
        };
        if waiting.len() == waiting.capacity() {
            waiting.retain(|(_, request)| !is_over(request));
        }
        let (_, request) = used.unwrap_or_default();
        waiting.push_back((deadline, Rc::clone(&request)));
        request
    }

    fn expire(&self, now: Duration) {
        let mut due = Vec::new();
        self.waiting.borrow_mut().retain(|(deadline, request)| {
            if *deadline <= now {
                due.push(Rc::clone(request));
            }
            *deadline > now && !is_over(request)
        });
        for request in due {
            request.expire();
        }
    }
}

fn is_over<R>(request: &Rc<R>) -> bool {
    Rc::strong_count(request) == 1
}

/// The end of the wait of a request that says `timeout_ms` (ms): at least a step, since no disk is
/// asked to be faster.
pub(super) fn deadline(now: Duration, timeout_ms: i32) -> Duration {
    let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    now + timeout.max(PRODUCE_TIMEOUT_STEP)
}

/// Answers requests whose time is over, for ever.
pub(crate) async fn expire_produces(shard: Rc<Shard>) {
    let pending = Rc::clone(&shard.service::<KafkaService>().pending_produces);
    loop {
        while pending.waiting.borrow().is_empty() {
            pending.added.wait().await;
        }
        task::sleep(PRODUCE_TIMEOUT_STEP).await;
        pending.expire(shard.clock().now());
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;
    use std::time::Duration;

    use super::{Expire, PendingProduces, deadline};

    #[derive(Default)]
    struct Request(Cell<u32>);

    impl Expire for Request {
        fn expire(&self) {
            self.0.set(self.0.get() + 1);
        }
    }

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn each_request_expires_once_at_its_own_time() {
        let pending = PendingProduces::<Request>::default();
        let (late, early) = (pending.add(seconds(30)), pending.add(seconds(10)));
        pending.expire(seconds(9));
        assert_eq!((late.0.get(), early.0.get()), (0, 0));
        pending.expire(seconds(10));
        pending.expire(seconds(11));
        assert_eq!((late.0.get(), early.0.get()), (0, 1));
        pending.expire(seconds(30));
        pending.expire(seconds(31));
        assert_eq!((late.0.get(), early.0.get()), (1, 1));
    }

    #[test]
    fn a_request_serves_the_next_only_when_nobody_holds_it() {
        let pending = PendingProduces::<Request>::default();
        let first = pending.add(seconds(10));
        first.0.set(7);
        let second = pending.add(seconds(30));
        assert!(!Rc::ptr_eq(&first, &second));
        drop(first);
        let third = pending.add(seconds(30));
        pending.expire(seconds(10));
        assert_eq!(third.0.get(), 7, "the first one, without its deadline");
    }

    #[test]
    fn answered_requests_take_no_room_behind_one_that_waits() {
        let pending = PendingProduces::<Request>::default();
        let _slow = pending.add(seconds(30));
        for _ in 0..10_000 {
            pending.add(seconds(30));
        }
        assert!(pending.waiting.borrow().capacity() <= 8);
    }

    #[test]
    fn a_client_that_gives_no_time_gets_a_step() {
        assert_eq!(deadline(seconds(5), 30_000), seconds(35));
        assert_eq!(deadline(seconds(5), 0), seconds(6));
        assert_eq!(deadline(seconds(5), -1), seconds(6));
    }
}

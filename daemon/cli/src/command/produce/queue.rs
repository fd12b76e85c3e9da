//! Records between the input and the sender.
//!
//! What it is        a channel that is full by the number of records or by their bytes; a full one
//!                   stops reading the input.
//! Invariants        1. a record larger than all the room goes in alone.

use std::sync::mpsc::{self, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Instant;

use crate::client::limits::{INPUT_QUEUE_BYTES_MAX, INPUT_QUEUE_RECORDS};

/// Bytes of what waits.
#[derive(Debug, Default)]
struct Waiting {
    bytes: Mutex<usize>,
    is_taken: Condvar,
}

/// Where the input goes in.
#[derive(Debug)]
pub(super) struct Sender<T> {
    channel: SyncSender<(T, usize)>,
    waiting: Arc<Waiting>,
}

/// Where the producer takes it out.
#[derive(Debug)]
pub(super) struct Receiver<T> {
    channel: mpsc::Receiver<(T, usize)>,
    waiting: Arc<Waiting>,
}

/// Both ends.
pub(super) fn queue<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = sync_channel(INPUT_QUEUE_RECORDS);
    let waiting = Arc::new(Waiting::default());
    let sender = Sender {
        channel: sender,
        waiting: Arc::clone(&waiting),
    };
    let receiver = Receiver {
        channel: receiver,
        waiting,
    };
    (sender, receiver)
}

impl<T> Sender<T> {
    /// Waits for room; false when nobody receives any more.
    pub(super) fn send(&self, item: T, bytes: usize) -> bool {
        let is_full = |waiting: &mut usize| {
            *waiting > 0 && waiting.saturating_add(bytes) > INPUT_QUEUE_BYTES_MAX
        };
        let waiting = self.waiting.bytes.lock();
        let waiting = waiting.unwrap_or_else(PoisonError::into_inner);
        let waiting = self.waiting.is_taken.wait_while(waiting, is_full);
        *waiting.unwrap_or_else(PoisonError::into_inner) += bytes;
        self.channel.send((item, bytes)).is_ok()
    }
}

impl<T> Receiver<T> {
    /// The next one; `None` at the end of the input.
    pub(super) fn receive(&self) -> Option<T> {
        self.channel.recv().ok().map(|taken| self.make_room(taken))
    }

    /// The next one if it comes in time.
    pub(super) fn receive_before(&self, deadline: Instant) -> Option<T> {
        let left = deadline.saturating_duration_since(Instant::now());
        let taken = self.channel.recv_timeout(left).ok();
        taken.map(|taken| self.make_room(taken))
    }

    fn make_room(&self, (item, bytes): (T, usize)) -> T {
        let waiting = self.waiting.bytes.lock();
        *waiting.unwrap_or_else(PoisonError::into_inner) -= bytes;
        self.waiting.is_taken.notify_one();
        item
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::{INPUT_QUEUE_BYTES_MAX, queue};
    use crate::client::limits::ROUND_BYTES_MAX;

    #[test]
    fn what_waits_is_bounded_by_its_bytes() {
        let too_large = INPUT_QUEUE_BYTES_MAX + 1;
        let sizes = [too_large, ROUND_BYTES_MAX, ROUND_BYTES_MAX].repeat(1_000);
        let count = sizes.len();
        let (sender, receiver) = queue();
        let sent = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&sent);
        let input = std::thread::spawn(move || {
            for bytes in sizes {
                assert!(sender.send((), bytes));
                counter.fetch_add(1, Ordering::SeqCst);
            }
        });
        for taken in 1..=count {
            assert_eq!(receiver.receive(), Some(()));
            let waiting = sent.load(Ordering::SeqCst).saturating_sub(taken);
            assert!(waiting <= 2, "{waiting} wait");
        }
        assert_eq!(receiver.receive(), None);
        input.join().unwrap();
    }
}

//! Records between the thread that reads a producer's input and the one that sends them.
//!
//! What it is        a channel that is full by the number of records or by their bytes; a full one
//!                   stops reading the input. Records cross it in chunks, which share one wake-up.
//! Invariants        1. a chunk larger than the limit goes in alone. 2. no record waits in a chunk
//!                   while the input is being read.

use std::cell::{Cell, RefCell};
use std::io::{self, Read};
use std::sync::mpsc::{self, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Instant;

use crate::limits::{INPUT_CHUNK_RECORDS, INPUT_QUEUE_BYTES_MAX, INPUT_QUEUE_RECORDS};

/// Records and their bytes.
type Chunk<T> = (Vec<T>, usize);

/// Bytes of what waits.
#[derive(Debug, Default)]
struct Waiting {
    bytes: Mutex<usize>,
    is_taken: Condvar,
}

/// Where the input goes in.
#[derive(Debug)]
pub struct Sender<T> {
    channel: SyncSender<Chunk<T>>,
    waiting: Arc<Waiting>,
    chunk: RefCell<Vec<T>>,
    chunk_bytes: Cell<usize>,
}

/// Where the producer takes it out.
#[derive(Debug)]
pub struct Receiver<T> {
    channel: mpsc::Receiver<Chunk<T>>,
    waiting: Arc<Waiting>,
    chunk: std::vec::IntoIter<T>,
}

/// An input that passes the records so far on before each read, since that may block.
#[derive(Debug)]
pub struct FlushingInput<'a, R, T> {
    /// The input.
    pub source: R,
    /// What has its records.
    pub sender: &'a Sender<T>,
}

/// Both ends.
#[must_use]
pub fn queue<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = sync_channel(INPUT_QUEUE_RECORDS.div_ceil(INPUT_CHUNK_RECORDS));
    let waiting = Arc::new(Waiting::default());
    let sender = Sender {
        channel: sender,
        waiting: Arc::clone(&waiting),
        chunk: RefCell::default(),
        chunk_bytes: Cell::new(0),
    };
    let receiver = Receiver {
        channel: receiver,
        waiting,
        chunk: Vec::new().into_iter(),
    };
    (sender, receiver)
}

impl<T> Sender<T> {
    /// Adds to the chunk, and passes a full one on; false when nobody receives any more.
    pub fn send(&self, item: T, bytes: usize) -> bool {
        self.chunk.borrow_mut().push(item);
        self.chunk_bytes.update(|sum| sum + bytes);
        let is_full = self.chunk.borrow().len() >= INPUT_CHUNK_RECORDS;
        !is_full || self.flush()
    }

    /// Passes the chunk on when the queue can take it; false when nobody receives any more.
    pub fn flush(&self) -> bool {
        let (chunk, bytes) = (self.chunk.take(), self.chunk_bytes.take());
        if chunk.is_empty() {
            return true;
        }
        let is_full = |waiting: &mut usize| {
            *waiting > 0 && waiting.saturating_add(bytes) > INPUT_QUEUE_BYTES_MAX
        };
        let waiting = self.waiting.bytes.lock();
        let waiting = waiting.unwrap_or_else(PoisonError::into_inner);
        let waiting = self.waiting.is_taken.wait_while(waiting, is_full);
        *waiting.unwrap_or_else(PoisonError::into_inner) += bytes;
        self.channel.send((chunk, bytes)).is_ok()
    }
}

impl<R: Read, T> Read for FlushingInput<'_, R, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.sender.flush() {
            true => self.source.read(buffer),
            false => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }
}

impl<T> Receiver<T> {
    /// The next one; `None` at the end of the input.
    pub fn receive(&mut self) -> Option<T> {
        if self.chunk.as_slice().is_empty() {
            self.take(self.channel.recv().ok()?);
        }
        self.chunk.next()
    }

    /// The next one if it comes in time.
    pub fn receive_before(&mut self, deadline: Instant) -> Option<T> {
        if self.chunk.as_slice().is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            self.take(self.channel.recv_timeout(left).ok()?);
        }
        self.chunk.next()
    }

    fn take(&mut self, (chunk, bytes): Chunk<T>) {
        let waiting = self.waiting.bytes.lock();
        *waiting.unwrap_or_else(PoisonError::into_inner) -= bytes;
        self.waiting.is_taken.notify_one();
        self.chunk = chunk.into_iter();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Instant;

    use super::{FlushingInput, INPUT_CHUNK_RECORDS, INPUT_QUEUE_BYTES_MAX, queue};
    use crate::limits::ROUND_BYTES_MAX;

    #[test]
    fn what_waits_is_bounded_by_its_bytes() {
        let too_large = INPUT_QUEUE_BYTES_MAX + 1;
        let sizes = [too_large, ROUND_BYTES_MAX, ROUND_BYTES_MAX].repeat(1_000);
        let count = sizes.len();
        let (sender, mut receiver) = queue();
        let sent = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&sent);
        let input = std::thread::spawn(move || {
            for bytes in sizes {
                assert!(sender.send((), bytes) && sender.flush());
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

    #[test]
    fn records_are_passed_on_in_full_chunks_and_before_each_read() {
        let (sender, mut receiver) = queue();
        let mut arrived = || {
            Vec::from_iter(std::iter::from_fn(|| {
                receiver.receive_before(Instant::now())
            }))
        };
        assert!((0..=INPUT_CHUNK_RECORDS).all(|number| sender.send(number, 1)));
        assert_eq!(arrived(), Vec::from_iter(0..INPUT_CHUNK_RECORDS));
        let mut input = FlushingInput {
            source: b"x".as_slice(),
            sender: &sender,
        };
        assert_eq!(input.read(&mut [0]).unwrap(), 1);
        assert_eq!(arrived(), [INPUT_CHUNK_RECORDS]);
    }
}

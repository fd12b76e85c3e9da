//! Records between the thread that reads a producer's input and the one that sends them.
//!
//! What it is        a channel that is full by the number of records or by their bytes; a full one
//!                   stops reading the input. Records cross it in chunks, which share one wake-up
//!                   and one buffer. Chunks are reused, because new memory costs page faults.
//! Invariants        1. a chunk larger than the limit goes in alone. 2. no record waits in a chunk
//!                   while the input is being read.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::mpsc::{self, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Instant;

use crate::limits::{
    INPUT_CHUNK_RECORDS, INPUT_COPIED_BYTES_MAX, INPUT_QUEUE_BYTES_MAX, INPUT_QUEUE_RECORDS,
};

/// Records that cross the queue together.
#[derive(Debug)]
struct Chunk<T> {
    items: VecDeque<T>,
    /// Their small keys and values.
    buffer: Vec<u8>,
    /// What they count against the queue's limit.
    bytes: usize,
}

impl<T> Default for Chunk<T> {
    fn default() -> Self {
        Self {
            items: VecDeque::new(),
            buffer: Vec::new(),
            bytes: 0,
        }
    }
}

/// A key or value in the queue.
#[derive(Debug)]
pub enum Packed {
    /// In the buffer of its record's chunk.
    Copied(Range<usize>),
    /// Too large to be worth a copy.
    Owned(Vec<u8>),
}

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
    chunk: RefCell<Chunk<T>>,
    /// Emptied chunks. A new one is made only if there is none, which bounds their number.
    spares: mpsc::Receiver<Chunk<T>>,
}

/// Where the producer takes it out.
#[derive(Debug)]
pub struct Receiver<T> {
    channel: mpsc::Receiver<Chunk<T>>,
    waiting: Arc<Waiting>,
    chunk: Chunk<T>,
    spares: mpsc::Sender<Chunk<T>>,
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
    let (emptied, spares) = mpsc::channel();
    let sender = Sender {
        channel: sender,
        waiting: Arc::clone(&waiting),
        chunk: RefCell::default(),
        spares,
    };
    let receiver = Receiver {
        channel: receiver,
        waiting,
        chunk: Chunk::default(),
        spares: emptied,
    };
    (sender, receiver)
}

impl<T> Sender<T> {
    /// Stores a key or value of the item that is sent next, with no flush in between.
    pub fn pack(&self, bytes: Vec<u8>) -> Packed {
        if bytes.len() > INPUT_COPIED_BYTES_MAX {
            return Packed::Owned(bytes);
        }
        let mut chunk = self.chunk.borrow_mut();
        let start = chunk.buffer.len();
        chunk.buffer.extend_from_slice(&bytes);
        Packed::Copied(start..chunk.buffer.len())
    }

    /// Adds to the chunk, and passes a full one on; false when nobody receives any more.
    pub fn send(&self, item: T, bytes: usize) -> bool {
        let mut chunk = self.chunk.borrow_mut();
        chunk.items.push_back(item);
        chunk.bytes += bytes;
        let is_full = chunk.items.len() >= INPUT_CHUNK_RECORDS;
        drop(chunk);
        !is_full || self.flush()
    }

    /// Passes the chunk on when the queue can take it; false when nobody receives any more.
    pub fn flush(&self) -> bool {
        if self.chunk.borrow().items.is_empty() {
            return true;
        }
        let chunk = self
            .chunk
            .replace(self.spares.try_recv().unwrap_or_default());
        let bytes = chunk.bytes;
        let is_full = |waiting: &mut usize| {
            *waiting > 0 && waiting.saturating_add(bytes) > INPUT_QUEUE_BYTES_MAX
        };
        let waiting = self.waiting.bytes.lock();
        let waiting = waiting.unwrap_or_else(PoisonError::into_inner);
        let waiting = self.waiting.is_taken.wait_while(waiting, is_full);
        *waiting.unwrap_or_else(PoisonError::into_inner) += bytes;
        self.channel.send(chunk).is_ok()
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
        if self.chunk.items.is_empty() {
            self.take(self.channel.recv().ok()?);
        }
        self.chunk.items.pop_front()
    }

    /// The next one if it comes in time.
    pub fn receive_before(&mut self, deadline: Instant) -> Option<T> {
        if self.chunk.items.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            self.take(self.channel.recv_timeout(left).ok()?);
        }
        self.chunk.items.pop_front()
    }

    /// A key or value of the item that was received last.
    ///
    /// # Panics
    /// If it lies outside the chunk of that item.
    #[must_use]
    pub fn unpack<'a>(&'a self, packed: &'a Packed) -> &'a [u8] {
        match packed {
            Packed::Copied(range) => {
                let bytes = self.chunk.buffer.get(range.clone());
                assert!(bytes.is_some(), "packed bytes are in their item's chunk");
                bytes.unwrap_or_default()
            }
            Packed::Owned(bytes) => bytes,
        }
    }

    fn take(&mut self, chunk: Chunk<T>) {
        let waiting = self.waiting.bytes.lock();
        *waiting.unwrap_or_else(PoisonError::into_inner) -= chunk.bytes;
        self.waiting.is_taken.notify_one();
        let mut emptied = std::mem::replace(&mut self.chunk, chunk);
        emptied.buffer.clear();
        emptied.bytes = 0;
        // The input may have ended.
        drop(self.spares.send(emptied));
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Instant;

    use super::{FlushingInput, INPUT_CHUNK_RECORDS, INPUT_QUEUE_BYTES_MAX, queue};
    use crate::limits::{INPUT_COPIED_BYTES_MAX, ROUND_BYTES_MAX};

    #[test]
    fn packed_bytes_arrive_unchanged_in_reused_chunks() {
        let (sender, mut receiver) = queue();
        let sizes = [3, 0, INPUT_COPIED_BYTES_MAX + 1, INPUT_COPIED_BYTES_MAX];
        for round in 0..5_u8 {
            let values = Vec::from_iter(
                sizes
                    .iter()
                    .zip(round..)
                    .map(|(size, byte)| vec![byte; *size]),
            );
            for value in &values {
                assert!(sender.send(sender.pack(value.clone()), value.len()));
            }
            assert!(sender.flush());
            for value in &values {
                let packed = receiver.receive().unwrap();
                assert_eq!(receiver.unpack(&packed), value.as_slice());
            }
        }
    }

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

//! Senders on links of 100 ms, and a kernel that doubles the queues which limit them.
//!
//! A tick is one round trip, in which a sender passes up to half of its queue. If the broker
//! reads less than that, the queue stays full, and a lower cap frees only what is read.

use mqtt_wire::testing::Random;

use super::{AUTOMATIC_BYTES_MIN, Load, Measured, Queue, Queues, Size};
use crate::limits::{QUEUE_BYTES_DEFAULT, QUEUE_BYTES_MIN, SPARE_BYTES_MIN};

const TICK_MS: u64 = 100;
const REVIEW_MS: u64 = 2000;
const KERNEL_BYTES_MAX: u64 = 6 << 20;
/// A slow broker reads so much of each socket, once in so many ticks.
const TURN_BYTES: u64 = 16 * 1024;
const TURN_TICKS: u64 = 20;

struct Socket {
    queue: Queue,
    size: Size,
    kernel_bytes: u64,
    held_bytes: u64,
    /// What its sender would pass in a tick.
    demand_bytes: u64,
}

#[derive(Default)]
struct Shard {
    queues: Queues,
    sockets: Vec<Socket>,
    unused_bytes: u64,
    now_ms: u64,
    is_slow: bool,
    /// Clients wait for memory.
    is_behind: bool,
}

impl Socket {
    fn apply(&mut self, size: Option<Size>) {
        let Some(size) = size else { return };
        self.size = size;
        self.kernel_bytes = match size {
            Size::Automatic => self.kernel_bytes.max(QUEUE_BYTES_DEFAULT),
            Size::Capped(bytes) => bytes,
        };
    }

    fn review(&mut self, queues: &mut Queues, now_ms: u64) {
        let measured = self.measure();
        let size = queues.review(&mut self.queue, now_ms, || measured);
        self.apply(size);
    }

    fn measure(&self) -> Measured {
        Measured {
            size_bytes: self.kernel_bytes,
            held_bytes: self.held_bytes,
        }
    }

    /// Returns what a slow broker reads. The sender fills the queue again.
    fn read_slowly(&mut self, has_turn: bool) -> u64 {
        let bytes = self.held_bytes.min(u64::from(has_turn) * TURN_BYTES);
        self.held_bytes = (self.held_bytes - bytes).max(self.passed_bytes() * 2);
        bytes
    }

    fn passed_bytes(&self) -> u64 {
        self.demand_bytes.min(self.kernel_bytes >> 1)
    }
}

impl Shard {
    fn new(unused_bytes: u64) -> Self {
        Self {
            unused_bytes,
            ..Self::default()
        }
    }

    fn update_share(&mut self, may_rise: bool) -> bool {
        let load = Load {
            connection_count: self.sockets.len() as u64,
            unused_bytes: self.unused_bytes,
            shard_count: 1,
        };
        self.queues.handle_load(load, may_rise)
    }

    fn review(&mut self) {
        let sockets = self.sockets.iter();
        let fast = sockets.filter(|socket| socket.queue.is_fast(self.now_ms));
        self.queues.begin_review(fast.count() as u64);
        for socket in &mut self.sockets {
            socket.review(&mut self.queues, self.now_ms);
        }
    }

    /// Returns how often all sockets were resized.
    fn accept(&mut self, count: usize, demand_bytes: u64) -> usize {
        let mut review_count = 0;
        for _ in 0..count {
            self.sockets.push(Socket {
                queue: Queue::new(self.now_ms),
                size: Size::Automatic,
                kernel_bytes: QUEUE_BYTES_DEFAULT,
                held_bytes: 0,
                demand_bytes,
            });
            if self.update_share(false) {
                self.review();
                review_count += 1;
            }
            (self.sockets.last_mut().unwrap()).review(&mut self.queues, self.now_ms);
        }
        review_count
    }

    fn close(&mut self, count: usize) {
        for mut socket in self.sockets.drain(..count) {
            self.queues.handle_closed(&mut socket.queue);
        }
    }

    fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.now_ms += TICK_MS;
            let turns = self.now_ms.div_euclid(TICK_MS)..;
            for (socket, turn) in self.sockets.iter_mut().zip(turns) {
                let bytes = match self.is_slow {
                    true => socket.read_slowly(turn.is_multiple_of(TURN_TICKS)),
                    false => socket.passed_bytes(),
                };
                if socket.size == Size::Automatic && bytes < socket.demand_bytes {
                    socket.kernel_bytes = (2 * socket.kernel_bytes).min(KERNEL_BYTES_MAX);
                }
                if bytes > 0 && socket.queue.handle_read(bytes) {
                    let (measured, queue) = (socket.measure(), &mut socket.queue);
                    let size = (self.queues).check(queue, self.now_ms, self.is_behind, || measured);
                    socket.apply(size);
                }
            }
            if self.now_ms.is_multiple_of(REVIEW_MS)
                && (self.update_share(true) || self.queues.is_short())
            {
                self.review();
            }
            self.assert_bounded();
        }
    }

    fn assert_bounded(&self) {
        let count = self.sockets.len() as u64;
        let share_bytes_min = match count {
            ..=100 => AUTOMATIC_BYTES_MIN,
            _ => QUEUE_BYTES_MIN,
        };
        let bytes_max = (self.unused_bytes >> 3).max(count * share_bytes_min)
            + (self.unused_bytes >> 2).max(SPARE_BYTES_MIN);
        let sizes = self
            .sockets
            .iter()
            .map(|it| it.kernel_bytes.max(it.held_bytes));
        assert!(sizes.clone().all(|bytes| bytes >= QUEUE_BYTES_MIN));
        let total_bytes: u64 = sizes.sum();
        assert!(total_bytes <= bytes_max, "{total_bytes}");
    }

    fn are_all_automatic(&self) -> bool {
        (self.sockets.iter()).all(|socket| socket.size == Size::Automatic)
    }
}

#[test]
fn the_kernel_sizes_the_queues_of_few_connections_and_those_of_a_server() {
    let mut shard = Shard::new(0);
    shard.accept(100, 20_000);
    shard.run(30);
    assert!(shard.are_all_automatic());
    shard.accept(1, 0);
    shard.assert_bounded();
    shard.close(1);
    shard.run(20);
    assert!(shard.are_all_automatic());
    let mut server = Shard::new(16 << 30);
    server.accept(2000, 100_000);
    server.run(30);
    assert!(server.are_all_automatic());
}

#[test]
fn few_fast_senders_grow_freely_until_their_queues_would_exceed_the_memory() {
    let mut shard = Shard::new(103_000_000);
    shard.accept(39, 0);
    shard.accept(1, 10 << 20);
    shard.run(30);
    assert!(shard.are_all_automatic());
    assert_eq!(shard.sockets[39].kernel_bytes, KERNEL_BYTES_MAX);
    shard.accept(60, 10 << 20);
    shard.run(100);
    for socket in &shard.sockets[39..] {
        assert!(socket.kernel_bytes >= AUTOMATIC_BYTES_MIN);
    }
}

#[test]
fn a_producer_keeps_its_rate_beside_idle_devices() {
    let mut shard = Shard::new(90_000_000);
    assert!(shard.accept(2000, 0) < 30);
    shard.accept(1, 10 << 20);
    shard.run(12);
    for _ in 0..100 {
        shard.run(1);
        assert_eq!(shard.sockets[2000].kernel_bytes, KERNEL_BYTES_MAX);
    }
}

#[test]
fn long_backlogs_stay_within_the_unused_memory_and_borrow_nothing_while_clients_wait() {
    for is_behind in [false, true] {
        let mut shard = Shard::new(90_000_000);
        (shard.is_slow, shard.is_behind) = (true, is_behind);
        shard.accept(2000, 10 << 20);
        shard.run(300);
        assert_eq!(shard.queues.lent_bytes == 0, is_behind);
        // The backlogs end, and a producer gets what they have borrowed.
        (shard.is_slow, shard.is_behind) = (false, false);
        for socket in &mut shard.sockets {
            (socket.demand_bytes, socket.held_bytes) = (0, 0);
        }
        shard.accept(1, 10 << 20);
        shard.run(150);
        assert_eq!(shard.sockets[2000].kernel_bytes, KERNEL_BYTES_MAX);
    }
}

#[test]
fn a_fast_sender_keeps_the_default_size_however_many_others_are_fast() {
    let mut shard = Shard::new(0);
    shard.accept(200, 0);
    shard.accept(1, 10 << 20);
    shard.run(10);
    shard.accept(500, 10 << 20);
    for _ in 0..100 {
        shard.run(1);
        assert!(shard.sockets[200].kernel_bytes >= QUEUE_BYTES_DEFAULT);
    }
}

#[test]
fn queues_stay_within_the_unused_memory_and_fast_senders_get_equal_parts() {
    for seed in test_seeds::shifted(0..20) {
        let mut random = Random(seed);
        let mut shard = Shard::new([0, 10_000_000, 90_000_000][random.below(3)]);
        for _ in 0..12 {
            let demand_bytes = [0, 100, 20_000, 10 << 20][random.below(4)];
            shard.accept(1 + random.below(400), demand_bytes);
            shard.close(random.below(shard.sockets.len()) >> 2);
            shard.run(random.below(40));
        }
        // Two senders go on, and two new ones must get their part of what others have borrowed.
        shard.accept(100, 0);
        for (number, socket) in shard.sockets.iter_mut().enumerate() {
            socket.demand_bytes = if number < 2 { 10 << 20 } else { 0 };
        }
        shard.accept(2, 10 << 20);
        shard.run(150);
        for socket in shard.sockets.iter().filter(|it| it.demand_bytes > 0) {
            assert!(socket.kernel_bytes >= SPARE_BYTES_MIN >> 4, "seed {seed}");
        }
        shard.close(shard.sockets.len());
        assert_eq!(shard.queues.lent_bytes, 0, "seed {seed}");
    }
}

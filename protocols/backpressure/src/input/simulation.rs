//! Devices that send faster than a disk stores, with and without TLS, on the real budgets.
//!
//! A tick is 10 ms. Bytes are positions in a device's stream, and TLS adds none of its own.

use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use mqtt_wire::testing::Random;

use super::{Buffered, Front, Grant, Input, InputBudgets, Step, Tls};
use crate::limits::{OWN_INPUT_BYTES, READ_AHEAD_BYTES, SMALL_BUFFER_BYTES};
use crate::memory_budget::{MemoryBudget, Reservation, Reserve};

const REQUESTS_BYTES: u64 = 2 << 20;
const DEVICE_COUNT: usize = 240;
const TICKS: usize = 5000;
const TICKS_PER_CHECK: usize = 200;
const DISK_BYTES_PER_TICK: u64 = 50_000;
const QUEUE_BYTES: usize = 40_000;
const TLS_SMALL_BYTES: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behaviour {
    /// Its backlog never ends.
    Flood,
    /// It sends one short reading, and the next one some time after that is accepted.
    Quiet,
    /// Its link fails in the middle of a packet.
    Vanish,
}

struct Broker {
    input: InputBudgets,
    requests: Rc<MemoryBudget>,
    disk: VecDeque<Reservation>,
}

struct Device {
    behaviour: Behaviour,
    packet_bytes_max: usize,
    /// The ends of the packets that are not taken, and of the records that are not fetched.
    packet_ends: VecDeque<usize>,
    record_ends: VecDeque<usize>,
    written: usize,
    arrived: usize,
    fetched: usize,
    decrypted: usize,
    read: usize,
    taken: usize,
    has_grown: bool,
    input: Input,
    reserving: Option<Pin<Box<dyn Future<Output = Grant>>>>,
    /// The length of the message that waits, or of the large packet, and its place in the queue.
    waiting: Option<(usize, Reserve)>,
    packet_memory: Option<Reservation>,
    is_closed: bool,
    /// Ticks since it was last served, while it has something to send.
    unserved_ticks: usize,
}

fn poll<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
    match Pin::new(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

impl Device {
    fn new(behaviour: Behaviour, has_tls: bool, packet_bytes_max: usize) -> Self {
        Self {
            behaviour,
            packet_bytes_max,
            packet_ends: VecDeque::new(),
            record_ends: VecDeque::new(),
            written: 0,
            arrived: 0,
            fetched: 0,
            decrypted: 0,
            read: 0,
            taken: 0,
            has_grown: false,
            input: Input::new(if has_tls { Tls::Idle } else { Tls::Off }),
            reserving: None,
            waiting: None,
            packet_memory: None,
            is_closed: false,
            unserved_ticks: 0,
        }
    }

    fn has_tls(&self) -> bool {
        self.input.tls() != Tls::Off
    }

    /// One write has several packets, and TLS cuts it into records without regard to them.
    fn send(&mut self, random: &mut Random) {
        let packet_count = match self.behaviour {
            Behaviour::Flood if self.written < self.fetched + QUEUE_BYTES => 1 + random.below(4),
            Behaviour::Quiet => usize::from(self.taken == self.written && random.one_in(300)),
            Behaviour::Vanish => usize::from(self.written == 0),
            Behaviour::Flood => 0,
        };
        let start = self.written;
        for _ in 0..packet_count {
            let bytes_max = self.packet_bytes_max;
            self.written += bytes_max - random.below(bytes_max >> 1);
            self.packet_ends.push_back(self.written);
        }
        let starts = (start..self.written).step_by(READ_AHEAD_BYTES);
        let written = self.written;
        (self.record_ends).extend(starts.map(|start| written.min(start + READ_AHEAD_BYTES)));
        let end = self.written - usize::from(self.behaviour == Behaviour::Vanish);
        self.arrived = (self.arrived + 3000 + random.below(20_000))
            .min(end)
            .min(self.fetched + QUEUE_BYTES);
    }

    fn message_bytes(&self) -> usize {
        let length = self.waiting.as_ref().map_or(0, |(length, _)| *length);
        if length > READ_AHEAD_BYTES { 0 } else { length }
    }

    fn buffered(&self) -> Buffered {
        let bytes = self.read - self.taken;
        let front = match self.packet_ends.front().map(|end| end - self.taken) {
            _ if self.message_bytes() > 0 => Front::Blocked,
            Some(length) if self.packet_memory.is_some() => Front::Covered(length),
            Some(length) if bytes > 0 => Front::Incomplete(length),
            Some(_) | None => Front::Unknown,
        };
        Buffered {
            bytes,
            message_bytes: self.message_bytes(),
            front,
        }
    }

    /// What its buffers hold beyond its price, and beyond the reservation of a large packet.
    fn held_bytes(&self) -> usize {
        let covered_bytes = self.packet_memory.as_ref().map_or(0, Reservation::bytes);
        let own_bytes = 2 * OWN_INPUT_BYTES
            + SMALL_BUFFER_BYTES
            + usize::from(self.has_tls()) * 2 * TLS_SMALL_BYTES
            + usize::try_from(covered_bytes).unwrap();
        (self.fetched - self.taken + self.message_bytes()).saturating_sub(own_bytes)
    }

    fn fetch(&mut self, bytes: usize, ends_at_record: bool) {
        let record_end = self.record_ends.front().filter(|_| ends_at_record);
        let end = (self.fetched + bytes).min(self.arrived);
        self.fetched = end.min(record_end.copied().unwrap_or(end));
        while let Some(end) = self.record_ends.pop_front_if(|end| *end <= self.fetched) {
            self.decrypted = end;
        }
        if !self.has_tls() {
            self.decrypted = self.fetched;
        }
    }

    fn tls(&mut self) -> Tls {
        self.has_grown &= self.fetched > self.read;
        let record_end = self.record_ends.front().copied().unwrap_or(self.decrypted);
        let record_bytes = record_end.saturating_sub(self.decrypted);
        let has_begun = self.read == self.decrypted && self.fetched > self.decrypted;
        match self.has_tls() {
            false => Tls::Off,
            true if self.has_grown => Tls::Grown,
            true if has_begun && record_bytes > TLS_SMALL_BYTES => Tls::Begun(record_bytes),
            true => Tls::Idle,
        }
    }

    /// One pass of the daemon's reader: the small buffer, and then what else may be read.
    fn read(&mut self, budgets: &InputBudgets) {
        let (buffered, start, has_tls) = (self.buffered(), self.read, self.has_tls());
        let must_end = |input: &Input| has_tls && input.must_end_at_record(budgets, buffered.front);
        if self.read == self.decrypted {
            self.has_grown |= matches!(self.input.tls(), Tls::Begun(_));
            let bytes = if has_tls {
                TLS_SMALL_BYTES
            } else {
                SMALL_BUFFER_BYTES
            };
            self.fetch(bytes, must_end(&self.input));
        }
        self.read = self.decrypted.min(start + SMALL_BUFFER_BYTES);
        let end = start + self.input.readable_bytes(budgets, buffered);
        let is_at_boundary = self.fetched == self.decrypted;
        while self.decrypted < end && self.fetched < self.arrived {
            let must_end = must_end(&self.input);
            if must_end && (is_at_boundary || self.fetched == self.decrypted) {
                break;
            }
            self.has_grown = has_tls;
            self.fetch(end - self.decrypted, must_end);
        }
        self.read = self.read.max(self.decrypted.min(end));
        let tls = self.tls();
        self.input.handle_read(self.read - start, tls);
    }

    /// Turns complete packets into messages, as far as those get memory.
    fn process(&mut self, broker: &mut Broker) {
        loop {
            if let Some((length, reserving)) = &mut self.waiting {
                let Some(memory) = poll(reserving) else { break };
                match *length > READ_AHEAD_BYTES {
                    true => self.packet_memory = Some(memory),
                    false => broker.disk.push_back(memory),
                }
                self.waiting = None;
            }
            let Some(&end) = self.packet_ends.front().filter(|_| self.read > self.taken) else {
                break;
            };
            let length = end - self.taken;
            let is_large = length > READ_AHEAD_BYTES;
            if is_large && self.packet_memory.is_none() {
                self.waiting = Some((length, broker.requests.reserve(length as u64)));
                continue;
            }
            if self.read < end {
                break;
            }
            self.packet_ends.pop_front();
            (self.taken, self.unserved_ticks) = (end, 0);
            match self.packet_memory.take() {
                Some(memory) => broker.disk.push_back(memory),
                // The daemon has a separate budget for the messages of quiet clients.
                None if self.behaviour == Behaviour::Quiet => {}
                None => self.waiting = Some((length, broker.requests.reserve(length as u64))),
            }
        }
        self.input.settle(&broker.input, self.buffered());
    }

    /// Returns whether its reader waits for the socket.
    fn run(&mut self, broker: &mut Broker) -> bool {
        for _ in 0..8 {
            self.process(broker);
            if let Some(reserving) = &mut self.reserving {
                let Some(grant) = poll(reserving) else { break };
                self.input.handle_grant(grant);
                self.reserving = None;
            }
            match self.input.poll_step(&broker.input, self.buffered()) {
                Step::Pause => break,
                Step::Reserve => {
                    let unread_bytes = self.arrived - self.fetched;
                    let reserving =
                        (self.input).reserve(&broker.input, self.buffered(), unread_bytes);
                    self.reserving = Some(Box::pin(reserving));
                }
                Step::Read if self.fetched == self.arrived && self.read == self.decrypted => {
                    return true;
                }
                Step::Read => self.read(&broker.input),
            }
        }
        self.process(broker);
        false
    }

    fn close(&mut self) {
        assert_eq!(
            self.behaviour,
            Behaviour::Vanish,
            "a right client is closed"
        );
        self.is_closed = true;
        self.input.release();
    }
}

fn devices(random: &mut Random) -> Vec<Device> {
    let tls_one_in = [1, 2, 1000][random.below(3)];
    let sizes = [300, 2000, 12_000, 16_000, 40_000];
    let sizes = &sizes[random.below(3)..][..3];
    let device = |number| {
        let (behaviour, packet_bytes_max) = match number % 40 {
            0 => (Behaviour::Vanish, 12_000),
            1..=4 => (Behaviour::Quiet, [100, 1500, 4000][random.below(3)]),
            _ => (Behaviour::Flood, sizes[random.below(sizes.len())]),
        };
        Device::new(behaviour, random.one_in(tls_one_in), packet_bytes_max)
    };
    (0..DEVICE_COUNT).map(device).collect()
}

/// Returns how often a connection had to wait for input memory.
fn simulate(seed: u64) -> u64 {
    let mut random = Random(seed);
    let mut broker = Broker {
        input: InputBudgets::new(REQUESTS_BYTES),
        requests: MemoryBudget::new("requests", REQUESTS_BYTES),
        disk: VecDeque::new(),
    };
    let mut devices = devices(&mut random);
    let mut disk_bytes = 0;
    for tick in 0..TICKS {
        let is_checked = tick % TICKS_PER_CHECK == 0 && broker.input.is_waited_for();
        for device in devices.iter_mut().filter(|device| !device.is_closed) {
            device.send(&mut random);
            let is_read = device.run(&mut broker);
            if is_checked && device.input.handle_check(&broker.input, is_read) {
                device.close();
                continue;
            }
            device.unserved_ticks += usize::from(device.taken < device.written);
            let ticks_max = match device.behaviour {
                Behaviour::Quiet => 10,
                Behaviour::Flood => 1000,
                Behaviour::Vanish => TICKS,
            };
            let context = (seed, tick, device.behaviour, device.input.tls());
            assert!(device.unserved_ticks <= ticks_max, "starves: {context:?}");
            let (held_bytes, reserved_bytes) = (device.held_bytes(), device.input.reserved_bytes());
            assert!(
                held_bytes <= reserved_bytes,
                "{held_bytes} bytes: {context:?}"
            );
        }
        disk_bytes += DISK_BYTES_PER_TICK;
        while let Some(stored) = (broker.disk).pop_front_if(|next| next.bytes() <= disk_bytes) {
            disk_bytes -= stored.bytes();
        }
        disk_bytes *= u64::from(!broker.disk.is_empty());
    }
    let waits = broker.input.shared.waits();
    drop(devices);
    let used_bytes = broker.input.shared.used_bytes() + broker.input.quiet.used_bytes();
    assert_eq!(used_bytes, 0, "seed {seed}");
    waits
}

#[test]
fn input_stays_within_its_reservations_and_nobody_starves() {
    let waits: u64 = test_seeds::shifted(0..6).map(simulate).sum();
    assert!(waits > 1000, "the budget was hardly ever used up: {waits}");
}

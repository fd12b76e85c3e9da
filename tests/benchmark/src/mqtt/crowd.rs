//! Many publishers and subscribers on one thread, over epoll.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::fd::OwnedFd;

use super::client::{Client, Event};
use crate::load::schedule_us;

/// Publishes of one client without PUBACK: what Paho and mosquitto_pub have.
pub(super) const WINDOW: usize = 20;

/// Clients that connect at the same time; below Mosquitto's listen backlog.
const CONNECTS_AT_ONCE: usize = 64;

/// Time without any packet from the broker after which a wait fails.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How the publishers send.
#[derive(Clone, Copy, Debug)]
pub(super) enum Load {
    /// So many messages per second in all, from each publisher in turn.
    Paced(u64, Duration),
    /// As fast as acknowledged, with so many in flight for each publisher.
    Saturated(usize, Duration),
    /// So many messages in all, evenly spread at first, with up to [`WINDOW`] in flight.
    Count(u64),
}

/// What happened since the start of the last [`Crowd::run`].
pub(super) struct Tally {
    published: u64,
    pub(super) acknowledged: u64,
    pub(super) delivered: u64,
    accepted: usize,
    /// From when a publish was due to its PUBACK, in µs.
    pub(super) to_puback: Histogram<u64>,
    /// From when a message was sent to its arrival at a subscriber, in µs.
    pub(super) to_subscriber: Histogram<u64>,
}

impl Tally {
    fn new() -> Result<Self, String> {
        let histogram = Histogram::new_with_bounds(1, 600_000_000, 3);
        let histogram = histogram.map_err(|error| error.to_string())?;
        Ok(Self {
            published: 0,
            acknowledged: 0,
            delivered: 0,
            accepted: 0,
            to_puback: histogram.clone(),
            to_subscriber: histogram,
        })
    }

    fn count(&mut self, event: &Event, now_us: u64) {
        let since = |us: u64| now_us.saturating_sub(us).max(1);
        match *event {
            Event::Accepted => self.accepted += 1,
            Event::Acknowledged { due_us } => {
                self.acknowledged += 1;
                self.to_puback.saturating_record(since(due_us));
            }
            Event::Delivered { sent_us } => {
                self.delivered += 1;
                self.to_subscriber.saturating_record(since(sent_us));
            }
        }
    }
}

pub(super) struct Crowd {
    ports: Vec<u16>,
    payload_bytes: usize,
    clients: Vec<Client>,
    /// Indexes into `clients`.
    publishers: Vec<usize>,
    epoll: OwnedFd,
    events: Vec<epoll::Event>,
    buffer: Vec<u8>,
    epoch: Instant,
    last_heard: Instant,
    pub(super) tally: Tally,
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl Crowd {
    /// Its clients are spread evenly over the ports.
    pub(super) fn new(ports: &[u16], payload_bytes: usize) -> Result<Self, String> {
        Ok(Self {
            ports: ports.to_vec(),
            payload_bytes,
            clients: Vec::new(),
            publishers: Vec::new(),
            epoll: epoll::create(CreateFlags::CLOEXEC).map_err(|error| error.to_string())?,
            events: Vec::with_capacity(256),
            buffer: vec![0; 16 * 1024],
            epoch: Instant::now(),
            last_heard: Instant::now(),
            tally: Tally::new()?,
        })
    }

    pub(super) fn add_publishers(
        &mut self,
        count: usize,
        topic: impl Fn(usize) -> String,
    ) -> Result<(), String> {
        let first = self.clients.len();
        self.publishers.extend(first..first + count);
        self.connect("publisher", count, false, |number, client| {
            client.topic = topic(number);
            1
        })
    }

    /// Publishers that subscribe to their own topic.
    pub(super) fn add_devices(
        &mut self,
        count: usize,
        topic: impl Fn(usize) -> String,
    ) -> Result<(), String> {
        let first = self.clients.len();
        self.publishers.extend(first..first + count);
        self.connect("device", count, false, |number, client| {
            client.topic = topic(number);
            client.subscribe(&topic(number));
            2
        })
    }

    /// A `filter` of `None` resumes a session.
    pub(super) fn add_subscribers(
        &mut self,
        count: usize,
        is_persistent: bool,
        filter: impl Fn(usize) -> Option<String>,
    ) -> Result<(), String> {
        self.connect("subscriber", count, is_persistent, |number, client| {
            let filter = filter(number).inspect(|filter| client.subscribe(filter));
            1 + usize::from(filter.is_some())
        })
    }

    /// `prepare` returns how many responses the client expects.
    fn connect(
        &mut self,
        role: &str,
        count: usize,
        is_persistent: bool,
        prepare: impl Fn(usize, &mut Client) -> usize,
    ) -> Result<(), String> {
        let mut expected = self.tally.accepted;
        for (number, port) in (0..count).zip(self.ports.clone().into_iter().cycle()) {
            let id = format!("{role}-{number}");
            let client = Client::connect(port, (self.clients.len(), &id), is_persistent);
            let mut client = client.map_err(|error| format!("connect: {error}"))?;
            expected += prepare(number, &mut client);
            client.send()?;
            let data = EventData::new_u64(self.clients.len() as u64);
            let added = epoll::add(&self.epoll, &client.stream, data, EventFlags::IN);
            added.map_err(|error| error.to_string())?;
            self.clients.push(client);
            if number + 1 == count || (number + 1).is_multiple_of(CONNECTS_AT_ONCE) {
                self.wait_until(|tally| tally.accepted >= expected)?;
            }
        }
        Ok(())
    }

    /// Publishes until the load is over and all is acknowledged. Returns the seconds taken.
    pub(super) fn run(&mut self, load: Load) -> Result<f64, String> {
        self.tally = Tally::new()?;
        self.last_heard = Instant::now();
        let start = Instant::now();
        match load {
            Load::Paced(rate, duration) => self.pace(rate, duration)?,
            Load::Saturated(window, duration) => {
                self.saturate(window, u64::MAX, || start.elapsed() >= duration)?;
            }
            Load::Count(count) => self.saturate(WINDOW, count, || false)?,
        }
        self.wait_until(|tally| tally.acknowledged == tally.published)?;
        Ok(start.elapsed().as_secs_f64())
    }

    /// The first publisher sends one message to each topic.
    pub(super) fn publish_to(
        &mut self,
        topics: impl Iterator<Item = String>,
    ) -> Result<(), String> {
        let first = self.publishers.first().copied().unwrap_or_default();
        for topic in topics {
            self.wait_until(|tally| tally.published - tally.acknowledged < WINDOW as u64)?;
            if let Some(client) = self.clients.get_mut(first) {
                client.topic = topic;
            }
            self.publish(first, None);
            self.send(first)?;
        }
        Ok(())
    }

    fn pace(&mut self, rate: u64, duration: Duration) -> Result<(), String> {
        let start_us = micros(self.epoch.elapsed());
        for (number, index) in (0..).zip(self.publishers.clone().into_iter().cycle()) {
            let due_us = start_us + schedule_us(number, rate);
            if due_us >= start_us + micros(duration) {
                break;
            }
            while micros(self.epoch.elapsed()) < due_us {
                self.poll(|_, _| {})?;
            }
            self.publish(index, Some(due_us));
            self.send(index)?;
        }
        Ok(())
    }

    fn saturate(
        &mut self,
        window: usize,
        count_max: u64,
        is_over: impl Fn() -> bool,
    ) -> Result<(), String> {
        let fill = |crowd: &mut Self, index: usize, window: usize| {
            let is_free = |client: &Client| !client.topic.is_empty() && client.in_flight() < window;
            while crowd.tally.published < count_max && crowd.clients.get(index).is_some_and(is_free)
            {
                crowd.publish(index, None);
            }
        };
        for window in [1, window] {
            for index in self.publishers.clone() {
                fill(self, index, window);
                self.send(index)?;
            }
        }
        while self.tally.published < count_max && !is_over() {
            self.poll(|crowd, index| fill(crowd, index, window))?;
        }
        Ok(())
    }

    fn publish(&mut self, index: usize, due_us: Option<u64>) {
        let now_us = micros(self.epoch.elapsed());
        if let Some(client) = self.clients.get_mut(index) {
            client.publish(due_us.unwrap_or(now_us), now_us, self.payload_bytes);
            self.tally.published += 1;
        }
    }

    fn send(&mut self, index: usize) -> Result<(), String> {
        self.clients.get_mut(index).map_or(Ok(()), Client::send)
    }

    pub(super) fn wait_until(&mut self, is_done: impl Fn(&Tally) -> bool) -> Result<(), String> {
        self.last_heard = Instant::now();
        while !is_done(&self.tally) {
            self.poll(|_, _| {})?;
        }
        Ok(())
    }

    /// Takes the packets that are there or come within a millisecond. `then` may queue more for a
    /// client that got some.
    fn poll(&mut self, then: impl Fn(&mut Self, usize)) -> Result<(), String> {
        let mut events = std::mem::take(&mut self.events);
        events.clear();
        let wait = Timespec {
            tv_sec: 0,
            tv_nsec: 1_000_000,
        };
        let spare = rustix::buffer::spare_capacity(&mut events);
        epoll::wait(&self.epoll, spare, Some(&wait)).map_err(|error| error.to_string())?;
        if !events.is_empty() {
            self.last_heard = Instant::now();
        } else if self.last_heard.elapsed() > SILENCE_MAX {
            return Err(format!("the broker was silent for {SILENCE_MAX:?}"));
        }
        for event in &events {
            let index = usize::try_from(event.data.u64()).unwrap_or(usize::MAX);
            if let Some(client) = self.clients.get_mut(index) {
                let (now_us, tally) = (micros(self.epoch.elapsed()), &mut self.tally);
                client.receive(&mut self.buffer, |event| tally.count(&event, now_us))?;
            }
            then(self, index);
            self.send(index)?;
        }
        self.events = events;
        Ok(())
    }
}

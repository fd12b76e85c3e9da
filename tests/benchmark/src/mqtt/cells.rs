//! The cells of the MQTT benchmark.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::broker::{Broker, System};
use super::crowd::{Crowd, Load, WINDOW};
use crate::machine;
use crate::system::Places;

/// Payload bytes of the cells that go by the Open MQTT Benchmark Suite.
const PAYLOAD_BYTES: usize = 200;

/// Payload bytes of `publish-*` and `sensors`.
const SENSOR_PAYLOAD_BYTES: usize = 100;

const WARM_UP: Duration = Duration::from_millis(500);

pub(super) const CPU: &str = "CPU % of a core";

/// What one run gave, by name.
pub(super) type Figures = BTreeMap<&'static str, f64>;

#[derive(Clone, Copy, Debug)]
pub(super) enum Cell {
    /// So many publishers, each with one subscriber, at 900 messages/s in all.
    Pairs(usize),
    /// The same with one connection that publishes and subscribes, for each device.
    Devices(usize),
    /// Pairs as fast as acknowledged: their number, and the messages in flight of each.
    Saturated(usize, usize),
    /// So many subscribers get all of 200 messages/s.
    FanOut(usize),
    /// One subscriber gets the messages of so many publishers, which have one in flight each.
    FanIn(usize),
    /// Publishers alone: their number, the messages in flight of each, and the payload bytes.
    Publish(usize, usize, usize),
    /// So many persistent sessions return, 64 at a time, after `--backlog` messages for others.
    /// It is timed from the first CONNECT until each has received a new message.
    Return(usize),
    /// The same after all nodes were killed, which Mosquitto's sessions would not survive.
    Restart(usize),
    /// So many publishers send a message per second each. Latency runs from the scheduled send to
    /// the PUBACK.
    Sensors(usize),
    /// So many connections do nothing.
    Idle(usize),
}

pub(super) const CELLS: [(&str, Cell); 21] = [
    ("pairs-90", Cell::Pairs(90)),
    ("pairs-900", Cell::Pairs(900)),
    ("pairs-2400", Cell::Pairs(2_400)),
    ("pairs-5000", Cell::Pairs(5_000)),
    ("devices-5000", Cell::Devices(5_000)),
    ("saturated-900", Cell::Saturated(900, 1)),
    ("saturated-5000", Cell::Saturated(5_000, 1)),
    ("pipelined-900", Cell::Saturated(900, WINDOW)),
    ("fan-out-200", Cell::FanOut(200)),
    ("fan-in-200", Cell::FanIn(200)),
    ("publishers-200", Cell::Publish(200, 1, PAYLOAD_BYTES)),
    ("publishers-5000", Cell::Publish(5_000, 1, PAYLOAD_BYTES)),
    ("window-50", Cell::Publish(50, WINDOW, PAYLOAD_BYTES)),
    ("return-2400", Cell::Return(2_400)),
    ("return-5000", Cell::Return(5_000)),
    ("restart-2400", Cell::Restart(2_400)),
    ("publish-1", Cell::Publish(1, WINDOW, SENSOR_PAYLOAD_BYTES)),
    (
        "publish-100",
        Cell::Publish(100, WINDOW, SENSOR_PAYLOAD_BYTES),
    ),
    (
        "publish-1000",
        Cell::Publish(1_000, WINDOW, SENSOR_PAYLOAD_BYTES),
    ),
    ("sensors", Cell::Sensors(1_000)),
    ("idle", Cell::Idle(2_000)),
];

impl Cell {
    /// The cell of a name in [`CELLS`], or of such a name with another number of clients.
    pub(super) fn of_name(name: &str) -> Option<Self> {
        if let Some((_, cell)) = CELLS.iter().find(|(known, _)| *known == name) {
            return Some(*cell);
        }
        let (kind, count) = name.rsplit_once('-')?;
        let count = count.parse().ok().filter(|count| *count > 0)?;
        let is_of_kind = |known: &str| known.rsplit_once('-').map_or(known, |one| one.0) == kind;
        Some(match CELLS.iter().find(|(known, _)| is_of_kind(known))?.1 {
            Self::Pairs(_) => Self::Pairs(count),
            Self::Devices(_) => Self::Devices(count),
            Self::Saturated(_, window) => Self::Saturated(count, window),
            Self::FanOut(_) => Self::FanOut(count),
            Self::FanIn(_) => Self::FanIn(count),
            Self::Publish(_, window, bytes) => Self::Publish(count, window, bytes),
            Self::Return(_) => Self::Return(count),
            Self::Restart(_) => Self::Restart(count),
            Self::Sensors(_) => Self::Sensors(count),
            Self::Idle(_) => Self::Idle(count),
        })
    }

    pub(super) fn includes(self, system: System) -> bool {
        system.is_durable() || !matches!(self, Self::Restart(_))
    }

    fn connections(self) -> usize {
        match self {
            Self::Pairs(count) | Self::Saturated(count, _) => 2 * count,
            Self::FanOut(count) | Self::FanIn(count) => count + 1,
            Self::Return(count) | Self::Restart(count) => count + 1,
            Self::Publish(count, ..) | Self::Sensors(count) => count,
            Self::Devices(count) | Self::Idle(count) => count,
        }
    }
}

/// One cell with one system.
pub(super) struct Run<'a> {
    pub(super) places: &'a Places,
    pub(super) system: System,
    /// Of a saturated load. A paced one takes three times as long.
    pub(super) duration: Duration,
    /// Messages for others while sessions are offline.
    pub(super) backlog: u64,
}

fn topic(number: usize) -> String {
    format!("plant/{number}/temperature")
}

impl Run<'_> {
    pub(super) fn measure(&self, cell: Cell) -> Result<Figures, String> {
        let mut broker = Broker::start(self.places, self.system, cell.connections())?;
        let paced = |rate| Load::Paced(rate, self.duration * 3);
        let saturated = |window| Load::Saturated(window, self.duration);
        let crowd = |publishers, subscribers, payload_bytes| {
            let mut crowd = Crowd::new(&broker.ports, payload_bytes)?;
            crowd.add_subscribers(subscribers, false, |one| Some(topic(one % publishers)))?;
            crowd.add_publishers(publishers, topic).map(|()| crowd)
        };
        let mut figures = match cell {
            Cell::Pairs(count) => load(&broker, crowd(count, count, PAYLOAD_BYTES)?, paced(900), 1),
            Cell::Devices(count) => {
                let mut crowd = Crowd::new(&broker.ports, PAYLOAD_BYTES)?;
                crowd.add_devices(count, topic)?;
                load(&broker, crowd, paced(900), 1)
            }
            Cell::Saturated(count, window) => {
                let crowd = crowd(count, count, PAYLOAD_BYTES)?;
                load(&broker, crowd, saturated(window), 1)
            }
            Cell::FanOut(count) => {
                let crowd = crowd(1, count, PAYLOAD_BYTES)?;
                load(&broker, crowd, paced(200), count as u64)
            }
            Cell::FanIn(count) => {
                let mut crowd = Crowd::new(&broker.ports, PAYLOAD_BYTES)?;
                crowd.add_subscribers(1, false, |_| Some("plant/#".to_owned()))?;
                crowd.add_publishers(count, topic)?;
                load(&broker, crowd, saturated(1), 1)
            }
            Cell::Publish(count, window, bytes) => {
                load(&broker, crowd(count, 0, bytes)?, saturated(window), 0)
            }
            Cell::Sensors(count) => {
                let crowd = crowd(count, 0, SENSOR_PAYLOAD_BYTES)?;
                load(&broker, crowd, paced(count as u64), 0)
            }
            Cell::Return(count) => self.come_back(&mut broker, count, false),
            Cell::Restart(count) => self.come_back(&mut broker, count, true),
            Cell::Idle(count) => idle(&broker, count),
        }?;
        let peak_kib = broker.processes().map(|one| one.resident_peak_kib).max();
        figures.insert("peak RSS MB", peak_kib.unwrap_or(0) as f64 * 1024.0 / 1e6);
        Ok(figures)
    }

    /// The time from the first CONNECT until each session has got a new message.
    fn come_back(&self, broker: &mut Broker, count: usize, kills: bool) -> Result<Figures, String> {
        let command = |number: usize| format!("command/{number}");
        let mut crowd = Crowd::new(&broker.ports, PAYLOAD_BYTES)?;
        crowd.add_subscribers(count, true, |number| Some(command(number)))?;
        crowd = Crowd::new(&broker.ports, PAYLOAD_BYTES)?;
        crowd.add_publishers(100, topic)?;
        crowd.run(Load::Count(self.backlog))?;
        crowd = Crowd::new(&broker.ports, PAYLOAD_BYTES)?;
        if kills {
            broker.restart()?;
        }
        crowd.add_publishers(1, topic)?;
        let start = Instant::now();
        crowd.add_subscribers(count, true, |_| None)?;
        crowd.publish_to((0..count).map(command))?;
        crowd.wait_until(|tally| tally.delivered >= count as u64)?;
        let seconds = start.elapsed().as_secs_f64();
        Ok(Figures::from([("seconds until all are live", seconds)]))
    }
}

/// Runs a load after a warm-up. Each message has so many `receivers`.
fn load(broker: &Broker, mut crowd: Crowd, load: Load, receivers: u64) -> Result<Figures, String> {
    let drain = |crowd: &mut Crowd| {
        crowd.wait_until(|tally| tally.delivered >= tally.acknowledged * receivers)
    };
    crowd.run(match load {
        Load::Paced(rate, _) => Load::Paced(rate, WARM_UP),
        Load::Saturated(window, _) => Load::Saturated(window, WARM_UP),
        Load::Count(_) => load,
    })?;
    drain(&mut crowd)?;
    let counters = || {
        let disk = machine::disk(&broker.data);
        let cpu_us = broker.processes().map(|one| one.cpu_us).sum();
        let written = broker.processes().map(|one| one.written_bytes).sum();
        [cpu_us, written, disk.written_bytes, disk.flushes]
    };
    let before: [u64; 4] = counters();
    let seconds = crowd.run(load)?;
    let mut after = counters().into_iter();
    let [cpu_us, by_process, by_device, flushes] =
        before.map(|before| after.next().unwrap_or(0).saturating_sub(before) as f64 / seconds);
    let mut figures = Figures::from([(CPU, cpu_us / 10_000.0)]);
    let rate = crowd.tally.acknowledged as f64 / seconds;
    figures.insert("CPU µs/message", cpu_us / rate);
    let is_paced = matches!(load, Load::Paced(..));
    if !is_paced {
        figures.insert("acknowledged/s", rate);
        let delivered = crowd.tally.delivered as f64 / seconds;
        figures.extend((receivers > 0).then_some(("delivered/s", delivered)));
    }
    drain(&mut crowd)?;
    if receivers == 0 {
        figures.insert("device flushes/s", flushes);
    }
    if is_paced && receivers == 0 {
        figures.extend([
            ("process bytes/s", by_process),
            ("device bytes/s", by_device),
        ]);
        figures.extend(percentiles(&crowd.tally.to_puback));
    } else if is_paced {
        figures.extend(percentiles(&crowd.tally.to_subscriber));
    }
    Ok(figures)
}

fn percentiles(latency: &Histogram<u64>) -> [(&'static str, f64); 3] {
    [("p50 ms", 0.5), ("p99 ms", 0.99), ("p99.9 ms", 0.999)]
        .map(|(name, quantile)| (name, latency.value_at_quantile(quantile) as f64 / 1000.0))
}

fn idle(broker: &Broker, count: usize) -> Result<Figures, String> {
    let resident_kib = || broker.processes().map(|one| one.resident_kib).sum::<u64>() as f64;
    let before = resident_kib();
    let mut crowd = Crowd::new(&broker.ports, 0)?;
    crowd.add_publishers(count, topic)?;
    std::thread::sleep(Duration::from_secs(2));
    let bytes = (resident_kib() - before) * 1024.0 / count as f64;
    Ok(Figures::from([("bytes/connection", bytes)]))
}

//! A gateway, a link and a centre in virtual time.
//!
//! The gateway's source log and its journal survive a crash; a write that was not acknowledged may
//! or may not. Frames on a cut connection may still arrive at the centre, later.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::primitive::Uuid;
use mirror::{Mirror, Options, Output, SourceStart};
use mirror_client::{CloseCause, ConnectionId, LinkOutput};
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::origin::Site;
use mirror_state::progress::{
    LaneKey, Marks, Progress, Receipts, Replay, StateKeeper, StateKey, Usage,
};

use crate::centre::Centre;
use crate::random::Random;

mod clock;
pub(crate) mod cluster;
mod image;
mod judge;
mod log;
mod registry;
mod scene;
mod source;
mod trouble;

pub(crate) use clock::ClockKind;
pub(crate) use image::Image;

pub(crate) const TOPIC: &str = "sensors";
/// 2026-11-24, ms.
const WALL_START_MS: i64 = 1_795_500_000_000;

/// What the world does to the gateway.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weather {
    /// Mean ms between cuts of all connections; 0 is never.
    pub(crate) cut_every_ms: u64,
    /// Longest outage after a cut, ms.
    pub(crate) outage_ms: u64,
    /// Mean ms between crashes of the gateway; 0 is never.
    pub(crate) crash_every_ms: u64,
    /// Longest way of a frame, ms.
    pub(crate) latency_ms: u64,
    /// What the link carries in each direction; 0 is no bound.
    pub(crate) bytes_per_second: u64,
    /// Longest time of a write to the journal, ms.
    pub(crate) write_ms: u64,
}

enum Event {
    Arrive {
        life: u64,
        connection: ConnectionId,
        frame: Vec<u8>,
    },
    Answer {
        life: u64,
        connection: ConnectionId,
        frame: Vec<u8>,
    },
    Connected {
        life: u64,
        connection: ConnectionId,
        is_open: bool,
    },
    Lost {
        life: u64,
        connection: ConnectionId,
    },
    Written {
        life: u64,
        lane: Option<LaneKey>,
        key: Vec<u8>,
        value: Vec<u8>,
        is_applied: bool,
    },
    DeadLetter {
        life: u64,
        lane: LaneKey,
        batch: Bytes,
    },
    Read {
        life: u64,
        lane: LaneKey,
        pieces: Vec<Bytes>,
    },
    Drafted {
        life: u64,
        build: source::Build,
    },
    Schema {
        life: u64,
        step: registry::Step,
    },
    Append,
    Cut,
    Crash,
}

pub(crate) struct Source {
    /// Base offset, exclusive end, bytes.
    batches: Vec<(i64, i64, Bytes)>,
    log: log::Log,
    stored: image::Stored,
    pub(crate) end: i64,
    pub(crate) start: i64,
}

#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub(crate) struct World {
    pub(crate) now_ms: u64,
    events: BTreeMap<(u64, u64), Event>,
    next_event: u64,
    random: Random,
    pub(crate) weather: Weather,
    pub(crate) centre: Centre,
    pub(crate) cluster: cluster::Cluster,
    /// What the mirror has stored of the centre's brokers.
    known_brokers: mirror_policy::brokers::KnownBrokers,
    pub(crate) registries: registry::Registries,
    /// Other clusters, by the host that leads to them.
    pub(crate) strangers: BTreeMap<String, Centre>,
    hosts: BTreeMap<(u64, ConnectionId), String>,
    pub(crate) mirror: Mirror,
    options: Options,
    pub(crate) sources: BTreeMap<i32, Source>,
    pub(crate) journal: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) dead_letters: Vec<Bytes>,
    /// What the mirror had for the log.
    pub(crate) warnings: Vec<String>,
    life: u64,
    /// The leader epoch of all partitions. Unlike `life`, it goes back in a restore.
    epoch: u32,
    open: BTreeSet<ConnectionId>,
    /// When the last frame of a connection arrives, per direction: order is kept.
    last_arrival: BTreeMap<(u64, ConnectionId, bool), u64>,
    link_down_until: u64,
    next_value: u64,
    pub(crate) crashes: u64,
    pub(crate) cuts: u64,
    pub(crate) appends_left: u64,
    timestamp_back_ms: i64,
    /// The reads go through a transform that changes nothing, and takes so long.
    pub(crate) transform_ms: Option<u64>,
    clock: clock::Clock,
    /// The mirror has reported that the centre replaces timestamps.
    pub(crate) has_reported_append_time: bool,
    /// Waiting batches are discarded after each connection, as by a gateway that takes orders.
    pub(crate) takes_orders: bool,
    /// The most bytes of batches that the mirror kept at once.
    pub(crate) kept_bytes_most: usize,
    /// Bytes on the link, with estimates for TLS, TCP and IP.
    pub(crate) wire_bytes: u64,
    /// The next start continues the leadership.
    is_reloading: bool,
    /// The most records in an append of [`World::start_appends`].
    pub(crate) append_records_max: u64,
    /// With small reads, each batch takes several.
    pub(crate) read_bytes_max: usize,
    /// Bytes that the mirror has read from the sources.
    pub(crate) read_bytes: usize,
    /// Connections stay open, and what is sent on them is lost.
    pub(crate) is_silent: bool,
    /// Whether the write of a key to the journal fails.
    pub(crate) fails_write: fn(&[u8]) -> bool,
}

fn default_options() -> Options {
    let address = mirror_policy::brokers::Address {
        host: "centre".to_owned(),
        port: 9092,
    };
    let site = Site::new("gateway", [7; 8]).expect("a site");
    let mut options = Options::new("m", site, vec![address]);
    options.linger = Duration::from_millis(20);
    options.cluster_id = "own".to_owned();
    // gzip would take most of the time of a simulation.
    options.compression = kafka_lite::record_batch::Compression::Zstd;
    options
}

impl World {
    pub(crate) fn new(
        seed: u64,
        partitions: i32,
        weather: Weather,
        change: impl FnOnce(&mut Options),
    ) -> Self {
        let mut options = default_options();
        change(&mut options);
        let read_bytes_max = options.batch_bytes;
        let now = Now {
            monotonic: Duration::ZERO,
            wall_ms: WALL_START_MS,
            is_synchronised: true,
            is_disputed: false,
        };
        let mut world = Self {
            now_ms: 0,
            events: BTreeMap::new(),
            next_event: 0,
            random: Random::new(seed, 2),
            weather,
            centre: Centre::new(Random::new(seed, 1), partitions),
            cluster: cluster::Cluster::new(),
            known_brokers: mirror_policy::brokers::KnownBrokers::default(),
            registries: registry::Registries::default(),
            strangers: BTreeMap::new(),
            hosts: BTreeMap::new(),
            mirror: Mirror::new(&now, options.clone(), Usage::default(), seed),
            options,
            sources: BTreeMap::new(),
            journal: BTreeMap::new(),
            dead_letters: Vec::new(),
            warnings: Vec::new(),
            life: 0,
            epoch: 0,
            open: BTreeSet::new(),
            last_arrival: BTreeMap::new(),
            link_down_until: 0,
            next_value: 1,
            crashes: 0,
            cuts: 0,
            appends_left: 0,
            timestamp_back_ms: 0,
            transform_ms: None,
            clock: clock::Clock::default(),
            has_reported_append_time: false,
            takes_orders: false,
            kept_bytes_most: 0,
            wire_bytes: 0,
            is_reloading: false,
            append_records_max: 40,
            read_bytes_max,
            read_bytes: 0,
            is_silent: false,
            fails_write: |_| false,
        };
        for partition in 0..partitions {
            let source = Source {
                batches: Vec::new(),
                log: log::Log::new(seed),
                stored: image::Stored::default(),
                end: 0,
                start: 0,
            };
            world.sources.insert(partition, source);
        }
        world.set_clock(ClockKind::draw(seed));
        world.start_mirror();
        if weather.cut_every_ms > 0 {
            world.later(weather.cut_every_ms, Event::Cut);
        }
        if weather.crash_every_ms > 0 {
            world.later(weather.crash_every_ms, Event::Crash);
        }
        world
    }

    pub(crate) fn now(&self) -> Now {
        let wall_ms = WALL_START_MS + i64::try_from(self.now_ms).expect("short");
        Now {
            monotonic: Duration::from_millis(self.now_ms),
            wall_ms,
            is_synchronised: true,
            is_disputed: false,
        }
    }

    fn later(&mut self, delay_ms: u64, event: Event) {
        self.at(self.now_ms + delay_ms, event);
    }

    fn at(&mut self, time_ms: u64, event: Event) {
        self.events.insert((time_ms, self.next_event), event);
        self.next_event += 1;
    }

    pub(crate) fn key(partition: i32) -> SourceKey {
        SourceKey {
            topic_id: Uuid([9; 16]),
            partition,
        }
    }

    /// A new process over the same disk.
    fn start_mirror(&mut self) {
        self.life += 1;
        let is_reloaded = std::mem::take(&mut self.is_reloading);
        if !is_reloaded {
            self.epoch += 1;
            for source in self.sources.values_mut() {
                source.stored.epochs.push((self.epoch, source.end));
            }
        }
        self.open.clear();
        let now = self.now();
        self.mirror = Mirror::new(&now, self.options.clone(), Usage::default(), self.life);
        self.follow_clock();
        self.mirror
            .restore_brokers(&now, self.known_brokers.clone());
        let mut keeper = StateKeeper::default();
        for (key, value) in &self.journal {
            keeper.load(key, Some(value));
        }
        let partitions = i32::try_from(self.sources.len()).expect("few");
        for partition in 0..partitions {
            let source = &self.sources[&partition];
            let (mut progress, mut marks) = (BTreeMap::new(), BTreeMap::new());
            let (mut replays, mut receipts) = (BTreeMap::new(), BTreeMap::new());
            for (key, value) in &self.journal {
                match StateKey::decode(key) {
                    Ok(
                        StateKey::Lane(name, _)
                        | StateKey::Marks(name, _)
                        | StateKey::Receipts(name, _),
                    ) if name != self.options.name => {}
                    Ok(StateKey::Lane(_, lane)) if lane.source == Self::key(partition) => {
                        progress.insert(lane.lane, Progress::decode(value).expect("progress"));
                    }
                    Ok(StateKey::Marks(_, lane)) if lane.source == Self::key(partition) => {
                        marks.insert(lane.lane, Marks::decode(value).expect("marks"));
                    }
                    Ok(StateKey::Replay(_, lane)) if lane.source == Self::key(partition) => {
                        replays.insert(lane.lane, Replay::decode(value).expect("a replay"));
                    }
                    Ok(StateKey::Receipts(_, lane)) if lane.source == Self::key(partition) => {
                        receipts.insert(lane.lane, Receipts::decode(value).expect("receipts"));
                    }
                    _ => {}
                }
            }
            let start = SourceStart {
                topic: TOPIC.to_owned(),
                partitions,
                log_start_offset: source.start,
                high_watermark: source.end,
                own_offset: source.stored.epochs.last().expect("an epoch").1,
                is_reloaded,
                leader_epoch: i32::try_from(self.epoch).expect("few"),
                priority: u8::try_from(partition).expect("few") & 1,
                progress,
                marks,
                replays,
                receipts,
                sent_by_others: keeper.sent_by_others(&self.options.name, Self::key(partition)),
                ..SourceStart::default()
            };
            let start = start.with_epoch_ends(|epoch| source.stored.end_of(epoch));
            if self.mirror.has_room() {
                self.mirror.handle_source(&now, Self::key(partition), start);
            }
            self.carry_out();
        }
    }

    pub(crate) fn carry_out(&mut self) {
        // The check visits every lane, which the tests of cost with thousands cannot afford.
        if self.sources.len() <= 20 {
            self.mirror.check_invariants();
        }
        while let Some(output) = self.mirror.poll_output() {
            self.carry_out_one(output);
        }
        self.carry_out_schemas();
        if let Some(found) = self.mirror.poll_brokers() {
            self.known_brokers = found;
        }
        self.warnings
            .extend(std::iter::from_fn(|| self.mirror.poll_warning()));
        self.follow_clock();
    }

    fn carry_out_one(&mut self, output: Output) {
        let life = self.life;
        match output {
            Output::Link(LinkOutput::Connect {
                connection,
                address,
            }) => {
                let Some(is_accepted) = self.accepts(&address.host) else {
                    return;
                };
                self.hosts.insert((life, connection), address.host);
                let is_open = is_accepted && self.link_down_until <= self.now_ms;
                if is_open {
                    self.open.insert(connection);
                    self.wire_bytes += 5_000;
                }
                let delay = self.random.between(0, self.weather.latency_ms);
                self.later(
                    delay,
                    Event::Connected {
                        life,
                        connection,
                        is_open,
                    },
                );
            }
            Output::Link(LinkOutput::Send { connection, frame }) => {
                let bytes = frame.to_vec().split_off(4);
                self.travel(connection, true, bytes);
            }
            Output::Link(LinkOutput::Throttled { .. }) => {}
            Output::Link(LinkOutput::Close { connection, .. }) => {
                self.open.remove(&connection);
            }
            Output::Read {
                lane,
                first_offset,
                end_offset,
                bytes_max,
                ..
            } => {
                let log = &self.sources[&lane.source.partition].log;
                let pieces = log.read(first_offset, end_offset, bytes_max.min(self.read_bytes_max));
                self.read_bytes += pieces.iter().map(Bytes::len).sum::<usize>();
                let delay = self.random.between(0, 3);
                self.later(delay, Event::Read { life, lane, pieces });
            }
            Output::Write {
                lane, key, value, ..
            } => {
                let delay = self.random.between(0, self.weather.write_ms);
                self.later(
                    delay,
                    Event::Written {
                        life,
                        lane,
                        is_applied: !(self.fails_write)(&key),
                        key,
                        value,
                    },
                );
            }
            Output::Note { key, value } => drop(self.journal.insert(key, value)),
            Output::DeadLetter { lane, batch, .. } => {
                self.later(1, Event::DeadLetter { life, lane, batch });
            }
        }
    }

    /// Sends a frame on its way; frames of one direction keep their order.
    fn travel(&mut self, connection: ConnectionId, to_centre: bool, frame: Vec<u8>) {
        if !self.open.contains(&connection) || self.is_silent {
            return;
        }
        let way = (self.life, connection, to_centre);
        let soon = self.now_ms + self.random.between(0, self.weather.latency_ms);
        let last = self.last_arrival.get(&way).copied().unwrap_or(0);
        let size = u64::try_from(frame.len()).expect("small");
        self.wire_bytes += size + 100;
        let passing = (size * 1000).checked_div(self.weather.bytes_per_second);
        let time = soon.max(last) + passing.unwrap_or(0);
        self.last_arrival.insert(way, time);
        let life = self.life;
        let event = match to_centre {
            true => Event::Arrive {
                life,
                connection,
                frame,
            },
            false => Event::Answer {
                life,
                connection,
                frame,
            },
        };
        self.at(time, event);
    }

    /// Runs for a millisecond.
    pub(crate) fn step(&mut self) {
        self.run_until(self.now_ms + 1);
    }

    /// Runs until nothing is left to do before `until_ms`.
    pub(crate) fn run_until(&mut self, until_ms: u64) {
        self.run_while(until_ms, |_| true);
    }

    /// As [`Self::run_until`], but stops after the event that ends the condition.
    pub(crate) fn run_while(&mut self, until_ms: u64, condition: impl Fn(&Self) -> bool) {
        while condition(self) {
            let next_event = self.events.keys().next().map(|(time, _)| *time);
            let timeout = self.mirror.poll_timeout();
            let timeout = timeout.map(|at| u64::try_from(at.as_millis()).expect("short") + 1);
            let next = next_event.into_iter().chain(timeout).min();
            let Some(next) = next.filter(|next| *next <= until_ms) else {
                self.now_ms = until_ms;
                return;
            };
            self.now_ms = self.now_ms.max(next);
            if next_event.is_some_and(|time| time <= self.now_ms) {
                let (_, event) = self.events.pop_first().expect("an event");
                self.handle(event);
            } else {
                let now = self.now();
                self.mirror.handle_timeout(&now);
            }
            self.carry_out();
            self.kept_bytes_most = self.kept_bytes_most.max(self.mirror.kept_bytes());
        }
    }

    /// A request reaches the centre.
    fn arrive(&mut self, life: u64, connection: ConnectionId, frame: &[u8]) {
        // A frame of a connection that is cut arrives or not; in order it does.
        let is_cut = life != self.life || !self.open.contains(&connection);
        if is_cut && self.random.below(2) == 0 {
            return self.drop_rest(life, connection);
        }
        if !self.enter_broker((life, connection), frame) {
            return;
        }
        let stranger = self.strangers.get_mut(&self.hosts[&(life, connection)]);
        match stranger.unwrap_or(&mut self.centre).answer(frame) {
            _ if is_cut => {}
            Some(answer) => self.travel(connection, false, answer),
            None => {
                self.open.remove(&connection);
                self.drop_rest(life, connection);
                self.later(1, Event::Lost { life, connection });
            }
        }
    }

    /// A response reaches the mirror, which reads only the head of one that is too large.
    fn deliver(&mut self, connection: ConnectionId, frame: Vec<u8>) {
        let now = self.now();
        if frame.len() > mirror_policy::limits::RESPONSE_BYTES_MAX {
            let head = &frame[..mirror_policy::limits::OVERSIZED_HEAD_BYTES];
            return self.mirror.handle_oversized(&now, connection, head);
        }
        self.mirror.handle_frame(&now, connection, frame);
    }

    fn handle(&mut self, event: Event) {
        let now = self.now();
        let present = self.life;
        self.centre.now_ms = now.wall_ms;
        match event {
            Event::Arrive {
                life,
                connection,
                frame,
            } => self.arrive(life, connection, &frame),
            Event::Answer {
                life,
                connection,
                frame,
            } => {
                if life == present && self.open.contains(&connection) {
                    self.deliver(connection, frame);
                }
            }
            Event::Connected {
                life,
                connection,
                is_open,
            } if life == present => {
                if is_open && self.open.contains(&connection) {
                    self.mirror.handle_connected(&now, connection);
                    if self.takes_orders {
                        self.mirror.discard_waiting_batches(&now);
                    }
                } else {
                    let cause = CloseCause::Other;
                    self.mirror
                        .handle_closed(&now, connection, cause, "refused");
                }
            }
            Event::Lost { life, connection } if life == present => {
                self.mirror
                    .handle_closed(&now, connection, CloseCause::Other, "cut");
            }
            Event::Written {
                life,
                lane,
                key,
                value,
                is_applied,
            } => {
                if is_applied {
                    self.journal.insert(key, value);
                }
                if life == present {
                    self.mirror.handle_written(&now, lane, is_applied);
                }
            }
            Event::DeadLetter { life, lane, batch } if life == present => {
                self.dead_letters.push(batch);
                self.mirror.handle_dead_letter(&now, lane, true);
            }
            Event::Read { life, lane, pieces } if life == present => self.begin_build(lane, pieces),
            Event::Drafted { life, build } if life == present => self.finish_build(build),
            Event::Schema { life, step } => self.handle_schema_step(life == present, step),
            Event::Append => self.append_some(),
            Event::Cut => self.cut(),
            Event::Crash => self.crash(),
            Event::Connected { .. }
            | Event::Lost { .. }
            | Event::DeadLetter { .. }
            | Event::Drafted { .. }
            | Event::Read { .. } => {}
        }
    }
}

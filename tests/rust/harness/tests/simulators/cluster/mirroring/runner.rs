//! The mirror of one process: what `daemon-mirror` does around `Mirror`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cluster::Leadership;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::Compression;
use mirror::{Mirror, Options, Output, SourceStart};
use mirror_client::LinkOutput;
use mirror_policy::brokers::Address;
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mirror_state::origin::Site;
use mirror_state::progress::{Claimed, LaneKey, StateRequest, StateResponse, Usage, WriterId};
use storage::join_parts;
use storage_segments::disk::Clock;

use super::state::State;
use super::uplink::Connections;
use super::{Mirroring, Mistake, TOPIC};
use crate::cluster::node::{Hosted, Process};
use crate::cluster::scenario::{log_key, ms};
use crate::cluster::world::World;

const NAME: &str = "hq";
/// Time between checks of the timers, the leaderships and the ends of the logs.
const TICK: Duration = ms(10);

pub(super) struct Runner {
    pub(super) world: Rc<World>,
    pub(super) process: Rc<Process>,
    pub(super) state: State,
    pub(super) connections: Connections,
    mirror: RefCell<Mirror>,
    /// By partition. One stays until its reads and writes have ended.
    sources: RefCell<BTreeMap<usize, Rc<Source>>>,
}

/// One partition during one leadership.
struct Source {
    hosted: Rc<Hosted>,
    leadership: Leadership,
    is_active: Cell<bool>,
}

impl Source {
    fn is_deposed(&self) -> bool {
        self.hosted.replica.leadership() != Some(self.leadership)
    }

    fn epoch(&self) -> i32 {
        i32::try_from(self.leadership.term).unwrap()
    }

    fn ends(&self) -> (i64, i64) {
        let replica = &self.hosted.replica;
        (
            replica.log().log_start_offset(),
            replica.last_stable_offset(),
        )
    }

    async fn read(
        &self,
        world: &World,
        offsets: Range<i64>,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, String> {
        let replica = &self.hosted.replica;
        if offsets.is_empty() {
            return Ok(Vec::new());
        }
        // An earlier leader's batch is rebuilt whole, so this one waits until it has the markers.
        if replica.last_stable_offset() < offsets.end.min(replica.high_watermark()) {
            return Err("a transaction has not ended on this node yet".to_owned());
        }
        let reads_aborted = Mirroring::of(world).mistake == Some(Mistake::ReadsAborted);
        let read = if world.transactions.is_some() && !reads_aborted {
            replica.read_stable(offsets, bytes_max).await
        } else {
            let read = replica
                .log()
                .read(offsets.start, offsets.end, bytes_max, true);
            read.await.map(join_parts)
        };
        read.map_err(|error| error.to_string())
    }
}

fn source_key(partition: usize) -> SourceKey {
    let key = log_key(partition);
    SourceKey {
        topic_id: Uuid(key.topic_id),
        partition: key.partition,
    }
}

fn now(world: &World, process: &Process) -> Now {
    let elapsed_ms = i64::try_from(world.now().as_millis()).unwrap();
    Now {
        monotonic: process.executor.now(),
        wall_ms: Mirroring::of(world).wall_start_ms + elapsed_ms,
        is_synchronised: true,
        is_disputed: false,
    }
}

pub(super) fn writer(process: &Process) -> WriterId {
    WriterId {
        node: Some(i32::try_from(process.node).unwrap()),
        shard: 0,
    }
}

impl Runner {
    pub(super) fn start(world: &Rc<World>, process: &Rc<Process>) -> Rc<Self> {
        let mirroring = Mirroring::of(world);
        let centre = Address {
            host: "centre".to_owned(),
            port: 9092,
        };
        let options = Options {
            cluster_id: "site".to_owned(),
            mapping: mirroring.mapping,
            compression: Compression::None,
            batch_bytes: mirroring.batch_bytes,
            linger: ms(20),
            keep: Duration::ZERO,
            writer: writer(process),
            ..Options::new(NAME, Site::new("site", [7; 8]).unwrap(), vec![centre])
        };
        let mirror = Mirror::new(&now(world, process), options, Usage::default(), process.id);
        let runner = Rc::new(Self {
            world: world.clone(),
            process: process.clone(),
            state: State::default(),
            connections: Connections::default(),
            mirror: RefCell::new(mirror),
            sources: RefCell::default(),
        });
        runner.spawn(Self::run);
        runner.spawn(Self::keep_state);
        runner
    }

    /// Starts a task of this process: it stops in a pause and ends in a crash.
    pub(super) fn spawn<F>(self: &Rc<Self>, task: impl FnOnce(Rc<Self>) -> F)
    where
        F: Future<Output = ()> + 'static,
    {
        self.process.executor.spawn(task(self.clone()));
    }

    pub(super) fn hold_from(&self, partition: usize) -> Option<i64> {
        self.mirror.borrow().hold_from(source_key(partition))
    }

    /// Whether the centre has acknowledged all that is left of a partition below `end`.
    pub(super) fn has_delivered(&self, partition: usize, end: i64) -> bool {
        let (mirror, key) = (self.mirror.borrow(), source_key(partition));
        let lanes = mirror.status().lanes;
        let has_end = |one: &mirror::LaneStatus| one.key.source == key && one.high_watermark == end;
        lanes.iter().any(has_end) && mirror.next_offset(key) >= Some(end)
    }

    /// Whether it still forwards a partition that has a later leader.
    pub(super) fn is_outdated(&self) -> bool {
        self.sources.borrow().iter().any(|(partition, source)| {
            let leader = self.world.leader_of(*partition);
            source.is_active.get()
                && leader.is_some_and(|leader| leader.replica.term() > source.leadership.term)
        })
    }

    async fn run(self: Rc<Self>) {
        loop {
            for partition in &Mirroring::of(&self.world).partitions {
                self.forward_if_led(*partition);
            }
            let due = self.mirror.borrow().poll_timeout();
            if due.is_some_and(|due| due <= self.process.executor.now()) {
                self.input(Mirror::handle_timeout);
            }
            self.world.sleep(TICK).await;
        }
    }

    fn forward_if_led(self: &Rc<Self>, partition: usize) {
        let hosted = self.world.nodes[self.process.node].hosted(partition);
        if let Some(hosted) = hosted
            && let Some(leadership) = hosted.replica.leadership()
            && !self.sources.borrow().contains_key(&partition)
        {
            let source = Rc::new(Source {
                hosted,
                leadership,
                is_active: Cell::new(false),
            });
            self.sources.borrow_mut().insert(partition, source.clone());
            self.spawn(|runner| async move {
                if let Some(claimed) = runner.claim(&source).await {
                    runner.forward(&source, claimed).await;
                }
                while Rc::strong_count(&source) > 2 {
                    runner.world.sleep(TICK).await;
                }
                runner.sources.borrow_mut().remove(&partition);
            });
        }
    }

    async fn claim(&self, source: &Source) -> Option<Claimed> {
        let key = source_key(source.hosted.partition);
        let claim = StateRequest::Claim {
            mirror: NAME.to_owned(),
            source: (key.topic_id.0, key.partition),
            epoch: source.epoch(),
            centre_topic: None,
        };
        while !source.is_deposed() {
            let response = self.request(claim.clone()).await;
            if let Some(StateResponse::Claimed { records, .. }) = response {
                let claimed = Claimed::decode(&records, false);
                assert!(claimed.faults.is_empty(), "[mirror] {:?}", claimed.faults);
                return (!source.is_deposed()).then_some(claimed);
            }
            self.world.sleep(ms(200)).await;
        }
        None
    }

    async fn forward(self: &Rc<Self>, source: &Source, mut claimed: Claimed) {
        let (world, key) = (&self.world, source_key(source.hosted.partition));
        world.report("claims", (&source.hosted, source.epoch(), &claimed));
        for progress in claimed.progress.values_mut() {
            if !progress.in_flight.is_empty() {
                world.count("claims with batches in flight");
            }
            if Mirroring::of(world).mistake == Some(Mistake::IgnoresIntents) {
                progress.in_flight.clear();
            }
        }
        let mut ends = source.ends();
        let start = SourceStart {
            topic: TOPIC.to_owned(),
            partitions: 3,
            log_start_offset: ends.0,
            high_watermark: ends.1,
            own_offset: source.leadership.own_offset,
            leader_epoch: source.epoch(),
            progress: claimed.progress,
            marks: claimed.marks,
            receipts: claimed.receipts,
            ..SourceStart::default()
        };
        let log = source.hosted.replica.log();
        let start = start.with_epoch_ends(|epoch| Some(log.end_offset_of_term(epoch)?.1));
        source.is_active.set(true);
        self.input(|mirror, now| mirror.handle_source(now, key, start));
        while !source.is_deposed() {
            if std::mem::replace(&mut ends, source.ends()) != ends {
                self.input(|mirror, now| mirror.handle_source_moved(now, key, ends.0, ends.1));
            }
            world.sleep(TICK).await;
        }
        source.is_active.set(false);
        self.input(|mirror, now| mirror.handle_source_removed(now, key));
    }

    /// Gives the mirror an input and starts what it asks for.
    pub(super) fn input(self: &Rc<Self>, input: impl FnOnce(&mut Mirror, &Now)) {
        let mut mirror = self.mirror.borrow_mut();
        input(&mut mirror, &now(&self.world, &self.process));
        mirror.check_invariants();
        let outputs: Vec<Output> = std::iter::from_fn(|| mirror.poll_output()).collect();
        while let Some(warning) = mirror.poll_warning() {
            let node = self.process.node;
            self.world.note(format_args!("n{node} warns: {warning}"));
        }
        drop(mirror);
        for output in outputs {
            self.carry_out(output);
        }
    }

    fn source_of(&self, lane: LaneKey) -> Rc<Source> {
        self.sources.borrow()[&usize::try_from(lane.source.partition).unwrap()].clone()
    }

    fn carry_out(self: &Rc<Self>, output: Output) {
        match output {
            Output::Link(LinkOutput::Connect { connection, .. }) => self.connect(connection),
            Output::Link(LinkOutput::Send { connection, frame }) => self.send(connection, &frame),
            Output::Link(LinkOutput::Throttled { .. }) => {}
            Output::Link(LinkOutput::Close { connection, .. }) => {
                self.connections.close(connection)
            }
            Output::Read {
                lane,
                first_offset,
                end_offset,
                bytes_max,
                ..
            } => {
                let source = self.source_of(lane);
                self.spawn(|runner| async move {
                    let offsets = first_offset..end_offset;
                    let read = source.read(&runner.world, offsets, bytes_max).await;
                    runner.input(|mirror, now| build(mirror, now, lane, read));
                });
            }
            Output::Write {
                lane, key, value, ..
            } => {
                let source = lane.map(|lane| self.source_of(lane));
                self.spawn(|runner| async move {
                    let written = runner.request(StateRequest::Write((key, value))).await;
                    runner.input(|mirror, now| mirror.handle_written(now, lane, written.is_some()));
                    drop(source);
                });
            }
            Output::Note { key, value } => self.spawn(|runner| async move {
                runner.request(StateRequest::Write((key, value))).await;
            }),
            Output::DeadLetter { lane, .. } => panic!("[mirror loss] a dead letter of {lane:?}"),
        }
    }
}

fn build(mirror: &mut Mirror, now: &Now, lane: LaneKey, read: Result<Vec<Bytes>, String>) {
    let pieces = match read {
        Ok(pieces) => pieces,
        Err(reason) => return mirror.handle_read_failed(now, lane, &reason),
    };
    if let Some(mut draft) =
        mirror.take_draft(now, lane, &pieces, mirror_state::schemas::Binary::new())
    {
        let result = draft.add(&pieces);
        mirror.handle_drafted(now, lane, draft, result);
    }
}

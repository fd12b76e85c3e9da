//! Simulates one job that is deployed, declared, mistyped, renamed, replaced and deleted, with a
//! crash at any step. No output may be repeated, and no input may be skipped unless it is listed.
//!
//! The job copies the topic `in` to `out`. A second transform reads the same input all the time. A
//! mistyped input is a missing topic, or one whose records the job drops.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use kafka_lite::primitive::Uuid;
use transform::progress::{
    EntryChange, Host, IDS, PAUSED, Positions, Registry, StoredCheckpoint, prepare,
};
use transform::state::Checkpoint;
use transform::{Definition, Deployment, ModuleHash, Place, StartOffset};

type TopicId = [u8; 16];

/// A transform's id, its input topic and the partition.
type LaneKey = (u64, TopicId, i32);

const TOPICS: [&str; 4] = ["in", "wrong", "out", "other"];
const INPUT: TopicId = [0; 16];
const OUTPUT: TopicId = [2; 16];
const PARTITIONS: Range<i32> = 0..2;
const MODULE: ModuleHash = ModuleHash([1; 32]);

/// Faults in the wiring, each of which the checks must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A deployment stores start offsets that are one too high.
    StartsTooLate,
    /// A deployment stores no start offsets.
    StartsAtZero,
    /// A declared transform runs without its claim.
    SkipsClaim,
    /// The skipped offsets are not listed.
    ListsNothing,
}

/// What survives a crash.
#[derive(Default)]
struct Stored {
    declared: Vec<Definition>,
    catalog: BTreeMap<(&'static str, String), Vec<u8>>,
    checkpoints: BTreeMap<LaneKey, Checkpoint>,
    watermarks: BTreeMap<(LaneKey, TopicId), i64>,
    /// The end offset of every partition of the input topics.
    end_offset: i64,
    /// Output topic, partition and offset of each record that was copied from `in`.
    written: BTreeSet<(TopicId, i32, i64)>,
    /// Partition and offset of the records of `in` that are in the loss list.
    listed: BTreeSet<(i32, i64)>,
}

struct World {
    stored: RefCell<Stored>,
    /// The next offset of each running lane.
    lanes: RefCell<BTreeMap<LaneKey, i64>>,
    /// The declared transforms that may run.
    claimed: RefCell<Vec<Deployment>>,
    /// Writes that succeed before the next crash.
    writes_left: Cell<u64>,
    random: Cell<u64>,
    bug: Option<Bug>,
    /// Records below this offset may be written again, because the operator has asked for that.
    replay_end: Cell<i64>,
    fault: RefCell<Option<String>>,
    /// What has happened, for the report of a fault.
    trace: RefCell<Vec<String>>,
}

fn topic_id(name: &str) -> Option<TopicId> {
    let index = TOPICS.iter().position(|known| *known == name)?;
    Some([u8::try_from(index).unwrap(); 16])
}

fn job(name: &str, input: &str, output: &str) -> Definition {
    Definition {
        name: name.to_owned(),
        input_topic: input.to_owned(),
        output_topics: vec![output.to_owned()],
        ..Definition::default()
    }
}

impl Host for World {
    fn random(&self) -> u64 {
        self.draw(u64::MAX)
    }

    fn topic_id(&self, name: &str) -> Option<TopicId> {
        topic_id(name)
    }

    async fn positions(
        &self,
        definition: &Definition,
        id: Option<u64>,
    ) -> Result<Positions, String> {
        Ok(self.read_positions(definition, id))
    }

    async fn locate(&self, _: TopicId, start: StartOffset) -> Result<Vec<i64>, String> {
        let StartOffset::BeforeEnd(count) = start else {
            unreachable!("the simulation draws no other start");
        };
        let end = self.stored.borrow().end_offset;
        Ok(vec![
            end.saturating_sub_unsigned(count).max(0);
            PARTITIONS.len()
        ])
    }

    async fn list_skipped(
        &self,
        _: &str,
        topic: TopicId,
        ranges: Vec<Range<i64>>,
    ) -> Result<(), String> {
        for (partition, range) in PARTITIONS.zip(ranges) {
            self.write()?;
            if topic == INPUT && self.bug != Some(Bug::ListsNothing) {
                let listed = &mut self.stored.borrow_mut().listed;
                listed.extend(range.map(|offset| (partition, offset)));
            }
        }
        Ok(())
    }

    async fn store_offsets(
        &self,
        id: u64,
        topic: TopicId,
        offsets: Vec<i64>,
    ) -> Result<(), String> {
        for (partition, offset) in PARTITIONS.zip(offsets) {
            let offset = match self.bug {
                Some(Bug::StartsTooLate) => offset + 1,
                Some(Bug::StartsAtZero) => 0,
                _ => offset,
            };
            self.write_checkpoint((id, topic, partition), offset, None)?;
        }
        Ok(())
    }
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        Self {
            stored: RefCell::default(),
            lanes: RefCell::default(),
            claimed: RefCell::default(),
            writes_left: Cell::new(u64::MAX),
            random: Cell::new(seed),
            bug,
            replay_end: Cell::new(0),
            fault: RefCell::default(),
            trace: RefCell::default(),
        }
    }

    fn note(&self, event: String) {
        if self.fault.borrow().is_none() {
            self.trace.borrow_mut().push(event);
        }
    }

    fn draw(&self, bound: u64) -> u64 {
        let next = ModuleHash::of(&self.random.get().to_be_bytes()).prefix();
        self.random.set(next);
        next % bound
    }

    /// Counts a durable write, or fails because the broker has crashed before it.
    fn write(&self) -> Result<(), String> {
        let left = self.writes_left.get().checked_sub(1).ok_or("crashed")?;
        self.writes_left.set(left);
        Ok(())
    }

    /// Runs a step that crashes after this many writes, if it gets that far; then restarts.
    fn with_crash(&self, writes: u64, step: impl FnOnce() -> Result<(), String>) {
        self.writes_left.set(writes);
        if let Err(reason) = step() {
            assert_eq!(reason, "crashed");
            self.note(format!("crash after {writes} writes"));
            self.lanes.take();
            self.claimed.take();
        }
        self.writes_left.set(u64::MAX);
    }

    fn registry(&self) -> Registry {
        let (stored, mut registry) = (self.stored.borrow(), Registry::default());
        for definition in &stored.declared {
            registry.declare(definition, MODULE);
        }
        for ((space, key), value) in stored.catalog.iter().filter(|(key, _)| key.0 != PAUSED) {
            registry.add_entry(space, key, value);
        }
        assert_eq!(registry.undecodable, []);
        registry
    }

    fn commit(&self, changes: Vec<EntryChange>) -> Result<(), String> {
        self.write()?;
        let catalog = &mut self.stored.borrow_mut().catalog;
        for (space, key, value) in changes {
            if space == IDS {
                let text = value.as_deref().map(String::from_utf8_lossy);
                self.note(format!("  {key:.4} = {}", text.unwrap_or_default()));
            }
            match value {
                Some(value) => catalog.insert((space, key), value),
                None => catalog.remove(&(space, key)),
            };
        }
        Ok(())
    }

    fn read_positions(&self, definition: &Definition, id: Option<u64>) -> Positions {
        let (input, stored) = (topic_id(&definition.input_topic), self.stored.borrow());
        let outputs = definition.output_topics.iter();
        let wanted = (stored.checkpoints.iter())
            .filter(|(key, _)| Some(key.1) == input || Some(key.0) == id);
        let describe =
            |(key, value): (&LaneKey, _)| StoredCheckpoint::new(key.0, (key.1, key.2), value);
        Positions {
            input,
            outputs: outputs.filter_map(|name| topic_id(name)).collect(),
            checkpoints: wanted.map(describe).collect(),
        }
    }

    fn write_checkpoint(
        &self,
        key: LaneKey,
        next_offset: i64,
        output: Option<TopicId>,
    ) -> Result<i64, String> {
        self.write()?;
        let targets = Vec::from_iter(output.map(|topic| (Uuid(topic), 0)));
        let checkpoints = &mut self.stored.borrow_mut().checkpoints;
        let stored = checkpoints.entry(key).or_default();
        stored.merge(&Checkpoint {
            targets,
            ..Checkpoint::at(next_offset)
        });
        Ok(stored.next_offset)
    }

    fn deploy(&self, definition: &Definition, from: Option<StartOffset>) -> Result<(), String> {
        let registry = self.registry();
        let prepared = pin!(prepare(self, &registry, definition, from));
        let Poll::Ready(start) = prepared.poll(&mut Context::from_waker(Waker::noop())) else {
            unreachable!("the host never waits");
        };
        let Definition {
            name,
            on,
            input_topic,
            ..
        } = definition;
        let id = start.as_ref().map(|start| start.id >> 48);
        self.note(format!(
            "deploy {name} on {on:?} {input_topic} from {from:?}: {id:04x?}"
        ));
        let start = start?;
        // The replaced transform runs until the commit.
        self.run_transforms()?;
        self.commit(self.registry().deploy(definition, (MODULE, 1), &start)?)
    }

    /// Lets each transform claim its id or copy its input, and deletes unneeded checkpoints.
    fn run_transforms(&self) -> Result<(), String> {
        let all = self.registry().all();
        let is_current = |claimed: &Deployment| all.values().any(|current| current == claimed);
        self.claimed.borrow_mut().retain(is_current);
        let is_running = |key: &LaneKey| {
            all.values().any(|transform| {
                (transform.id, topic_id(&transform.definition.input_topic)) == (key.0, Some(key.1))
            })
        };
        self.lanes.borrow_mut().retain(|key, _| is_running(key));
        for (name, transform) in &all {
            let definition = &transform.definition;
            let awaits_claim = transform.is_declared && !self.claimed.borrow().contains(transform);
            if definition.on != Place::Topic {
                continue;
            } else if awaits_claim && self.bug != Some(Bug::SkipsClaim) {
                let positions = self.read_positions(definition, None);
                self.commit(self.registry().claim(name, &positions))?;
                self.claimed.borrow_mut().push(transform.clone());
            } else if let Some(input) = topic_id(&definition.input_topic) {
                let output = topic_id(&definition.output_topics[0]).unwrap();
                for partition in PARTITIONS {
                    self.run_lane((transform.id, input, partition), output)?;
                }
            }
        }
        Ok(())
    }

    fn run_lane(&self, key: LaneKey, output: TopicId) -> Result<(), String> {
        let running = self.lanes.borrow().get(&key).copied();
        let first = running.map_or_else(|| self.write_checkpoint(key, 0, None), Ok)?;
        let end = self.stored.borrow().end_offset.max(first);
        if first < end && key.1 == INPUT {
            self.write_checkpoint(key, 0, Some(output))?;
            self.write()?;
            let stored = &mut *self.stored.borrow_mut();
            if output == OUTPUT {
                self.note(format!(
                    "  {:04x} copies {first}..{end} of partition {}",
                    key.0 >> 48,
                    key.2
                ));
            }
            let watermark = stored.watermarks.entry((key, output)).or_default();
            for offset in first.max(*watermark)..end {
                let is_new = stored.written.insert((output, key.2, offset));
                if !is_new && (offset >= self.replay_end.get() || output != OUTPUT) {
                    self.fault
                        .replace(Some(format!("offset {offset} is repeated")));
                }
            }
            *watermark = end.max(*watermark);
        }
        self.lanes.borrow_mut().insert(key, end);
        if self.draw(3) == 0 {
            self.write_checkpoint(key, end, None)?;
        }
        Ok(())
    }

    fn settle(&self) {
        (0..5).for_each(|_| self.run_transforms().unwrap());
    }

    /// Ten minutes pass, so the store deletes what nothing refers to.
    fn collect_garbage(&self) {
        let registry = self.registry();
        let checkpoints = &mut self.stored.borrow_mut().checkpoints;
        checkpoints.retain(|key, _| registry.needs_checkpoints(key.0));
    }

    /// Replaces the job's declaration, and keeps that of the second transform.
    fn declare(&self, definition: Option<Definition>) {
        let shown = definition
            .as_ref()
            .map(|job| (&job.name, job.on, &job.input_topic));
        self.note(format!("declare {shown:?}"));
        let declared = &mut self.stored.borrow_mut().declared;
        declared.truncate(1);
        declared.extend(definition);
    }

    /// One action of the operator, or of time. `name` changes only while no other name is in use.
    fn step(&self, name: &mut &'static str) -> Result<(), String> {
        let current = self.registry().all().remove(*name);
        let is_declared = current.as_ref().is_some_and(|job| job.is_declared);
        let input = ["in", "in", "in", "wrong", "missing"][usize::try_from(self.draw(5)).unwrap()];
        let mut definition = job(name, input, "out");
        if self.draw(8) == 0 {
            (definition.on, definition.output_topics) = (Place::Ingest, Vec::new());
        }
        match self.draw(12) {
            0 | 1 => self.stored.borrow_mut().end_offset += 3,
            2 | 3 if !is_declared => self.deploy(&definition, None)?,
            4 if !is_declared => {
                let count = self.draw(2) * 4;
                if count > 0 {
                    self.replay_end.set(self.stored.borrow().end_offset);
                }
                self.deploy(&definition, Some(StartOffset::BeforeEnd(count)))?;
            }
            5 | 6 => self.declare(Some(definition)),
            7 => self.declare(None),
            8 => {
                self.note(format!("delete {name}"));
                self.commit(self.registry().delete(name))?;
            }
            9 if current.is_none() => *name = if *name == "t" { "u" } else { "t" },
            10 => self.collect_garbage(),
            _ => self.run_transforms()?,
        }
        Ok(())
    }

    /// The first record from `first` on that is neither in an output nor listed.
    fn skipped(&self, output: TopicId, first: i64) -> Option<String> {
        let stored = self.stored.borrow();
        let offsets = first..stored.end_offset;
        let mut all =
            offsets.flat_map(|offset| PARTITIONS.map(move |partition| (partition, offset)));
        let (partition, offset) = all.find(|&(partition, offset)| {
            let is_listed = output == OUTPUT && stored.listed.contains(&(partition, offset));
            !is_listed && !stored.written.contains(&(output, partition, offset))
        })?;
        Some(format!(
            "offset {offset} of partition {partition} is skipped"
        ))
    }
}

/// Returns the trace, and the check that has failed.
fn simulate(seed: u64, bug: Option<Bug>) -> Option<String> {
    let (world, mut name) = (World::new(seed, bug), "t");
    world
        .stored
        .borrow_mut()
        .declared
        .push(job("second", "in", "other"));
    match world.draw(2) {
        0 => world.deploy(&job(name, "in", "out"), None).unwrap(),
        _ => world.declare(Some(job(name, "in", "out"))),
    }
    world.stored.borrow_mut().end_offset = 2;
    world.settle();
    for _ in 0..25 {
        let writes = if world.draw(3) == 0 {
            world.draw(10)
        } else {
            u64::MAX
        };
        world.with_crash(writes, || world.step(&mut name));
    }
    // The operator gets it right in the end.
    match world
        .registry()
        .all()
        .get(name)
        .is_some_and(|job| job.is_declared)
    {
        true => world.declare(Some(job(name, "in", "out"))),
        false => world.deploy(&job(name, "in", "out"), None).unwrap(),
    }
    world.settle();
    let skipped = || {
        world
            .skipped(OUTPUT, 0)
            .or_else(|| world.skipped([3; 16], 0))
    };
    let fault = world.fault.take().or_else(skipped)?;
    Some(format!("{}\n{fault}", world.trace.take().join("\n")))
}

#[test]
fn no_way_of_managing_a_transform_repeats_output_or_skips_input_unlisted() {
    let seeds = test_seeds::shifted(0..300);
    let mut faults = Vec::from_iter(seeds.filter_map(|seed| Some((seed, simulate(seed, None)?))));
    faults.sort_by_key(|(_, trace)| trace.len());
    let shortest = faults.iter().take(3);
    let shown: String = shortest
        .map(|(seed, trace)| format!("\nseed {seed}:\n{trace}\n"))
        .collect();
    assert!(faults.is_empty(), "{} seeds fail{shown}", faults.len());
}

#[test]
fn planted_bugs_are_found() {
    for (bug, check) in [
        (Bug::StartsTooLate, "skipped"),
        (Bug::StartsAtZero, "repeated"),
        (Bug::SkipsClaim, "repeated"),
        (Bug::ListsNothing, "skipped"),
    ] {
        let mut faults = (0..300).filter_map(|seed| simulate(seed, Some(bug)));
        assert!(faults.any(|fault| fault.contains(check)), "{bug:?}");
    }
}

/// Release 0.3.0 ran a declared transform under its own id, beside the hidden deployment.
#[test]
fn a_declared_transform_that_is_ahead_of_the_deployed_one_keeps_its_position() {
    let mut world = World::new(1, Some(Bug::SkipsClaim));
    world.deploy(&job("t", "in", "out"), None).unwrap();
    world.declare(Some(job("t", "in", "out")));
    world.stored.borrow_mut().end_offset = 5;
    world.settle();
    world.bug = None;
    for is_declared in [true, false] {
        if !is_declared {
            world.stored.borrow_mut().declared.clear();
        }
        world.lanes.take();
        world.stored.borrow_mut().end_offset += 1;
        world.settle();
        assert_eq!((world.fault.take(), world.skipped(OUTPUT, 0)), (None, None));
    }
}

#[test]
fn an_old_name_that_returns_beside_its_successor_gets_another_id() {
    let world = World::new(1, None);
    world.stored.borrow_mut().end_offset = 5;
    for declared in [
        vec![job("t", "in", "out")],
        vec![job("u", "in", "out")],
        vec![job("t", "in", "other"), job("u", "in", "out")],
        vec![job("t", "in", "other")],
    ] {
        world.stored.borrow_mut().declared = declared;
        world.stored.borrow_mut().end_offset += 1;
        world.settle();
        assert_eq!(world.fault.take(), None);
    }
    assert_eq!(world.skipped([3; 16], 0), None);
}

#[test]
fn a_transform_without_history_continues_a_removed_one_but_no_deleted_one() {
    for (name, is_deleted) in [("t", true), ("u", true), ("t", false), ("u", false)] {
        let (world, first) = (World::new(1, None), job("t", "in", "out"));
        match is_deleted {
            true => world.deploy(&first, None).unwrap(),
            false => world.stored.borrow_mut().declared = vec![first],
        }
        world.stored.borrow_mut().end_offset = 5;
        world.settle();
        if is_deleted {
            world.commit(world.registry().delete("t")).unwrap();
        }
        let definition = job(name, "in", "out");
        let positions = world.read_positions(&definition, None);
        world.stored.borrow_mut().declared = vec![definition];
        let changes = world.registry().claim_without_history(name, &positions);
        world.commit(changes).unwrap();
        let id = world.registry().all()[name].id;
        assert_eq!(positions.progress(id).is_none(), is_deleted, "{name}");
    }
}

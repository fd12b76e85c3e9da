//! An input partition, its stored checkpoint and an output partition, and the lanes between them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BatchView, DecompressLimits, RecordHeader,
};
use kafka_lite::wall_clock::ClockTag;
use transform::delivery::Delivery;
use transform::state::Checkpoint;
use transform::stateful::{Action, PartitionState};
use transform::{
    Builtin, Definition, MemoryPool, Output, Pass, PassOptions, Processor, Progress, Turn,
};

/// The start of an hour.
pub(crate) const START_MS: i64 = 1_800_000_000_000;

pub(crate) fn defined(builtin: Builtin, variables: &[&str]) -> Definition {
    let pairs = variables.iter().map(|pair| pair.split_once('=').unwrap());
    Definition {
        name: "pressure".to_owned(),
        input_topic: "raw".to_owned(),
        output_topics: vec!["out".to_owned()],
        builtin: Some(builtin),
        variables: (pairs.map(|(name, value)| (name.into(), value.into()))).collect(),
        ..Definition::default()
    }
}

/// A record of the input or the output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) key: String,
    /// Its timestamp, after [`START_MS`].
    pub(crate) ms: i64,
    pub(crate) tag: u8,
    pub(crate) value: String,
    pub(crate) headers: Vec<(String, String)>,
}

impl Message {
    pub(crate) fn new(key: &str, ms: i64, value: &str) -> Self {
        Self {
            key: key.to_owned(),
            ms,
            value: value.to_owned(),
            ..Self::default()
        }
    }

    pub(crate) fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Makes its timestamp that of a device. It has arrived at this time after [`START_MS`].
    pub(crate) fn with_arrival(self, ms: i64) -> Self {
        self.with_header("mqtt.arrival", &(START_MS + ms).to_string())
    }
}

fn text(bytes: Option<&[u8]>) -> String {
    String::from_utf8(bytes.unwrap_or_default().to_vec()).unwrap()
}

pub(crate) struct World {
    /// The wall clock, after [`START_MS`].
    pub(crate) now_ms: i64,
    /// A batch for each record.
    pub(crate) input: Vec<Bytes>,
    pub(crate) checkpoint: Checkpoint,
    pub(crate) output: Vec<Message>,
    watermark: i64,
    pub(crate) pool: Arc<MemoryPool>,
}

impl World {
    pub(crate) fn new() -> Self {
        Self {
            now_ms: 0,
            input: Vec::new(),
            checkpoint: Checkpoint::default(),
            output: Vec::new(),
            watermark: 0,
            pool: MemoryPool::new(64 << 20),
        }
    }

    pub(crate) fn end_offset(&self) -> i64 {
        self.input.len().try_into().unwrap()
    }

    pub(crate) fn append(&mut self, message: &Message) {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: self.end_offset(),
            ..BatchOptions::default()
        });
        builder.set_clock_tag(ClockTag(message.tag));
        let headers = Vec::from_iter(message.headers.iter().map(|(key, value)| RecordHeader {
            key: key.as_bytes(),
            value: Some(value.as_bytes()),
        }));
        let (key, value) = (Some(message.key.as_bytes()), Some(message.value.as_bytes()));
        let timestamp = START_MS + message.ms;
        builder.append(timestamp, key, value, &headers).unwrap();
        self.input.push(builder.finish().unwrap().into());
    }

    pub(crate) fn values(&self) -> Vec<&str> {
        Vec::from_iter(self.output.iter().map(|message| message.value.as_str()))
    }

    fn store(&mut self, checkpoint: &Checkpoint) -> Checkpoint {
        let sent = Checkpoint::decode_from_call(&checkpoint.encode_for_call()).unwrap();
        self.checkpoint.merge(&sent);
        self.checkpoint.clone()
    }

    /// Commits one batch of at most `count_max` outputs; false if all are covered already.
    fn deliver(&mut self, outputs: &Output, count_max: usize) -> bool {
        let mut delivery = Delivery::new(outputs, 0, 1 << 62);
        delivery.handle_covered(self.watermark);
        let Some(offer) = delivery.poll_offer().unwrap() else {
            return false;
        };
        let (view, mut scratch) = (BatchView::new(&offer.batch).unwrap(), Vec::new());
        let records = view.records(&DecompressLimits::default(), &mut scratch);
        let numbers = outputs.iter().map(|output| output.record.offset);
        let numbers = numbers.filter(|number| *number >= offer.first_offset);
        for (record, number) in records.unwrap().zip(numbers).take(count_max) {
            let record = record.unwrap();
            let headers = record.headers;
            self.output.push(Message {
                key: text(record.key),
                ms: record.timestamp - START_MS,
                tag: view.header().clock_tag().0,
                value: text(record.value),
                headers: (headers.map(|it| (text(Some(it.key)), text(it.value)))).collect(),
            });
            self.watermark = number + 1;
        }
        true
    }
}

/// What a lane has begun, and would not complete after a crash.
enum InFlight {
    Pass(Output),
    Summaries(Output),
    /// A checkpoint, and the store's response once that has committed it.
    Checkpoint(Checkpoint, Option<Checkpoint>),
}

/// One leader's run of the transform.
pub(crate) struct Lane {
    definition: Definition,
    pub(crate) processor: Processor,
    pub(crate) state: PartitionState,
    in_flight: Option<InFlight>,
    /// What the last [`Action::Wait`] has asked for.
    pub(crate) timer: Option<Duration>,
}

fn restore(world: &World, definition: &Definition, stored: &Checkpoint) -> PartitionState {
    let log = stored.next_offset..world.end_offset();
    PartitionState::restore(definition, &world.pool, stored, log).unwrap()
}

impl Lane {
    pub(crate) fn start(world: &World, definition: &Definition) -> Self {
        definition.check().unwrap();
        Self {
            definition: definition.clone(),
            processor: Processor::builtin(definition, &world.pool).unwrap(),
            state: restore(world, definition, &world.checkpoint),
            in_flight: None,
            timer: None,
        }
    }

    /// Begins an ordinary checkpoint, if one is allowed now.
    pub(crate) fn begin_checkpoint(&mut self) {
        if self.in_flight.is_none() && self.state.checkpoint_offset().is_some() {
            self.in_flight = Some(InFlight::Checkpoint(self.state.checkpoint(), None));
        }
    }

    /// Does one thing, with at most `count_max` records; false if it waits.
    pub(crate) fn step(&mut self, world: &mut World, count_max: usize) -> bool {
        match &mut self.in_flight {
            None => return self.poll(world, count_max),
            Some(InFlight::Pass(outputs) | InFlight::Summaries(outputs)) => {
                if world.deliver(outputs, count_max) {
                    return true;
                }
            }
            Some(InFlight::Checkpoint(written, response)) if response.is_none() => {
                *response = Some(world.store(written));
                return true;
            }
            Some(InFlight::Checkpoint(..)) => {}
        }
        match self.in_flight.take() {
            Some(InFlight::Summaries(outputs)) => {
                self.processor.count_summaries(&mut self.state, &outputs);
                self.state.handle_written();
            }
            Some(InFlight::Checkpoint(written, Some(stored))) => {
                if self.state.handle_stored(&written, &stored).is_err() {
                    self.state = restore(world, &self.definition, &stored);
                }
            }
            Some(InFlight::Pass(_) | InFlight::Checkpoint(_, None)) | None => {}
        }
        true
    }

    fn poll(&mut self, world: &World, count_max: usize) -> bool {
        let wall_ms = START_MS + world.now_ms;
        self.in_flight = Some(match self.state.poll(wall_ms, world.end_offset()) {
            Action::Read(offsets) => {
                let first = usize::try_from(offsets.start).unwrap();
                let pieces = world.input.iter().skip(first).take(count_max).cloned();
                let mut pass = Pass::new(pieces.collect(), offsets, PassOptions::default());
                let clock = &|| Duration::ZERO;
                let (turn, state) = (Turn { clock, wall_ms }, Some(&mut self.state));
                let progress = pass.run_with_state(&mut self.processor, state, turn);
                assert_eq!(progress, Ok(Progress::Done));
                assert!(!pass.range().is_empty(), "a pass makes progress");
                InFlight::Pass(pass.output().clone())
            }
            Action::Store(checkpoint) => InFlight::Checkpoint(checkpoint, None),
            Action::Write(summaries) => InFlight::Summaries(summaries),
            Action::Wait(timer) => {
                self.timer = timer;
                return false;
            }
            Action::WaitForMemory => return false,
        });
        true
    }

    /// Runs until it waits.
    pub(crate) fn settle(&mut self, world: &mut World) {
        while self.step(world, usize::MAX) {}
    }

    /// Lets time pass, and runs it only when its timer asks for that.
    pub(crate) fn wait_until(&mut self, world: &mut World, end_ms: i64) {
        self.settle(world);
        while let Some(timer) = self.timer {
            world.now_ms += i64::try_from(timer.as_millis()).unwrap();
            if world.now_ms > end_ms {
                break;
            }
            self.settle(world);
        }
        world.now_ms = end_ms;
    }
}

/// The outputs for these records, which arrive at once.
pub(crate) fn outputs_of(definition: &Definition, inputs: &[Message]) -> Vec<Message> {
    let mut world = World::new();
    inputs.iter().for_each(|message| world.append(message));
    Lane::start(&world, definition).wait_until(&mut world, 3_600_000);
    world.output
}

//! A transform between topics on one input partition, for as long as this shard leads it.
//!
//! A lane reads, runs a pass, commits its dead letters and outputs, and only then goes on. It needs
//! no fencing: watermarks and checkpoints only ever state what is committed.

mod stateful;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use backpressure::memory_budget::Reservation;
use daemon_node::partition::{Isolation, Partition};
use daemon_node::readers::start::{is_new_transform, transform_start};
use daemon_node::shard::Shard;
use daemon_node_base::limits::TIER_READ_TIMEOUT;
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use futures_util::future::join_all;
use kafka_lite::catalog::Topic;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::DecompressLimits;
use storage_policy::losses::{Cause, Recipient};
use storage_policy::readers::{Position, Reader, ReaderKind};
use storage_segments::disk::Clock;
use transform::delivery::{Delivery, Source, Stream};
use transform::progress::DEPLOYMENTS;
use transform::state::{Checkpoint, StateKey};
use transform::stateful::{PartitionState, skip_to};
use transform::{Builtin, Output, Pass, PassOptions};

use super::births::BirthLog;
use super::limits::{BACKOFF, CHECKPOINT_INTERVAL, READ_BYTES, SPARSE_RECORDS};
use super::running::{Backoff, Running};
use super::{LaneKey, TransformService, metrics, store, writer};

/// The lane was told to stop.
struct Stopped;

const STOPPED: &str = "it was stopped";

pub(super) struct Lane {
    shard: Rc<Shard>,
    reader: Reader,
    pub(super) running: Rc<Running>,
    pub(super) partition: Rc<Partition>,
    /// First input whose outputs are not all committed; `None` until the checkpoint is read.
    next_offset: Cell<Option<i64>>,
    /// What keeps it from going on.
    pub(super) fault: RefCell<Option<String>>,
    /// The memory of its [`PartitionState`].
    pub(super) state_bytes: Cell<usize>,
    /// The last committed checkpoint without its state, and when it was written.
    stored: RefCell<(Checkpoint, Duration)>,
    /// A checkpoint below this offset is replaced without delay.
    wanted_offset: Cell<i64>,
    is_stopped: Cell<bool>,
    /// Ends the wait for records.
    signal: RefCell<Rc<ReadSignal>>,
}

/// An input partition in the terms of [`transform::delivery`].
pub(super) fn source<'a>(shard: &Shard, running: &'a Running, input: &'a Partition) -> Source<'a> {
    Source {
        transform: running.name(),
        id: running.deployment.id,
        topic: input.topic(),
        topic_id: input.topic_id(),
        partition: input.index(),
        now_ms: shard.wall_clock_ms(),
    }
}

/// To be called before the lock of the processor is taken, which other partitions need.
pub(super) async fn wait_for_input(partition: &Partition, offset: i64) -> Result<(), String> {
    let downloading = partition.wait_for_download(offset..offset + 1, TIER_READ_TIMEOUT);
    (downloading.await).map_err(|error| format!("failed to read the input: {error}"))
}

/// A pass over the next committed records of a partition, from `offset` to at most `end`.
pub(super) async fn read_pass(
    shard: &Shard,
    reader: Recipient,
    partition: &Partition,
    (offset, end): (i64, i64),
) -> Result<Pass, String> {
    let read = partition.try_read_stable(offset..end, READ_BYTES).await;
    let pieces = read.map_err(|error| format!("failed to read the input: {error}"))?;
    let pieces = pieces.ok_or("the input is being downloaded from the bucket")?;
    let pieces =
        daemon_node::site::exit::release(shard, reader, (partition, offset..end), pieces).await?;
    let mut pass = Pass::new(pieces, offset..end, pass_options(shard));
    pass.set_partition(partition.index());
    Ok(pass)
}

pub(super) fn pass_options(shard: &Shard) -> PassOptions {
    PassOptions {
        decompress_limits: DecompressLimits {
            output_bytes_max: shard.budgets().plan.stored_decompressed_bytes_max(),
        },
        ..PassOptions::default()
    }
}

impl Lane {
    /// Starts a lane. It removes itself from the service when it has stopped.
    pub(super) fn start(
        shard: &Rc<Shard>,
        running: &Rc<Running>,
        partition: Rc<Partition>,
        key: LaneKey,
    ) -> Rc<Self> {
        let lane = Rc::new(Self {
            shard: Rc::clone(shard),
            reader: Reader::new(ReaderKind::Transform, running.name()),
            running: Rc::clone(running),
            partition,
            next_offset: Cell::new(None),
            fault: RefCell::default(),
            state_bytes: Cell::new(0),
            stored: RefCell::default(),
            wanted_offset: Cell::new(0),
            is_stopped: Cell::new(false),
            signal: RefCell::default(),
        });
        let own = Rc::clone(&lane);
        running.lane_count.update(|count| count + 1);
        task::spawn(async move {
            let Err(Stopped) = own.run().await;
            own.running.lane_count.update(|count| count - 1);
            if own.running.is_retired.get() {
                // As an orphan, it was loaded before its last checkpoint.
                daemon_node::readers::reload(&own.shard);
            }
            let service = own.shard.service::<TransformService>();
            service.lanes.borrow_mut().remove(&key);
            service.changed.notify();
        });
        lane
    }

    pub(super) fn stop(&self) {
        self.is_stopped.set(true);
        self.signal.borrow().signal();
    }

    pub(super) fn hasten_checkpoint(&self) {
        self.wanted_offset.set(self.next_offset.get().unwrap_or(0));
        self.signal.borrow().signal();
    }

    fn check(&self) -> Result<(), Stopped> {
        match self.is_stopped.get() || self.shard.is_stopping() {
            true => Err(Stopped),
            false => Ok(()),
        }
    }

    async fn run(&self) -> Result<Infallible, Stopped> {
        let checkpoint = self.first_checkpoint().await?;
        if self.running.definition().has_stored_state() {
            return self.run_with_state(checkpoint).await;
        }
        let Err(Stopped) = self.run_from(self.resume_offset(&checkpoint)).await;
        if let Some(offset) = self.next_offset.get()
            && self.checkpoint_due(offset, None).is_some()
        {
            // Without it the next lane replays a few seconds.
            drop(self.commit(&Checkpoint::at(offset)).await);
            self.report_position();
        }
        Err(Stopped)
    }

    /// Reads the checkpoint. A new transform that must not act on history stores its start first.
    async fn first_checkpoint(&self) -> Result<Checkpoint, Stopped> {
        let empty = Checkpoint::default();
        let mut stored = self.retry(async || self.commit(&empty).await).await?;
        // The store refuses a state if another leader's came first.
        while let Some(start) = self.start_after(&stored)
            && start > stored.next_offset
        {
            let skipped = skip_to(&stored, start);
            stored = self.retry(async || self.commit(&skipped).await).await?;
        }
        Ok(stored)
    }

    /// The offset at which a new transform begins instead of at this checkpoint.
    fn start_after(&self, stored: &Checkpoint) -> Option<i64> {
        let (name, catalog) = (self.running.name(), self.shard.catalog());
        let start = transform_start(&self.shard, name, &self.partition)?;
        // A deployed transform of this name has been reading until it was declared.
        let is_outdated = stored.next_offset < start
            && is_new_transform(&catalog, name, self.partition.topic())
            && catalog.entry(DEPLOYMENTS, name).is_none();
        let is_new = *stored == Checkpoint::default() || is_outdated;
        (is_new && self.running.deployment.is_declared)
            .then(|| start.max(self.partition.first_offset()))
    }

    /// Without a checkpoint it begins at the start of the log, and has skipped nothing.
    fn resume_offset(&self, checkpoint: &Checkpoint) -> i64 {
        match checkpoint.next_offset {
            0 if checkpoint.state.is_none() => self.partition.first_offset(),
            offset => offset,
        }
    }

    async fn run_from(&self, mut offset: i64) -> Result<Infallible, Stopped> {
        if let Some(births) = self.births() {
            self.retry(async || births.load(offset, || self.check().is_err()).await)
                .await?;
        }
        loop {
            // Before a stop, so that the last checkpoint covers the last pass.
            self.next_offset.set(Some(offset));
            self.check()?;
            self.report_position();
            let due = self.checkpoint_due(offset, None);
            if due == Some(Duration::ZERO) {
                let checkpoint = Checkpoint::at(offset);
                self.retry(async || self.commit(&checkpoint).await).await?;
            } else if offset < self.partition.readable_end(Isolation::ReadCommitted) {
                offset = self.step(offset..i64::MAX, None).await?;
                self.shard.yield_now().await;
            } else {
                self.wait_for_records(due).await;
            }
        }
    }

    /// The records from the checkpoint on are read again after a crash.
    fn report_position(&self) {
        if let Some(next_offset) = self
            .next_offset
            .get()
            .filter(|_| !self.running.is_retired.get())
        {
            let position = Position {
                next_offset,
                ..Position::at(self.stored.borrow().0.next_offset)
            };
            self.partition.set_position(&self.reader, position);
        }
    }

    fn births(&self) -> Option<BirthLog<'_>> {
        BirthLog::of(&self.shard, &self.running, &self.partition)
    }

    async fn wait_for_records(&self, at_most: Option<Duration>) {
        let signal = ReadSignal::new();
        self.partition.watch(&signal);
        self.signal.replace(Rc::clone(&signal));
        match at_most {
            Some(left) => drop(task::timeout(left, signal.raised()).await),
            None => signal.raised().await,
        }
    }

    /// Repeats something until it succeeds, showing why it fails meanwhile.
    async fn retry<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, Stopped> {
        let mut backoff = Backoff::new();
        loop {
            let reason = match attempt().await {
                Ok(value) => {
                    self.fault.take();
                    return Ok(value);
                }
                Err(reason) => reason,
            };
            self.check()?;
            let pause = backoff.next_pause();
            // Shorter interruptions are elections.
            if pause == BACKOFF.1 {
                let (name, partition) = (self.running.name(), &self.partition);
                metrics::STALLED.reached(format_args!("{name} on {partition:?}: {reason}"));
            }
            self.fault.replace(Some(reason));
            task::sleep(pause).await;
            self.check()?;
        }
    }

    /// Transforms the first records at these offsets; returns the offset after them.
    async fn step(
        &self,
        offsets: Range<i64>,
        mut state: Option<&mut PartitionState>,
    ) -> Result<i64, Stopped> {
        // Below the local start, a pass may span offsets that are in neither tier.
        let is_local = !self
            .partition
            .is_remote(offsets.start.max(self.partition.first_offset()));
        let attempt = async || self.transform(&offsets, state.as_deref_mut()).await;
        let (pass, unsaved, _memory) = self.retry(attempt).await?;
        let delivered = self.deliver(&pass).await;
        if !matches!(delivered, Ok(None)) {
            self.running.forget();
        }
        if let Some(births) = self.births().filter(|_| delivered.is_ok()) {
            self.retry(async || births.save(&unsaved).await).await?;
        }
        if is_local && matches!(delivered, Ok(None)) {
            self.partition
                .record_delivery(&self.running.recipient(), pass.range());
        }
        let end = pass.range().end;
        delivered.map(|stopped_at| stopped_at.map_or(end, |watermark| watermark.min(end)))
    }

    /// Also returns the Sparkplug births that the pass has read.
    async fn transform(
        &self,
        offsets: &Range<i64>,
        state: Option<&mut PartitionState>,
    ) -> Result<(Pass, Output, Reservation), String> {
        let (running, partition, offset) = (&self.running, &self.partition, offsets.start);
        wait_for_input(partition, offset.max(partition.first_offset())).await?;
        let lock = running.lock().await;
        self.check().map_err(|Stopped| STOPPED)?;
        let first = offset.max(partition.first_offset());
        let end = partition.readable_end(Isolation::ReadCommitted);
        let end = end.min(offsets.end).max(first);
        let mut pass = read_pass(&self.shard, running.recipient(), partition, (first, end)).await?;
        let is_stopped = || self.check().is_err();
        let result = running.run_with_state(&self.shard, &lock, (&mut pass, state), is_stopped);
        let result = result.await.ok_or(STOPPED)?;
        if pass.range().is_empty() && first < end {
            result.map_err(|error| error.to_string())?;
            return Err(format!("the input has no batch at offset {first}"));
        }
        if first > offset {
            let (name, count) = (running.name(), first.abs_diff(offset));
            partition.record_loss(running.recipient(), offset..first, Cause::Unknown);
            metrics::SKIPPED.reached(format_args!("{name} on {partition:?}: {count} offsets"));
        }
        let births = self
            .births()
            .map(|one| one.take_unsaved())
            .unwrap_or_default();
        let bytes = u64::try_from(pass.size_bytes() + births.size_bytes()).unwrap_or(u64::MAX);
        Ok((pass, births, running.uncommitted.reserve(bytes).await))
    }

    /// Returns the watermark if the delivery has stopped at one.
    async fn deliver(&self, pass: &Pass) -> Result<Option<i64>, Stopped> {
        let source = source(&self.shard, &self.running, &self.partition);
        let letters = source.dead_letters(pass);
        self.send_letters(source.producer_id(Stream::Rejected), &letters)
            .await?;
        let topics = self.running.definition().output_topics.iter().enumerate();
        let used = topics.filter(|(index, _)| pass.output().has_topic(*index));
        let deliveries = used.map(|(index, name)| {
            let producer_id = source.producer_id(Stream::Outputs);
            let mut delivery = Delivery::new(pass.output(), index, producer_id);
            if self.running.definition().builtin == Some(Builtin::Deadband) {
                delivery.stop_when_covered();
            }
            self.deliver_to(&source, (name, Stream::RefusedBy(name)), delivery)
        });
        let mut results = join_all(deliveries).await.into_iter();
        results.try_fold(None, |stopped_at, result| Ok(result?.or(stopped_at)))
    }

    /// Delivers to the topic `name`. The stream `refused` gets the dead letters.
    async fn deliver_to(
        &self,
        source: &Source<'_>,
        (name, refused): (&str, Stream<'_>),
        mut delivery: Delivery<'_>,
    ) -> Result<Option<i64>, Stopped> {
        loop {
            let sent = self.retry(async || {
                let (topic, partition) = self.target(name).await?;
                writer::send(&self.shard, (&topic, partition), &mut delivery).await
            });
            let Some(reason) = sent.await? else {
                return Ok(delivery.stopped_at());
            };
            if let Some(letters) = delivery.handle_refused(source, &reason) {
                let transform = source.transform;
                metrics::REJECTED.reached(format_args!("transform {transform}: {reason}"));
                self.send_letters(source.producer_id(refused), &letters)
                    .await?;
            }
        }
    }

    async fn send_letters(&self, producer_id: i64, letters: &Output) -> Result<(), Stopped> {
        let (shard, running) = (&self.shard, &self.running);
        self.retry(async || {
            writer::send_letters(shard, running, &self.partition, producer_id, letters).await
        })
        .await
    }

    /// The partition of an output topic: that with the input's number, modulo their count.
    async fn target(&self, name: &str) -> Result<(Arc<Topic>, i32), String> {
        let topic = writer::output_topic(&self.shard, self.partition.topic(), name).await?;
        let topic_id = Uuid(topic.topic_id);
        let chosen = || self.stored.borrow().0.target(topic_id);
        if chosen().is_none() {
            let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            let partition = self.partition.index() % count.max(1);
            let choice = Checkpoint {
                targets: vec![(topic_id, partition)],
                ..Checkpoint::default()
            };
            self.commit(&choice).await?;
        }
        let partition = chosen().ok_or("the output partition was not stored")?;
        Ok((topic, partition))
    }

    /// The time until a checkpoint at `offset` is due; `None` if the stored one is up to date.
    /// `interval` replaces the usual time between checkpoints.
    fn checkpoint_due(&self, offset: i64, interval: Option<Duration>) -> Option<Duration> {
        let (stored, written_at) = &*self.stored.borrow();
        let records = offset.saturating_sub(stored.next_offset);
        // A lane that resumes below the log start would list delivered records as lost.
        let wanted_offset = self.partition.first_offset().max(self.wanted_offset.get());
        let interval = match interval {
            _ if stored.next_offset < wanted_offset => Duration::ZERO,
            Some(interval) => interval,
            None if records < SPARSE_RECORDS => {
                daemon_node::cadence::position_delay(&self.shard, CHECKPOINT_INTERVAL)
            }
            None => CHECKPOINT_INTERVAL,
        };
        (records > 0).then(|| (*written_at + interval).saturating_sub(self.shard.clock().now()))
    }

    /// Merges a checkpoint into the stored one, and returns the committed result.
    async fn commit(&self, checkpoint: &Checkpoint) -> Result<Checkpoint, String> {
        let key = StateKey::Checkpoint {
            id: self.running.deployment.id,
            topic_id: self.partition.topic_id(),
            partition: self.partition.index(),
        };
        let merged = store::write(&self.shard, key, checkpoint.encode_for_call().into()).await?;
        let merged = Checkpoint::decode_from_call(&merged);
        let merged = merged.ok_or("the checkpoint has an unknown format")?;
        let (stored, written_at) = &mut *self.stored.borrow_mut();
        stored.merge(&Checkpoint {
            targets: merged.targets.clone(),
            ..Checkpoint::at(merged.next_offset)
        });
        *written_at = self.shard.clock().now();
        Ok(merged)
    }
}

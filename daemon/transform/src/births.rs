//! The topic in which the built-in `sparkplug` keeps birth messages, which outlast the input.
//!
//! Invariants        1. a lane commits the births of a pass after its outputs, and before it goes
//!                   on. So a stored birth replaces only one that no output will need again.
//!                   2. they are written with a watermark, so a deposed leader replaces none.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use daemon_node::controller;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use kafka_lite::catalog::{NewTopic, Topic};
use kafka_lite::record_batch::{BatchView, DecompressLimits, Record};
use transform::delivery::{Delivery, Stream};
use transform::{Births, Output};

use super::calls::{self, Request};
use super::limits::READ_BYTES;
use super::running::Running;
use super::{lane, writer};

/// Small segments, because only closed ones are compacted and every lane reads the whole topic.
const CONFIGS: [(&str, Option<&str>); 3] = [
    ("cleanup.policy", Some("compact")),
    ("segment.bytes", Some("4194304")),
    ("max.message.bytes", Some("2147483647")),
];

/// The births of one input partition of a transform that has any.
pub(super) struct BirthLog<'a> {
    shard: &'a Rc<Shard>,
    running: &'a Running,
    input: &'a Partition,
    topic: String,
    /// What the keys of this deployment and partition begin with.
    prefix: String,
}

impl<'a> BirthLog<'a> {
    pub(super) fn of(
        shard: &'a Rc<Shard>,
        running: &'a Running,
        input: &'a Partition,
    ) -> Option<Self> {
        let topic = running.definition().births_topic()?;
        let writer = lane::source(shard, running, input).producer_id(Stream::Births);
        Some(Self {
            shard,
            running,
            input,
            topic,
            prefix: format!("{writer:016x}/"),
        })
    }

    /// Restores the births for a lane that begins at `offset`. The first lane finds them in the
    /// input, since a transform may begin long after they were sent.
    pub(super) async fn load(
        &self,
        offset: i64,
        is_stopped: impl Fn() -> bool,
    ) -> Result<(), String> {
        let (topic, index) = (self.ensure_topic().await?, self.input.index());
        self.with_births(|births| births.clear(index))?;
        let (mut next, mut is_complete) = (0, false);
        loop {
            let read = calls::ask(
                self.shard,
                (&topic, 0),
                Request::Batches(next),
                Bytes::new(),
            );
            let batches = read.await?.1;
            let end = self.for_each_record(&batches, |births, record| {
                match record
                    .key
                    .and_then(|key| key.strip_prefix(self.prefix.as_bytes()))
                {
                    None => {}
                    Some([]) => is_complete = record.value.is_some(),
                    Some(key) => births.restore(index, key, record.value),
                }
            })?;
            match end.filter(|end| *end > next) {
                Some(end) => next = end,
                None if is_complete => return Ok(()),
                None => return self.search_input(offset, is_stopped).await,
            }
        }
    }

    async fn search_input(&self, end: i64, is_stopped: impl Fn() -> bool) -> Result<(), String> {
        let (index, mut next) = (self.input.index(), 0);
        loop {
            next = next.max(self.input.first_offset()).min(end);
            let mut pieces = Vec::new();
            if next < end {
                let read = self.input.read_stable(next..end, READ_BYTES).await;
                pieces = read.map_err(|error| format!("failed to read the input: {error}"))?;
            }
            let lock = self.running.lock().await;
            let mut reached = end;
            for piece in &pieces {
                let after = self.for_each_record(piece, |births, record| {
                    if (next..end).contains(&record.offset) {
                        births.handle_record(index, record);
                    }
                });
                reached = after?.unwrap_or(end);
            }
            next = reached;
            if next >= end {
                self.with_births(|births| births.mark_complete(end))?;
            }
            let unsaved = self.take_unsaved();
            drop(lock);
            self.save(&unsaved).await?;
            match next >= end {
                true => return Ok(()),
                false if is_stopped() => return Err("it was stopped".to_owned()),
                false => self.shard.yield_now().await,
            }
        }
    }

    /// The births since the last call; the caller holds the lock of the processor.
    pub(super) fn take_unsaved(&self) -> Output {
        let now_ms = self.shard.wall_clock_ms();
        self.with_births(|births| births.take_unsaved(&self.prefix, now_ms))
            .unwrap_or_default()
    }

    /// Commits births. It can be repeated.
    pub(super) async fn save(&self, births: &Output) -> Result<(), String> {
        if births.is_empty() {
            return Ok(());
        }
        let source = lane::source(self.shard, self.running, self.input);
        let mut delivery = Delivery::new(births, 0, source.producer_id(Stream::Births));
        let topic = self.ensure_topic().await?;
        let refusal = writer::send(self.shard, (&topic, 0), &mut delivery).await?;
        refusal.map_or(Ok(()), |reason| {
            Err(format!("failed to store a birth: {reason}"))
        })
    }

    fn with_births<T>(&self, use_them: impl FnOnce(&mut Births) -> T) -> Result<T, String> {
        let used = self
            .running
            .with_processor(|processor| processor.births().map(use_them));
        used.flatten()
            .ok_or_else(|| "it is not loaded yet".to_owned())
    }

    /// Returns the offset after the batches. Records that cannot be parsed are no births.
    fn for_each_record(
        &self,
        mut batches: &[u8],
        mut visit: impl FnMut(&mut Births, &Record<'_>),
    ) -> Result<Option<i64>, String> {
        let limits = DecompressLimits {
            output_bytes_max: self.shard.budgets().plan.stored_decompressed_bytes_max(),
        };
        let (mut end, mut scratch) = (None, Vec::new());
        let corrupt = |error| format!("failed to read births: {error}");
        while let Some((batch, rest)) = BatchView::split_first(batches).map_err(corrupt)? {
            batch.check_crc().map_err(corrupt)?;
            (batches, end) = (rest, Some(batch.header().next_offset()));
            let records = batch.records(&limits, &mut scratch).into_iter().flatten();
            self.with_births(|births| {
                records
                    .map_while(Result::ok)
                    .for_each(|one| visit(births, &one))
            })?;
        }
        Ok(end)
    }

    async fn ensure_topic(&self) -> Result<Arc<Topic>, String> {
        let find = || self.shard.catalog().topic(&self.topic).cloned();
        if let Some(topic) = find() {
            return Ok(topic);
        }
        let (name, topic_id) = (self.topic.clone(), uuid::Uuid::new_v4().into_bytes());
        let created = controller::change(self.shard, move |catalog, context| {
            let view = catalog.view();
            let topic = NewTopic {
                name: &name,
                partitions_count: 1,
                replication_factor: -1,
                assignments: &[],
                configs: &CONFIGS,
            };
            let layers = view.layers(context.node_id, &context.static_configs);
            match context
                .planner(catalog, layers)
                .create_topic(&topic, topic_id)
            {
                Ok(command) => (vec![command], String::new()),
                Err(fault) => (Vec::new(), fault.message),
            }
        });
        // Another lane may have been faster.
        let reason = created.await.unwrap_or_else(|code| code.name().to_owned());
        find().ok_or_else(|| format!("failed to create topic {}: {reason}", self.topic))
    }
}

/// On the leader of a topic of births: the next batches from `offset` on.
pub(super) async fn read(partition: &Partition, offset: i64) -> Result<Bytes, String> {
    let offsets = offset.max(partition.first_offset())..partition.last_stable_offset();
    if offsets.is_empty() {
        return Ok(Bytes::new());
    }
    let pieces = partition.read_stable(offsets, READ_BYTES).await;
    Ok(pieces.map_err(|error| error.to_string())?.concat().into())
}

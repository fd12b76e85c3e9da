//! The group coordinator of a shard at work: its requests, its log, its timer.
//!
//! What it is        the glue between `kafka_lite::group::Coordinator` and the partitions of
//!                   `__consumer_offsets` that live on this shard.
//! What it is not    a rule of groups; all of them are in the coordinator.
//! Invariants        1. after each input the outputs are drained, by one loop at a time, however
//!                   deep the call that brought the input. 2. each token is answered once.
//!                   3. groups are served only when all that is stored of them was read: a consumer
//!                      without its offset passes over everything that is unread.
//!                   4. groups are loaded for one leadership, and their appends name its term.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::catalog::{Catalog, OFFSETS_TOPIC, Topic};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::group::{
    AppendError, AppendId, Coordinator, Now, Options, Output, Record, Reply, ReplyToken,
};
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView, DecompressLimits};
use node::append::{Location, append_request, own_request};
use node::controller;
use node::partition::{AppendFault, AppendRequest, Author, Leadership, Partition};
use node::shard::Shard;
use node::shard::service::{Loading, Service};
use runtime::notify::Notify;
use storage::disk::Clock;
use storage::{ReadError, join_parts};
use tracing::{error, warn};

use crate::kafka_server::limits::{CATCH_UP_PAUSE, GROUP_LOAD_PAUSE, GROUP_LOAD_READ_BYTES};
use crate::kafka_server::refusals;

type Continuation = Box<dyn FnOnce(Reply)>;

/// Why the groups of a partition are not loaded.
enum LoadFault {
    /// The leadership has ended, or the log was closed.
    Deposed,
    /// What is stored cannot be read, now or later.
    Unreadable(String),
}

/// The groups of one shard.
pub(crate) struct GroupService {
    coordinator: RefCell<Coordinator>,
    waiting: RefCell<BTreeMap<ReplyToken, Continuation>>,
    next_token: Cell<u64>,
    partitions: RefCell<BTreeMap<i32, (Uuid, Leadership)>>,
    is_draining: Cell<bool>,
    timer_changed: Notify,
}

impl GroupService {
    /// A service without partitions.
    pub(crate) fn new(shard: &Shard) -> Rc<Self> {
        Rc::new(Self {
            coordinator: RefCell::new(Coordinator::new(group_options(shard))),
            waiting: RefCell::default(),
            next_token: Cell::new(0),
            partitions: RefCell::default(),
            is_draining: Cell::new(false),
            timer_changed: Notify::default(),
        })
    }

    /// Gives the coordinator a request; `then` gets the reply, now or later.
    pub(crate) fn submit(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        input: impl FnOnce(&mut Coordinator, Now, ReplyToken),
        then: impl FnOnce(Reply) + 'static,
    ) -> ReplyToken {
        let token = ReplyToken(self.next_token.get());
        self.next_token.set(token.0 + 1);
        self.waiting.borrow_mut().insert(token, Box::new(then));
        self.input(shard, |coordinator, now| input(coordinator, now, token));
        token
    }

    /// The client of a request that is held is gone.
    pub(crate) fn forget(self: &Rc<Self>, shard: &Rc<Shard>, token: ReplyToken) {
        if self.waiting.borrow_mut().remove(&token).is_some() {
            self.input(shard, |coordinator, now| {
                coordinator.handle_disconnect(now, token)
            });
        }
    }

    /// Looks at groups without changing them.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Coordinator) -> T) -> T {
        look(&self.coordinator.borrow())
    }

    /// Gives the coordinator an input and carries out what follows.
    fn input(self: &Rc<Self>, shard: &Rc<Shard>, input: impl FnOnce(&mut Coordinator, Now)) {
        input(&mut self.coordinator.borrow_mut(), now(shard));
        self.report_limit(shard);
        self.drain(shard);
    }

    fn drain(self: &Rc<Self>, shard: &Rc<Shard>) {
        if self.is_draining.replace(true) {
            return;
        }
        loop {
            let output = self.coordinator.borrow_mut().poll_output();
            match output {
                None => break,
                Some(Output::Reply { token, reply }) => {
                    let then = self.waiting.borrow_mut().remove(&token);
                    if let Some(then) = then {
                        then(reply);
                    }
                }
                Some(Output::Append {
                    id,
                    partition,
                    records,
                }) => {
                    self.append(shard, id, partition, &records);
                }
            }
        }
        self.is_draining.set(false);
        self.timer_changed.notify();
    }

    /// Responses to group requests carry only an error code, so the cause goes to the log.
    fn report_limit(&self, shard: &Shard) {
        let mut coordinator = self.coordinator.borrow_mut();
        if let Some((limit, group_id)) = coordinator.poll_limit_reached() {
            let (used, budget) = (
                coordinator.memory_bytes(),
                shard.budgets().plan.groups_bytes,
            );
            refusals::of_group(limit).reached(format_args!(
                "groups use {used} of {budget} bytes; group '{group_id}'"
            ));
        }
    }

    fn append(self: &Rc<Self>, shard: &Rc<Shard>, id: AppendId, index: i32, records: &[Record]) {
        let (service, home) = (Rc::clone(self), Rc::clone(shard));
        let finish = move |result: Result<(), AppendError>| {
            service.input(&home, |coordinator, now| {
                coordinator.handle_persisted(now, id, result);
            });
        };
        let now_ms = shard.wall_clock_ms();
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let fits = records.iter().try_for_each(|record| {
            builder.append(now_ms, Some(&record.key), record.value.as_deref(), &[])
        });
        let batch = fits.and_then(|()| builder.finish());
        let led = self.partitions.borrow().get(&index).copied();
        match (batch, led) {
            (Ok(batch), Some((topic_id, leadership))) => {
                let location = Location {
                    shard: shard.id(),
                    topic_id,
                    index,
                };
                let request = AppendRequest {
                    term: Some(leadership.term),
                    ..own_request(shard, Author::Broker, batch)
                };
                append_request(shard, location, request, move |result| {
                    finish(result.map(drop).map_err(|fault| append_error(&fault)));
                });
            }
            (Err(_), _) => finish(Err(AppendError::TooLarge)),
            (_, None) => finish(Err(AppendError::NotLeader)),
        }
    }

    /// Takes over a partition of `__consumer_offsets`: replays it, then serves its groups. Those of
    /// a damaged one have no coordinator, as with Apache Kafka.
    async fn load(
        self: Rc<Self>,
        shard: Rc<Shard>,
        partition: Rc<Partition>,
        leadership: Leadership,
    ) {
        let index = partition.index();
        let loaded = async {
            wait_for_catalog(&shard, &partition, leadership).await?;
            let catalog = shard.catalog();
            let topic = catalog.topic(partition.topic());
            let count = topic.map_or(0, |topic| topic.partitions.len());
            self.coordinator
                .borrow_mut()
                .start_loading(index, i32::try_from(count).unwrap_or(i32::MAX));
            let led = (partition.topic_id(), leadership);
            self.partitions.borrow_mut().insert(index, led);
            self.replay(&partition, leadership).await
        };
        match loaded.await {
            Ok(()) => self.finish_loading(&shard, index),
            // The end of the leadership has unloaded it, and a later one may be loading by now.
            Err(LoadFault::Deposed) => {}
            Err(LoadFault::Unreadable(reason)) => {
                error!(
                    ?partition,
                    reason,
                    "failed to read committed offsets; the groups of this partition are unavailable"
                );
                self.unload(&shard, index);
            }
        }
    }

    fn finish_loading(self: &Rc<Self>, shard: &Rc<Shard>, index: i32) {
        let catalog = shard.catalog();
        self.input(shard, |coordinator, now| {
            coordinator.finish_loading(now, index);
            coordinator.forget_missing_topics(now, index, |topic| catalog.topic(topic).is_some());
        });
    }

    /// Replays all that the partition holds. A read that may succeed later (too few descriptors, a
    /// disk that is away) is tried again for ever; its groups are loading until then.
    async fn replay(
        &self,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Result<(), LoadFault> {
        let log = partition.log();
        let (mut offset, mut is_told) = (0, false);
        loop {
            check_log(partition, leadership)?;
            offset = log.log_start_offset().max(offset);
            let end = log.log_end_offset();
            if offset >= end {
                return Ok(());
            }
            match log.read(offset, end, GROUP_LOAD_READ_BYTES, true).await {
                Ok(pieces) => {
                    check_log(partition, leadership)?;
                    offset = self
                        .replay_pieces(partition.index(), pieces, offset)
                        .map_err(LoadFault::Unreadable)?;
                }
                Err(ReadError::Corrupt(damage)) => {
                    return Err(LoadFault::Unreadable(damage.to_string()));
                }
                Err(error @ (ReadError::Disk(_) | ReadError::OutOfRange { .. })) => {
                    if !std::mem::replace(&mut is_told, true) {
                        warn!(
                            ?partition, %error,
                            "failed to read committed offsets; retrying, groups are unavailable \
                             until then"
                        );
                    }
                    monoio::time::sleep(GROUP_LOAD_PAUSE).await;
                }
            }
        }
    }

    /// Replays what a read gave; returns the offset after it.
    fn replay_pieces(&self, index: i32, pieces: Vec<Bytes>, from: i64) -> Result<i64, String> {
        let mut offset = from;
        for piece in join_parts(pieces) {
            offset = self.replay_batches(index, &piece, offset)?;
        }
        if offset <= from {
            return Err(format!("no records could be read from offset {from}"));
        }
        Ok(offset)
    }

    /// Replays the batches of one piece; returns the offset after them.
    fn replay_batches(&self, index: i32, bytes: &[u8], from: i64) -> Result<i64, String> {
        let mut next_offset = from;
        let mut rest = bytes;
        while let Some((view, after)) =
            BatchView::split_first(rest).map_err(|error| error.to_string())?
        {
            view.check_crc().map_err(|error| error.to_string())?;
            rest = after;
            next_offset = view.header().next_offset();
            if view.header().is_control() {
                continue;
            }
            let mut scratch = Vec::new();
            let records = view
                .records(&DecompressLimits::default(), &mut scratch)
                .map_err(|error| error.to_string())?;
            for record in records {
                let record = record.map_err(|error| error.to_string())?;
                let Some(key) = record.key else { continue };
                let mut coordinator = self.coordinator.borrow_mut();
                if let Err(error) = coordinator.load_record(index, key, record.value) {
                    warn!(index, offset = next_offset, %error, "skipping invalid group record");
                }
            }
        }
        Ok(next_offset)
    }

    /// Lets a partition go; its groups are another coordinator's, or nobody's.
    pub(crate) fn unload(self: &Rc<Self>, shard: &Rc<Shard>, index: i32) {
        self.partitions.borrow_mut().remove(&index);
        self.input(shard, |coordinator, _now| coordinator.unload(index));
    }

    /// Runs the coordinator's timers for ever; sleeps while there are none.
    pub(crate) async fn run_timers(self: Rc<Self>, shard: Rc<Shard>) {
        loop {
            let due_ms = self.coordinator.borrow().poll_timeout();
            let now_ms = now(&shard).monotonic_ms;
            let left = due_ms.map(|due_ms| Duration::from_millis(due_ms.saturating_sub(now_ms)));
            match left {
                Some(Duration::ZERO) if shard.is_time_agreed() => {
                    self.input(&shard, Coordinator::handle_timeout);
                }
                Some(Duration::ZERO) => {
                    self.input(&shard, Coordinator::handle_timeout_without_expiry);
                }
                left => self.timer_changed.wait_at_most(left).await,
            }
        }
    }
}

/// Waits until the catalog has every change that an earlier coordinator could have seen. With an
/// older one, offsets would be dropped for topics that it lacks, or whose deletion it replays.
async fn wait_for_catalog(
    shard: &Rc<Shard>,
    partition: &Partition,
    leadership: Leadership,
) -> Result<(), LoadFault> {
    while shard.is_clustered() && controller::catch_up(shard).await.is_err() {
        monoio::time::sleep(CATCH_UP_PAUSE).await;
        check_log(partition, leadership)?;
    }
    check_log(partition, leadership)
}

/// Whether the log is whole, open, and still led in this term.
fn check_log(partition: &Partition, leadership: Leadership) -> Result<(), LoadFault> {
    if partition.is_deleted() {
        return Err(LoadFault::Deposed);
    }
    match partition.failure() {
        Some(storage::AppendError::Closed) => Err(LoadFault::Deposed),
        Some(failure) => Err(LoadFault::Unreadable(failure.to_string())),
        None if partition.leadership() != Some(leadership) => Err(LoadFault::Deposed),
        None => Ok(()),
    }
}

/// The options of the group coordinator.
fn group_options(shard: &Shard) -> Options {
    let catalog = Catalog::new();
    let layers = catalog
        .view()
        .layers(shard.node_id(), &shard.config().broker_configs);
    let number = |name: &str| layers.broker_number(name);
    let count = |name: &str| usize::try_from(number(name)).unwrap_or(usize::MAX);
    let time_ms = |name: &str| u64::try_from(number(name)).unwrap_or(0);
    let int = |name: &str| i32::try_from(number(name)).unwrap_or(i32::MAX);
    let base = Options::default();
    Options {
        initial_rebalance_delay_ms: time_ms("group.initial.rebalance.delay.ms"),
        session_timeout_min_ms: int("group.min.session.timeout.ms"),
        session_timeout_max_ms: int("group.max.session.timeout.ms"),
        group_size_max: count("group.max.size").min(base.group_size_max),
        offset_metadata_length_max: count("offset.metadata.max.bytes"),
        offsets_retention_ms: number("offsets.retention.minutes").saturating_mul(60_000),
        offsets_retention_check_interval_ms: time_ms("offsets.retention.check.interval.ms"),
        memory_bytes_max: usize::try_from(shard.budgets().plan.groups_bytes).unwrap_or(usize::MAX),
        ..base
    }
}

impl Service for GroupService {
    fn start(&self, shard: &Rc<Shard>) {
        let groups = Rc::clone(shard.service::<Self>());
        drop(monoio::spawn(groups.run_timers(Rc::clone(shard))));
    }

    fn handle_leadership_gained(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Option<Loading> {
        if &**partition.topic() == OFFSETS_TOPIC {
            let groups = Rc::clone(shard.service::<Self>());
            drop(monoio::spawn(groups.load(
                Rc::clone(shard),
                Rc::clone(partition),
                leadership,
            )));
        }
        None
    }

    fn handle_leadership_lost(&self, shard: &Rc<Shard>, partition: &Partition) {
        if &**partition.topic() == OFFSETS_TOPIC {
            shard.service::<Self>().unload(shard, partition.index());
        }
    }

    /// The committed offsets of the topic go with it.
    fn handle_topic_deleted(&self, shard: &Rc<Shard>, topic: &Topic) {
        shard.service::<Self>().input(shard, |coordinator, now| {
            coordinator.handle_topic_deleted(now, &topic.name);
        });
    }
}

/// If the outcome is unknown, the client retries on either code, and the next coordinator finds
/// in the log whether the records were committed.
fn append_error(fault: &AppendFault) -> AppendError {
    if fault.error == ErrorCode::MessageTooLarge {
        AppendError::TooLarge
    } else if fault.error == ErrorCode::NotLeaderOrFollower {
        AppendError::NotLeader
    } else {
        AppendError::Unavailable
    }
}

fn now(shard: &Rc<Shard>) -> Now {
    let monotonic_ms = u64::try_from(shard.clock().now().as_millis()).unwrap_or(u64::MAX);
    Now {
        monotonic_ms,
        timestamp_ms: shard.wall_clock_ms(),
    }
}

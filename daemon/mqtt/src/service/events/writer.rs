//! Appends the queued events and the checkpoints of their roster.
//!
//! Invariant: the roster is read only when all earlier appends have their results.

use std::collections::VecDeque;
use std::future::pending;
use std::hash::{BuildHasher as _, RandomState};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cluster::forward::Sequence;
use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::base::{BaseState, refusals, role};
use daemon_mqtt_storage::log::{LogState, fetch, forward, leader_reads, topics};
use daemon_node::append::{Location, append_request, own_request};
use daemon_node::peers::Order;
use daemon_node::readers::start;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendFault, AppendRequest, AppendResult, Author};
use daemon_runtime::promise::{Promise, promise};
use daemon_runtime::task;
use kafka_lite::catalog::MQTT_SESSIONS_TOPIC;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BuildError};
use mqtt_activity::events::{Change, Checkpoint, DUE_WAIT, Event, Pace, Turn};
use storage_journal::flush::Urgency;
use storage_policy::readers::{Reader, ReaderKind};
use storage_segments::disk::Clock as _;

use super::load::{self, Places};
use super::state;

/// Time between a failure and the next attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Time between two checks whether retention has deleted the record of a connected client.
const RETENTION_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The same after such records were repeated. A short retention must not fill the uplink.
const REPEAT_INTERVAL: Duration = Duration::from_secs(86_400);

/// The largest batch of a checkpoint. One of 64 KiB would bypass the journal, with its own flush.
const CHECKPOINT_BYTES_MAX: usize = 48 << 10;

/// It outlives the generations, as its appends do.
pub(super) struct Writer {
    shard: Rc<Shard>,
    pace: Pace,
    /// The batches of events in flight, oldest first.
    results: VecDeque<Promise<AppendResult>>,
    checkpoint: Option<(Checkpoint, Promise<AppendResult>)>,
    /// The last term in which it has loaded a roster. That of a single node is 0.
    loaded_term: Option<u32>,
    /// Drawn for each generation, so that no restored or new directory repeats it.
    run: u32,
}

/// The term in which this node serves clients.
fn serving_term(shard: &Shard) -> Option<u32> {
    role::is_loaded(shard).then(|| role::term(shard).unwrap_or(0))
}

impl Writer {
    pub(super) fn new(shard: &Rc<Shard>) -> Self {
        Self {
            shard: Rc::clone(shard),
            pace: Pace::new(shard.process().is_on_flash),
            results: VecDeque::new(),
            checkpoint: None,
            loaded_term: None,
            run: 0,
        }
    }

    /// Waits until this node is the home. Returns when that ends, or the topic is deleted.
    pub(super) async fn serve(&mut self, topic: &str) {
        let shard = Rc::clone(&self.shard);
        let changed = &LogState::of(&shard).rules.changed;
        changed.until(|| role::is_loaded(&shard)).await;
        let term = serving_term(&shard);
        task::select! {
            () = changed.until(|| serving_term(&shard) != term) => {}
            () = self.serve_as_home(topic) => {}
        }
    }

    async fn serve_as_home(&mut self, topic: &str) {
        let shard = Rc::clone(&self.shard);
        self.discard_results().await;
        if let Some((_, result)) = &mut self.checkpoint {
            let _read_again: AppendResult = result.await;
            self.checkpoint = None;
        }
        let places = loop {
            match task::boxed(self.load(topic)).await {
                Ok(places) => break places,
                Err(cause) => self.pause_after_failure(cause).await,
            }
        };
        state(&shard).failure.take();
        self.run = u32::try_from(RandomState::new().hash_one(0_u8) >> 32).unwrap_or_default();
        shard.events_run.set(Some(self.run));
        let topic_id = places.events.topic_id().0;
        let is_deleted = || shard.catalog().topic_by_id(&topic_id).is_none();
        task::select! {
            () = LogState::of(&shard).rules.changed.until(is_deleted) => {}
            () = repeat_deleted_records(&shard, places.events) => {}
            () = self.write(topic, places) => {}
        }
    }

    async fn load(&mut self, topic: &str) -> Result<Places, String> {
        let shard = &self.shard;
        let places = load::create_topics(shard, topic).await?;
        let roster = load::read_roster(shard, topic, places).await?;
        let term = serving_term(shard);
        let end = match std::mem::replace(&mut self.loaded_term, term) == term {
            true => Change::EndedUnobserved,
            false => Change::EndedWithBroker,
        };
        let mut queue = state(shard).queue.borrow_mut();
        queue.handle_loaded(shard.clock().now(), roster, end);
        Ok(places)
    }

    async fn write(&mut self, topic: &str, places: Places) {
        let shard = Rc::clone(&self.shard);
        let changed = &state(&shard).changed;
        let mut sequence = Sequence::default();
        loop {
            let due = self.append_if_due(places, &sequence);
            let seen = changed.seen();
            let timer = due.map(|due| task::sleep(due.saturating_sub(shard.clock().now())));
            let checkpoint = self.checkpoint.as_mut().map(|(_, result)| result);
            task::select! {
                biased;
                result = or_never(self.results.front_mut()) => {
                    self.results.pop_front();
                    if let Err(fault) = self.handle_result(result) {
                        sequence.abort();
                        sequence = Sequence::default();
                        task::boxed(self.recover(topic, places, &fault)).await;
                    }
                }
                result = or_never(checkpoint) => self.handle_checkpoint_result(result).await,
                () = changed.after(seen) => {}
                () = or_never(timer) => {}
            }
        }
    }

    /// Appends as much as the pace allows. If more waits, it returns when to call it again.
    fn append_if_due(&mut self, places: Places, sequence: &Sequence) -> Option<Duration> {
        let shard = Rc::clone(&self.shard);
        let state = state(&shard);
        let now = shard.clock().now();
        let has_events = || state.queue.borrow().waiting_bytes() > 0;
        if !has_events() && self.needs_checkpoint() && now < self.pace.checkpoint_due() {
            return Some(self.pace.checkpoint_due());
        }
        while has_events() || self.needs_checkpoint() {
            let in_flight_bytes = self.in_flight_bytes();
            let (bytes_max, urgency) = match self.pace.poll(now, in_flight_bytes) {
                _ if state.is_flushing.get() => (usize::MAX, Urgency::Prompt),
                Turn::Due(bytes_max) => {
                    state.count_omitted(state.queue.borrow_mut().thin_above(bytes_max));
                    (bytes_max, Urgency::within(DUE_WAIT))
                }
                Turn::WaitUntil(due) => return Some(due),
                Turn::WaitForResult => return None,
            };
            self.append_events(places.events, sequence, bytes_max, urgency);
            let left_bytes = bytes_max.saturating_sub(self.in_flight_bytes() - in_flight_bytes);
            if left_bytes > 0 && self.needs_checkpoint() {
                self.append_checkpoint(places.checkpoint_replica, left_bytes, urgency);
            }
            state.changed.notify();
        }
        None
    }

    fn needs_checkpoint(&self) -> bool {
        self.checkpoint.is_none() && state(&self.shard).queue.borrow().roster.is_unsaved()
    }

    fn in_flight_bytes(&self) -> usize {
        let checkpoint = self.checkpoint.as_ref();
        let checkpoint_bytes = checkpoint.map_or(0, |(checkpoint, _)| checkpoint.size_bytes);
        state(&self.shard).queue.borrow().in_flight_bytes() + checkpoint_bytes
    }

    /// Their author is a client, so that a redaction on ingest applies to them too.
    fn append_events(
        &mut self,
        place: PartitionRef,
        sequence: &Sequence,
        bytes_max: usize,
        urgency: Urgency,
    ) {
        let shard = &self.shard;
        let queue = &state(shard).queue;
        let batch_bytes_max = topics::batch_bytes_max(shard, place);
        let in_flight_bytes_max = queue.borrow().in_flight_bytes().saturating_add(bytes_max);
        let next_batch = || {
            let mut queue = queue.borrow_mut();
            let left_bytes = in_flight_bytes_max.checked_sub(queue.in_flight_bytes())?;
            let events = queue.poll_batch(left_bytes.min(batch_bytes_max))?;
            Some(encode_events(shard, events, self.run))
        };
        while let Some(batch) = next_batch() {
            let (fulfil, result) = promise();
            self.results.push_back(result);
            let then = move |result| fulfil.fulfil(result);
            match (batch.map(Bytes::from), place) {
                (Err(_too_large), _) => then(Err(AppendFault::code(ErrorCode::RecordListTooLarge))),
                (Ok(batch), PartitionRef::Named(_)) => {
                    let writer = (Author::MqttClient, Order::Sequence(sequence.clone()), None);
                    forward::append(shard, place, writer, batch, urgency, then);
                }
                (Ok(batch), PartitionRef::Local(place)) => {
                    let request = AppendRequest {
                        urgency,
                        sequence: Some(sequence.clone()),
                        ..own_request(shard, Author::MqttClient, batch)
                    };
                    append_request(shard, place, request, then);
                }
            }
        }
    }

    fn append_checkpoint(&mut self, place: Location, bytes_max: usize, urgency: Urgency) {
        let shard = &self.shard;
        let topic_bytes_max = topics::accepted_bytes_max(shard, place.topic_id.0);
        let bytes_max = bytes_max
            .min(CHECKPOINT_BYTES_MAX)
            .min(topic_bytes_max >> 1);
        let queue = &state(shard).queue;
        let checkpoint = queue.borrow_mut().roster.take_checkpoint(bytes_max);
        let (fulfil, result) = promise();
        let then = move |result| fulfil.fulfil(result);
        match encode_checkpoint(shard, &checkpoint) {
            Ok(batch) => forward::append_sessions(shard, Some(place), (batch, urgency), then),
            Err(_too_large) => then(Err(AppendFault::code(ErrorCode::RecordListTooLarge))),
        }
        self.checkpoint = Some((checkpoint, result));
    }

    fn handle_result(&mut self, result: AppendResult) -> Result<(), AppendFault> {
        let state = state(&self.shard);
        self.pace.handle_result(self.shard.clock().now());
        let offset = Some(result?.base_offset).filter(|offset| *offset >= 0);
        let stored_count = state.queue.borrow_mut().handle_committed(offset) as u64;
        state.stored_count.update(|count| count + stored_count);
        state.failure.take();
        state.changed.notify();
        Ok(())
    }

    async fn handle_checkpoint_result(&mut self, result: AppendResult) {
        self.pace.handle_result(self.shard.clock().now());
        if let (Some((checkpoint, _)), Err(fault)) = (self.checkpoint.take(), result) {
            let queue = &state(&self.shard).queue;
            queue
                .borrow_mut()
                .roster
                .handle_checkpoint_failed(checkpoint);
            // At a stop, its log may be closed. The next start reads the events instead.
            if !BaseState::of(&self.shard).stopping.get() {
                refusals::APPEND.reached(describe(MQTT_SESSIONS_TOPIC, &fault));
            }
            task::sleep(RETRY_PAUSE).await;
        }
    }

    /// Queues the failed events again, and returns when none of their batches can still arrive.
    async fn recover(&mut self, topic: &str, places: Places, fault: &AppendFault) {
        let shard = Rc::clone(&self.shard);
        let cause = describe(topic, fault);
        state(&shard).queue.borrow_mut().handle_failed();
        self.pause_after_failure(cause.clone()).await;
        let is_unknown = self.discard_results().await || fault.is_unknown;
        let fence = || leader_reads::fence_if_clustered(&shard, places.events);
        while is_unknown && fence().await.is_err() {
            self.pause_after_failure(cause.clone()).await;
        }
    }

    /// Waits for the batches in flight. Returns whether the outcome of any is unknown.
    async fn discard_results(&mut self) -> bool {
        let mut is_unknown = false;
        while let Some(result) = self.results.front_mut() {
            is_unknown |= result.await.is_err_and(|fault| fault.is_unknown);
            self.results.pop_front();
            self.pace.handle_result(self.shard.clock().now());
        }
        is_unknown
    }

    async fn pause_after_failure(&self, cause: String) {
        refusals::EVENTS.reached(&cause);
        let failure = &state(&self.shard).failure;
        let now = self.shard.clock().now();
        let since = failure.take().map_or(now, |(since, _)| since);
        failure.replace(Some((since, cause)));
        task::sleep(RETRY_PAUSE).await;
    }
}

/// Keeps a record of each connected client in the topic, and within what each mirror forwards. It
/// never returns.
async fn repeat_deleted_records(shard: &Rc<Shard>, place: PartitionRef) {
    let state = state(shard);
    let mut next_repeat = Duration::ZERO;
    let mut known_omitted_end = 0;
    loop {
        task::sleep(RETENTION_CHECK_INTERVAL / shard.config().timeout_divisor()).await;
        let Ok(fetched) = task::boxed(fetch::fetch(shard, place, i64::MAX, 0)).await else {
            continue;
        };
        let now = shard.clock().now();
        let omitted_end = omitted_end(shard, place);
        let is_new_start = std::mem::replace(&mut known_omitted_end, omitted_end) != omitted_end;
        let first_offset = match is_new_start {
            true => omitted_end,
            false if now >= next_repeat => fetched.log_start_offset,
            false => continue,
        };
        if state.queue.borrow_mut().handle_log_start(now, first_offset) {
            state.changed.notify();
            next_repeat = now + REPEAT_INTERVAL;
        }
    }
}

/// The end of the records that a mirror with `start = "latest"` leaves out; 0 if none does.
fn omitted_end(shard: &Shard, place: PartitionRef) -> i64 {
    let catalog = shard.catalog();
    let settings = shard.settings();
    let ends = settings.mirrors.iter().filter_map(|mirror| {
        let reader = Reader::new(ReaderKind::Mirror, &mirror.name);
        start::omitted_end(&catalog, &reader, place.key())
    });
    ends.map(|end| end.offset).max().unwrap_or(0)
}

async fn or_never<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}

fn describe(topic: &str, fault: &AppendFault) -> String {
    let cause = fault.message.as_deref();
    let cause = cause.unwrap_or_else(|| fault.error.name());
    format!("failed to append to topic {topic}: {cause}")
}

fn encode_events(shard: &Shard, events: &[Event], run: u32) -> Result<Vec<u8>, BuildError> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.set_clock_tag(shard.clock_tag());
    let now = shard.clock().now();
    let now_ms = shard.wall_clock_ms();
    for event in events {
        let age_ms = i64::try_from(now.saturating_sub(event.time).as_millis()).unwrap_or(0);
        event.append_to(&mut builder, (now_ms - age_ms).max(0), run)?;
    }
    builder.finish()
}

fn encode_checkpoint(shard: &Shard, checkpoint: &Checkpoint) -> Result<Vec<u8>, BuildError> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let now_ms = shard.wall_clock_ms();
    for (key, value) in &checkpoint.records {
        builder.append(now_ms, Some(key), value.as_deref(), &[])?;
    }
    builder.finish()
}

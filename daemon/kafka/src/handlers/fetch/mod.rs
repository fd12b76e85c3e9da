//! Fetch: reads partitions, waits for more when there is too little, answers what changed.
//!
//! What it is        the long poll over partitions of all shards, and the memory of its answer.
//! What it is not    which partitions a session reads and shows: `kafka_lite::fetch_session`
//!                   decides.
//! Invariants        1. a fetch watches its partitions before it reads them, so that nothing that
//!                   commits in between is missed. 2. the bytes of an answer are reserved before
//!                   they are read and given back when the answer is written. 3. an error or enough
//!                   bytes answer at once; otherwise the answer comes at `max_wait_ms` or up to 1/8
//!                   later, together with those of others, and before only when others lack its
//!                   memory. 4. without news it is the answer that was read before the wait.
//! Source            Kafka Fetch 3–17; KIP-74 (sizes), KIP-227 (sessions), KIP-516 (topic ids).
//! Reading order     [`handle`], [`memory`], [`read`], [`empty_batches`], [`forecast`],
//!                   [`read_ahead`], [`answer`].

mod answer;
mod empty_batches;
mod forecast;
mod memory;
mod read;
mod read_ahead;

pub(crate) use self::empty_batches::EmptyRuns;
pub(crate) use self::read_ahead::ReadAhead;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use backpressure::memory_budget::Reservation;
use daemon_config::limits::FETCH_RESPONSE_BYTES_MAX;
use daemon_config::plan::FETCH_SESSION_PARTITION_BYTES;
use daemon_node::partition::Isolation;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use kafka_lite::api::fetch::FetchRequest;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_session::{
    FetchContext, FetchPartition, ForgottenPartition, SessionRequest, TopicKey,
};
use kafka_lite::primitive::Uuid;
use security::acl::Operation;
use storage_segments::disk::Clock;

use self::empty_batches::EmptyBatches;
use self::read::{PartitionRead, ReadLimits, ReadOrder};
use super::fan_out::locate;
use super::{Reply, RequestContext};
use crate::KafkaService;
use crate::connection::Connection;
use crate::limits::{FETCH_WAIT_MAX, FETCH_WAIT_SLACK_MAX, FETCH_WAIT_STEPS_SHARED};
use crate::refusals;

/// Isolation level of a client that reads only what is committed.
pub(super) const READ_COMMITTED: i8 = 1;

/// A fetch on its way.
struct Fetch {
    shard: Rc<Shard>,
    context: FetchContext,
    orders: Vec<Result<ReadOrder, ErrorCode>>,
    max_bytes: usize,
    min_bytes: usize,
    deadline: Duration,
    wants_committed: bool,
    /// The version of the catalog under which the orders were authorized.
    catalog_version: u64,
    _session_memory: Reservation,
}

/// Takes a Fetch request.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: FetchRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    if body.replica_id >= 0 || body.replica_state.replica_id >= 0 {
        // CVE-2018-1288: a client must not pass for a replica.
        return reply.close("replica fetch is not supported");
    }
    let context = shard
        .service::<KafkaService>()
        .with_fetch_sessions(|sessions| {
            sessions.handle_request(
                shard.wall_clock_ms(),
                session_request(
                    request.version,
                    &body,
                    request.connection.session().user().cloned(),
                ),
            )
        });
    let context = match context {
        Ok(context) => context,
        Err(fault) => return answer::refuse(reply, fault.error_code()),
    };
    let Some(session_memory) = reserve_for_session(shard, &body, &context) else {
        refusals::FETCH_SESSIONS.reached(format_args!("client {}", reply.connection().peer()));
        return answer::refuse(reply, ErrorCode::FetchSessionIdNotFound);
    };
    let isolation = match body.isolation_level == READ_COMMITTED {
        true => Isolation::ReadCommitted,
        false => Isolation::ReadUncommitted,
    };
    let empty_batches = EmptyBatches::of(request, &body);
    let orders = context
        .partitions
        .iter()
        .map(|part| resolve(shard, &request.connection, part, isolation, empty_batches))
        .collect();
    let wait = Duration::from_millis(u64::try_from(body.max_wait_ms).unwrap_or(0));
    let fetch = Fetch {
        orders,
        context,
        max_bytes: byte_count(body.max_bytes).min(FETCH_RESPONSE_BYTES_MAX),
        min_bytes: byte_count(body.min_bytes),
        deadline: shared_deadline(shard.clock().now(), wait.min(FETCH_WAIT_MAX)),
        wants_committed: isolation == Isolation::ReadCommitted,
        catalog_version: shard.catalog().version(),
        shard: Rc::clone(shard),
        _session_memory: session_memory,
    };
    // It ends by itself with its connection: a read that has begun keeps its memory.
    task::spawn_unboxed(fetch.run(reply));
}

/// Memory of the partitions that a fetch has from its session, of which its frame tells nothing.
fn reserve_for_session(
    shard: &Shard,
    body: &FetchRequest<'_>,
    context: &FetchContext,
) -> Option<Reservation> {
    let count = match body.session_epoch > SessionRequest::INITIAL_EPOCH {
        true => u64::try_from(context.partitions.len()).ok()?,
        false => 0,
    };
    let budget = &shard.budgets().incremental_fetches;
    budget.try_reserve(count * FETCH_SESSION_PARTITION_BYTES)
}

/// End of a wait that starts `now`, moved back so that one wake-up of the shard ends many: by at
/// most 1/8 of the wait and [`FETCH_WAIT_SLACK_MAX`].
///
/// Waits end at multiples of a step, a power of two of milliseconds. Every
/// [`FETCH_WAIT_STEPS_SHARED`]th of them is taken if it can be, else the last one that can. So
/// idle consumers, which ask again at once, drift to the same few moments and stay there.
fn shared_deadline(now: Duration, wait: Duration) -> Duration {
    let slack = (wait / 8).min(FETCH_WAIT_SLACK_MAX).as_millis();
    let Some(step_bits) = slack.checked_ilog2() else {
        return now + wait;
    };
    let end = (now + wait).as_millis();
    let last = ((end + slack) >> step_bits) << step_bits;
    let shared = end.next_multiple_of(u128::from(FETCH_WAIT_STEPS_SHARED) << step_bits);
    u64::try_from(shared.min(last))
        .map_or(now + wait, Duration::from_millis)
        .max(now + wait)
}

fn byte_count(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

fn session_request(
    version: i16,
    body: &FetchRequest<'_>,
    user: Option<Arc<str>>,
) -> SessionRequest {
    let uses_topic_ids = version >= 13;
    let key = |name: &str, id: Uuid| {
        if uses_topic_ids {
            TopicKey::Id(id.0)
        } else {
            TopicKey::Name(name.into())
        }
    };
    let mut partitions = Vec::new();
    for topic in &body.topics {
        let topic_key = key(&topic.topic, topic.topic_id);
        partitions.extend(topic.partitions.iter().map(|partition| FetchPartition {
            topic: topic_key.clone(),
            partition: partition.partition,
            current_leader_epoch: partition.current_leader_epoch,
            fetch_offset: partition.fetch_offset,
            last_fetched_epoch: partition.last_fetched_epoch,
            max_bytes: partition.partition_max_bytes,
        }));
    }
    let mut forgotten = Vec::new();
    for topic in &body.forgotten_topics_data {
        let topic_key = key(&topic.topic, topic.topic_id);
        forgotten.extend(topic.partitions.iter().map(|partition| ForgottenPartition {
            topic: topic_key.clone(),
            partition: *partition,
        }));
    }
    SessionRequest {
        user,
        session_id: body.session_id,
        session_epoch: body.session_epoch,
        uses_topic_ids,
        partitions: each_once(partitions),
        forgotten,
    }
}

/// The partitions without repetitions. As in a session, one that is named twice keeps its first
/// place, and what it asks for last counts.
fn each_once(partitions: Vec<FetchPartition>) -> Vec<FetchPartition> {
    if partitions.len() < 2 {
        return partitions;
    }
    let mut places = BTreeMap::new();
    let mut distinct: Vec<FetchPartition> = Vec::with_capacity(partitions.len());
    for partition in partitions {
        let key = (partition.topic.clone(), partition.partition);
        let place = *places.entry(key).or_insert(distinct.len());
        match distinct.get_mut(place) {
            Some(known) => *known = partition,
            None => distinct.push(partition),
        }
    }
    distinct
}

fn resolve(
    shard: &Rc<Shard>,
    connection: &Connection,
    wanted: &FetchPartition,
    isolation: Isolation,
    empty_batches: EmptyBatches,
) -> Result<ReadOrder, ErrorCode> {
    let catalog = shard.catalog();
    let (topic, name, unknown) = match &wanted.topic {
        TopicKey::Name(name) => (
            catalog.topic(name),
            Some(&**name),
            ErrorCode::UnknownTopicOrPartition,
        ),
        TopicKey::Id(id) => (catalog.topic_by_id(id), None, ErrorCode::UnknownTopicId),
    };
    connection
        .session()
        .check_topic(shard, Operation::Read, topic.map(|topic| &**topic), name)?;
    let topic = topic.ok_or(unknown)?;
    Ok(ReadOrder {
        shard: locate(shard, topic, wanted.partition)?.shard,
        topic_id: Uuid(topic.topic_id),
        index: wanted.partition,
        offset: wanted.fetch_offset,
        isolation,
        empty_batches,
        current_leader_epoch: wanted.current_leader_epoch,
        last_fetched_epoch: wanted.last_fetched_epoch,
        max_bytes: byte_count(wanted.max_bytes),
    })
}

impl Fetch {
    async fn run(self, reply: Reply) {
        // Answers leave in order: one that is ready early would keep its memory from those before.
        reply.turn().await;
        while !reply.connection().is_closed() {
            let signal = ReadSignal::new();
            let must_watch = self.shard.clock().now() < self.deadline
                && !reply.connection().is_hurried(reply.sequence);
            if must_watch {
                self.watch(reply.connection(), &signal);
            }
            let Some((mut reads, reservation)) = self.read(reply.connection()).await else {
                return;
            };
            let is_empty = reads.iter().all(|read| read.pieces.is_empty());
            if !is_empty && !reply.connection().fetch_debt(&self.shard).is_zero() {
                // As in Kafka, the client gets its throttle time and no records.
                for read in &mut reads {
                    read.pieces.clear();
                }
                return answer::send(&self, reads, None, reply);
            }
            let is_last = !must_watch || reply.connection().is_closed();
            let is_enough = self.is_enough(&reads, reservation.bytes().min(self.asked_bytes()));
            if is_last || is_enough || self.shard.is_stopping() {
                self.read_ahead(reply.connection(), &reads);
                return answer::send(&self, reads, Some(reservation), reply);
            }
            let kept = is_empty.then_some(reads);
            drop(reservation);
            self.wait(&signal, &reply).await;
            if let Some(reads) = kept
                && !signal.is_raised()
            {
                return answer::send(&self, reads, None, reply);
            }
        }
    }

    /// Has the shards read what the next fetch of a consumer that catches up will get.
    fn read_ahead(&self, connection: &Connection, reads: &[PartitionRead]) {
        if !reads.iter().any(|read| read.progress.is_served()) {
            return;
        }
        let progress: Vec<_> = reads.iter().map(|read| read.progress).collect();
        let order_at = |place: usize| self.orders.get(place)?.as_ref().ok();
        let partition_at = |place| order_at(place).map(ReadOrder::partition);
        let first = forecast::first_served(&progress).and_then(partition_at);
        let earlier = connection.replace_first_served(first).and_then(|earlier| {
            (0..reads.len()).find(|place| partition_at(*place) == Some(earlier))
        });
        for (place, offset) in forecast::next_reads(&progress, earlier) {
            if let Some(order) = order_at(place) {
                let next = ReadOrder { offset, ..*order };
                self.shard
                    .send(next.shard, move |owner| read_ahead::begin(owner, &next));
            }
        }
    }

    /// A fetch of nothing, as at the end of a session, has nothing to wait for. An answer that
    /// holds half of what it may hold is full: whole batches do not fill it to the byte. Each
    /// shard reads its part only, so a backlog on one of them fills no more than that.
    fn is_enough(&self, reads: &[PartitionRead], memory_bytes: u64) -> bool {
        let has_backlog = reads
            .iter()
            .any(|read| read.progress.next_offset().is_some());
        let parts = if has_backlog { self.shards_max() } else { 1 };
        let memory_bytes = usize::try_from(memory_bytes.div_ceil(parts)).unwrap_or(usize::MAX);
        let full_bytes = (self.max_bytes.min(memory_bytes) >> 1).max(1);
        let with_records = reads.iter().filter(|read| !read.is_idle);
        let bytes: usize = with_records.map(PartitionRead::byte_count).sum();
        bytes >= self.min_bytes.min(full_bytes)
            || reads.is_empty()
            || reads.iter().any(|read| !read.error_code.is_none())
    }

    /// Asks every partition to raise `signal` when there is something new.
    fn watch(&self, connection: &Rc<Connection>, signal: &Rc<ReadSignal>) {
        for (owner, orders) in self.orders_by_shard() {
            match owner == self.shard.id() {
                true => read::watch(&self.shard, &orders, signal),
                false => self.watch_at(owner, orders, connection, signal),
            }
        }
    }

    /// The same on another shard, as long as the connection is open.
    fn watch_at(
        &self,
        owner: ShardId,
        orders: Vec<(usize, ReadOrder)>,
        connection: &Rc<Connection>,
        signal: &Rc<ReadSignal>,
    ) {
        let waiter = (self.shard.id(), connection.id());
        let left = self.deadline.saturating_sub(self.shard.clock().now());
        let raised = self.shard.call_with(owner, move |remote, answer| {
            let signal = remote.state().remote_waits().begin(waiter);
            read::watch(remote, &orders, &signal);
            let remote = Rc::clone(remote);
            task::spawn_unboxed(async move {
                let waits = remote.state().remote_waits();
                answer.send(&remote, waits.finish(waiter, signal, left).await);
            });
        });
        let (shard, connection) = (Rc::clone(&self.shard), Rc::clone(connection));
        let signal = Rc::downgrade(signal);
        task::spawn_unboxed(async move {
            match (connection.unless_closed(raised).await, signal.upgrade()) {
                (None, _) => shard.send(owner, move |remote| {
                    remote.state().remote_waits().cancel(waiter);
                }),
                (Some(true), Some(signal)) => signal.signal(),
                (Some(_), _) => {}
            }
        });
    }

    fn orders_by_shard(&self) -> BTreeMap<ShardId, Vec<(usize, ReadOrder)>> {
        let mut by_shard: BTreeMap<ShardId, Vec<(usize, ReadOrder)>> = BTreeMap::new();
        for (place, order) in self.orders.iter().enumerate() {
            if let Ok(order) = order {
                by_shard
                    .entry(order.shard)
                    .or_default()
                    .push((place, order.clone()));
            }
        }
        by_shard
    }

    /// Reads every partition, in all no more than `memory_bytes` but the first batch whole if
    /// `at_least_one`; the results stand in the order of the request.
    async fn read_all(&self, memory_bytes: u64, at_least_one: bool) -> Vec<PartitionRead> {
        let memory_bytes = usize::try_from(memory_bytes).unwrap_or(usize::MAX);
        let max_bytes = self.max_bytes.min(memory_bytes);
        let mut reads: Vec<PartitionRead> = self
            .orders
            .iter()
            .map(|order| PartitionRead::error(order.as_ref().err().copied().unwrap_or_default()))
            .collect();
        let mut remote = Vec::new();
        let mut local = Vec::new();
        let by_shard = self.orders_by_shard();
        // What one shard reads beyond its part would only be cut away again.
        let limits = ReadLimits {
            max_bytes: max_bytes.div_ceil(by_shard.len().max(1)),
            min_bytes: self.min_bytes,
            at_least_one,
        };
        for (owner, orders) in by_shard {
            if owner == self.shard.id() {
                local = orders;
                continue;
            }
            remote.push(self.shard.call_with(owner, move |remote, answer| {
                let remote = Rc::clone(remote);
                task::spawn_unboxed(async move {
                    let found = read::read_orders(&remote, &orders, limits).await;
                    answer.send(&remote, found);
                });
            }));
        }
        let mut found = read::read_orders(&self.shard, &local, limits).await;
        for answered in remote {
            found.extend(answered.await);
        }
        for (place, read) in found {
            if let Some(slot) = reads.get_mut(place) {
                *slot = read;
            }
        }
        read::cut_to(&mut reads, max_bytes);
        reads
    }

    /// Waits for news, the end of the wait, the end of the connection, or a want of memory.
    async fn wait(&self, signal: &ReadSignal, reply: &Reply) {
        let left = self.deadline.saturating_sub(self.shard.clock().now());
        task::select! {
            () = signal.raised() => {}
            () = task::sleep(left) => {}
            () = reply.connection().closed() => {}
            () = reply.connection().hurried(reply.sequence) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kafka_lite::api::fetch::{FetchPartition, FetchRequest, FetchTopic};

    use super::{session_request, shared_deadline};

    #[test]
    fn a_partition_that_is_named_twice_is_read_once_as_it_was_asked_for_last() {
        let topic = |name: &'static str, partitions: &[(i32, i64)]| FetchTopic {
            topic: name.into(),
            partitions: partitions
                .iter()
                .map(|(partition, fetch_offset)| FetchPartition {
                    partition: *partition,
                    fetch_offset: *fetch_offset,
                    ..FetchPartition::default()
                })
                .collect(),
            ..FetchTopic::default()
        };
        let body = FetchRequest {
            topics: vec![
                topic("a", &[(1, 5), (0, 6), (1, 7)]),
                topic("b", &[(1, 8)]),
                topic("a", &[(0, 9)]),
            ],
            ..FetchRequest::default()
        };
        let partitions = session_request(12, &body, None).partitions;
        let read: Vec<(i32, i64)> = partitions
            .iter()
            .map(|one| (one.partition, one.fetch_offset))
            .collect();
        assert_eq!(read, [(1, 7), (0, 9), (1, 8)]);
    }

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[test]
    fn a_wait_ends_never_early_and_at_most_an_eighth_late() {
        for wait in [8, 16, 100, 500, 1_000] {
            for now in 1_000..2_024 {
                let took = shared_deadline(ms(now), ms(wait)) - ms(now);
                let allowed = ms(wait)..=ms(wait) + ms(wait) / 8;
                assert!(allowed.contains(&took), "{wait} ms from {now}: {took:?}");
            }
        }
    }

    #[test]
    fn idle_consumers_drift_to_the_same_moments() {
        let ask_again = |answered: Duration, _| shared_deadline(answered + ms(2), ms(500));
        for first in 1_000..1_512 {
            let answered = (0..8).fold(ms(first), ask_again);
            assert!(answered.as_millis().is_multiple_of(256), "from {first} ms");
            assert_eq!(ask_again(answered, 0), answered + ms(512));
        }
    }

    #[test]
    fn short_waits_end_on_time() {
        for wait in 0..8 {
            let now = Duration::from_micros(1_000_300);
            assert_eq!(shared_deadline(now, ms(wait)), now + ms(wait));
        }
        assert_eq!(shared_deadline(ms(1_001), ms(16)), ms(1_018));
    }

    #[test]
    fn long_waits_end_at_most_the_slack_late() {
        let now = ms(7);
        assert_eq!(shared_deadline(now, ms(60_000)), ms(60_064));
    }
}

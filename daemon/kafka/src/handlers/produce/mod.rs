//! Produce: batches go to their partitions in order, the answer waits for what `acks` asks.
//!
//! What it is        the fan-out to partitions and shards.
//! Invariants        1. all appends of a request are queued before [`handle`] returns, so that a
//!                   connection's requests reach a partition in their order. 2. one message per
//!                   other shard. 3. the answer leaves when every partition has told its outcome,
//!                   or the time that the client gives is over.
//! Source            Kafka 4.x Produce 3–13; acks=0 has no answer, its faults close the connection.
//! Reading order     [`handle`], [`outcomes`], [`pending`], [`transactional`], [`streamed`].

mod mqtt_topics;
mod outcomes;
mod pending;
mod streamed;
mod transactional;

use std::rc::Rc;

use daemon_node::append::{Appends, Location};
use daemon_node::cadence;
use daemon_node_base::append::{AppendFault, AppendObserver, AppendRequest, Author};
use health::writers::{WriterKind, WriterName};
use kafka_lite::api::produce::ProduceRequest;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::BatchHeader;
use security::acl::Operation;
use storage_journal::flush::Urgency;
use storage_segments::disk::Clock;

pub(crate) use self::pending::{PendingProduces, expire_produces};
pub(crate) use self::streamed::StreamedProduce;
use daemon_node::shard::Shard;

use super::fan_out::locate;
use super::{Reply, RequestContext};
use crate::KafkaService;

/// Takes a Produce request.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: ProduceRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let deadline = pending::deadline(shard.clock().now(), body.timeout_ms);
    let outcomes = shard
        .service::<KafkaService>()
        .pending_produces
        .add(deadline);
    outcomes.begin(shard, &body, reply);
    outcomes.set_client_id(request.client_id());
    let urgency = begin_write(shard, request, &body);
    let observer = Rc::clone(&outcomes) as Rc<dyn AppendObserver>;
    append_all(shard, request, &body, urgency, (&observer, 0));
    // The guard of the count: without it the last local append could answer too early.
    outcomes.count_down();
}

/// How long the request may wait for a flush.
fn begin_write(shard: &Shard, request: &RequestContext, body: &ProduceRequest<'_>) -> Urgency {
    // The other steps of a transaction follow this one.
    if let Some(id) = body.transactional_id.as_deref() {
        cadence::count_flush(shard, || WriterName(WriterKind::Transaction, id.into()));
        return Urgency::Awaited;
    }
    let partitions = body
        .topic_data
        .iter()
        .flat_map(|topic| &topic.partition_data);
    let records = partitions
        .filter_map(|partition| BatchHeader::decode(partition.records?).ok())
        .map(|header| header.records_count.unsigned_abs())
        .fold(0, u32::saturating_add);
    let address = request.connection.peer().ip();
    let name = || {
        let client_id = request.client_id().unwrap_or_default();
        WriterName::of_client(WriterKind::Producer, client_id, address)
    };
    request
        .connection
        .cadence
        .begin(shard, address, records, &name)
}

/// Queues the batches at their partitions. Their results are numbered from `first_place`.
fn append_all(
    shard: &Rc<Shard>,
    request: &RequestContext,
    body: &ProduceRequest<'_>,
    urgency: Urgency,
    (outcomes, first_place): (&Rc<dyn AppendObserver>, usize),
) {
    let now_ms = shard.wall_clock_ms();
    let fault = request_fault(shard, request, body);
    let mut appends = Appends::new(shard, Rc::clone(outcomes));
    let topics = body.topic_data.iter();
    let partitions =
        topics.flat_map(|topic| topic.partition_data.iter().map(move |it| (topic, it)));
    for (place, (topic, partition)) in (first_place..).zip(partitions) {
        let batch = partition
            .records
            .map(|part| request.bytes_of(part))
            .unwrap_or_default();
        let target = match fault {
            Some(code) => Err(code),
            None => resolve(shard, request, &topic.name, topic.topic_id, partition.index),
        };
        let target = target.map_err(AppendFault::code).and_then(|location| {
            check_batch_size(shard, batch.len())?;
            mqtt_topics::check(shard, request.connection.session(), location, &batch)?;
            Ok(location)
        });
        match target {
            Err(fault) => outcomes.handle_append(place, Err(fault)),
            Ok(location) => {
                let append = AppendRequest {
                    batch,
                    api_version: request.version,
                    now_ms,
                    author: Author::Producer,
                    term: None,
                    acks_all: body.acks == -1,
                    has_gaps: false,
                    fence: None,
                    sequence: None,
                    urgency,
                };
                match transactional::header(&append.batch) {
                    None => appends.add(place, location, append),
                    Some(header) => {
                        let (batch, result) = ((location, append), (outcomes, place));
                        transactional::append(shard, body, &header, batch, result);
                    }
                }
            }
        }
    }
    appends.send();
}

/// A request may exceed an automatic `socket.request.max.bytes`, but a batch may not: replicas and
/// readers have memory for no more.
fn check_batch_size(shard: &Shard, bytes: usize) -> Result<(), AppendFault> {
    let bytes_max = shard.config().socket_request_max_bytes;
    if bytes <= bytes_max as usize {
        return Ok(());
    }
    let message =
        format!("a batch of {bytes} bytes exceeds socket.request.max.bytes ({bytes_max})");
    crate::refusals::PRODUCE.reached(format_args!("{message}"));
    Err(AppendFault::with_message(
        ErrorCode::MessageTooLarge,
        message,
    ))
}

/// What is wrong with the request as a whole.
fn request_fault(
    shard: &Rc<Shard>,
    request: &RequestContext,
    body: &ProduceRequest<'_>,
) -> Option<ErrorCode> {
    let (id, session) = (body.transactional_id.as_ref(), request.connection.session());
    if id.is_some_and(|id| !transactional::is_allowed(shard, session, id)) {
        return Some(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    (!matches!(body.acks, -1..=1)).then_some(ErrorCode::InvalidRequiredAcks)
}

fn resolve(
    shard: &Rc<Shard>,
    request: &RequestContext,
    name: &str,
    topic_id: Uuid,
    index: i32,
) -> Result<Location, ErrorCode> {
    let catalog = shard.catalog();
    let (topic, unknown) = if request.version >= 13 {
        (catalog.topic_by_id(&topic_id.0), ErrorCode::UnknownTopicId)
    } else {
        (catalog.topic(name), ErrorCode::UnknownTopicOrPartition)
    };
    let (session, name) = (
        request.connection.session(),
        (request.version < 13).then_some(name),
    );
    session.check_topic(shard, Operation::Write, topic.map(|topic| &**topic), name)?;
    let topic = topic.ok_or(unknown)?;
    if topic.is_internal() {
        return Err(ErrorCode::InvalidTopicException);
    }
    locate(shard, topic, index)
}

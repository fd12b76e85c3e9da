//! Writes: from a body to committed batches, through any node.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use daemon_access::Session;
use daemon_node::peers::append_to_leader;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendResult, Author};
use daemon_runtime::task;
use futures_util::future::join_all;
use health::writers::{WriterKind, WriterName};
use http_api::Refusal;
use http_api::batches::{Batches, Context};
use http_api::limits::RECORDS_MAX;
use http_api::outcome::{Outcome, Outcomes, Summary};
use http_api::parts::Parts as BodyParts;
use http_api::route::{Format, Write};
use http_api::spool::{Body, Bounds};
use hyper::Response;
use hyper::header::{CONTENT_LENGTH, HeaderValue, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use kafka_lite::catalog::Topic;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchView, DecompressLimits};
use security::acl::Operation;
use security::quota::Direction;
use storage_journal::flush::Urgency;
use storage_segments::disk::Clock;

use crate::connection::Connection;
use crate::limits::{
    BATCH_OVERHEAD_BYTES, COMMIT_TIMEOUT, LEADER_TIMEOUT, RECORD_OVERHEAD_BYTES, RETRY_PAUSE,
    SMALL_BODY_BYTES,
};
use crate::response::Content;
use crate::upload::{Memory, Upload};
use crate::{dispatch, idempotent, response, topics};

pub(crate) async fn handle(
    connection: &Connection,
    session: &Session,
    (head, write): (&Parts, &Write),
    upload: &mut Upload,
) -> Result<Response<Content>, Refusal> {
    let shard = &connection.shard;
    topics::authorize(shard, session, Operation::Write, &write.topic)?;
    let known = topics::find_for_write(shard, session, &write.topic).await?;
    // Resolving a topic's settings takes time, and a partition checks a single record itself.
    let is_simple = upload.is_small(&head.headers)
        && matches!(
            write.format,
            Format::Plain | Format::Divisible(_) | Format::Record
        );
    let bytes_max = |topic: &Topic| {
        if is_simple {
            usize::MAX
        } else {
            message_bytes_max(shard, topic)
        }
    };
    let known_bytes_max = known.as_deref().map(bytes_max);
    let bounds = Bounds::of_write(
        write.format,
        known_bytes_max.unwrap_or(0),
        Memory::body_bytes_max(connection),
    );
    let (body, mut memory) = upload.read(connection, &head.headers, bounds).await?;
    require_length(head)?;
    session.charge(shard, Direction::Produce, body.bytes.len());
    if body.is_large() {
        memory.hold_parts(connection).await?;
    }
    // Rights may have been withdrawn while the body arrived.
    topics::authorize(shard, session, Operation::Write, &write.topic)?;
    let mut context = any_topic(connection, session);
    let topic = match known {
        Some(topic) => topic,
        None => {
            // A malformed request creates nothing.
            let parts = BodyParts::new(write, &body, context);
            Box::pin(check(shard, session, write, parts)).await?;
            Box::pin(topics::create(shard, session, &write.topic)).await?
        }
    };
    context.partition_count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    context.batch_bytes_max = known_bytes_max.unwrap_or_else(|| bytes_max(&topic));
    let mut parts = BodyParts::new(write, &body, context);
    let mut part = next_part(shard, &mut parts).await?;
    check_mqtt_topics(shard, session, &write.topic, &part.batches)?;
    let bytes = memory_bytes(&body, &part);
    if !parts.is_done() || !memory.try_hold(connection, bytes).await? {
        drop(part);
        let record_count = Box::pin(check(shard, session, write, parts)).await?;
        match matches!(write.format, Format::Envelope(_)) && record_count > RECORDS_MAX {
            true => {
                (memory.hold_parts_and(connection, record_count * Summary::ENTRY_BYTES)).await?
            }
            false => memory.hold_parts(connection).await?,
        }
        parts = BodyParts::new(write, &body, context);
        part = next_part(shard, &mut parts).await?;
    }
    let client = (connection, session, head);
    let (summary, memory) = store_all(client, (write, &topic), (part, &mut parts), memory).await?;
    let inflated_bytes = parts.parsed_bytes().saturating_sub(body.bytes.len());
    session.charge(shard, Direction::Produce, inflated_bytes);
    let refusal = summary.refusal().or_else(|| parts.partial_write());
    Ok(respond(connection, (head, write), summary, refusal, memory))
}

/// Parses a part, and lets the shard serve other clients between the steps.
async fn next_part(shard: &Shard, parts: &mut BodyParts<'_>) -> Result<Batches, Refusal> {
    if !parts.has_steps() {
        return parts.next_part();
    }
    let _turn = shard
        .service::<crate::HttpService>()
        .parsing
        .reserve(1)
        .await;
    loop {
        shard.yield_now().await;
        if let Some(part) = parts.step()? {
            return Ok(part);
        }
    }
}

fn memory_bytes(body: &Body, part: &Batches) -> usize {
    let batch_bytes: usize = part
        .batches
        .values()
        .map(|one| one.len() + BATCH_OVERHEAD_BYTES)
        .sum();
    // A small body is part of its connection's memory.
    let other_bytes = body.bytes.len().saturating_sub(SMALL_BODY_BYTES)
        + part.records.len() * RECORD_OVERHEAD_BYTES;
    batch_bytes + other_bytes
}

/// Parses the remaining parts without storing them. Returns the number of all records.
async fn check(
    shard: &Rc<Shard>,
    session: &Session,
    write: &Write,
    mut parts: BodyParts<'_>,
) -> Result<usize, Refusal> {
    while !parts.is_done() {
        shard.yield_now().await;
        let part = next_part(shard, &mut parts).await?;
        check_mqtt_topics(shard, session, &write.topic, &part.batches)?;
    }
    Ok(parts.record_count())
}

/// Commits one part after the other.
async fn store_all(
    (connection, session, head): (&Connection, &Session, &Parts),
    (write, topic): (&Write, &Arc<Topic>),
    (mut part, rest): (Batches, &mut BodyParts<'_>),
    mut memory: Memory,
) -> Result<(Summary, Memory), Refusal> {
    let (shard, mut summary) = (&connection.shard, Summary::default());
    loop {
        let (batches, mut outcomes) = (std::mem::take(&mut part.batches), Outcomes::new());
        // Later parts wait for the client's retry, if there will be one.
        let is_dropped = |refusal: Refusal| dispatch::is_dropped(connection, head, refusal.status);
        if !summary.has_failed() || summary.refusal().is_some_and(is_dropped) {
            let address = session.peer.ip();
            let name = || WriterName(WriterKind::Http, address.to_string().into());
            let urgency = connection.cadence.begin(shard, address, 1, &name);
            let urgency = if rest.is_done() {
                urgency
            } else {
                Urgency::Prompt
            };
            let stored = store(
                shard,
                Arc::clone(topic),
                (batches, urgency),
                part.mark,
                memory,
            )
            .await;
            connection.cadence.end(shard, 1);
            (outcomes, memory) = stored?;
        }
        summary.add(write, part, &outcomes);
        if rest.is_done() {
            return Ok((summary, memory));
        }
        shard.yield_now().await;
        part = next_part(shard, rest).await?;
    }
}

/// Without a length HTTP takes the body to be empty, so what the client sent would be lost.
fn require_length(head: &Parts) -> Result<(), Refusal> {
    let message = "a write needs Content-Length or Transfer-Encoding: chunked";
    match head.headers.contains_key(CONTENT_LENGTH) || head.headers.contains_key(TRANSFER_ENCODING)
    {
        true => Ok(()),
        false => Err(Refusal::new(411, message)),
    }
}

/// The context of a topic that takes everything.
fn any_topic<'a>(connection: &Connection, session: &'a Session) -> Context<'a> {
    Context {
        partition_count: i32::MAX,
        batch_bytes_max: usize::MAX,
        connection_id: connection.id,
        user: session.user().map_or("", |user| user),
        now_ms: connection.shard.wall_clock_ms(),
        clock_tag: connection.shard.clock_tag(),
    }
}

fn message_bytes_max(shard: &Shard, topic: &Topic) -> usize {
    let config = shard
        .catalog()
        .topic_config(topic, shard.node_id(), shard.static_configs());
    usize::try_from(config.max_message_bytes).unwrap_or(usize::MAX)
}

/// As for Kafka's producers: a record must not reach MQTT subscribers under a denied topic.
fn check_mqtt_topics(
    shard: &Rc<Shard>,
    session: &Session,
    topic: &str,
    batches: &BTreeMap<i32, Vec<u8>>,
) -> Result<(), Refusal> {
    let access = session.access(shard);
    if access.is_exempt_from_acls() {
        return Ok(());
    }
    let Some(subscribed) = daemon_node::ingest::subscribed_topic(shard, topic) else {
        return Ok(());
    };
    let limits = DecompressLimits {
        output_bytes_max: shard.budgets().plan.decompressed_bytes_max(),
    };
    for batch in batches
        .values()
        .filter_map(|batch| BatchView::new(batch).ok())
    {
        let denied = subscribed.first_denied(&access, &batch, &limits);
        if let Some(denied) = denied.map_err(Refusal::malformed)? {
            session.report_denial(
                shard,
                "Produce",
                Operation::Write,
                format_args!("Mqtt:{denied}"),
            );
            let message = format!("not authorized to publish to the MQTT topic {denied:?}");
            return Err(Refusal::new(403, message));
        }
    }
    Ok(())
}

/// Appends in a task that keeps the memory until all outcomes are known, also after a timeout.
/// `mark` is the producer id and the counter of an idempotency key.
async fn store(
    shard: &Rc<Shard>,
    topic: Arc<Topic>,
    (batches, urgency): (BTreeMap<i32, Vec<u8>>, Urgency),
    mark: Option<(i64, i64)>,
    memory: Memory,
) -> Result<(Outcomes, Memory), Refusal> {
    let (shard, timeout) = (Rc::clone(shard), COMMIT_TIMEOUT);
    let storing = task::spawn_joinable(async move {
        let (shard, topic) = (&shard, &*topic);
        let mut appends = batches.into_iter().map(|(partition, batch)| async move {
            let outcome = match mark {
                Some(mark) => {
                    Box::pin(idempotent::append(
                        shard,
                        (topic, partition),
                        mark,
                        batch.into(),
                        urgency,
                    ))
                    .await
                }
                None => append(shard, topic, partition, batch.into(), urgency).await,
            };
            (partition, outcome)
        });
        let mut outcomes = Outcomes::new();
        // Most requests have one batch, which needs no list of futures.
        if appends.len() > 1 {
            outcomes.extend(join_all(appends).await);
        } else if let Some(only) = appends.next() {
            outcomes.extend([only.await]);
        }
        (outcomes, memory)
    });
    task::timeout(timeout, storing).await.map_err(|_| {
        Refusal::new(
            504,
            format!("the outcome is unknown: no commit within {timeout:?}"),
        )
    })
}

async fn append(
    shard: &Rc<Shard>,
    topic: &Topic,
    partition: i32,
    batch: Bytes,
    urgency: Urgency,
) -> Outcome {
    let deadline = shard.clock().now() + LEADER_TIMEOUT;
    loop {
        let appended = append_to_leader(
            shard,
            topic,
            partition,
            Author::HttpClient,
            batch.clone(),
            urgency,
        );
        let outcome = outcome_of(appended.await);
        // On a single node a new topic is visible before its partitions take records.
        if !is_not_leader(&outcome) || shard.is_stopping() || shard.clock().now() >= deadline {
            return outcome;
        }
        Box::pin(task::sleep(RETRY_PAUSE)).await;
    }
}

pub(crate) fn outcome_of(result: AppendResult) -> Outcome {
    let fault = match result {
        Ok(appended) => return Outcome::Stored(appended.base_offset),
        Err(fault) => fault,
    };
    let cause =
        fault
            .message
            .unwrap_or_else(|| match fault.error == ErrorCode::NotLeaderOrFollower {
                true => "the partition has no leader just now".to_owned(),
                false => fault.error.name().to_owned(),
            });
    match fault.is_unknown {
        true => Outcome::Unknown(cause),
        false => Outcome::Refused(fault.error.code(), cause),
    }
}

pub(crate) fn is_not_leader(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(code, _) if *code == ErrorCode::NotLeaderOrFollower.code())
}

fn respond(
    connection: &Connection,
    (head, write): (&Parts, &Write),
    summary: Summary,
    refusal: Option<Refusal>,
    memory: Memory,
) -> Response<Content> {
    let counters = &connection.service().counters;
    counters
        .records
        .update(|count| count + summary.new_count as u64);
    let (is_replay, is_long) = (summary.is_replay(), summary.is_long());
    let cluster_id = &connection.shard.process().identity.cluster_id;
    let mut pieces = summary.into_body(write, cluster_id, refusal.as_ref());
    let start = match is_long {
        true => pieces.next().unwrap_or_default(),
        false => pieces.by_ref().collect(),
    };
    let mut response = match &refusal {
        Some(refusal) => {
            dispatch::report(connection, head, refusal);
            response::error_with_body(refusal, start)
        }
        None if matches!(write.format, Format::Influx(_)) => response::json(204, start),
        None => response::json(200, start),
    };
    if is_replay && refusal.is_none() {
        counters.duplicates.update(|count| count + 1);
        (response.headers_mut()).insert("idempotent-replayed", HeaderValue::from_static("true"));
    }
    response.map(|start| match is_long {
        true => Content::chunked(start, pieces, memory),
        false => Content::reserved(start, memory),
    })
}

//! Writes: from a body to committed batches, through any node.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use access::Session;
use bytes::Bytes;
use futures_util::future::join_all;
use http_api::batches::{Batches, Context};
use http_api::outcome::{self, Outcome, Outcomes};
use http_api::route::{Format, Write};
use http_api::{Refusal, body};
use hyper::Response;
use hyper::header::{CONTENT_LENGTH, HeaderValue, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use kafka_lite::catalog::Topic;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchView, DecompressLimits};
use node::partition::{AppendResult, Author};
use node::peers::append_to_leader;
use node::shard::Shard;
use security::access::Access;
use security::acl::Operation;
use security::kafka::publish::SubscribedTopic;
use security::quota::Direction;
use storage::disk::Clock;

use crate::connection::Connection;
use crate::limits::{
    BATCH_OVERHEAD_BYTES, COMMIT_TIMEOUT, LEADER_TIMEOUT, RECORD_OVERHEAD_BYTES, RETRY_PAUSE,
};
use crate::response::Content;
use crate::upload::{Memory, Upload};
use crate::{dispatch, idempotent, response, topics};

/// The protocol version from which all nodes know [`Author::HttpClient`] and this crate's calls.
const PROTOCOL_VERSION: u16 = 3;

/// Refuses what the other nodes of a cluster may not understand yet.
pub(crate) fn require_upgraded(shard: &Shard) -> Result<(), Refusal> {
    match !shard.is_clustered() || shard.catalog().protocol_version() >= PROTOCOL_VERSION {
        true => Ok(()),
        false => Err(Refusal::new(
            503,
            "HTTP ingest needs all nodes of the cluster upgraded",
        )),
    }
}

pub(crate) async fn handle(
    connection: &Connection,
    session: &Session,
    (head, write): (&Parts, &Write),
    upload: &mut Upload,
) -> Result<Response<Content>, Refusal> {
    let shard = &connection.shard;
    require_upgraded(shard)?;
    topics::authorize(shard, session, Operation::Write, &write.topic)?;
    let known = topics::find_for_write(shard, session, &write.topic).await?;
    let (body, mut memory) = upload.read(connection, &head.headers).await?;
    require_length(head)?;
    session.charge(shard, Direction::Produce, body.len());
    // Rights may have been withdrawn while the body arrived.
    topics::authorize(shard, session, Operation::Write, &write.topic)?;
    let parse = |topic| {
        body::parse(
            write,
            &body,
            context(connection, session, write.format, topic),
        )
    };
    let topic = match known {
        Some(topic) => topic,
        None => {
            // A malformed request creates nothing.
            drop(parse(None)?);
            Box::pin(topics::create(shard, &write.topic)).await?
        }
    };
    let mut parsed = parse(Some(&topic))?;
    drop(body);
    let batches = std::mem::take(&mut parsed.batches);
    check_mqtt_topics(shard, session, &topic, &batches)?;
    let batch_bytes: usize = batches
        .values()
        .map(|one| one.len() + BATCH_OVERHEAD_BYTES)
        .sum();
    memory
        .hold(
            connection,
            batch_bytes + parsed.records.len() * RECORD_OVERHEAD_BYTES,
        )
        .await?;
    let key = write.idempotency_key.as_ref();
    let mark = key.map(|key| (key.producer_id(user(session)), key.counter));
    let (outcomes, memory) = store(shard, Arc::clone(&topic), batches, mark, memory).await?;
    let response = respond(connection, (head, write), &parsed, &outcomes);
    Ok(response.map(|bytes| Content::reserved(bytes, memory)))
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

fn user(session: &Session) -> &str {
    session.user().map_or("", |user| user)
}

/// Without a topic, the context is that of one that takes everything.
fn context<'a>(
    connection: &Connection,
    session: &'a Session,
    format: Format,
    topic: Option<&Topic>,
) -> Context<'a> {
    let shard = &connection.shard;
    let config =
        |topic| (shard.catalog()).topic_config(topic, shard.node_id(), shard.static_configs());
    // A partition checks its batch itself. Several are checked first, so that none is stored.
    let checked = topic.filter(|_| matches!(format, Format::Envelope(_) | Format::Influx(_)));
    let bytes_max = checked.and_then(|topic| usize::try_from(config(topic).max_message_bytes).ok());
    let count = topic.and_then(|topic| i32::try_from(topic.partitions.len()).ok());
    Context {
        partition_count: count.unwrap_or(i32::MAX),
        batch_bytes_max: bytes_max.unwrap_or(usize::MAX),
        connection_id: connection.id,
        user: user(session),
        now_ms: shard.wall_clock_ms(),
    }
}

/// As for Kafka's producers: a record must not reach MQTT subscribers under a denied topic.
fn check_mqtt_topics(
    shard: &Rc<Shard>,
    session: &Session,
    topic: &Topic,
    batches: &BTreeMap<i32, Vec<u8>>,
) -> Result<(), Refusal> {
    let (config, access) = (shard.config(), session.access(shard));
    if matches!(access, Access::Everything) {
        return Ok(());
    }
    let rules = (&config.mqtt_rules, &config.mqtt_publish_rules);
    let Some(subscribed) = SubscribedTopic::find(rules.0, rules.1, &topic.name) else {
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
    batches: BTreeMap<i32, Vec<u8>>,
    mark: Option<(i64, i64)>,
    memory: Memory,
) -> Result<(Outcomes, Memory), Refusal> {
    let (shard, timeout) = (Rc::clone(shard), COMMIT_TIMEOUT);
    let storing = monoio::spawn(async move {
        let (shard, topic) = (&shard, &*topic);
        let appends = batches.into_iter().map(|(partition, batch)| async move {
            let outcome = match mark {
                Some(mark) => {
                    Box::pin(idempotent::append(
                        shard,
                        (topic, partition),
                        mark,
                        batch.into(),
                    ))
                    .await
                }
                None => append(shard, topic, partition, batch.into()).await,
            };
            (partition, outcome)
        });
        (join_all(appends).await.into_iter().collect(), memory)
    });
    monoio::time::timeout(timeout, storing).await.map_err(|_| {
        Refusal::new(
            504,
            format!("the outcome is unknown: no commit within {timeout:?}"),
        )
    })
}

async fn append(shard: &Rc<Shard>, topic: &Topic, partition: i32, batch: Bytes) -> Outcome {
    let deadline = shard.clock().now() + LEADER_TIMEOUT;
    loop {
        let appended = append_to_leader(shard, topic, partition, Author::HttpClient, batch.clone());
        let outcome = outcome_of(appended.await);
        // On a single node a new topic is visible before its partitions take records.
        if !is_not_leader(&outcome) || shard.is_stopping() || shard.clock().now() >= deadline {
            return outcome;
        }
        Box::pin(monoio::time::sleep(RETRY_PAUSE)).await;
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
    parsed: &Batches,
    outcomes: &Outcomes,
) -> Response<Bytes> {
    let counters = &connection.service().counters;
    let is_new = |partition| matches!(outcomes.get(partition), Some(Outcome::Stored(_)));
    let stored = parsed.records.iter().filter(|(one, _)| is_new(one)).count();
    counters.records.update(|count| count + stored as u64);
    let refusal = outcome::refusal(parsed, outcomes);
    let cluster_id = &connection.shard.process().identity.cluster_id;
    let body = outcome::body(write, cluster_id, (parsed, outcomes), refusal.as_ref());
    if let Some(refusal) = refusal {
        dispatch::report(connection, head, &refusal);
        return response::error_with_body(&refusal, body);
    }
    let status = if matches!(write.format, Format::Influx(_)) {
        204
    } else {
        200
    };
    let mut response = response::json(status, body);
    if stored == 0 && !outcomes.is_empty() {
        counters.duplicates.update(|count| count + 1);
        (response.headers_mut()).insert("idempotent-replayed", HeaderValue::from_static("true"));
    }
    response
}

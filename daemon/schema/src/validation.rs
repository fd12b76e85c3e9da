//! Checks clients' batches against the schemas that their topic requires.
//!
//! Invariants        1. batches leave in the order in which they came. 2. a batch is refused as
//!                   invalid only by versions that the leader named after its arrival, so a schema
//!                   can be used as soon as it is registered.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::producer::ProducerCheck;
use kafka_lite::record_batch::{BatchHeader, BatchView, DecompressLimits};
use kafka_lite::topic_config::SchemaValidation;
use node::ingest::Incoming;
use node::partition::{AppendFault, Author};
use node::shard::Shard;
use runtime::memory_budget::Reservation;
use schema::{Error, Requirement};
use storage::disk::Clock;

use crate::limits::{FAILED, INVALID_RECORD, VALIDATED_BATCHES_MAX, VALIDATION_WAIT_MAX};
use crate::{SchemaService, cache, worker};

/// Pause before the registry's leader is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

struct Waiting {
    incoming: Incoming,
    /// When it has waited too long, on the shard's clock.
    deadline: Duration,
    _memory: Option<Reservation>,
}

/// A topic has a queue, and a task, only while one of its batches is being validated.
#[derive(Default)]
pub(crate) struct Queues(RefCell<BTreeMap<Arc<str>, VecDeque<Waiting>>>);

impl Queues {
    pub(crate) fn has(&self, topic: &str) -> bool {
        self.0.borrow().contains_key(topic)
    }

    pub(crate) fn push(&self, shard: &Rc<Shard>, incoming: Incoming) {
        // Asking for a schema would take `_schemas` from a registry that the site runs itself.
        if !shard.config().serves_schemas() {
            let reason = "the registry is off; set schemas.listen, or delete the topic's config";
            return refuse_for_now(incoming, reason);
        }
        let memory = shard
            .budgets()
            .waiting_appends
            .try_reserve(incoming.request.batch.len() as u64);
        if memory.is_none() && incoming.request.author == Author::Producer {
            return refuse_for_now(incoming, "too many batches wait for it");
        }
        let topic = Arc::clone(incoming.partition.topic());
        if !self.has(&topic) {
            drop(monoio::spawn(drain(Rc::clone(shard), Arc::clone(&topic))));
        }
        let deadline = shard.clock().now() + VALIDATION_WAIT_MAX;
        let waiting = Waiting {
            incoming,
            deadline,
            _memory: memory,
        };
        self.0
            .borrow_mut()
            .entry(topic)
            .or_default()
            .push_back(waiting);
    }

    fn take(&self, topic: &str) -> Vec<Waiting> {
        let mut queues = self.0.borrow_mut();
        let take = |queue: &mut VecDeque<Waiting>| {
            queue
                .drain(..queue.len().min(VALIDATED_BATCHES_MAX))
                .collect()
        };
        let taken: Vec<Waiting> = queues.get_mut(topic).map(take).unwrap_or_default();
        if taken.is_empty() {
            queues.remove(topic);
        }
        taken
    }
}

/// What the keys and the values of a topic must be.
#[derive(Default)]
struct Requirements {
    key: Requirement,
    value: Requirement,
}

/// The number of a batch's first invalid record, if it can be read at all, and what is wrong.
type Violation = (Option<i32>, String);

async fn drain(shard: Rc<Shard>, topic: Arc<str>) {
    loop {
        let batches = shard.service::<SchemaService>().queues.take(&topic);
        let Some(first) = batches.first() else { return };
        let verdicts = loop {
            match judge(&shard, &first.incoming, &batches).await {
                Err(_)
                    if shard.clock().now() < first.deadline
                        && first.incoming.partition.is_ready() =>
                {
                    monoio::time::sleep(RETRY_PAUSE).await;
                }
                verdicts => break verdicts,
            }
        };
        for (number, Waiting { incoming, .. }) in batches.into_iter().enumerate() {
            match verdicts.as_ref().map(|all| all.get(number)) {
                Ok(Some(Some(violation))) if !is_duplicate(&incoming) => {
                    refuse(incoming, violation)
                }
                Ok(_) => incoming.append_validated(),
                Err(error) => refuse_for_now(incoming, &error.message),
            }
        }
    }
}

/// A retry of what is stored must succeed, even if the schema has changed since.
fn is_duplicate(incoming: &Incoming) -> bool {
    let header = BatchHeader::decode(&incoming.request.batch);
    let check = header.map(|header| incoming.partition.log().check_producer(&header));
    matches!(check, Ok(ProducerCheck::Duplicate { .. }))
}

async fn judge(
    shard: &Rc<Shard>,
    first: &Incoming,
    batches: &[Waiting],
) -> Result<Vec<Option<Violation>>, Error> {
    let config = first.partition.config();
    let mut verdicts = Vec::new();
    let Some(validation) = &config.validation else {
        return Ok(verdicts);
    };
    let output_bytes_max = shard.budgets().plan.decompressed_bytes_max();
    for must_ask in [false, true] {
        let requirements =
            requirements(shard, first.partition.topic(), validation, must_ask).await?;
        let bytes: Vec<Bytes> = batches
            .iter()
            .map(|one| one.incoming.request.batch.clone())
            .collect();
        let check = move |batch: Bytes| {
            requirements
                .check(&batch, DecompressLimits { output_bytes_max })
                .err()
        };
        verdicts = worker::run(shard, move || {
            bytes.into_iter().map(check).collect::<Vec<_>>()
        })
        .await?;
        if verdicts.iter().all(Option::is_none) {
            break;
        }
    }
    Ok(verdicts)
}

async fn requirements(
    shard: &Rc<Shard>,
    topic: &str,
    validation: &SchemaValidation,
    must_ask: bool,
) -> Result<Requirements, Error> {
    let mut all = Requirements::default();
    if validation.requires_key_id {
        let subject = format!("{topic}-key");
        all.key.ids = Some((cache::ids(shard, &subject, must_ask).await?, subject));
    }
    if validation.requires_value_id {
        let subject = format!("{topic}-value");
        all.value.ids = Some((cache::ids(shard, &subject, must_ask).await?, subject));
    }
    if let Some(subject) = &validation.json_subject {
        let schema = match cache::ids(shard, subject, must_ask).await?.last() {
            Some(latest) => cache::schema(shard, *latest, false).await?,
            None => Err("it has no version".to_owned()),
        };
        all.value.json = Some((schema, subject.clone()));
    }
    Ok(all)
}

impl Requirements {
    fn check(&self, batch: &[u8], limits: DecompressLimits) -> Result<(), Violation> {
        // The partition refuses these with the codes that clients expect.
        let Some(batch) = BatchView::new(batch)
            .ok()
            .filter(|one| one.check_crc().is_ok())
        else {
            return Ok(());
        };
        let mut scratch = Vec::new();
        let records = batch.records(&limits, &mut scratch);
        for (number, record) in (0..).zip(records.map_err(|error| (None, error.to_string()))?) {
            let record = record.map_err(|error| (None, error.to_string()))?;
            let invalid =
                |part: &str, reason: String| (Some(number), format!("the {part} {reason}"));
            self.key
                .check(record.key)
                .map_err(|reason| invalid("key", reason))?;
            self.value
                .check(record.value)
                .map_err(|reason| invalid("value", reason))?;
        }
        Ok(())
    }
}

fn refuse(incoming: Incoming, (number, reason): &Violation) {
    let message = format!(
        "topic {} refused the record: {reason}",
        incoming.partition.topic()
    );
    INVALID_RECORD.reached(message.escape_debug());
    let mut fault = AppendFault::with_message(ErrorCode::InvalidRecord, message.clone());
    fault.record_errors = Vec::from_iter(number.map(|number| (number, message)));
    incoming.refuse(fault);
}

/// An error that Kafka clients retry, and after which MQTT clients reconnect and send again.
fn refuse_for_now(incoming: Incoming, reason: &str) {
    if !incoming.partition.is_ready() {
        return incoming.refuse_as_follower();
    }
    let message = format!(
        "records for topic {} cannot be validated: {reason}",
        incoming.partition.topic()
    );
    FAILED.reached(&message);
    incoming.refuse(AppendFault::with_message(
        ErrorCode::RequestTimedOut,
        message,
    ));
}

pub(crate) fn refuse_own_topic(incoming: Incoming) {
    let message = "topic _schemas belongs to the broker's schema registry; use its REST API";
    FAILED.reached(format_args!("a client's record was refused: {message}"));
    incoming.refuse(AppendFault::with_message(
        ErrorCode::InvalidTopicException,
        message.to_owned(),
    ));
}

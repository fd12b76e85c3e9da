//! Checks clients' batches against the schemas that their topic requires.
//!
//! Invariants        1. batches leave in the order in which they came. 2. a batch is refused as
//!                   invalid only by versions that the leader named after its arrival, so a schema
//!                   can be used as soon as it is registered. 3. a subject that cannot validate
//!                   makes no record invalid: its writers keep it and try again.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use backpressure::memory_budget::Reservation;
use daemon_node::ingest::Incoming;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendFault, Author};
use daemon_runtime::task;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::producer::ProducerCheck;
use kafka_lite::record_batch::{BatchHeader, DecompressLimits};
use kafka_lite::topic_config::SchemaValidation;
use schema::definition::Format;
use schema::{Bundle, Error, Requirement};
use storage_segments::disk::Clock;

use crate::inspection::{Inspection, Requirements, Violation};
use crate::limits::{
    COSTLY_CPU_TIME, COSTLY_TIME, FAILED, INVALID_RECORD, VALIDATED_BATCHES_MAX,
    VALIDATION_WAIT_MAX,
};
use crate::worker::{self, Lane};
use crate::{SchemaService, cache};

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
pub(crate) struct Queues {
    waiting: RefCell<BTreeMap<Arc<str>, VecDeque<Waiting>>>,
    /// The topics that use the slow lane, and until when.
    costly: RefCell<BTreeMap<Arc<str>, Duration>>,
}

impl Queues {
    pub(crate) fn has(&self, topic: &str) -> bool {
        self.waiting.borrow().contains_key(topic)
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
            task::spawn_unboxed(drain(Rc::clone(shard), Arc::clone(&topic)));
        }
        let deadline = shard.clock().now() + VALIDATION_WAIT_MAX;
        let waiting = Waiting {
            incoming,
            deadline,
            _memory: memory,
        };
        self.waiting
            .borrow_mut()
            .entry(topic)
            .or_default()
            .push_back(waiting);
    }

    fn lane(&self, topic: &str, now: Duration) -> Lane {
        let mut costly = self.costly.borrow_mut();
        costly.retain(|_, until| now < *until);
        if costly.contains_key(topic) {
            Lane::Slow
        } else {
            Lane::Fast
        }
    }

    fn take(&self, topic: &str) -> Vec<Waiting> {
        let mut queues = self.waiting.borrow_mut();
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

/// Whether a topic's config makes a subject decide which records it takes.
pub fn validates_records(shard: &Shard, subject: &str) -> bool {
    let catalog = shard.catalog();
    catalog.topics().any(|topic| {
        let config = catalog.topic_config(topic, shard.node_id(), shard.static_configs());
        let suffix = subject.strip_prefix(&*topic.name);
        config.validation.as_ref().is_some_and(|one| {
            one.json_subject.as_deref() == Some(subject)
                || (one.requires_key_id && suffix == Some("-key"))
                || (one.requires_value_id && suffix == Some("-value"))
        })
    })
}

async fn drain(shard: Rc<Shard>, topic: Arc<str>) {
    loop {
        let batches = shard.service::<SchemaService>().queues.take(&topic);
        let Some(first) = batches.first() else { return };
        let verdicts = loop {
            match judge(&shard, &first.incoming, &batches).await {
                Err(error)
                    if error.error_code != Error::NOT_FOUND
                        && shard.clock().now() < first.deadline
                        && first.incoming.partition.is_ready() =>
                {
                    task::sleep(RETRY_PAUSE).await;
                }
                verdicts => break verdicts,
            }
        };
        for (number, Waiting { incoming, .. }) in batches.into_iter().enumerate() {
            match verdicts.as_ref().map(|all| all.get(number)) {
                Ok(Some(Some(violation))) if !is_duplicate(&incoming) => {
                    refuse(incoming, violation)
                }
                Ok(None) => refuse_for_now(incoming, "the records before them took too long"),
                Ok(_) => incoming.append_validated(),
                Err(error) => refuse_for_now(incoming, &error.message),
            }
        }
    }
}

/// A retry of what is stored must succeed, even if the schema has changed since.
fn is_duplicate(incoming: &Incoming) -> bool {
    let header = BatchHeader::decode(&incoming.request.batch);
    let check = header.map(|header| incoming.partition.check_producer(&header));
    matches!(check, Ok(ProducerCheck::Duplicate { .. }))
}

/// The verdicts of the first batches. The others have waited too long.
async fn judge(
    shard: &Rc<Shard>,
    first: &Incoming,
    batches: &[Waiting],
) -> Result<Vec<Option<Violation>>, Error> {
    let config = first.partition.config();
    let (topic, Some(validation)) = (first.partition.topic(), &config.validation) else {
        return Ok(vec![None; batches.len()]);
    };
    let cached = requirements(shard, topic, validation, false).await?;
    let mut inspection = inspect(shard, topic, cached, batches).await?;
    if inspection.verdicts().iter().any(Option::is_some) {
        let current = requirements(shard, topic, validation, true).await?;
        if current != *inspection.requirements {
            inspection = inspect(shard, topic, current, batches).await?;
        }
    }
    Ok(inspection.verdicts().to_vec())
}

async fn inspect(
    shard: &Rc<Shard>,
    topic: &Arc<str>,
    requirements: Requirements,
    batches: &[Waiting],
) -> Result<Inspection, Error> {
    let queues = &shard.service::<SchemaService>().queues;
    let output_bytes_max = shard.budgets().plan.decompressed_bytes_max();
    let bytes = batches
        .iter()
        .map(|one| one.incoming.request.batch.clone())
        .collect();
    let mut inspection =
        Inspection::new(requirements, bytes, DecompressLimits { output_bytes_max });
    while let Some(next) = batches.get(inspection.verdicts().len()) {
        let now = shard.clock().now();
        let lane = queues.lane(topic, now);
        if lane == Lane::Slow && now > next.deadline && !inspection.verdicts().is_empty() {
            break;
        }
        let turn = worker::run(shard, lane, move |parser| {
            inspection
                .take_turn(parser)
                .map(|()| (inspection, parser.cpu_time.get()))
        });
        let cpu_time;
        (inspection, cpu_time) = turn.await??;
        if cpu_time >= COSTLY_CPU_TIME {
            queues
                .costly
                .borrow_mut()
                .insert(Arc::clone(topic), now + COSTLY_TIME);
        }
    }
    Ok(inspection)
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
        let ids = cache::ids(shard, &subject, must_ask).await?;
        all.key = Some(Requirement { subject, ids });
    }
    if validation.requires_value_id {
        let subject = format!("{topic}-value");
        let ids = cache::ids(shard, &subject, must_ask).await?;
        all.value = Some(Requirement { subject, ids });
    }
    if let Some(subject) = &validation.json_subject {
        let mut schema = json_schema(shard, subject, must_ask).await?;
        if schema.is_none() && !must_ask {
            schema = json_schema(shard, subject, true).await?;
        }
        let unusable = || {
            let message = format!(
                "subject {subject} has no JSON schema as its latest version; register one, or \
                 correct the topic's sluice.value.schema.subject"
            );
            Error::new(Error::NOT_FOUND, message)
        };
        all.json = Some((subject.clone(), schema.ok_or_else(unusable)?));
    }
    Ok(all)
}

/// The latest version of a subject, if that is a JSON schema.
async fn json_schema(
    shard: &Rc<Shard>,
    subject: &str,
    must_ask: bool,
) -> Result<Option<Arc<Bundle>>, Error> {
    let Some(latest) = cache::ids(shard, subject, must_ask).await?.last().copied() else {
        return Ok(None);
    };
    let schema = cache::schema(shard, latest, false).await?.ok();
    Ok(schema.filter(|one| one.definition.format == Format::Json))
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

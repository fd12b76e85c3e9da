//! Joins the intents and tombstones of one round of a shard's tasks into one batch, so that the
//! shard of `__mqtt_sessions` does no work for a single message.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::{MQTT_INTENTS_PER_BATCH_MAX, MQTT_SPARE_LISTS_MAX};
use daemon_mqtt_storage::base::{refusals, role};
use daemon_mqtt_storage::log::appender::{Appender, Handler};
use daemon_mqtt_storage::state::sessions;
use daemon_node::append::own_request;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendFault, AppendRequest, AppendResult, Author};
use daemon_runtime::notify::Notify;
use kafka_lite::catalog::MQTT_SESSIONS_TOPIC;
use kafka_lite::error_code::ErrorCode;
use mqtt::session::Intent;

use super::{Worker, state};

#[derive(Default)]
pub(super) struct IntentWriter {
    open: RefCell<VecDeque<Vec<Write>>>,
    spare: RefCell<Vec<Vec<Write>>>,
    appender: Appender<Vec<Write>>,
    opened: Notify,
}

struct Write {
    /// Client and packet identifier.
    key: (Arc<str>, u16),
    intent: Option<Intent>,
    worker: Rc<Worker>,
}

/// Queues an intent, or with `None` its tombstone. The worker gets the result.
pub(super) fn write(
    shard: &Shard,
    key: (Arc<str>, u16),
    intent: Option<Intent>,
    worker: &Rc<Worker>,
) {
    let writer = &state(shard).intents;
    let mut open = writer.open.borrow_mut();
    if open
        .back()
        .is_none_or(|last| last.len() >= MQTT_INTENTS_PER_BATCH_MAX)
    {
        open.push_back(writer.spare.borrow_mut().pop().unwrap_or_default());
        writer.opened.notify();
    }
    if let Some(last) = open.back_mut() {
        last.push(Write {
            key,
            intent,
            worker: Rc::clone(worker),
        });
    }
}

/// Appends the batches of each round, for ever.
pub(crate) async fn run(shard: Rc<Shard>) {
    let writer = &state(&shard).intents;
    loop {
        let next = writer.open.borrow_mut().pop_front();
        match next {
            Some(writes) => append(&shard, writes),
            None => writer.opened.wait().await,
        }
    }
}

/// The term is still that of the connections, because a new home first waits for their workers.
fn append(shard: &Rc<Shard>, writes: Vec<Write>) {
    let (appender, now_ms) = (&state(shard).intents.appender, shard.wall_clock_ms());
    let encoded = appender.encode(|builder| {
        writes.iter().try_for_each(|Write { key, intent, .. }| {
            Intent::append_to(builder, (&key.0, key.1), intent.as_ref(), now_ms)
        })
    });
    let urgency = writes
        .iter()
        .map(|one| one.worker.urgency())
        .reduce(storage_journal::flush::Urgency::max)
        .unwrap_or_default();
    let number = appender.begin(writes);
    let code = match (
        sessions::place(shard).filter(|_| role::is_loaded(shard)),
        encoded,
    ) {
        (Some(place), Ok(batch)) => {
            let request = AppendRequest {
                term: role::term(shard),
                urgency,
                ..own_request(shard, Author::Broker, batch)
            };
            return appender.route.append(
                shard,
                place,
                request,
                (Handler::of(handle_result), number),
            );
        }
        (None, _) => ErrorCode::NotLeaderOrFollower,
        (_, Err(_)) => ErrorCode::RecordListTooLarge,
    };
    handle_result(shard, number, Err(AppendFault::code(code)));
}

fn handle_result(shard: &Rc<Shard>, number: usize, result: AppendResult) {
    // A node that is no longer the home has said so.
    if let Some(fault) = result.as_ref().err().filter(|_| role::is_loaded(shard)) {
        let cause = fault.error.name();
        refusals::APPEND.reached(format_args!("topic {MQTT_SESSIONS_TOPIC}: {cause}"));
    }
    let writer = &state(shard).intents;
    let mut writes = writer.appender.end(number).unwrap_or_default();
    for Write { worker, .. } in writes.drain(..) {
        worker.is_written.set(Some(result.is_ok()));
        worker.changed.notify();
    }
    let mut spare = writer.spare.borrow_mut();
    if spare.len() < MQTT_SPARE_LISTS_MAX {
        spare.push(writes);
    }
}

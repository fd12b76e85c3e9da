//! Acknowledges retained messages after their second commit, in `__mqtt_retained`.

use std::rc::Rc;

use daemon_mqtt_storage::base::limits::MQTT_SPARE_BATCHES;
use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::state::retained;
use daemon_mqtt_storage::state::retained::Retaining;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::error_code::ErrorCode;
use mqtt_wire::reason::ReasonCode;

use super::{Member, respond, state};

/// Retains a committed message. Unless it `is_unchanged`, it is first read back from its partition.
pub(super) fn start(
    shard: &Rc<Shard>,
    place: PartitionRef,
    message: Retaining,
    member: Member,
    is_unchanged: bool,
) {
    if is_unchanged {
        state(shard)
            .borrow_mut()
            .retaining
            .insert(message.ticket(), member);
        return retained::start_retaining(shard, place, message);
    }
    let shard = Rc::clone(shard);
    task::spawn(async move {
        let result = retained::retain(&shard, place, vec![(message.offset, message)]).await;
        handle_retained(&shard, &mut vec![member], result);
    });
}

/// Passes on the retained writes and the results that each round of tasks has queued, for ever.
pub(crate) async fn run(shard: Rc<Shard>) {
    let mut members = Vec::new();
    loop {
        retained::wait_for_work(&shard).await;
        retained::flush(&shard);
        let mut next = retained::poll_result(&shard);
        while let Some((ticket, result)) = next {
            members.extend(state(&shard).borrow_mut().retaining.remove(&ticket));
            next = retained::poll_result(&shard);
            let is_last = next.is_none_or(|(_, following)| following != result);
            if is_last || members.len() >= MQTT_SPARE_BATCHES {
                handle_retained(&shard, &mut members, result);
                next = next.or_else(|| retained::poll_result(&shard));
            }
        }
    }
}

/// Committed messages are retained too, or that has failed. Empties `members`.
fn handle_retained(shard: &Rc<Shard>, members: &mut Vec<Member>, result: Result<(), ErrorCode>) {
    let outcome = match result {
        Ok(()) => ReasonCode::Success,
        // The messages are stored, so their clients must not hear of a refusal.
        Err(_logged) => ReasonCode::ServerUnavailable,
    };
    respond(shard, members, outcome);
}

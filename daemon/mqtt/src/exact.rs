//! Publishes with QoS 2 of sessions that outlive their connection.
//!
//! What it is        the order of an intent, its record and its release; see
//!                   docs/internals/decisions/mqtt.md#sessions-and-exactly-once.
//! Invariants        1. a message is appended only when its intent is committed. 2. an intent whose
//!                      message was refused is removed before the client hears of it; after an
//!                      unknown outcome it is kept, and the connection closes. 3. the
//!                      messages of a connection are appended in the order in which they came
//!                      [MQTT-4.6.0-2], whatever order their intents are committed in; those with
//!                      QoS 0 and 1 wait for the ones with QoS 2 before them.

use std::rc::Rc;

use mqtt::inbound::PublishToken;
use mqtt::reason::ReasonCode;
use mqtt::session::Intent;
use mqtt::store::Outcome;
use node::shard::Shard;
use runtime::task;

use super::connection::MqttConnection;
use super::fetch::end_offset;
use super::publish::{Ready, append_alone, outcome_of, report};
use super::rules::Appending;
use super::sessions::{self, name_of};
use super::turn::Turn;
use super::unstorable::is_dropped;
use super::{home, retained};

/// Appends the message exactly once; the connection hears of it.
pub(super) fn start(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    (token, packet_id): (PublishToken, u16),
    ready: Ready,
) {
    connection.exact.begin();
    let appending = Appending::new(shard);
    let turn = Turn::behind(&connection.last_exact);
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    task::spawn_unboxed(async move {
        let outcome = run(&shard, &connection, packet_id, ready, turn).await;
        drop(appending);
        connection.exact.end();
        connection.handle_published(&shard, [token], outcome);
    });
}

/// Whether the order at hand has to wait because a message with QoS 2 that came before it is not
/// appended yet; the connection goes on by itself then.
pub(super) fn must_wait(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) -> bool {
    let last = connection.last_exact.borrow_mut().take();
    let Some(last) = last.filter(|last| !last.is_fulfilled()) else {
        return false;
    };
    connection.wait();
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    task::spawn_unboxed(async move {
        last.await;
        connection.go_on(&shard);
    });
    true
}

async fn run(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    packet_id: u16,
    ready: Ready,
    mut turn: Turn,
) -> ReasonCode {
    let Ready {
        place,
        mut record,
        retained,
        memory,
    } = ready;
    let Ok(offset) = end_offset(shard, place).await else {
        return fail(shard, connection, ReasonCode::ImplementationSpecific);
    };
    let intent = Intent {
        name: name_of(place),
        offset,
        delivery: uuid::Uuid::new_v4().into_bytes(),
    };
    let client_id = connection.client_id();
    let settle = |outcome| {
        sessions::change(shard, connection.client_id(), move |store, client_id| {
            store.settle(client_id, (packet_id, intent), outcome)
        })
    };
    let intended = sessions::change(shard, client_id, move |store, client_id| {
        store.intend(client_id, packet_id, &intent)
    });
    let is_intended = intended.await;
    // After a failure too, so that the next message does not overtake the previous one.
    turn.come().await;
    if !is_intended {
        let reason = fail(shard, connection, ReasonCode::QuotaExceeded);
        settle(Outcome::Absent).await;
        return reason;
    }
    record.delivery = Some(intent.delivery);
    let appended = append_alone(shard, place, &connection.sequence, &record);
    drop((turn, record));
    let (outcome, reason) = match appended.await {
        Ok(appended) => {
            let retained = retained.map(|message| (appended.base_offset, message));
            match retained::retain(shard, place, retained.into_iter().collect()).await {
                Ok(()) => return ReasonCode::Success,
                // Settling the intent at the next CONNECT retains the message.
                Err(_logged) => (Outcome::Unknown, ReasonCode::ServerUnavailable),
            }
        }
        Err(fault) if is_dropped(shard, connection, place, &fault) => return ReasonCode::Success,
        Err(fault) => (outcome_of(&fault), report(shard, place, &fault)),
    };
    drop(memory);
    // If this is not stored, the intent is settled after the next start.
    settle(outcome).await;
    match outcome {
        Outcome::Unknown => ReasonCode::ServerUnavailable,
        Outcome::Stored | Outcome::Absent => reason,
    }
}

/// The reason for a message that is not appended. In a cluster its client will send it again, so
/// no later one may be appended.
fn fail(shard: &Shard, connection: &MqttConnection, on_single_node: ReasonCode) -> ReasonCode {
    if shard.is_clustered() {
        connection.sequence.abort();
    }
    home::failure_reason(shard, on_single_node)
}

/// Frees a packet identifier, durably; false when that could not be stored.
pub(super) async fn release(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    packet_id: u16,
) -> bool {
    let released = sessions::change(shard, connection.client_id(), move |store, client_id| {
        store.release(client_id, packet_id)
    });
    released.await
}

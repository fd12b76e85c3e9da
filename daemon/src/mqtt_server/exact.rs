//! Publishes with QoS 2 of sessions that outlive their connection.
//!
//! What it is        the order of an intent, its record and its release; see
//!                   docs/decisions/2026-11-24-mqtt.md "Sessions and exactly once".
//! Invariants        1. a message is appended only when its intent is committed. 2. an intent whose
//!                      message was refused is removed before the client hears of it. 3. the
//!                      messages of a connection are appended in the order in which they came
//!                      [MQTT-4.6.0-2], whatever order their intents are committed in; those with
//!                      QoS 0 and 1 wait for the ones with QoS 2 before them.

use std::rc::Rc;

use mqtt::inbound::PublishToken;
use mqtt::reason::ReasonCode;
use mqtt::record::DELIVERY;
use mqtt::session::Intent;
use node::shard::Shard;

use super::connection::MqttConnection;
use super::fetch::end_offset;
use super::publish::{Ready, append_alone};
use super::registry::owner_of;
use super::retained;
use super::sessions::{self, name_of};
use super::turn::Turn;
use crate::mqtt_server::MqttService;

/// Appends the message exactly once; the connection hears of it.
pub(super) fn start(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    (token, packet_id): (PublishToken, u16),
    ready: Ready,
) {
    connection.exact.begin();
    let turn = Turn::behind(&connection.last_exact);
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    drop(monoio::spawn(async move {
        let outcome = run(&shard, &connection, packet_id, ready, turn).await;
        connection.exact.end();
        connection.handle_published(&shard, &[token], outcome);
    }));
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
    drop(monoio::spawn(async move {
        last.await;
        connection.go_on(&shard);
    }));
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
        return ReasonCode::ImplementationSpecific;
    };
    let intent = Intent {
        name: name_of(place),
        offset,
        delivery: uuid::Uuid::new_v4().into_bytes(),
    };
    if !intend(shard, connection, packet_id, intent).await {
        return ReasonCode::QuotaExceeded;
    }
    record.put_header(DELIVERY, &intent.delivery);
    turn.come().await;
    let appended = append_alone(shard, place, &record);
    let retaining = retained.map(|message| (message, Turn::behind(&connection.last_retained)));
    drop(turn);
    let outcome = appended.await;
    drop(memory);
    if outcome.is_error() {
        // A release that is not stored leaves an intent without its record: harmless.
        let _later: bool = release(shard, connection, packet_id).await;
    }
    if let Some((message, mut turn)) = retaining {
        turn.come().await;
        if !outcome.is_error() && retained::retain(shard, message).await.is_err() {
            shard.service::<MqttService>().metrics.count_refused();
        }
    }
    outcome
}

/// Stores what is about to be appended; false when that could not be.
async fn intend(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    packet_id: u16,
    intent: Intent,
) -> bool {
    let client_id = connection.client_id();
    let owner = owner_of(shard, &client_id);
    let intended = shard.call_with(owner, move |there, answer| {
        let there = Rc::clone(there);
        drop(monoio::spawn(async move {
            let result = sessions::intend(&there, &client_id, packet_id, intent).await;
            answer.send(&there, result.is_ok());
        }));
    });
    intended.await
}

/// Frees a packet identifier, durably; false when that could not be stored.
pub(super) async fn release(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    packet_id: u16,
) -> bool {
    let client_id = connection.client_id();
    let owner = owner_of(shard, &client_id);
    let released = shard.call_with(owner, move |there, answer| {
        let there = Rc::clone(there);
        drop(monoio::spawn(async move {
            let result = sessions::release(&there, &client_id, packet_id).await;
            answer.send(&there, result.is_ok());
        }));
    });
    released.await
}

//! QoS 2 publishes of persistent sessions: an intent, then its record, then its release.
//!
//! Invariants:
//! 1. A message is appended only when its intent is committed.
//! 2. The intent of a refused message is deleted before the client gets the refusal. After an
//!    unknown outcome it stays, and the connection closes.
//! 3. The messages of a connection are appended in the order of their arrival [MQTT-4.6.0-2],
//!    whatever order their intents are committed in. Those with QoS 0 and 1 wait until the
//!    connection's [`Turns`](super::Turns) are idle.
//! 4. An identifier stays in use until its release is committed. Otherwise the next load would find
//!    its intent, and take a new message with that identifier for a duplicate.

use std::cell::RefCell;

use mqtt_wire::reason::ReasonCode;

use super::{Appended, Host, Publication, Turn, complete, new_intent};
use crate::session::Intent;
use crate::store::Intents;

/// The connection of a persistent session.
pub trait Publisher {
    /// The intents of its session.
    fn intents(&self) -> &RefCell<Intents>;
    /// Appends an intent, or with `None` its tombstone, in the order of the calls. Resolves to
    /// whether the record is committed.
    fn write(&self, packet_id: u16, intent: Option<Intent>) -> impl Future<Output = bool>;
    /// Refuses its messages that have not been sent yet, and all later ones.
    fn abort(&self);
}

/// Stores a message exactly once, and returns the reason for its PUBREC.
/// [`ReasonCode::ServerUnavailable`] closes the connection instead. A message that is refused with
/// [`ReasonCode::Success`] is dropped on purpose, and its identifier waits for PUBREL.
pub async fn publish(
    host: &impl Host,
    publisher: &impl Publisher,
    (packet_id, turn): (u16, Turn),
    mut publication: impl Publication<Refusal = ReasonCode>,
) -> ReasonCode {
    let Some(intent) = new_intent(host, publication.partition()).await else {
        turn.wait().await;
        return fail(host, publisher, ReasonCode::ImplementationSpecific);
    };
    publisher.intents().borrow_mut().set(packet_id, None);
    let intended = publisher.write(packet_id, Some(intent));
    let is_intended = planted!(AppendsBeforeIntent) || intended.await;
    if !planted!(AppendsOutOfTurn) {
        turn.wait().await;
    }
    if !is_intended {
        let reason = fail(host, publisher, ReasonCode::ServerUnavailable);
        delete(publisher, packet_id).await;
        return reason;
    }
    publication.append(intent.delivery);
    drop(turn);
    let reason = match complete(&mut publication).await {
        Appended::At(_) | Appended::Refused(ReasonCode::Success) => return ReasonCode::Success,
        Appended::Refused(reason) => reason,
        Appended::Unknown if planted!(UnknownCountsAsAbsent) => ReasonCode::ServerUnavailable,
        Appended::Unknown => {
            publisher
                .intents()
                .borrow_mut()
                .set(packet_id, Some(intent));
            return ReasonCode::ServerUnavailable;
        }
    };
    drop(publication);
    delete(publisher, packet_id).await;
    reason
}

/// Deletes an intent. If that is not committed, the intent is settled after the next load.
async fn delete(publisher: &impl Publisher, packet_id: u16) -> bool {
    publisher.intents().borrow_mut().remove(packet_id);
    publisher.write(packet_id, None).await
}

/// If the client will send the message again, no later one may be appended.
fn fail(host: &impl Host, publisher: &impl Publisher, on_single_node: ReasonCode) -> ReasonCode {
    let reason = host.role().failure_reason(on_single_node);
    if reason == ReasonCode::ServerUnavailable {
        publisher.abort();
    }
    reason
}

/// Frees a packet identifier after PUBREL. PUBCOMP may follow.
///
/// # Errors
/// That was not committed: the reason with which the connection closes.
pub async fn release(publisher: &impl Publisher, packet_id: u16) -> Result<(), ReasonCode> {
    if delete(publisher, packet_id).await {
        return Ok(());
    }
    publisher.intents().borrow_mut().set(packet_id, None);
    Err(ReasonCode::ServerUnavailable)
}

//! Session take-over: [`mqtt::store::Registry`] on the shard that owns the client identifier.

use std::rc::Rc;
use std::sync::Arc;

use mqtt::reason::ReasonCode;
use mqtt::store::Granted;
use node::shard::{CallAnswer, ConnectionId, Shard, ShardId};

use crate::mqtt_server::MqttService;

/// A connection, wherever it lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holder {
    pub(super) shard: ShardId,
    pub(super) connection: ConnectionId,
}

/// The shard that owns a client identifier.
pub(super) fn owner_of(shard: &Shard, client_id: &str) -> ShardId {
    let hash = crc32c::crc32c(client_id.as_bytes());
    let count = u32::from(shard.shard_count()).max(1);
    ShardId::try_from(hash.rem_euclid(count)).unwrap_or(0)
}

/// Gives the identifier to `holder` when it is free; one who has it is sent away.
pub(super) fn acquire(
    shard: &Rc<Shard>,
    client_id: Arc<str>,
    holder: Holder,
    answer: CallAnswer<()>,
) {
    let registry = &shard.service::<MqttService>().registry;
    let granted = registry.borrow_mut().acquire(client_id, holder, answer);
    carry_out(shard, granted);
}

/// The holder is closed, or has stopped waiting.
pub(super) fn release(shard: &Rc<Shard>, client_id: &str, holder: Holder) {
    let registry = &shard.service::<MqttService>().registry;
    let granted = registry.borrow_mut().release(client_id, holder);
    carry_out(shard, granted);
}

fn carry_out(shard: &Rc<Shard>, granted: Granted<Holder, CallAnswer<()>>) {
    if let Some(answer) = granted.wake {
        answer.send(shard, ());
    }
    let Some(holder) = granted.evict else { return };
    shard.send(holder.shard, move |there| {
        if let Some(connection) = there.service::<MqttService>().connection(holder.connection) {
            connection.end(there, ReasonCode::SessionTakenOver);
        }
    });
}

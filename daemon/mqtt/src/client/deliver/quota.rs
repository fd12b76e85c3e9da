//! Holds a subscriber to its `consumer_byte_rate`: above it, messages wait in the log.

use std::rc::Rc;
use std::time::Duration;

use daemon_mqtt_storage::base::limits::MQTT_THROTTLE_STEP;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use security::quota::Direction;

use super::Deliveries;
use crate::client::connection::MqttConnection;

/// Counts bytes that are sent, and pauses deliveries while the quota is exceeded. With 0 bytes it
/// finds what earlier connections have used.
pub(super) fn charge(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    bytes: usize,
) {
    let mut pause = pause_after(shard, connection, bytes);
    if pause.is_zero() || deliveries.is_throttled.replace(true) {
        return;
    }
    let (shard, connection) = (Rc::clone(shard), Rc::clone(connection));
    let deliveries = Rc::clone(deliveries);
    task::spawn(async move {
        while !pause.is_zero() && !deliveries.has_ended() {
            let step = pause.min(MQTT_THROTTLE_STEP);
            task::sleep(step).await;
            // A raised quota shortens the pause. Other clients of the same user do not extend it,
            // or one of them could keep this one waiting for ever.
            pause = (pause - step).min(pause_after(&shard, &connection, 0));
        }
        deliveries.is_throttled.set(false);
        deliveries.give_room();
    });
}

fn pause_after(shard: &Shard, connection: &MqttConnection, bytes: usize) -> Duration {
    let session = &connection.session;
    session.select_quota(shard, Direction::Fetch, &connection.client_id());
    session.charge(shard, Direction::Fetch, bytes)
}

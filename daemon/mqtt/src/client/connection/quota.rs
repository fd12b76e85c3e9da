//! The producer quota at the start of a connection, so that a reconnect does not escape it.

use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt_wire::packet::Connect;
use mqtt_wire::reason::ReasonCode;
use security::quota::Direction;

use super::MqttConnection;

impl MqttConnection {
    /// Waits for the pause that earlier connections of the account still owe, and counts the will.
    ///
    /// Errors: the client has left meanwhile.
    pub(crate) async fn wait_for_quota(
        &self,
        shard: &Shard,
        client_id: &str,
        connect: &Connect,
    ) -> Result<(), ReasonCode> {
        self.session
            .select_quota(shard, Direction::Produce, client_id);
        let debt = self.session.charge(shard, Direction::Produce, 0);
        if !debt.is_zero() {
            let paused = Box::pin(self.unless_closed(task::sleep(debt)));
            paused.await.ok_or(ReasonCode::Unspecified)?;
        }
        let will_bytes = connect
            .will
            .as_ref()
            .map_or(0, |will| will.message.payload.len());
        self.session.charge(shard, Direction::Produce, will_bytes);
        Ok(())
    }

    /// Counts what the client has sent without waiting for its CONNACK.
    pub(super) fn charge_early_packets(&self, shard: &Shard) {
        let bytes = self.pending.borrow().len();
        self.session.charge(shard, Direction::Produce, bytes);
    }
}

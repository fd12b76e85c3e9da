//! Publishes the state of a bridge to local subscribers, as Mosquitto does.

use std::sync::Arc;

use daemon_mqtt::bridging::set_bridge_state;
use daemon_node::shard::control::Control;
use mqtt::sys::bridge_state_topic;

use super::BridgeTask;

impl BridgeTask {
    /// Records whether messages can cross the bridge.
    pub(super) fn set_connected(&self, is_connected: bool) {
        self.connected
            .send_if_modified(|state| std::mem::replace(state, is_connected) != is_connected);
    }

    /// Publishes each change, until it is dropped.
    pub(super) async fn publish_states(self: Arc<Self>, control: Arc<Control>) {
        let mut changes = self.connected.subscribe();
        loop {
            let is_connected = *changes.borrow_and_update();
            self.publish_state(&control, Some(is_connected)).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// `None`: the bridge has been stopped.
    pub(super) async fn publish_state(&self, control: &Control, state: Option<bool>) {
        for id in control.shards() {
            let name = self.config.name.clone();
            let state = state.map(|state| (bridge_state_topic(&self.client_id()), state));
            let published = control.ask(id, move |shard| set_bridge_state(shard, name, state));
            // It fails only when the process ends.
            published.await.ok();
        }
    }
}

//! Responds to the publishes of a connection when the log has decided on them.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::{BaseState, stall};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::inbound::PublishToken;
use mqtt_wire::reason::ReasonCode;

use super::MqttConnection;
use crate::client::ClientState;
use crate::intake::publisher::{Publishes, PublishingClient};

impl MqttConnection {
    /// Publishes are committed, or refused.
    pub(crate) fn handle_published(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        tokens: impl IntoIterator<Item = PublishToken>,
        outcome: ReasonCode,
    ) {
        if outcome == ReasonCode::ServerUnavailable || !self.has_open_requests() {
            return self.respond(shard, tokens, outcome);
        }
        // As with Mosquitto, no acknowledgement precedes the response to an earlier request.
        let turn = self.deliveries(shard).response_turns.take();
        let tokens = Vec::from_iter(tokens);
        let shard = Rc::clone(shard);
        let connection = Rc::clone(self);
        task::spawn(async move {
            turn.wait().await;
            drop(turn);
            connection.respond(&shard, tokens, outcome);
        });
    }

    fn respond(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        tokens: impl IntoIterator<Item = PublishToken>,
        mut outcome: ReasonCode,
    ) {
        // Other shards may have closed their logs. A client resends only what has no response.
        if outcome.is_error() && shard.is_stopping() {
            outcome = ReasonCode::ServerUnavailable;
        }
        let is_unkept = outcome == ReasonCode::ServerUnavailable
            && (self.publishes.must_resend.get() || stall::is_disk_full(shard));
        if is_unkept {
            return self.end_when_disk_has_space(shard);
        }
        {
            let mut core = self.core.borrow_mut();
            for token in tokens {
                core.handle_published(token, outcome);
            }
        }
        if outcome == ReasonCode::ServerUnavailable && shard.is_clustered() {
            self.give_up(shard);
        } else if BaseState::of(shard).stopping.get() {
            self.end_when_idle(shard);
        } else if !outcome.is_error() && self.core.borrow().waiting_publishes() > 0 {
            // The same commit may have more of its messages, in other batches.
            ClientState::of(shard).responses.send_after_round(self);
        } else {
            self.resume(shard);
        }
    }
}

impl PublishingClient for MqttConnection {
    fn publishes(&self) -> &Publishes {
        &self.publishes
    }

    fn client_id(&self) -> Arc<str> {
        self.client_id()
    }

    fn proven_user(&self, shard: &Shard) -> Option<Arc<str>> {
        self.proven_user(shard)
    }

    fn peer(&self) -> SocketAddr {
        self.peer()
    }

    fn is_closed(&self) -> bool {
        self.is_closed()
    }

    fn drops_unstorable(&self) -> bool {
        self.core.borrow().drops_unstorable()
    }

    fn handle_outcome(
        self: Rc<Self>,
        shard: &Rc<Shard>,
        tokens: &mut dyn Iterator<Item = PublishToken>,
        outcome: ReasonCode,
    ) {
        self.handle_published(shard, tokens, outcome);
    }

    fn handle_released(
        self: Rc<Self>,
        shard: &Rc<Shard>,
        packet_id: u16,
        result: Result<(), ReasonCode>,
    ) {
        if let Err(reason) = result {
            return self.end(shard, reason);
        }
        self.core.borrow_mut().handle_released(packet_id);
        self.resume(shard);
    }
}

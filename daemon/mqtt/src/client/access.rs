//! What an MQTT client of an authenticated listener may publish and receive.
//!
//! Invariants        1. every publish, will and delivery is checked when it happens, so a changed
//!                      rule applies to open connections and to resumed sessions.
//!                   2. a message that a subscriber may not read is skipped and not audited: with a
//!                      wide filter that is routine.

use std::rc::Rc;
use std::time::Duration;

use daemon_mqtt_storage::base::limits::MQTT_THROTTLE_STEP;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt_wire::filter::is_shared;
use mqtt_wire::packet::Connect;
use mqtt_wire::reason::ReasonCode;
use security::acl::Operation;
use security::quota::Direction;

use crate::client::connection::MqttConnection;

impl MqttConnection {
    /// Whether the client gets the ACLs of `User:ANONYMOUS`. Firmware often sends an empty name.
    pub(crate) fn is_anonymous(&self, connect: &Connect) -> bool {
        self.session.listener.config.admits_anonymous()
            && connect.user_name.as_deref().is_none_or(str::is_empty)
    }

    /// Checks the CONNECT of a client of a `[[listener]]`.
    pub(crate) async fn log_in(
        &self,
        shard: &Rc<Shard>,
        connect: &Connect,
    ) -> Result<(), ReasonCode> {
        if !self.session.listener.takes_passwords() {
            return Ok(());
        }
        if self.is_anonymous(connect) {
            self.session.accept_anonymous(shard);
            return Ok(());
        }
        let Some(user) = &connect.user_name else {
            self.session
                .reject(shard, None, "password", "no user name")
                .await;
            return Err(ReasonCode::NotAuthorized);
        };
        let password = connect.password.as_deref().unwrap_or_default().to_vec();
        match self.session.log_in(shard, user, password).await {
            true => Ok(()),
            false => Err(ReasonCode::BadUserNameOrPassword),
        }
    }

    /// Whether the client may publish to a topic, in a PUBLISH or as its will.
    pub(crate) fn may_publish(
        &self,
        shard: &Rc<Shard>,
        packet: &str,
        client_id: &str,
        topic: &str,
    ) -> bool {
        let is_allowed = self
            .session
            .access(shard)
            .allows_mqtt(Operation::Write, client_id, topic);
        self.report_unless(is_allowed, shard, (packet, Operation::Write), topic)
    }

    /// Whether the client may subscribe to a filter, or stay in a shared subscription.
    pub(crate) fn may_subscribe(&self, shard: &Rc<Shard>, filter: &str) -> bool {
        let is_allowed = self
            .session
            .access(shard)
            .allows_subscription(&self.client_id(), filter);
        let packet = if is_shared(filter) {
            "SUBSCRIBE shared"
        } else {
            "SUBSCRIBE"
        };
        self.report_unless(is_allowed, shard, (packet, Operation::Read), filter)
    }

    /// Whether the client may receive a message of this topic.
    pub(crate) fn may_receive(&self, shard: &Shard, topic: &str) -> bool {
        !self.session.is_restricted()
            || self
                .session
                .access(shard)
                .allows_mqtt(Operation::Read, &self.client_id(), topic)
    }

    fn report_unless(
        &self,
        is_allowed: bool,
        shard: &Rc<Shard>,
        (packet, operation): (&str, Operation),
        topic: &str,
    ) -> bool {
        if !is_allowed {
            self.session
                .report_denial(shard, packet, operation, format_args!("Mqtt:{topic}"));
        }
        is_allowed
    }

    /// Counts bytes from the client against its `producer_byte_rate`, and pauses above it.
    pub(crate) async fn throttle(&self, shard: &Shard, bytes: usize) {
        // Before CONNACK it is not known who the client is.
        if !self.core.borrow().is_open() {
            return;
        }
        let mut pause = self.pause_after(shard, bytes);
        while !pause.is_zero() && !self.is_closed() {
            let step = pause.min(MQTT_THROTTLE_STEP);
            Box::pin(task::sleep(step)).await;
            // A raised quota shortens the pause.
            pause = (pause - step).min(self.pause_after(shard, 0));
            self.handle_own_pause(shard);
        }
    }

    fn pause_after(&self, shard: &Shard, bytes: usize) -> Duration {
        self.session
            .select_quota(shard, Direction::Produce, &self.client_id());
        self.session.charge(shard, Direction::Produce, bytes)
    }
}

//! One accepted connection of a bridge: packets in both directions, until it fails or is stopped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bridge::echo::ORIGIN;
use bridge::inbound::{BridgeState, KeepAlive, RequestKind};
use daemon_node::shard::Process;
use daemon_node::shard::control::Control;
use daemon_node::site::order_gate;
use daemon_runtime::lock::lock;
use mqtt_wire::message::Qos;
use routes::Destination;
use rumqttc::mqttbytes::v4;

use super::client::Client;
use super::codec::{self, Inbound, Packet, Received};
use super::forward::Forward;
use super::inbound::OwnMessages;
use super::{BridgeTask, Mode};
use crate::limits::{MQTT_BRIDGE_DRAIN_WAIT, MQTT_BRIDGE_REQUEST_TIMEOUT};

pub(super) struct Session<'a> {
    bridge: &'a Arc<BridgeTask>,
    control: &'a Arc<Control>,
    client: Client,
    keep_alive: KeepAlive,
    own: OwnMessages<'a>,
    /// Messages with QoS 2, which another client has left in the session. They are taken at least
    /// once, like the others.
    exact_ids: BTreeSet<u16>,
    /// The meter's count of received bytes, and when that last grew.
    heard: (u64, Instant),
    /// When the first packet since then was sent that needs a response.
    asked_at: Option<Instant>,
    /// The connection had been idle before that.
    was_idle: bool,
    /// A large message after an idle time, and those after it. They wait for a response to a ping.
    deferred: Vec<Packet>,
    /// When the open request was sent, or a message last delayed its response.
    requested_at: Instant,
    /// When a stop was asked for.
    stopping_since: Option<Instant>,
    /// The end of the connection says nothing about a message in flight.
    has_other_cause: bool,
    /// The broker has ended it for the quota of a topic that was already paced. The pauses between
    /// connections then grow until a message is accepted, since the quota may be used up for hours.
    is_quota_repeated: bool,
    /// Until the orders of the site have been read: who knows that, and this bridge's name there.
    order_wait: Option<(Arc<Process>, Destination)>,
}

impl<'a> Session<'a> {
    pub(super) fn new(
        bridge: &'a Arc<BridgeTask>,
        control: &'a Arc<Control>,
        client: Client,
    ) -> Self {
        let period_ms = u64::try_from(client.terms.keep_alive.as_millis()).unwrap_or(u64::MAX);
        Self {
            bridge,
            control,
            own: OwnMessages::new(bridge, &client.terms),
            client,
            keep_alive: KeepAlive::new(period_ms, bridge.now_ms()),
            exact_ids: BTreeSet::new(),
            heard: (bridge.meter.totals().1, Instant::now()),
            asked_at: None,
            was_idle: false,
            deferred: Vec::new(),
            requested_at: Instant::now(),
            stopping_since: None,
            has_other_cause: false,
            is_quota_repeated: false,
            order_wait: None,
        }
    }

    /// Returns why the connection has failed, or `None` after a stop.
    pub(super) async fn serve(mut self) -> Option<String> {
        let bridge = self.bridge;
        let process = match self
            .control
            .execute(0, |shard| Arc::clone(shard.process()))
            .await
        {
            Ok(process) => process,
            Err(error) => return Some(error.to_string()),
        };
        let destination = Destination::Bridge(bridge.config.name.clone());
        if process.site.handle_connected(destination.clone()) {
            self.order_wait = Some((process, destination));
        }
        while !self.is_drained() {
            if let Err(reason) = self.turn().await {
                self.handle_failure();
                return Some(reason);
            }
        }
        if bridge.mode() == (Mode::Stopping { is_returning: true }) {
            self.client.disconnect().await;
        }
        None
    }

    fn handle_failure(&self) {
        let mut core = self.bridge.core();
        if let Some(forward) = &self.bridge.forward {
            let has_other_cause = self.has_other_cause
                || !self.deferred.is_empty()
                || core.setup.is_open()
                || !core.can_receive();
            let expiry = self.client.terms.session_expiry;
            forward.core().start_session_expiry(&forward.now(), expiry);
            if forward.core().handle_lost(&forward.now(), has_other_cause) {
                core.handle_progress();
            }
            forward.wake();
        }
        if self.has_other_cause && !self.is_quota_repeated {
            core.handle_progress();
        }
    }

    /// A stop waits a moment for the acknowledgements in both directions, to repeat nothing.
    fn is_drained(&mut self) -> bool {
        if self.bridge.mode() == Mode::Running {
            return false;
        }
        let since = self.stopping_since.get_or_insert_with(Instant::now);
        let in_flight = self
            .bridge
            .forward
            .as_ref()
            .map_or(0, |one| one.core().status().in_flight);
        let is_idle =
            in_flight == 0 && self.bridge.core().held() == 0 && !self.client.writer.is_pending();
        is_idle || since.elapsed() >= MQTT_BRIDGE_DRAIN_WAIT
    }

    /// While the log refuses messages, a bridge that forwards has to read on for its PUBACKs.
    fn may_read(&self) -> bool {
        let core = self.bridge.core();
        let is_waiting = |forward: &Forward| forward.core().status().in_flight > 0;
        core.can_receive()
            || core.state() == BridgeState::Paused
                && self.bridge.forward.as_deref().is_some_and(is_waiting)
    }

    /// Takes what has arrived, queues what is due, and waits for the next event.
    async fn turn(&mut self) -> Result<(), String> {
        let (bridge, forward) = (self.bridge, self.bridge.forward.as_deref());
        self.queue_acknowledgements()?;
        let mut has_taken = false;
        while self.may_read()
            && let Some(frame) = self.client.reader.next_frame()?
        {
            self.take(codec::decode(self.client.terms.protocol, frame)?)
                .await?;
            has_taken = true;
        }
        if has_taken {
            return Ok(());
        }
        let mut left = self.queue_due_packets()?;
        let next_timeout = self.check_timeouts();
        if next_timeout.is_err() {
            self.client.monitor.handle_timeout();
        }
        left = left.min(next_timeout?);
        let batch = bridge.core().poll_batch(bridge.now_ms());
        if let Some(batch) = batch {
            let checks = self.own.checks(&batch.messages);
            tokio::spawn(Arc::clone(bridge).append(Arc::clone(self.control), batch, checks));
        }
        let may_read = self.may_read();
        let Client { reader, writer, .. } = &mut self.client;
        writer.queue_pong(reader);
        let sendable = async {
            match forward {
                Some(forward) => forward.sendable.notified().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            written = writer.write(), if writer.is_pending() => written?,
            filled = reader.fill(), if may_read => filled?,
            () = bridge.wait_for_work() => {}
            () = sendable => {}
            () = tokio::time::sleep(left) => {}
        }
        self.note_progress(may_read);
        Ok(())
    }

    /// Bytes count below TLS: on a slow link one TLS record can take several keep-alive periods.
    fn note_progress(&mut self, has_read: bool) {
        let received = self.bridge.meter.totals().1;
        if received == self.heard.0 && has_read {
            return;
        }
        self.heard = (received, Instant::now());
        if let Some(asked_at) = self.asked_at.take().filter(|_| has_read) {
            self.client.terms.response_time = asked_at.elapsed();
        }
        if !has_read {
            self.handle_delay();
        }
        self.keep_alive.handle_progress(self.bridge.now_ms());
        self.own.handle_progress();
    }

    /// Responses cannot arrive now, for no fault of their requests.
    fn handle_delay(&mut self) {
        self.requested_at = Instant::now();
        if let Some(forward) = &self.bridge.forward {
            forward.core().handle_delay(&forward.now());
        }
    }

    /// Returns the time until the next one.
    fn check_timeouts(&mut self) -> Result<Duration, String> {
        let (now_ms, forward) = (self.bridge.now_ms(), self.bridge.forward.as_deref());
        let is_receiving = self.client.reader.is_receiving();
        if is_receiving && self.heard.1 > self.requested_at {
            self.handle_delay();
        }
        let is_sending = forward.is_some_and(|one| one.core().is_sending(&one.now()));
        if is_sending && self.deferred.is_empty() {
            self.keep_alive.handle_progress(now_ms);
            self.asked_at = self.asked_at.map(|_| Instant::now());
        }
        if self.keep_alive.has_timed_out(now_ms) {
            return Err("keep-alive timeout: no response to PINGREQ".to_owned());
        }
        if forward.is_some_and(|one| one.core().is_overdue(&one.now())) {
            return Err("timeout: the broker does not acknowledge a message".to_owned());
        }
        let request_left = MQTT_BRIDGE_REQUEST_TIMEOUT.saturating_sub(self.requested_at.elapsed());
        let request_left = self.bridge.core().setup.is_open().then_some(request_left);
        if request_left == Some(Duration::ZERO) {
            return Err(
                "timeout: the broker does not acknowledge a subscription or will.topic".to_owned(),
            );
        }
        let idle_left = self
            .asked_at
            .filter(|_| self.was_idle && !is_receiving)
            .and_then(|at| {
                let timeout = mirror_policy::nat::timeout(
                    at - self.heard.1,
                    self.client.terms.response_time,
                )?;
                Some(timeout.saturating_sub(at.elapsed()))
            });
        if idle_left == Some(Duration::ZERO) {
            self.has_other_cause = true;
            return Err("keep-alive timeout: no response after an idle time".to_owned());
        }
        let stop_left = self
            .stopping_since
            .map(|at| MQTT_BRIDGE_DRAIN_WAIT.saturating_sub(at.elapsed()));
        let ping_left =
            Duration::from_millis(self.keep_alive.poll_timeout().saturating_sub(now_ms));
        Ok([request_left, idle_left, stop_left]
            .into_iter()
            .flatten()
            .fold(ping_left, Duration::min))
    }

    /// Whether nothing has shown since an idle time that the connection works.
    fn is_idle(&self) -> bool {
        match self.asked_at {
            Some(_) => self.was_idle,
            None => mirror_policy::nat::timeout(self.heard.1.elapsed(), Duration::ZERO).is_some(),
        }
    }

    /// The transfer time of a large message would hide that a NAT has forgotten the connection.
    fn publish(&mut self, packet: Packet, bytes: usize) -> Result<(), String> {
        let needs_probe = bytes > mirror_policy::nat::SMALL_REQUEST_BYTES && self.is_idle();
        if !needs_probe && self.deferred.is_empty() {
            return self.ask(&packet);
        }
        self.deferred.push(packet);
        match self.asked_at {
            Some(_) => Ok(()),
            None => self.ask(&Packet::V3(v4::Packet::PingReq)),
        }
    }

    /// QoS 0 gets no response, so after an idle time a ping shows whether the connection works.
    fn publish_once(&mut self, packet: &Packet) -> Result<(), String> {
        packet.write(self.client.writer.buffer())?;
        if self.asked_at.is_none() && self.is_idle() {
            self.ask(&Packet::V3(v4::Packet::PingReq))?;
        }
        Ok(())
    }

    /// Queues a packet that gets a response.
    fn ask(&mut self, packet: &Packet) -> Result<(), String> {
        if self.asked_at.is_none() {
            self.was_idle = self.is_idle();
            self.asked_at = Some(Instant::now());
        }
        packet.write(self.client.writer.buffer())
    }

    fn queue_acknowledgements(&mut self) -> Result<(), String> {
        // A broker that does not read gets no more, so the bridge soon stops reading too.
        if self.client.writer.is_pending() {
            return Ok(());
        }
        let mut core = self.bridge.core();
        if core.needs_redelivery() {
            self.has_other_cause = true;
            return Err(
                "reconnecting for the messages that came while the log took none".to_owned(),
            );
        }
        while let Some(packet_id) = core.next_acknowledgement() {
            let packet = match self.exact_ids.remove(&packet_id) {
                true => v4::Packet::PubRec(v4::PubRec::new(packet_id)),
                false => v4::Packet::PubAck(v4::PubAck::new(packet_id)),
            };
            Packet::V3(packet).write(self.client.writer.buffer())?;
            core.handle_acknowledged();
        }
        Ok(())
    }

    /// Returns the time until more may be forwarded, or a PUBACK is overdue.
    fn queue_due_packets(&mut self) -> Result<Duration, String> {
        let (bridge, now_ms) = (self.bridge, self.bridge.now_ms());
        let (protocol, takes_retained) =
            (self.client.terms.protocol, self.client.terms.takes_retained);
        if self.asked_at.is_none() {
            for packet in std::mem::take(&mut self.deferred) {
                self.ask(&packet)?;
            }
        }
        if self.keep_alive.poll_ping(now_ms) {
            self.ask(&Packet::V3(v4::Packet::PingReq))?;
        }
        if self.stopping_since.is_some() {
            return Ok(Duration::MAX);
        }
        let request = match self.own.awaits_queue() {
            true => None,
            false => bridge.core().setup.poll_request(now_ms),
        };
        if let Some(request) = request {
            let is_subscription =
                matches!(request.kind, RequestKind::Subscribe | RequestKind::Renew);
            let terms = &self.client.terms;
            let brings_retained = terms.is_bridge || !terms.session_present;
            if request.kind == RequestKind::Subscribe || is_subscription && brings_retained {
                self.own.expect_retained();
            }
            // Mosquitto keeps the options of a subscription that exists, so it is made anew, once.
            if is_subscription
                && terms.is_bridge
                && terms.session_present
                && !bridge.link().has_bridge_subscriptions
            {
                self.ask(&codec::clear_subscriptions(&request))?;
            }
            self.requested_at = Instant::now();
            self.ask(&codec::request(
                protocol,
                &request,
                bridge.config.retains_will && takes_retained,
            ))?;
        }
        let is_quiet = {
            let core = bridge.core();
            !core.setup.is_open() && core.held() == 0
        };
        if is_quiet && self.own.poll_snapshot_ping() {
            self.ask(&Packet::V3(v4::Packet::PingReq))?;
        }
        if let Some(forward) = &bridge.forward {
            forward.delay_resend(self.own.delays_resend());
        }
        self.queue_messages()
    }

    /// Returns the time until more may be forwarded, or a PUBACK is overdue.
    fn queue_messages(&mut self) -> Result<Duration, String> {
        let bridge = self.bridge;
        let (protocol, takes_retained) =
            (self.client.terms.protocol, self.client.terms.takes_retained);
        bridge.set_connected(bridge.core().state() != BridgeState::Connecting);
        // Not before the subscriptions, or an echo would be expected in vain.
        let is_ready = bridge.core().state() != BridgeState::Connecting
            && self.client.terms.limits.in_flight > 0;
        let Some(forward) = bridge.forward.as_deref().filter(|_| is_ready) else {
            return Ok(Duration::MAX);
        };
        if let Some((process, destination)) = &self.order_wait
            && process.site.must_wait_for_orders(destination)
        {
            return Ok(order_gate::POLL_INTERVAL);
        }
        if self.order_wait.take().is_some() {
            forward.core().retry_reads();
        }
        let now = forward.now();
        // No window limits QoS 0, so the socket has to.
        let is_blocked = self.client.writer.is_pending() && forward.core().has_live_filters();
        let limit = if is_blocked { 0 } else { usize::MAX };
        for publish in std::iter::from_fn(|| forward.core().poll_publish(&now)).take(limit) {
            let (origin, message) = (self.own.handle_sent(&publish.message), publish.message);
            let bytes = message.payload.len() + message.property_bytes();
            let mut properties = *message.properties.unwrap_or_default();
            (properties.user_properties)
                .extend(origin.map(|origin| (ORIGIN.into(), origin.into())));
            let (content, retain) = (
                (&*message.topic, message.payload),
                message.is_retained && takes_retained,
            );
            let packet = codec::publish(protocol, publish.packet_id, content, retain, properties);
            if publish.packet_id == 0 {
                self.publish_once(&packet)?;
            } else {
                self.publish(packet, bytes)?;
            }
        }
        forward.wake();
        let due = forward.core().poll_timeout(&now);
        Ok(due.map_or(Duration::MAX, |due| due.saturating_sub(now.monotonic)))
    }

    async fn take(&mut self, received: Received) -> Result<(), String> {
        let bridge = self.bridge;
        match received {
            Received::Response(codes) => {
                bridge.core().setup.handle_response(bridge.now_ms(), &codes);
                bridge.setup_changed.notify_one();
            }
            Received::Published(inbound) => self.take_message(inbound).await,
            Received::Acknowledged(packet_id, code) => {
                let accepts =
                    |one: &Forward| one.core().handle_acknowledged(&one.now(), packet_id, code);
                if bridge.forward.as_deref().is_some_and(accepts) {
                    bridge.core().handle_progress();
                }
            }
            Received::Released(packet_id) => {
                Packet::V3(v4::Packet::PubComp(v4::PubComp::new(packet_id)))
                    .write(self.client.writer.buffer())?;
            }
            Received::Pong => self.own.handle_pong(),
            Received::Disconnected(code) => {
                if let Some(forward) = &bridge.forward {
                    let was_paced = forward.core().is_oldest_paced();
                    let is_quota = forward.core().handle_disconnect(&forward.now(), code);
                    self.has_other_cause |= is_quota;
                    self.is_quota_repeated = is_quota && was_paced;
                }
                return Err(codec::explain(code));
            }
            Received::Nothing => {}
        }
        Ok(())
    }

    async fn take_message(&mut self, mut inbound: Inbound) {
        let (bridge, packet_id) = (self.bridge, inbound.packet_id);
        if self.stopping_since.is_some() && packet_id.is_some() {
            // The next connection gets it.
            return;
        }
        self.own.handle_received(&inbound.message);
        self.exact_ids
            .extend(packet_id.filter(|_| inbound.message.qos == Qos::ExactlyOnce));
        if let Some(defect) = inbound.defect.take() {
            lock(&bridge.subscriptions).count(&inbound.message.topic, false);
            bridge
                .report_skipped(self.control, inbound.message.topic, defect)
                .await;
            bridge.core().handle_unusable(packet_id);
        } else if self.own.contains(&inbound) {
            bridge.core().handle_echo(packet_id);
        } else {
            let message = &mut inbound.message;
            lock(&bridge.subscriptions).count(&message.topic, true);
            let local: Arc<str> = bridge.config.renaming().local(&message.topic).into();
            message.retain = message.retain && !self.own.replaces(&message.topic, &local);
            message.topic = local;
            bridge.core().handle_publish(packet_id, inbound.message);
        }
    }
}

//! One accepted connection of a bridge: packets in both directions, until it fails.

use std::sync::Arc;
use std::time::Duration;

use mqtt::bridge::{BridgeState, KeepAlive};
use mqtt::filter::matches;
use mqtt::message::Message;
use node::shard::control::Control;
use rumqttc::Packet;

use super::BridgeTask;
use super::client::{self, Client, Received};
use super::forward::Forward;

pub(super) struct Session<'a> {
    bridge: &'a Arc<BridgeTask>,
    control: &'a Arc<Control>,
    client: Client,
    keep_alive: KeepAlive,
}

impl<'a> Session<'a> {
    pub(super) fn new(
        bridge: &'a Arc<BridgeTask>,
        control: &'a Arc<Control>,
        client: Client,
    ) -> Self {
        let period_ms = u64::try_from(bridge.config.keep_alive.as_millis()).unwrap_or(u64::MAX);
        Self {
            bridge,
            control,
            client,
            keep_alive: KeepAlive::new(period_ms, bridge.now_ms()),
        }
    }

    /// Returns why the connection has ended.
    pub(super) async fn serve(mut self) -> String {
        let reason = loop {
            if let Err(reason) = self.turn().await {
                break reason;
            }
        };
        if let Some(forward) = &self.bridge.forward {
            let is_own_fault = !self.bridge.core().can_receive();
            forward.core().handle_lost(&forward.now(), is_own_fault);
            forward.wake();
        }
        reason
    }

    /// Queues what is due, gives a batch to the log, and waits for the next event.
    async fn turn(&mut self) -> Result<(), String> {
        let (bridge, now_ms) = (self.bridge, self.bridge.now_ms());
        self.queue_due_packets(now_ms)?;
        let forward = bridge.forward.as_deref();
        let mut left = Duration::from_millis(self.keep_alive.poll_timeout().saturating_sub(now_ms));
        if let Some(forward) = forward {
            left = left.min(self.queue_messages(forward)?);
        }
        let batch = bridge.core().poll_batch(now_ms);
        if let Some(batch) = batch {
            tokio::spawn(Arc::clone(bridge).append(Arc::clone(self.control), batch));
        }
        let can_receive = bridge.core().can_receive();
        let Client { reader, writer } = &mut self.client;
        let prefix = &bridge.config.topic_prefix;
        let sendable = async {
            match forward {
                Some(forward) => forward.sendable.notified().await,
                None => std::future::pending().await,
            }
        };
        let received = tokio::select! {
            biased;
            written = writer.write(), if writer.is_pending() => return written,
            received = reader.receive(prefix), if can_receive => Some(received?),
            () = bridge.wait_for_work() => None,
            () = sendable => None,
            () = tokio::time::sleep(left) => None,
        };
        let is_sending = forward.is_some_and(|one| one.core().is_sending(&one.now()));
        if reader.take_progress() || received.is_some() || !can_receive || is_sending {
            self.keep_alive.handle_progress(bridge.now_ms());
        } else if self.keep_alive.has_timed_out(bridge.now_ms()) {
            return Err("keep-alive timeout: no response to PINGREQ".to_owned());
        }
        match received {
            Some(Received::Subscribed(granted)) => bridge.core().handle_subscribed(&granted)?,
            Some(Received::Published(packet_id, message)) => self.take_message(packet_id, message),
            Some(Received::Acknowledged(packet_id)) => self.take_acknowledgements(packet_id),
            Some(Received::Nothing) | None => {}
        }
        Ok(())
    }

    /// Queues the subscription, the acknowledgements and the ping that are due.
    fn queue_due_packets(&mut self, now_ms: u64) -> Result<(), String> {
        let (mut core, writer) = (self.bridge.core(), &mut self.client.writer);
        if let Some(filters) = core.poll_subscribe() {
            writer.queue(&client::subscribe(&filters))?;
        }
        // A broker that does not read gets no more, so the bridge soon stops reading too.
        let is_blocked = writer.is_pending();
        while !is_blocked && let Some(packet_id) = core.next_acknowledgement() {
            writer.queue(&client::acknowledge(packet_id))?;
            core.handle_acknowledged();
        }
        if self.keep_alive.poll_ping(now_ms) {
            writer.queue(&Packet::PingReq)?;
        }
        Ok(())
    }

    /// Queues the messages that may be forwarded; returns the time until that can change by itself.
    fn queue_messages(&mut self, forward: &Forward) -> Result<Duration, String> {
        // Not before the subscriptions, or an echo would be expected in vain.
        if self.bridge.core().state() == BridgeState::Connecting {
            return Ok(Duration::MAX);
        }
        let (now, mut core) = (forward.now(), forward.core());
        if core.is_overdue(&now) {
            return Err("timeout: the broker does not acknowledge a message".to_owned());
        }
        while let Some(publish) = core.poll_publish(&now) {
            let (topic, payload) = (&publish.message.topic, &publish.message.payload);
            let mut filters = self.bridge.config.filters.iter();
            if filters.any(|one| matches(&one.filter, topic)) {
                (self.bridge.echoes()).handle_sent(self.bridge.now_ms(), topic, payload);
            }
            self.client.writer.queue(&client::publish(publish))?;
        }
        forward.wake();
        let due = core.poll_timeout(&now);
        Ok(due.map_or(Duration::MAX, |due| due.saturating_sub(now.monotonic)))
    }

    fn take_message(&self, packet_id: Option<u16>, message: Message) {
        let (bridge, payload) = (self.bridge, &message.payload);
        let topic = message.topic.get(bridge.config.topic_prefix.len()..);
        let is_echo = (bridge.echoes()).take(bridge.now_ms(), topic.unwrap_or_default(), payload);
        match is_echo {
            true => bridge.core().handle_echo(packet_id),
            false => bridge.core().handle_publish(packet_id, message),
        }
    }

    /// Takes a PUBACK, and those that have arrived directly after it.
    fn take_acknowledgements(&mut self, first: u16) {
        let Some(forward) = &self.bridge.forward else {
            return;
        };
        let (now, mut is_accepted) = (forward.now(), false);
        let others = std::iter::from_fn(|| self.client.reader.next_acknowledgement());
        for packet_id in std::iter::once(first).chain(others) {
            is_accepted |= forward.core().handle_acknowledged(&now, packet_id);
        }
        if is_accepted {
            self.bridge.core().handle_forwarded();
        }
    }
}

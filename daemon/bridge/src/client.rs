//! Connects a bridge to its broker, in the highest version of MQTT that both speak.
//!
//! Invariant: a failure of the link never causes a fallback to MQTT 3.1.1, in which a broker may
//! acknowledge what it discards.

use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bridge::BrokerLimits;
use daemon_config::mqtt_bridge::{BridgeConfig, Protocol};
use daemon_config::security::BridgeSecurity;
use daemon_outbound::{Meter, StallMonitor, tokio_stream};
use daemon_runtime::sys::socket::give_up_after;
use rumqttc::mqttbytes::v4;
use rumqttc::v5::mqttbytes::v5;
use tokio::time::timeout;

use super::codec::{self, Packet};
use super::connect_rate;
use super::transport::{self, Frame, Reader, Writer};
use crate::limits::{
    MQTT_BRIDGE_CONNECT_SECONDS, MQTT_BRIDGE_DRAIN_WAIT, MQTT_FORWARD_SEGMENT_TIMEOUT,
};

const TIMEOUT: Duration = Duration::from_secs(MQTT_BRIDGE_CONNECT_SECONDS);

/// What a bridge needs to connect.
pub(super) struct Dialler<'a> {
    pub(super) config: &'a BridgeConfig,
    pub(super) client_id: Arc<str>,
    pub(super) security: &'a BridgeSecurity,
    pub(super) meter: &'a Meter,
    pub(super) packet_bytes_max: usize,
    /// In MQTT 3.1.1, it first tries to connect as a bridge.
    pub(super) tries_as_bridge: bool,
    /// The broker has accepted it as a bridge before.
    pub(super) was_bridge: bool,
    /// Set by any CONNACK without a session, since the next one finds an empty session.
    pub(super) has_new_session: &'a AtomicBool,
}

/// An accepted connection.
pub(super) struct Client {
    pub(super) reader: Reader,
    pub(super) writer: Writer,
    pub(super) monitor: StallMonitor,
    pub(super) terms: Terms,
}

/// What the CONNACK has said.
pub(super) struct Terms {
    pub(super) protocol: Protocol,
    /// The broker speaks MQTT 3.1.1 and has accepted it as a bridge: it keeps the retain flag, and
    /// sends no echoes.
    pub(super) is_bridge: bool,
    pub(super) session_present: bool,
    /// How long the broker keeps the session after a connection, if it has announced a limit.
    pub(super) session_expiry: Option<Duration>,
    pub(super) keep_alive: Duration,
    pub(super) limits: BrokerLimits,
    pub(super) takes_retained: bool,
    /// How long it took.
    pub(super) response_time: Duration,
    /// What does not work on this connection.
    pub(super) fault: Option<String>,
}

/// Why there is no connection, with a sentence for the operator.
enum Failure {
    Unreachable(String),
    /// CONNECT got no CONNACK.
    Unanswered(String),
    /// A CONNACK says that the broker does not understand this version.
    Version(String),
    Refused(String),
}

impl Failure {
    fn into_reason(self) -> String {
        let (Self::Unreachable(reason)
        | Self::Unanswered(reason)
        | Self::Version(reason)
        | Self::Refused(reason)) = self;
        reason
    }
}

async fn in_time<T>(step: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let late = |_| {
        Err(format!(
            "timeout: no response within {MQTT_BRIDGE_CONNECT_SECONDS} s"
        ))
    };
    timeout(TIMEOUT, step).await.unwrap_or_else(late)
}

impl Dialler<'_> {
    /// Connects in `protocol`, or else finds one. A refused will does not stop the bridge.
    pub(super) async fn dial(
        &self,
        protocol: Option<Protocol>,
        will_topic: Option<&str>,
    ) -> Result<Client, String> {
        let failure = match self.negotiate(protocol, will_topic).await {
            Ok(client) => return Ok(client),
            Err(failure) => failure,
        };
        let Some(topic) = will_topic.filter(|_| !matches!(failure, Failure::Unreachable(_))) else {
            return Err(failure.into_reason());
        };
        let control = self
            .negotiate(protocol, None)
            .await
            .map_err(Failure::into_reason)?;
        let wanted = (control.terms.protocol, will_topic);
        let (mut client, has_will) = self
            .confirm(control, wanted, None)
            .await
            .map_err(Failure::into_reason)?;
        if !has_will {
            client.terms.fault = Some(format!(
                "the broker refuses a will for {topic}; check the right to publish there, or set \
                 will.retain = false"
            ));
        }
        Ok(client)
    }

    async fn negotiate(
        &self,
        protocol: Option<Protocol>,
        will_topic: Option<&str>,
    ) -> Result<Client, Failure> {
        match self
            .connect(protocol.unwrap_or(Protocol::V5), will_topic)
            .await
        {
            Err(Failure::Version(_)) if protocol.is_none() => {
                self.connect(Protocol::V3, will_topic).await
            }
            Err(Failure::Unanswered(_)) if protocol.is_none() => {
                let control = self.connect(Protocol::V3, will_topic).await?;
                Ok(self
                    .confirm(control, (Protocol::V5, will_topic), will_topic)
                    .await?
                    .0)
            }
            result => result,
        }
    }

    /// A lesser connection was accepted after the wanted one had failed. The link may have returned
    /// in between, so the wanted one gets another attempt. Returns whether that succeeded.
    async fn confirm(
        &self,
        control: Client,
        (protocol, will_topic): (Protocol, Option<&str>),
        lesser_will: Option<&str>,
    ) -> Result<(Client, bool), Failure> {
        let lesser = control.terms.protocol;
        control.disconnect().await;
        match self.connect(protocol, will_topic).await {
            Ok(client) => Ok((client, true)),
            Err(failure @ Failure::Unreachable(_)) => Err(failure),
            Err(_) => Ok((self.connect(lesser, lesser_will).await?, false)),
        }
    }

    async fn open(&self) -> Result<(Reader, Writer, StallMonitor), String> {
        connect_rate::wait(self.config, &self.client_id).await;
        let stream = tokio_stream::connect(
            &self.config.address,
            &self.security.route,
            self.meter,
            TIMEOUT,
        );
        let (stream, monitor) = stream.await.map_err(|error| error.to_string())?;
        if self.config.forward.is_enabled() {
            give_up_after(stream.as_raw_fd(), MQTT_FORWARD_SEGMENT_TIMEOUT)
                .map_err(|error| error.to_string())?;
        }
        let (reader, writer) =
            in_time(transport::open(stream, self.config, self.packet_bytes_max)).await?;
        Ok((reader, writer, monitor))
    }

    async fn connect(
        &self,
        protocol: Protocol,
        will_topic: Option<&str>,
    ) -> Result<Client, Failure> {
        let tries_as_bridge = protocol == Protocol::V3 && self.tries_as_bridge;
        let client = self.attempt(protocol, tries_as_bridge, will_topic).await?;
        if !tries_as_bridge || !self.was_bridge || client.terms.is_bridge {
            return Ok(client);
        }
        // The link may have returned between the attempt as a bridge and the plain one.
        client.disconnect().await;
        self.attempt(protocol, true, will_topic).await
    }

    async fn attempt(
        &self,
        protocol: Protocol,
        tries_as_bridge: bool,
        will_topic: Option<&str>,
    ) -> Result<Client, Failure> {
        if tries_as_bridge {
            let result = Box::pin(self.exchange(protocol, true, will_topic)).await;
            // The standard lets a broker refuse that protocol level, or close the connection.
            if matches!(result, Ok(_) | Err(Failure::Unreachable(_))) {
                return result;
            }
        }
        Box::pin(self.exchange(protocol, false, will_topic)).await
    }

    async fn exchange(
        &self,
        protocol: Protocol,
        is_bridge: bool,
        will_topic: Option<&str>,
    ) -> Result<Client, Failure> {
        let (mut reader, mut writer, mut monitor) =
            Box::pin(self.open()).await.map_err(Failure::Unreachable)?;
        let (config, sent_at) = (self.config, Instant::now());
        let password = self.security.password.as_deref().unwrap_or_default();
        let exchange = in_time(async {
            codec::connect(
                protocol,
                is_bridge,
                config,
                (&self.client_id, password),
                will_topic,
            )
            .write(writer.buffer())?;
            writer.write().await?;
            loop {
                reader.fill().await?;
                if let Some(frame) = reader.next_frame()? {
                    return Ok(frame);
                }
            }
        });
        // A broker that wants a client certificate may just reset the connection.
        let hint = match config.has_tls && config.tls_files.certificate.is_none() {
            true => "; the broker may want a certificate of this gateway: ssl.certificate.location",
            false => "",
        };
        // The CONNECT arrives at some time during the exchange, which may also be cancelled.
        connect_rate::start_interval(config, &self.client_id);
        let response = exchange.await;
        connect_rate::start_interval(config, &self.client_id);
        let connack = response.map_err(|reason| Failure::Unanswered(reason + hint))?;
        monitor.handle_response();
        let mut terms = Terms::read(connack, config, sent_at.elapsed())?;
        terms.is_bridge = is_bridge;
        self.has_new_session
            .fetch_or(!terms.session_present, Ordering::Relaxed);
        if config
            .protocol
            .is_some_and(|wanted| wanted != terms.protocol)
        {
            return Err(Failure::Version(codec::explain(1)));
        }
        Ok(Client {
            reader,
            writer,
            monitor,
            terms,
        })
    }
}

impl Terms {
    /// The length of a CONNACK tells its version.
    fn read(
        mut frame: Frame,
        config: &BridgeConfig,
        response_time: Duration,
    ) -> Result<Self, Failure> {
        let (&[0x20, ..], &[flags, code, ref rest @ ..]) = frame.bytes.split_at(frame.header_bytes)
        else {
            return Err(Failure::Unanswered(
                "the broker's first packet is not a CONNACK".to_owned(),
            ));
        };
        let protocol = if rest.is_empty() {
            Protocol::V3
        } else {
            Protocol::V5
        };
        match (code, protocol) {
            (0, _) => {}
            (1 | 0x81 | 0x82 | 0x84, _) => return Err(Failure::Version(codec::explain(code))),
            // It may have misread a CONNECT of MQTT 5.
            (_, Protocol::V3) => return Err(Failure::Unanswered(codec::explain(code))),
            (_, Protocol::V5) => return Err(Failure::Refused(codec::explain(code))),
        }
        let mut terms = Self {
            protocol,
            is_bridge: false,
            session_present: flags & 1 != 0,
            session_expiry: None,
            keep_alive: config.keep_alive,
            limits: BrokerLimits {
                takes_properties: protocol == Protocol::V5,
                ..BrokerLimits::NONE
            },
            takes_retained: true,
            response_time,
            fault: None,
        };
        let malformed = |error| {
            Failure::Refused(format!(
                "malformed CONNACK: {error}; try protocol.version = \"3.1.1\""
            ))
        };
        if protocol == Protocol::V5
            && let v5::Packet::ConnAck(connack) =
                v5::Packet::read(&mut frame.bytes, None).map_err(malformed)?
            && let Some(properties) = connack.properties
        {
            terms.restrict(&properties, config);
        }
        Ok(terms)
    }

    fn restrict(&mut self, properties: &v5::ConnAckProperties, config: &BridgeConfig) {
        if let Some(seconds @ 1..) = properties.server_keep_alive {
            self.keep_alive = self.keep_alive.min(Duration::from_secs(seconds.into()));
        }
        if let Some(count @ 1..) = properties.receive_max {
            self.limits.in_flight = count.into();
        }
        if let Some(bytes @ 1..) = properties.max_packet_size {
            self.limits.packet_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        }
        if let Some(seconds) = properties.session_expiry_interval {
            self.session_expiry = Some(Duration::from_secs(seconds.into()));
        }
        self.takes_retained = properties.retain_available != Some(0);
        if properties.max_qos == Some(0) && config.forward.is_enabled() {
            self.limits.in_flight = 0;
            self.fault =
                Some("the broker takes no messages with QoS 1, so none is forwarded".to_owned());
        }
    }
}

impl Client {
    /// Ends the connection so that the broker discards the will.
    pub(super) async fn disconnect(self) {
        self.close(Packet::V3(v4::Packet::Disconnect)).await;
    }

    /// Ends a connection in MQTT 5, and its session.
    pub(super) async fn end_session(self) {
        self.close(Packet::EndSession).await;
    }

    async fn close(mut self, packet: Packet) {
        if packet.write(self.writer.buffer()).is_ok() {
            // It is closed in any case.
            let _unsent = timeout(MQTT_BRIDGE_DRAIN_WAIT, self.writer.write()).await;
        }
    }
}

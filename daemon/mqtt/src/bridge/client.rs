//! The connection of a bridge to its broker: TCP, TLS, and `rumqttc` as the codec.
//!
//! `rumqttc`'s event loop is not used. It reads up to ten packets ahead, each of any size, and it
//! gives up on a late PINGRESP even while a large message is arriving.
//!
//! Invariants:
//! 1. With subscriptions the session is persistent (`clean_session=false`). They have QoS 0 or 1.
//! 2. At most one large packet is in memory, and a small payload does not pin the read buffer.
//! 3. Writing never keeps the bridge from reading: the broker may be waiting to write too.

use std::collections::VecDeque;
use std::io;
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use config::mqtt_bridge::BridgeConfig;
use config::security::BridgeSecurity;
use mqtt::bridge::BridgeFilter;
use mqtt::message::{Message, Qos};
use rumqttc::mqttbytes::Error as CodecError;
use rumqttc::{
    Connect, ConnectReturnCode, Packet, PubAck, Publish, QoS, Subscribe, SubscribeFilter,
    SubscribeReasonCode,
};
use runtime::stream::refusal::{ClientKeys, explain_to_client};
use runtime::stream::tls_error;
use runtime::sys::socket::give_up_after;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::limits::{
    MQTT_BRIDGE_CONNECT_SECONDS, MQTT_FORWARD_SEGMENT_TIMEOUT, MQTT_READ_AHEAD_BYTES,
};
use crate::refusals;

const TIMEOUT: Duration = Duration::from_secs(MQTT_BRIDGE_CONNECT_SECONDS);

/// A packet of the broker.
#[derive(Debug)]
pub(super) enum Received {
    /// SUBACK: for each filter whether it was granted.
    Subscribed(Vec<bool>),
    /// A message, with its packet identifier if it is to be acknowledged.
    Published(Option<u16>, Message),
    /// PUBACK for a forwarded message.
    Acknowledged(u16),
    /// Nothing that the bridge has to know.
    Nothing,
}

/// What a bridge needs to connect, with the contents of its files.
#[derive(Clone)]
pub(super) struct Dialler {
    connect: Connect,
    tls: Option<Arc<ClientConfig>>,
    packet_bytes_max: usize,
}

/// An open connection.
pub(super) struct Client {
    pub(super) reader: Reader,
    pub(super) writer: Writer,
}

/// Its incoming half.
pub(super) struct Reader {
    stream: ReadHalf<Box<dyn Stream>>,
    input: BytesMut,
    has_progress: Arc<AtomicBool>,
    packet_bytes_max: usize,
}

/// Its outgoing half.
pub(super) struct Writer {
    stream: WriteHalf<Box<dyn Stream>>,
    output: VecDeque<Bytes>,
    /// Packets after those in `output`, which are written together.
    collected: BytesMut,
    needs_flush: bool,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Notes every read below TLS: on a slow link one TLS record can take several keep-alive periods.
struct Watched {
    socket: TcpStream,
    has_progress: Arc<AtomicBool>,
}

impl Dialler {
    /// Reads the files that the configuration names.
    ///
    /// Errors: a line that begins with the key and names the file.
    pub(super) fn new(
        config: &BridgeConfig,
        client_id: &str,
        packet_bytes_max: usize,
    ) -> Result<Self, String> {
        let mut connect = Connect::new(client_id);
        connect.clean_session = config.filters.is_empty();
        connect.keep_alive = u16::try_from(config.keep_alive.as_secs()).unwrap_or(u16::MAX);
        let BridgeSecurity { password, tls } = BridgeSecurity::load(config)?;
        if let Some(username) = &config.username {
            connect.set_login(username, password.unwrap_or_default());
        }
        Ok(Self {
            connect,
            tls,
            packet_bytes_max,
        })
    }

    /// Connects and waits for CONNACK. Returns the connection and Session Present.
    ///
    /// Errors: a sentence for the operator.
    pub(super) async fn dial(&self, config: &BridgeConfig) -> Result<(Client, bool), String> {
        let dialled = tokio::time::timeout(TIMEOUT, self.connect(config)).await;
        dialled.unwrap_or_else(|_elapsed| {
            Err(format!(
                "timeout: no response within {MQTT_BRIDGE_CONNECT_SECONDS} s"
            ))
        })
    }

    async fn connect(&self, config: &BridgeConfig) -> Result<(Client, bool), String> {
        let host = config.address.host.as_str();
        let socket = TcpStream::connect((host, config.address.port)).await;
        let socket = socket.and_then(|socket| socket.set_nodelay(true).map(|()| socket));
        let socket = socket.and_then(|socket| match config.forward.is_enabled() {
            true => {
                give_up_after(socket.as_raw_fd(), MQTT_FORWARD_SEGMENT_TIMEOUT).map(|()| socket)
            }
            false => Ok(socket),
        });
        let has_progress = Arc::default();
        let watched = Watched {
            socket: socket.map_err(|error| error.to_string())?,
            has_progress: Arc::clone(&has_progress),
        };
        // A broker that wants a client certificate may just reset the connection.
        let hint = match config.has_tls && config.tls_files.certificate.is_none() {
            true => "; the broker may want a certificate of this gateway: ssl.certificate.location",
            false => "",
        };
        let stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(watched),
            Some(tls) => {
                let name = ServerName::try_from(host.to_owned());
                let name = name.map_err(|error| format!("TLS: {error}"))?;
                let secured = TlsConnector::from(Arc::clone(tls))
                    .connect(name, watched)
                    .await;
                Box::new(secured.map_err(|error| match tls_error(&error) {
                    Some(cause) => {
                        let keys = ClientKeys::CONFIGURATION;
                        format!("TLS: {}", explain_to_client(cause, Some(host), keys))
                    }
                    None => format!("TLS: {error}{hint}"),
                })?)
            }
        };
        let mut client = Client::new(stream, has_progress, self.packet_bytes_max);
        let hinted = |reason: String| reason + hint;
        client
            .writer
            .queue(&Packet::Connect(self.connect.clone()))?;
        client.writer.write().await.map_err(hinted)?;
        let Packet::ConnAck(connack) = client.reader.read().await.map_err(hinted)? else {
            return Err("the broker's first packet is not a CONNACK".to_owned());
        };
        let reason = match connack.code {
            ConnectReturnCode::Success => return Ok((client, connack.session_present)),
            ConnectReturnCode::BadUserNamePassword => "the broker refuses user name or password",
            ConnectReturnCode::NotAuthorized => {
                "the broker refuses this client: user name, password or certificate (not authorized)"
            }
            ConnectReturnCode::BadClientId => "the broker refuses the client identifier",
            ConnectReturnCode::RefusedProtocolVersion => "the broker does not speak MQTT 3.1.1",
            ConnectReturnCode::ServiceUnavailable => "the broker says that it is not available",
        };
        Err(reason.to_owned())
    }
}

impl Client {
    fn new(
        stream: Box<dyn Stream>,
        has_progress: Arc<AtomicBool>,
        packet_bytes_max: usize,
    ) -> Self {
        let (incoming, outgoing) = tokio::io::split(stream);
        Self {
            reader: Reader {
                stream: incoming,
                input: BytesMut::new(),
                has_progress,
                packet_bytes_max,
            },
            writer: Writer {
                stream: outgoing,
                output: VecDeque::new(),
                collected: BytesMut::new(),
                needs_flush: false,
            },
        }
    }
}

impl Writer {
    /// Whether [`Writer::write`] has work.
    pub(super) fn is_pending(&self) -> bool {
        self.needs_flush
    }

    /// Adds a packet to those that are to be written.
    ///
    /// Errors: why the connection cannot be used any more.
    pub(super) fn queue(&mut self, packet: &Packet) -> Result<(), String> {
        self.needs_flush = true;
        let encoded = packet.write(&mut self.collected, usize::MAX).map(drop);
        encoded.map_err(|error| format!("failed to encode a packet: {error}"))
    }

    /// Writes all that is queued. Safe to cancel.
    ///
    /// Errors: why the connection cannot be used any more.
    pub(super) async fn write(&mut self) -> Result<(), String> {
        if !self.collected.is_empty() {
            // Not split off, which would keep the buffer of a large message.
            let collected = std::mem::take(&mut self.collected);
            self.output.push_back(collected.freeze());
        }
        while let Some(first) = self.output.front_mut() {
            match self.stream.write(first).await {
                Ok(0) => return Err("the broker takes no more bytes".to_owned()),
                Ok(count) if count < first.len() => first.advance(count),
                Ok(_) => drop(self.output.pop_front()),
                Err(error) => return Err(error.to_string()),
            }
        }
        self.stream
            .flush()
            .await
            .map_err(|error| error.to_string())?;
        self.needs_flush = false;
        Ok(())
    }
}

impl Reader {
    /// Whether bytes have arrived since the last call.
    pub(super) fn take_progress(&self) -> bool {
        self.has_progress.swap(false, Ordering::Relaxed)
    }

    /// The next packet if it is a PUBACK that has arrived already. Taking those together lets
    /// their successors share a write.
    pub(super) fn next_acknowledgement(&mut self) -> Option<u16> {
        const PUBACK: [u8; 2] = [0x40, 2];
        let packet_id = u16::from_be_bytes(*self.input.strip_prefix(&PUBACK)?.first_chunk()?);
        self.input.advance(PUBACK.len() + size_of::<u16>());
        Some(packet_id)
    }

    /// The next packet; `prefix` is put before the topic of a message. Safe to cancel.
    ///
    /// Errors: why the connection cannot be used any more.
    pub(super) async fn receive(&mut self, prefix: &str) -> Result<Received, String> {
        let packet = self.read().await?;
        if let Packet::SubAck(suback) = &packet {
            let granted = |code: &SubscribeReasonCode| *code != SubscribeReasonCode::Failure;
            return Ok(Received::Subscribed(
                suback.return_codes.iter().map(granted).collect(),
            ));
        }
        if let Packet::PubAck(puback) = &packet {
            return Ok(Received::Acknowledged(puback.pkid));
        }
        let Packet::Publish(mut publish) = packet else {
            return Ok(Received::Nothing);
        };
        if publish.payload.len() > MQTT_READ_AHEAD_BYTES {
            // The payload keeps the buffer, and frees it.
            self.input = BytesMut::from(&self.input[..]);
        } else {
            publish.payload = Bytes::copy_from_slice(&publish.payload);
        }
        published(publish, prefix)
    }

    async fn read(&mut self) -> Result<Packet, String> {
        loop {
            let error = match Packet::read(&mut self.input, self.packet_bytes_max) {
                Ok(packet) => return Ok(packet),
                Err(error) => error,
            };
            if let CodecError::PayloadSizeLimitExceeded(bytes) = error {
                refusals::PACKET_SIZE.count();
                return Err(format!(
                    "a packet of {bytes} bytes is larger than mqtt.packet.max.bytes ({}): raise \
                     it, or lower the broker's limit",
                    self.packet_bytes_max
                ));
            }
            let CodecError::InsufficientBytes(missing) = error else {
                return Err(format!("malformed packet: {error}"));
            };
            let ahead = MQTT_READ_AHEAD_BYTES.saturating_sub(self.input.len());
            self.input.reserve(missing.max(ahead));
            let read = self.stream.read_buf(&mut self.input).await;
            let is_end = |error: &io::Error| error.kind() == io::ErrorKind::UnexpectedEof;
            match read {
                Ok(1..) => {}
                Err(error) if !is_end(&error) => return Err(error.to_string()),
                Ok(0) | Err(_) => {
                    let reason = "the broker has closed the connection; if it always does, \
                                  another client may have the same client.id";
                    return Err(reason.to_owned());
                }
            }
        }
    }
}

/// A SUBSCRIBE for these filters.
pub(super) fn subscribe(filters: &[BridgeFilter]) -> Packet {
    let all = filters.iter().map(|one| {
        let qos = match one.qos {
            Qos::AtMostOnce => QoS::AtMostOnce,
            Qos::AtLeastOnce | Qos::ExactlyOnce => QoS::AtLeastOnce,
        };
        SubscribeFilter::new(one.filter.clone(), qos)
    });
    let mut subscribe = Subscribe::new_many(all);
    // Forwarded messages have higher identifiers, and one SUBSCRIBE is open at a time.
    subscribe.pkid = 1;
    Packet::Subscribe(subscribe)
}

/// Acknowledges the message with QoS 1 of this packet identifier.
pub(super) fn acknowledge(packet_id: u16) -> Packet {
    Packet::PubAck(PubAck::new(packet_id))
}

/// The PUBLISH of a forwarded message.
pub(super) fn publish(forwarded: mirror::bridge::Publish) -> Packet {
    let message = forwarded.message;
    let mut publish = Publish::from_bytes(&*message.topic, QoS::AtLeastOnce, message.payload);
    (publish.pkid, publish.retain) = (forwarded.packet_id, message.is_retained);
    Packet::Publish(publish)
}

fn published(publish: Publish, prefix: &str) -> Result<Received, String> {
    let (packet_id, qos) = match publish.qos {
        QoS::AtMostOnce => (None, Qos::AtMostOnce),
        QoS::AtLeastOnce => (Some(publish.pkid), Qos::AtLeastOnce),
        QoS::ExactlyOnce => {
            // Left in the session by another client that had the same identifier.
            let reason = "a message came with QoS 2, which was not subscribed to: delete the session \
                          of this client identifier at the broker";
            return Err(reason.to_owned());
        }
    };
    if publish.topic.is_empty() || publish.topic.contains(['+', '#', '\0']) {
        return Err(format!("{:?} is not a valid topic name", publish.topic));
    }
    let message = Message {
        topic: [prefix, &publish.topic].concat().into(),
        payload: publish.payload,
        qos,
        retain: publish.retain,
        properties: None,
    };
    Ok(Received::Published(packet_id, message))
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.socket).poll_read(context, buffer);
        self.has_progress
            .fetch_or(polled.is_ready(), Ordering::Relaxed);
        polled
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

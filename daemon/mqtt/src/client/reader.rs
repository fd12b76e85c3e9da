//! The reading half of an MQTT connection.
//!
//! What it is        one task per connection; it reads into a small buffer and hands the bytes on.
//!                   While the connection cannot take what was read, it reads a little ahead, so
//!                   that a PINGREQ is seen, and then no more.
//! Invariants        1. no read is ever cancelled: closing shuts the socket down and the read
//!                      returns.
//!                   2. a packet larger than the read buffer is read only after its memory is
//!                      reserved.

use std::io;
use std::pin::Pin;
use std::rc::Rc;

use access::Session;
use mqtt::tls_records::RecordSplitter;
use node::shard::{ConnectionId, Shard};
use runtime::stream::{Reader, Stream};

use crate::base::limits::{MQTT_READ_AHEAD_BYTES, MQTT_READ_BUFFER_IDLE_BYTES};
use crate::base::{BaseState, stall};
use crate::client::connection::MqttConnection;
use crate::client::sender::Sender;
use crate::client::turns::{run_in_turn, turn_size};
use crate::client::{ClientState, deliver, open};
use crate::intake::batcher;
use crate::routing::RoutingState;
use crate::routing::router::offline;

/// What stands between the bytes of a socket and those of MQTT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// Nothing.
    Plain,
    /// WebSocket.
    WebSocket,
}

impl Framing {
    /// Keeps the TLS records to a new client within the buffer of a small device.
    pub fn split_tls_records(self, stream: &Stream) {
        let mut splitter = RecordSplitter::new(self == Self::WebSocket);
        let take_record = move |front: &[u8], bytes| splitter.take_record(front, bytes);
        stream.writer.split_tls_records(take_record);
    }
}

/// Serves one connection until it ends. Not an `async fn`, whose state would keep space for the
/// arguments for as long as the client is connected.
pub fn serve(
    shard: Rc<Shard>,
    stream: Stream,
    session: Session,
    id: ConnectionId,
    framing: Framing,
) -> Pin<Box<dyn Future<Output = ()>>> {
    if !session.count_before_connect(&shard) || session.is_revoked(&shard) {
        return Box::pin(async {});
    }
    let descriptor = stream.descriptor();
    let (half, write_half) = stream.split();
    let clients = Rc::clone(ClientState::of(&shard));
    let connection = MqttConnection::new(
        &shard,
        id,
        (session, framing),
        Sender::new(descriptor, write_half),
    );
    clients.add(&connection);
    BaseState::of(&shard).metrics.count_opened();
    connection.watch_timeout(&shard);
    Box::pin(async move {
        let half = read_all(&shard, &connection, half).await;
        // Apart, so that its state takes memory at the end of a connection only.
        Box::pin(end(&shard, &connection)).await;
        clients.remove(&connection);
        BaseState::of(&shard).metrics.count_closed();
        drop(half);
    })
}

async fn end(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) {
    Box::pin(connection.finish_held(shard)).await;
    connection.handle_lost(shard);
    if stall::is_disk_full(shard) {
        batcher::withdraw_closed(shard);
    }
    let turn = ClientState::of(shard)
        .turns
        .closing
        .reserve(turn_size(shard))
        .await;
    run_in_turn(turn, Box::pin(release(shard, connection))).await;
}

/// Gives back what the connection held.
async fn release(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) {
    deliver::resume_if_parked(shard, connection);
    open::finish(shard, connection).await;
    if connection.expiry_seconds.get() > 0 && !BaseState::of(shard).stopping.get() {
        offline::handle_disconnected(shard, connection.client_id());
    }
    connection.finish_leftovers(shard).await;
    connection.finish_sending().await;
}

async fn read_all(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, mut half: Reader) -> Reader {
    let metrics = &BaseState::of(shard).metrics;
    let router = &RoutingState::of(shard).router;
    let mut buffer = Vec::with_capacity(MQTT_READ_BUFFER_IDLE_BYTES);
    // Bytes since the socket was last empty: the short end of a packet is no reason to shrink.
    let mut burst_bytes = 0_usize;
    while !connection.is_closed() {
        shard.watch_memory();
        connection.wait_for_room(shard).await;
        shard.wait_until_not_congested().await;
        if connection.is_closed() {
            break;
        }
        let result;
        (result, buffer) = half.read(buffer).await;
        let Ok(1..) = result else { break };
        let rest = read_rest(&mut half, &mut buffer);
        let count = buffer.len();
        shard.metrics().count_received(count);
        let publishes = metrics.received.get().publishes;
        if !connection.handle_bytes(shard, &buffer) || rest.is_err() {
            break;
        }
        if connection.publishes.cadence.take_held() {
            // Most MQTT libraries leave Nagle's algorithm on.
            connection.sender.acknowledge_now();
        }
        if router.is_late() && metrics.received.get().publishes > publishes {
            Box::pin(router.pause_publisher()).await;
        }
        let is_full = buffer.capacity() == count;
        buffer.clear();
        burst_bytes = burst_bytes.saturating_add(count);
        resize(&mut buffer, is_full, burst_bytes);
        burst_bytes *= usize::from(is_full);
        connection.throttle(shard, count).await;
    }
    half
}

/// Extends a full buffer by what has arrived, so that the packets of one write take effect before
/// another client can react to the first of them.
pub(crate) fn read_rest(half: &mut Reader, buffer: &mut Vec<u8>) -> io::Result<()> {
    while buffer.len() == buffer.capacity() && buffer.len() < MQTT_READ_AHEAD_BYTES {
        buffer.reserve_exact((4 * buffer.len()).min(MQTT_READ_AHEAD_BYTES) - buffer.len());
        half.read_arrived(buffer)?;
    }
    Ok(())
}

/// A busy connection gets a larger buffer, a quiet one a small one.
pub(crate) fn resize(buffer: &mut Vec<u8>, is_full: bool, count: usize) {
    if is_full && buffer.capacity() < MQTT_READ_AHEAD_BYTES {
        buffer.reserve_exact((buffer.capacity() * 4).min(MQTT_READ_AHEAD_BYTES));
    } else if count < MQTT_READ_BUFFER_IDLE_BYTES && buffer.capacity() > MQTT_READ_BUFFER_IDLE_BYTES
    {
        *buffer = Vec::with_capacity(MQTT_READ_BUFFER_IDLE_BYTES);
    }
}

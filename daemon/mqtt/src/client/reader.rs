//! The reading half of an MQTT connection.
//!
//! One task per connection waits with a small buffer. It borrows the shard's buffer for the rest of
//! what has arrived, so that the packets of one write take effect before another client can react
//! to the first of them.
//!
//! Invariants:
//! 1. No read is ever cancelled: closing shuts the socket down and the read returns.
//! 2. More than the small buffer is read only after its memory is reserved.

use std::pin::Pin;
use std::rc::Rc;

use backpressure::limits::SMALL_BUFFER_BYTES;
use daemon_access::Session;
use daemon_access::inflow::ClientReader;
use daemon_mqtt_storage::base::{BaseState, refusals, stall};
use daemon_node::shard::{ConnectionId, Shard};
use daemon_runtime::stream::Stream;
use mqtt_wire::tls_records::RecordSplitter;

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
    let mut half = ClientReader::new(&shard, half);
    let clients = Rc::clone(ClientState::of(&shard));
    let connection = MqttConnection::new(
        &shard,
        id,
        (session, framing),
        Rc::clone(half.socket()),
        Sender::new(descriptor, write_half),
    );
    clients.add(&connection);
    BaseState::of(&shard).metrics.count_opened();
    connection.watch_timeout(&shard);
    Box::pin(async move {
        read_all(&shard, &connection, &mut half).await;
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

async fn read_all(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, half: &mut ClientReader) {
    let metrics = &BaseState::of(shard).metrics;
    let router = &RoutingState::of(shard).router;
    let mut buffer = Vec::with_capacity(SMALL_BUFFER_BYTES);
    loop {
        if half.wait_for_rest_of_record().await.is_err() {
            break;
        }
        shard.watch_memory();
        let Some(front) = connection.wait_until_readable(shard).await else {
            break;
        };
        shard.wait_until_not_congested().await;
        let Ok(has_more) = half.read_small(&mut buffer, front).await else {
            break;
        };
        let bytes_max = match has_more {
            true => half.readable_bytes(connection.buffered(shard)),
            false => 0,
        };
        let publishes = metrics.received.get().publishes;
        let ((count, goes_on), rest) = half.take_arrived(&buffer, bytes_max, |bytes| {
            shard.metrics().count_received(bytes.len());
            (bytes.len(), connection.handle_bytes(shard, bytes))
        });
        if !goes_on || rest.is_err() {
            break;
        }
        if connection.publishes.cadence.take_held() {
            // Most MQTT libraries leave Nagle's algorithm on.
            connection.sender.acknowledge_now();
        }
        if router.is_late() && metrics.received.get().publishes > publishes {
            Box::pin(router.pause_publisher()).await;
        }
        connection.throttle(shard, count).await;
    }
    if half.socket().is_overdue() {
        let (client_id, peer) = (connection.client_id(), connection.peer());
        refusals::PACKET_TIMEOUT.reached(format_args!("client {client_id:?} at {peer}"));
    }
}

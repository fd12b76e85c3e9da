//! Copies the bytes of a relayed client, one read at a time, until either side ends.
//!
//! Each function takes the descriptors of its source and of its target.

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::RawFd;
use std::pin::pin;

use backpressure::input::{Buffered, Front, Step};
use backpressure::limits::{READ_AHEAD_BYTES, SMALL_BUFFER_BYTES};
use daemon_access::inflow::ClientReader;
use daemon_mqtt_storage::base::limits::{MQTT_RELAY_CHECK_INTERVAL, MQTT_TUNNEL_UNSENT_BYTES};
use daemon_mqtt_storage::base::refusals;
use daemon_node::shard::Shard;
use daemon_runtime::stream::{Reader, Writer};
use daemon_runtime::sys::socket;
use daemon_runtime::task;

/// Leaves a backlog in the client's socket while the home does not read. `inspect` sees each read.
pub(super) async fn to_home(
    shard: &Shard,
    reader: &mut ClientReader,
    writer: &mut Writer,
    (source, target): (RawFd, RawFd),
    mut inspect: impl FnMut(&[u8]),
) {
    let mut buffer = Vec::with_capacity(SMALL_BUFFER_BYTES);
    loop {
        if reader.wait_for_rest_of_record().await.is_err() {
            break;
        }
        if reader.socket().poll_step(shard, Buffered::default()) == Step::Reserve {
            Box::pin(reader.socket().reserve(shard, Buffered::default())).await;
        }
        let Ok(has_more) = reader.read_small(&mut buffer, Front::Unknown).await else {
            break;
        };
        // One read may stay in the tunnel's send queue, so it shrinks with the receive queue.
        let bytes_max = match has_more {
            true => reader.readable_bytes(Buffered::default()),
            false => 0,
        };
        let bytes_max = bytes_max.min(reader.socket().queue_bytes() >> 2);
        let (unsent, rest) = reader.take_arrived(&buffer, bytes_max, |bytes| {
            inspect(bytes);
            try_send(writer, bytes)
        });
        if send_rest(writer, unsent, None).await.is_err() || rest.is_err() {
            break;
        }
        if shard.process().is_on_flash {
            // The home may hold the response that would carry TCP's acknowledgement.
            socket::acknowledge_now(source);
        }
        let is_behind = |bytes: u32| bytes as usize >= MQTT_TUNNEL_UNSENT_BYTES;
        if has_more && socket::unsent_bytes(target).is_some_and(is_behind) {
            reader.socket().settle(shard, Buffered::default());
            let _paused = reader.socket().pause(shard);
            let drained = Box::pin(writer.wait_until_drained(MQTT_TUNNEL_UNSENT_BYTES));
            if drained.await.is_err() {
                break;
            }
        }
    }
    if reader.socket().is_overdue() {
        refusals::PACKET_TIMEOUT.reached("a relayed client");
    }
    reader.socket().release();
}

/// A write that blocks is given up when the home has closed the tunnel.
pub(super) async fn to_client(reader: &mut Reader, writer: &mut Writer, sockets: (RawFd, RawFd)) {
    let mut buffer = Vec::with_capacity(SMALL_BUFFER_BYTES);
    while let Ok(has_more) = reader.read_small(&mut buffer).await {
        let bytes_max = usize::from(has_more) * READ_AHEAD_BYTES;
        let send = |bytes: &[u8], _| try_send(writer, bytes);
        let (unsent, rest) = reader.take_arrived(&buffer, bytes_max, send);
        if send_rest(writer, unsent, Some(sockets)).await.is_err() || rest.is_err() {
            return;
        }
    }
}

/// Returns a copy of what the socket does not take at once.
fn try_send(writer: &mut Writer, mut bytes: &[u8]) -> io::Result<Vec<u8>> {
    while !bytes.is_empty() {
        match writer.try_send(&[IoSlice::new(bytes)]) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => bytes = bytes.get(count..).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => return Err(error),
        }
    }
    Ok(bytes.to_vec())
}

/// Writes what [`try_send`] has left.
async fn send_rest(
    writer: &mut Writer,
    unsent: io::Result<Vec<u8>>,
    watched: Option<(RawFd, RawFd)>,
) -> io::Result<()> {
    let mut bytes = unsent?;
    while !bytes.is_empty() {
        let result;
        (result, bytes) = Box::pin(write(writer, bytes, watched)).await;
        match result? {
            0 => return Err(ErrorKind::WriteZero.into()),
            count => drop(bytes.drain(..count.min(bytes.len()))),
        }
    }
    Ok(())
}

async fn write(
    writer: &mut Writer,
    bytes: Vec<u8>,
    watched: Option<(RawFd, RawFd)>,
) -> (io::Result<usize>, Vec<u8>) {
    let mut writing = pin!(writer.write(bytes));
    let Some((source, target)) = watched else {
        return writing.await;
    };
    loop {
        match task::timeout(MQTT_RELAY_CHECK_INTERVAL, &mut writing).await {
            Ok(written) => return written,
            Err(_elapsed) if socket::peer_end(source).is_some() => socket::shut_down(target),
            Err(_elapsed) => {}
        }
    }
}

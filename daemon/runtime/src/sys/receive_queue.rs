//! The kernel's queue of bytes that have arrived on a socket and are not read yet.
//!
//! The caller owns each socket. After an error, its queue only keeps its size.

use std::io;
use std::os::fd::{BorrowedFd, RawFd};

use backpressure::limits::{
    CAPPED_SEGMENT_BYTES_MAX, QUEUE_BYTES_DEFAULT, QUEUE_BYTES_INITIAL, QUEUE_GROWTH_FACTOR,
};
use backpressure::receive_queue::{Measured, Size};
use monoio::io::OwnedReadHalf;
use monoio::net::TcpStream;

use super::socket::{memory_figures, queued_bytes, set_option};

/// Since Linux 5.14. It says which buffers the kernel may not resize.
const SO_BUF_LOCK: libc::c_int = 72;
const SOCK_RCVBUF_LOCK: u64 = 2;

/// The bytes in the queue, without the kernel's overhead.
pub fn unread_bytes(descriptor: RawFd) -> usize {
    queued_bytes(descriptor, libc::FIONREAD).map_or(0, |bytes| bytes as usize)
}

/// Waits until the queue has so many [`unread_bytes`], or until the stream ends. The kernel also
/// ends the wait when the queue is too small for them.
///
/// # Errors
/// What the system says.
pub(crate) async fn wait_for_bytes(
    half: &OwnedReadHalf<TcpStream>,
    descriptor: RawFd,
    bytes: usize,
) -> io::Result<()> {
    if unread_bytes(descriptor) >= bytes {
        return Ok(());
    }
    let _mark = LowWaterMark::set(descriptor, bytes);
    // SAFETY: monoio's halves share their stream in this way, and a poll reads only its descriptor.
    let stream = unsafe { &*half.0.get() };
    stream.readable(false).await
}

/// Until it is dropped, a socket with fewer bytes is not readable.
struct LowWaterMark(RawFd);

impl LowWaterMark {
    fn set(descriptor: RawFd, bytes: usize) -> Self {
        set_option(
            descriptor,
            libc::SOL_SOCKET,
            libc::SO_RCVLOWAT,
            bytes as u64,
        );
        Self(descriptor)
    }
}

impl Drop for LowWaterMark {
    fn drop(&mut self) {
        set_option(self.0, libc::SOL_SOCKET, libc::SO_RCVLOWAT, 1);
    }
}

/// The memory that the queue takes, and that it may take.
pub fn measure(descriptor: RawFd) -> Measured {
    let [held_bytes, size_bytes, ..] = memory_figures(descriptor).unwrap_or_default();
    Measured {
        size_bytes: size_bytes.into(),
        held_bytes: held_bytes.into(),
    }
}

/// The memory that the queue may take.
fn size_bytes(descriptor: RawFd) -> u64 {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    rustix::net::sockopt::socket_recv_buffer_size(socket).map_or(0, |bytes| bytes as u64)
}

/// Sets that size. What is queued already stays.
///
/// Returns false if it has to be called again later, because the peer may still send more than a
/// smaller queue holds. The kernel would drop that, and the peer would stall in TCP's backoff.
pub fn resize(descriptor: RawFd, size: Size) -> bool {
    match size {
        Size::Capped(bytes) => {
            let present_bytes = size_bytes(descriptor);
            if bytes < present_bytes && !window_fits(descriptor, bytes) {
                // The kernel would go on enlarging the queue, and raise this limit with it.
                set_locks(descriptor, SOCK_RCVBUF_LOCK);
                limit_window(descriptor, bytes);
                return false;
            }
            // Locking keeps a size above `net.core.rmem_max`, which could not be set.
            let has_size = bytes > QUEUE_BYTES_DEFAULT && bytes == present_bytes;
            if !has_size || !set_locks(descriptor, SOCK_RCVBUF_LOCK) {
                cap(descriptor, bytes);
            }
        }
        Size::Automatic => {
            let bytes = size_bytes(descriptor);
            if bytes < QUEUE_BYTES_DEFAULT {
                cap(descriptor, QUEUE_BYTES_DEFAULT);
            }
            if !set_locks(descriptor, 0) {
                let bytes = QUEUE_GROWTH_FACTOR * bytes.max(QUEUE_BYTES_DEFAULT);
                cap(descriptor, bytes);
            }
        }
    }
    true
}

/// Whether a queue of `bytes` takes what the peer is allowed to send. Linux says so since 6.2. With
/// a closed window that is nothing, however much the queue holds.
fn window_fits(descriptor: RawFd, bytes: u64) -> bool {
    // `struct tcp_info` up to `tcpi_rcv_wnd`, which an older kernel leaves at 0.
    let mut figures = [0_u32; 59];
    let mut length = libc::socklen_t::try_from(size_of_val(&figures)).unwrap_or(0);
    let value = figures.as_mut_ptr().cast();
    // SAFETY: the kernel writes at most `length` bytes, and `figures` has so many.
    let code = unsafe {
        libc::getsockopt(
            descriptor,
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            value,
            &raw mut length,
        )
    };
    let [.., window_bytes] = figures;
    code != 0
        || window_bytes == 0
        || u64::from(window_bytes) + unread_bytes(descriptor) as u64 <= bytes
}

/// Has a listener offer a small first window. Otherwise the kernel drops what exceeds a later cap,
/// and its sender stalls in TCP's backoff. This is no cap, so window scaling stays on. Before Linux
/// 5.14 it would be one, and nothing is done.
pub fn start_small(listener: RawFd) {
    if set_locks(listener, 0) {
        set_size(listener, QUEUE_BYTES_INITIAL);
        set_locks(listener, 0);
    }
}

/// Has a listener ask its next clients for small segments, or for those of their link again. A
/// sender whose segment exceeds the window of a capped queue sends only when TCP probes.
pub fn limit_segments(listener: RawFd, is_limited: bool) {
    let bytes = u64::from(is_limited) * CAPPED_SEGMENT_BYTES_MAX;
    set_option(listener, libc::IPPROTO_TCP, libc::TCP_MAXSEG, bytes);
}

/// Gives the default size to a socket of such a listener that is not capped.
pub fn end_small_start(descriptor: RawFd) {
    if size_bytes(descriptor) < QUEUE_BYTES_DEFAULT && set_locks(descriptor, 0) {
        cap(descriptor, QUEUE_BYTES_DEFAULT);
        set_locks(descriptor, 0);
    }
}

fn set_locks(descriptor: RawFd, flags: u64) -> bool {
    set_option(descriptor, libc::SOL_SOCKET, SO_BUF_LOCK, flags)
}

/// Also locks that size.
fn set_size(descriptor: RawFd, bytes: u64) {
    // The kernel doubles the value.
    set_option(descriptor, libc::SOL_SOCKET, libc::SO_RCVBUF, bytes >> 1);
}

fn cap(descriptor: RawFd, bytes: u64) {
    set_size(descriptor, bytes);
    // On an open connection, the limit of the window does not follow by itself.
    limit_window(descriptor, bytes);
}

fn limit_window(descriptor: RawFd, bytes: u64) {
    set_option(descriptor, libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, bytes);
}

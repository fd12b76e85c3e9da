//! Sending on a socket without waiting, beside the runtime that owns it.

use std::io::{self, IoSlice};
use std::os::fd::{BorrowedFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::time::Duration;

use monoio::io::OwnedWriteHalf;
use monoio::net::TcpStream;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{SendAncillaryBuffer, SendFlags, Shutdown, sendmsg, shutdown, sockopt};

/// Sends what the socket takes now and returns the count of bytes; `WouldBlock` when it takes
/// nothing.
///
/// The caller owns the socket: `descriptor` is open during the call.
///
/// # Errors
/// What the system says.
pub fn try_send(descriptor: RawFd, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    if let [only] = slices {
        // Cheaper: the kernel copies no header and no list.
        return Ok(rustix::net::send(socket, only, flags)?);
    }
    let mut ancillary = SendAncillaryBuffer::default();
    Ok(sendmsg(socket, slices, &mut ancillary, flags)?)
}

/// Appends up to `bytes_max` of what has arrived to the buffer, and returns their count. That is 0
/// if nothing has, and at the end of the stream.
///
/// The caller owns the socket: `descriptor` is open during the call.
///
/// # Errors
/// What the system says.
pub fn try_receive(descriptor: RawFd, buffer: &mut Vec<u8>, bytes_max: usize) -> io::Result<usize> {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    buffer.reserve_exact(bytes_max);
    let spare = buffer.spare_capacity_mut().split_at_mut(bytes_max).0;
    let count = match rustix::net::recv(socket, spare, rustix::net::RecvFlags::DONTWAIT) {
        Ok(((received, _), _)) => received.len(),
        Err(rustix::io::Errno::AGAIN) => 0,
        Err(error) => return Err(error.into()),
    };
    // SAFETY: the kernel has written so many bytes of the spare capacity.
    unsafe { buffer.set_len(buffer.len() + count) };
    Ok(count)
}

/// Ends both directions of a socket, so that every pending operation on it returns.
///
/// The caller owns the socket. An error means that it is already closed, which is what was wanted.
pub fn shut_down(descriptor: RawFd) {
    shut(descriptor, Shutdown::Both);
}

/// Ends the incoming direction of a socket: a pending read returns what is there, then the end.
pub fn shut_down_reading(descriptor: RawFd) {
    shut(descriptor, Shutdown::Read);
}

fn shut(descriptor: RawFd, how: Shutdown) {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    let _ignored: Result<(), rustix::io::Errno> = shutdown(socket, how);
}

/// Sends TCP's acknowledgement now instead of with the next response, for which it would wait
/// 40 ms. A peer with Nagle's algorithm sends no further small packet until then.
///
/// The caller owns the socket. After an error the acknowledgement only comes later.
pub fn acknowledge_now(descriptor: RawFd) {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    let _ignored: Result<(), rustix::io::Errno> = sockopt::set_tcp_quickack(socket, true);
}

/// A second descriptor of a socket. The connection stays open until both are closed.
///
/// The caller owns the socket.
///
/// # Errors
/// No descriptor is free.
pub fn duplicate(descriptor: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    unsafe { BorrowedFd::borrow_raw(descriptor) }.try_clone_to_owned()
}

/// How a peer has ended a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerEnd {
    /// It sends no more, and may still read.
    Finished,
    /// Nothing reaches it any more.
    Reset,
}

/// How the peer has ended, if it has, however much of what it sent is unread.
///
/// The caller owns the socket.
pub fn peer_end(descriptor: RawFd) -> Option<PeerEnd> {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    let mut polled = [PollFd::new(&socket, PollFlags::RDHUP)];
    poll(&mut polled, Some(&Timespec::default())).ok()?;
    let [events] = polled.map(|one| one.revents());
    if events.intersects(PollFlags::HUP | PollFlags::ERR) {
        return Some(PeerEnd::Reset);
    }
    events
        .contains(PollFlags::RDHUP)
        .then_some(PeerEnd::Finished)
}

/// Bytes that were given to the socket and that the peer has not acknowledged; `None` when the
/// system does not say.
///
/// The caller owns the socket.
pub fn unacknowledged_bytes(descriptor: RawFd) -> Option<u32> {
    queued_bytes(descriptor, libc::TIOCOUTQ)
}

/// Those of the [`unacknowledged_bytes`] that TCP has not sent yet.
///
/// The caller owns the socket.
pub fn unsent_bytes(descriptor: RawFd) -> Option<u32> {
    const SIOCOUTQNSD: libc::Ioctl = 0x894b;
    queued_bytes(descriptor, SIOCOUTQNSD)
}

/// The kernel's memory for the [`unacknowledged_bytes`], with its overhead.
///
/// The caller owns the socket.
pub fn send_memory_bytes(descriptor: RawFd) -> Option<u32> {
    memory_figures(descriptor).map(|[.., queued_bytes]| queued_bytes)
}

/// The figures from `SK_MEMINFO_RMEM_ALLOC` to `SK_MEMINFO_WMEM_QUEUED`.
pub(super) fn memory_figures(descriptor: RawFd) -> Option<[u32; 6]> {
    const SO_MEMINFO: libc::c_int = 55;
    let mut figures = [0_u32; 6];
    let mut length = libc::socklen_t::try_from(size_of_val(&figures)).ok()?;
    let value = figures.as_mut_ptr().cast();
    // SAFETY: the kernel writes at most `length` bytes, and `figures` has so many.
    let code = unsafe {
        libc::getsockopt(
            descriptor,
            libc::SOL_SOCKET,
            SO_MEMINFO,
            value,
            &raw mut length,
        )
    };
    (code == 0).then_some(figures)
}

pub(super) fn queued_bytes(descriptor: RawFd, request: libc::Ioctl) -> Option<u32> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: these requests write one int, and `bytes` is one that lives during the call.
    let failed = unsafe { libc::ioctl(descriptor, request, &raw mut bytes) } != 0;
    match failed {
        true => None,
        false => u32::try_from(bytes).ok(),
    }
}

/// Makes the socket count as full while it has so many [`unsent_bytes`] (`TCP_NOTSENT_LOWAT`). One
/// write can exceed that by 64 KiB. 0 restores the system's default.
///
/// The caller owns the socket. After an error it only takes more.
pub fn limit_unsent(descriptor: RawFd, bytes: usize) {
    let option = libc::TCP_NOTSENT_LOWAT;
    set_option(descriptor, libc::IPPROTO_TCP, option, bytes as u64);
}

/// Sets an integer option. Returns whether the kernel has accepted it.
pub(super) fn set_option(
    descriptor: RawFd,
    level: libc::c_int,
    option: libc::c_int,
    value: u64,
) -> bool {
    const LENGTH: libc::socklen_t = libc::c_int::BITS >> 3;
    let value = libc::c_int::try_from(value).unwrap_or(libc::c_int::MAX);
    // SAFETY: the kernel reads one int, and `value` is one that lives during the call.
    unsafe { libc::setsockopt(descriptor, level, option, (&raw const value).cast(), LENGTH) == 0 }
}

/// Waits until the socket takes a write, or has ended.
///
/// # Errors
/// What the system says.
pub(crate) async fn writable(half: &OwnedWriteHalf<TcpStream>) -> io::Result<()> {
    // SAFETY: monoio's halves share their stream in this way, and a poll reads only its descriptor.
    let stream = unsafe { &*half.0.get() };
    stream.writable(false).await
}

/// Has the socket drop what was not sent when it is closed, instead of keeping it for the peer.
///
/// The caller owns the socket. An error means that it is already closed, which is what was wanted.
pub fn drop_unsent_at_close(descriptor: RawFd) {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    let _ignored: Result<(), rustix::io::Errno> =
        sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}

/// Ends the connection when the peer has not acknowledged sent bytes for so long, and resets it
/// when it is closed: what was not sent by then is dropped.
///
/// The caller owns the socket.
///
/// # Errors
/// What the system says.
pub fn give_up_after(descriptor: RawFd, time: Duration) -> io::Result<()> {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    let ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
    sockopt::set_tcp_user_timeout(socket, ms)?;
    Ok(sockopt::set_socket_linger(socket, Some(Duration::ZERO))?)
}

/// Sets how long the peer may be silent before probes are sent, and the time between two; they are
/// off until [`probe`] asks for them.
///
/// The caller owns the socket.
///
/// # Errors
/// What the system says.
pub fn set_probe_pauses(descriptor: RawFd, first: Duration, next: Duration) -> io::Result<()> {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    sockopt::set_tcp_keepidle(socket, first)?;
    Ok(sockopt::set_tcp_keepintvl(socket, next)?)
}

/// Has the system ask a silent peer whether it is still there, or stop asking.
///
/// The caller owns the socket. An error means that it is already closed: nobody is to be asked.
pub fn probe(descriptor: RawFd, is_wanted: bool) {
    // SAFETY: the caller owns the open socket and keeps it open during this call.
    let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
    let _ignored: Result<(), rustix::io::Errno> = sockopt::set_socket_keepalive(socket, is_wanted);
}

/// Takes a socket out of the runtime, before any operation was started on it.
pub fn release(stream: TcpStream) -> std::net::TcpStream {
    let descriptor = stream.into_raw_fd();
    // SAFETY: the runtime has just given the open descriptor up, so that it has no other owner.
    unsafe { std::net::TcpStream::from_raw_fd(descriptor) }
}

//! What the kernel knows about a TCP connection (`TCP_INFO`).

use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::Duration;

use super::socket::unacknowledged_bytes;

/// `TCPI_OPT_TIMESTAMPS`
const TIMESTAMPS_FLAG: u8 = 1;

/// The size of that option in each segment, with its padding.
const TIMESTAMPS_BYTES: u32 = 12;

/// The state of a connection. It can still be read after the connection has failed.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpStatus {
    /// Bytes that were written and that the peer has not acknowledged.
    pub unacknowledged_bytes: u32,
    /// Retransmission timeouts since the peer last acknowledged new bytes.
    pub timeout_count: u8,
    /// Time since data last arrived, or since the connection was opened.
    pub silence: Duration,
    /// The payload of a full outgoing segment.
    pub segment_bytes: u32,
    /// The TCP options in each segment.
    pub option_bytes: u32,
}

impl TcpStatus {
    /// Asks the kernel.
    ///
    /// # Errors
    /// That of the system call.
    pub fn of(socket: &TcpStream) -> io::Result<Self> {
        let descriptor = socket.as_raw_fd();
        // SAFETY: the structure has only integers, for which zero is valid.
        let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
        let mut length = libc::socklen_t::try_from(size_of_val(&info)).map_err(io::Error::other)?;
        // SAFETY: the kernel writes at most `length` bytes to `info`, and both outlive the call.
        let result = unsafe {
            libc::getsockopt(
                descriptor,
                libc::IPPROTO_TCP,
                libc::TCP_INFO,
                (&raw mut info).cast(),
                &raw mut length,
            )
        };
        if result != 0 {
            return Err(io::Error::last_os_error());
        }
        let has_timestamps = info.tcpi_options & TIMESTAMPS_FLAG != 0;
        Ok(Self {
            unacknowledged_bytes: unacknowledged_bytes(descriptor)
                .ok_or_else(io::Error::last_os_error)?,
            timeout_count: info.tcpi_retransmits,
            silence: Duration::from_millis(info.tcpi_last_data_recv.into()),
            segment_bytes: info.tcpi_snd_mss,
            option_bytes: if has_timestamps { TIMESTAMPS_BYTES } else { 0 },
        })
    }
}

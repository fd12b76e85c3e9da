//! The sockets of a shard, and the owned buffers that their reads and writes take.

pub use monoio::buf::{IoBufMut, SliceMut};
pub use monoio::io::AsyncReadRent;
pub use monoio::net::{TcpListener, TcpStream, UnixStream};

/// Whether this shard runs on epoll, which needs non-blocking sockets. `io_uring` needs blocking
/// ones.
pub fn uses_epoll() -> bool {
    monoio::utils::is_legacy()
}

//! Bounds of input and receive queues: unit, reason, and what happens when one is reached.

/// Bytes of the buffer with which an MQTT connection waits: a packet of a sensor. More is read only
/// with a reservation.
pub const SMALL_BUFFER_BYTES: usize = 256;

/// Bytes that a connection keeps within its own price. A longer packet is reserved first. One read
/// into the small buffer may exceed this.
pub const OWN_INPUT_BYTES: usize = 2 * SMALL_BUFFER_BYTES;

/// Bytes that are read ahead of what can be processed, so that a ping behind them is seen. Beyond
/// it the socket is not read. A longer packet takes its memory from the budget of requests.
pub const READ_AHEAD_BYTES: usize = 16 * 1024;

/// Bytes that TLS adds to a reservation: a decrypted record, the buffer of the next one, and what
/// was fetched beyond that.
pub const TLS_INPUT_BYTES: usize = 40 * 1024;

/// A client that has sent no more bytes than this is quiet, and does not wait behind backlogs.
pub const QUIET_BYTES_MAX: usize = 4 * 1024;

/// Checks in a row, 2 s apart, for which a connection may keep a reservation without receiving a
/// byte while others wait. A radio link that loses three packets is silent for 7 s.
pub const SILENT_CHECKS_MAX: u8 = 5;

/// The same without receiving [`READ_AHEAD_BYTES`], which allows a link of 4.4 kbit/s.
pub const SLOW_CHECKS_MAX: u8 = 15;

/// Connections of the process up to which every share allows the kernel's automatic sizing.
pub const FEW_CONNECTIONS_MAX: u64 = 100;

/// Bytes of a receive queue however little memory is unused: a few segments of TCP.
pub const QUEUE_BYTES_MIN: u64 = 8 * 1024;

/// Bytes of a TCP segment from a client that connects while queues are capped. It fits the window
/// of the smallest queue, and is more than Ethernet carries.
pub const CAPPED_SEGMENT_BYTES_MAX: u64 = QUEUE_BYTES_MIN >> 2;

/// Bytes of a share that is too small for the kernel's automatic sizing. On loopback the kernel
/// underestimates its overhead by some per cent. If that exceeds a segment, it drops what the
/// window of a capped queue has allowed, and the sender stalls in TCP's backoff.
pub const CAPPED_SHARE_BYTES_MAX: u64 = 64 * 1024;

/// Bytes of a socket's queue until it is accepted. The window of the handshake cannot be taken
/// back, and is half of this, so it fits any later cap.
pub const QUEUE_BYTES_INITIAL: u64 = 2 * QUEUE_BYTES_MIN;

/// Bytes of a new socket's receive queue in Linux. A fast sender gets this first.
pub const QUEUE_BYTES_DEFAULT: u64 = 128 * 1024;

/// A queue that the kernel sizes counts as this multiple of its size, since it grows between two
/// measurements. If that does not fit, it is capped.
pub const QUEUE_GROWTH_FACTOR: u64 = 4;

/// Bytes that the fast senders of a process can borrow even if the pool is full. Without them, a
/// full site would slow a local producer to 40 kB/s.
pub const SPARE_BYTES_MIN: u64 = 1024 * 1024;

/// Time in ms for which a sender counts as fast. After it, others may take what it has borrowed.
pub const FAST_SENDER_MS: u64 = 4_000;

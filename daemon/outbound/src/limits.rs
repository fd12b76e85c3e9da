//! Bounds of outgoing connections: unit, reason, and what happens when one is reached.

use std::time::Duration;

/// Time after which the next address of a name is tried as well (RFC 8305, section 5).
pub(crate) const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Addresses of a name that one attempt tries. The next attempt begins with the others.
pub(crate) const ADDRESSES_MAX: usize = 32;

/// Failed addresses that the process remembers. At the bound the oldest is forgotten.
pub(crate) const FAILED_ADDRESSES_MAX: usize = 256;

/// Time after which a name server's previous answer is used in place of a late one.
pub(crate) const LOOKUP_WAIT: Duration = Duration::from_secs(2);

/// Time in which a changed uplink must accept a login; then it counts as unreachable.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Brokers that are probed at once, each on a thread. Further ones are not tried.
pub(crate) const PROBED_BROKERS_MAX: usize = 8;

/// Stack of such a thread in bytes. `memory.lock` makes it resident.
pub(crate) const PROBE_STACK_BYTES: usize = 256 * 1024;

/// Brokers whose views of a topic of orders are compared. Each costs a handshake, so further ones
/// are not asked.
pub(crate) const COMPARED_BROKERS_MAX: usize = 3;

/// Bytes of pieces of modules that are kept from one response. Only a compressed batch can have
/// more, and its further pieces are fetched again.
pub(crate) const FETCHED_PIECES_BYTES_MAX: usize = 5 << 20;

/// Bytes of the status line and headers of a proxy's response. A longer one fails the connection.
pub(crate) const HTTP_HEAD_BYTES_MAX: usize = 8 * 1024;

/// The same for a server's response, which may carry large cookies.
pub(crate) const RESPONSE_HEAD_BYTES_MAX: usize = 64 * 1024;

/// Time for the server of a blocking client to accept a connection, and its longest silence;
/// generous for a mobile link. Then the attempt fails.
pub(crate) const HTTP_TIMEOUT: Duration = Duration::from_secs(10);

/// Headers of an HTTP response. One with more counts as not HTTP.
pub(crate) const HTTP_HEADERS_MAX: usize = 128;

/// Bytes of an OAuth server's response; tokens have a few thousand. A longer one is an error.
pub(crate) const TOKEN_RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// Attempts of one request to the bucket. Callers back off for longer after that.
pub(crate) const TIER_ATTEMPTS: u32 = 3;

/// Partitions that a command examines in the bucket at once, each on a connection of its own.
pub(crate) const TIER_COMMAND_THREADS: usize = 8;

/// Pages without a key that one listing follows, past a million delete markers. Then it fails.
pub(crate) const TIER_EMPTY_PAGES_MAX: usize = 10_000;

/// The longest pause after the first attempt; it doubles with each further one.
pub(crate) const TIER_RETRY_PAUSE: Duration = Duration::from_millis(170);

/// How long the bucket may be silent during a request.
pub(crate) const TIER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// An upload over a link of this speed does not time out.
pub(crate) const TIER_SLOWEST_BYTES_PER_SECOND: u64 = 16 * 1024;

/// An idle connection to a schema registry is not used after this time. Common load balancers
/// close it after 60 s.
pub(crate) const REGISTRY_IDLE_TIMEOUT: Duration = Duration::from_secs(55);

/// An idle connection to the bucket is not used after this time; S3 closes it after 20 s.
pub(crate) const TIER_IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Bytes of an upload that is sent at once although the previous one was refused.
pub(crate) const TIER_SMALL_BODY_BYTES: usize = 4 * 1024;

/// The largest IP packet of an uplink. It is IPv6's minimum MTU, which tunnels are built to carry.
pub const PACKET_BYTES: u32 = 1280;

/// The same after a stall: what every IPv4 host accepts (RFC 791). There is no smaller size.
pub const SMALL_PACKET_BYTES: u32 = 576;

/// Time after a stall in which new connections use small packets. Then the usual size is tried.
pub(crate) const SMALL_PACKETS_TIME: Duration = Duration::from_secs(3600);

/// Servers whose stalls the process remembers. At the bound the oldest is forgotten.
pub(crate) const STALLED_SERVERS_MAX: usize = 256;

/// Retransmission timeouts in a row that count as a stall. One is ordinary packet loss.
pub(crate) const STALL_TIMEOUT_COUNT: u8 = 2;

/// Silence that counts as a stall if a response is due; below the shortest timeout of an uplink.
pub(crate) const STALL_SILENCE: Duration = Duration::from_secs(4);

/// The largest packet with which an MTU is measured: Ethernet's.
pub const MTU_BYTES_MAX: u32 = 1500;

/// Time for a server to accept a connection of that measurement. Then the MTU is unknown.
pub(crate) const MTU_CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// Time for the acknowledgement of a trial packet. Then the packet counts as too large.
pub(crate) const MTU_TRIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Round trips that are added to that time, so that TCP can repeat a packet lost by chance.
pub(crate) const MTU_TRIAL_ROUND_TRIPS: u32 = 6;

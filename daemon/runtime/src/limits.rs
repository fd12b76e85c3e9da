//! Bounds of threads, rings and buffers: unit, reason, and what happens when one is reached.

use std::time::Duration;

/// Slots of the ring between two threads. A full ring makes the sender keep the message and stop
/// reading requests.
pub const MAIL_RING_SLOTS: usize = 128;

/// Threads that may send to one shard: every shard, its own helpers, the one that hashes passwords,
/// those that look names up, the control thread. Beyond it the start fails.
pub const MAIL_SENDERS_MAX: usize = 256;

/// Jobs of one shard that wait for or run on helper threads. Beyond it the caller waits.
pub const HELPER_JOBS_MAX: usize = 64;

/// Bytes that a shard compresses or parses itself in one step: about a millisecond of gzip. More
/// goes to its compute thread.
pub const INLINE_WORK_BYTES_MAX: usize = 64 * 1024;

/// Stack of a helper thread in bytes, virtual; only touched pages count.
pub const HELPER_STACK_BYTES: usize = 256 * 1024;

/// Frame buffers in bytes that a shard keeps for reuse at most. More are freed.
pub const FRAME_POOL_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bytes of the smallest freed block that a shard caches. The C library reuses smaller ones itself.
pub const CACHED_BLOCK_BYTES_MIN: usize = 16 * 1024;

/// Freed blocks that a shard caches: those of a window of large messages. The oldest is freed.
pub const CACHED_BLOCKS_MAX: usize = 64;

/// A cached block that is unused for this long is freed within the same time again.
pub const CACHED_BLOCK_INTERVAL: Duration = Duration::from_millis(1500);

/// Bytes that a TLS stream encrypts or fetches from its socket at once: four records, so that a
/// system call is worth its cost. The rest waits for the next call.
pub const TLS_CHUNK_BYTES: usize = 64 * 1024;

/// Bytes of the buffer with which a TLS stream waits for input. It holds a small request; for more,
/// a larger buffer is taken until that input is decrypted.
pub const TLS_IDLE_BUFFER_BYTES: usize = 1024;

/// Bytes of the buffer that the connections of a shard borrow for what has arrived. The rest waits
/// for the next read.
pub const SHARED_READ_BYTES: usize = 64 * 1024;

/// Bytes that a client sends in an ordinary TLS handshake, with a chain of three RSA certificates.
/// Above it, a listener reads on only with a permit: TLS buffers messages of up to 64 KiB.
pub const TLS_SMALL_HANDSHAKE_BYTES: i64 = 6 * 1024;

/// Stack of a thread that looks up a name or stores addresses. `memory.lock` makes it resident.
pub const RESOLVER_STACK_BYTES: usize = 256 * 1024;

/// Time for the Avahi daemon to respond; then the lookup fails. Avahi itself gives up after 5 s.
pub(crate) const AVAHI_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes of its response, which has one name and one address. A longer one fails the lookup.
pub(crate) const AVAHI_RESPONSE_BYTES_MAX: u64 = 1024;

/// Names whose latest lookup is kept. At the bound the completed ones are forgotten.
pub const LOOKUP_NAMES_MAX: usize = 128;

/// Time after a stop signal in which others mean the same: a supervisor may signal a process and
/// its group. A later one ends the process at once.
pub const SAME_SIGNAL: Duration = Duration::from_millis(500);

/// How long a start waits for writes that a killed process left in its ring; then it fails.
pub const EARLIER_WRITERS_TIMEOUT: Duration = Duration::from_secs(20);

/// Pause between two looks whether those writes are over.
pub const EARLIER_WRITERS_PAUSE: Duration = Duration::from_millis(2);
const _: () = assert!(MAIL_RING_SLOTS.is_power_of_two());

/// Stack of a shard thread in bytes, virtual; only touched pages count.
pub const SHARD_STACK_BYTES: usize = 2 * 1024 * 1024;

/// How long recovery repeats failed reads, which covers the reset of a card or a USB device. Then
/// they count as damage. The node takes no records meanwhile.
pub const READ_RETRY_TIME: Duration = Duration::from_secs(10);

/// Pause before such a read is repeated.
pub const READ_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The flash page that the estimate of wear assumes. A flush programs at least one.
pub const FLASH_PAGE_BYTES: u64 = storage_segments::limits::FLASH_PAGE_BYTES;

/// How long the estimate of wear takes a write to stay in the page cache: Linux's default of
/// `vm.dirty_expire_centisecs`. Overwriting it within this time programs nothing.
pub const PAGE_CACHE_TIME: Duration = Duration::from_secs(30);

/// A file with a second copy reserves a multiple of this many bytes. ext4 packs files of up to
/// 64 KiB one after the other, and aligns larger ones.
pub const OWN_PAGES_UNIT_BYTES: u64 = 128 * 1024;

/// Pause before an operation is repeated that io_uring has completed with `EAGAIN`.
pub const RING_RETRY_INTERVAL: Duration = Duration::from_millis(1);

//! The bounds of orders: unit, reason, and what happens when one is reached.

use std::time::Duration;

/// Bytes of a signed order. It fits 60 KiB of settings in which every character is a quote, which
/// is escaped twice. A larger record is rejected before its signature is checked.
pub const ORDER_BYTES_MAX: usize = 256 << 10;

/// Bytes of a route's response in a result. With the escapes of JSON, it still fits Kafka's default
/// limit of a batch. The rest is cut off.
pub const RESULT_BODY_BYTES_MAX: usize = 500 << 10;

/// Bytes of the reason for which an order has failed, in the catalog, in each status record and in
/// the memory of the fleet's page. The rest is cut off, and the cut is marked.
pub const REASON_BYTES_MAX: usize = 600;

/// Public keys of a site. Each costs a verification for every foreign record; more are refused.
pub const KEYS_MAX: usize = 8;

/// The longest pause after a failure, unless the interval itself is longer.
pub const BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// Intervals that a pause lasts at most, so that a short interval also recovers soon.
pub const BACKOFF_INTERVALS_MAX: u32 = 12;

/// Bytes of an order with a compressed bundle, which fit Kafka's default limit of a batch. The
/// command sends no larger one, and a gateway rejects it.
pub const BUNDLE_ORDER_BYTES_MAX: usize = 850 << 10;

/// Bytes of that bundle after decompression, which a gateway holds in memory. It reads no more.
pub const ORDERED_ARCHIVE_BYTES_MAX: usize = 3 << 20;

/// How long a connected destination waits for the orders to be read. It covers a dead connection's
/// timeout, a new login and an apply. Then the records leave under the settings in force.
pub const ORDER_WAIT_MAX: Duration = Duration::from_secs(30);

/// Time after a wait in vain in which new connections do not wait, so that a broken topic of orders
/// takes little of an unsteady link's time.
pub const ORDER_WAIT_PAUSE: Duration = Duration::from_secs(600);

/// First and longest pause between two reads of the orders while a destination waits.
pub const WANTED_READ_PAUSE: (Duration, Duration) =
    (Duration::from_millis(500), Duration::from_secs(5));

/// The first pause after a failed attempt to restore the settings that were in force.
pub const RESTORE_PAUSE: Duration = Duration::from_secs(1);

/// Such attempts that newer orders wait for. Then those run first, since they may be the remedy.
pub const RESTORE_ATTEMPTS_FIRST: u32 = 5;

/// Bytes of a module, as a broker accepts them. A larger one is not downloaded.
pub const MODULE_BYTES_MAX: usize = 10 << 20;

/// Bytes of a module that are compressed together, and that a site stores as one record.
pub const MODULE_CHUNK_BYTES: usize = 256 << 10;

/// Compressed bytes in one record at the centre. An outage costs at most one, and a mirror's
/// records wait behind one. Its key and its fetch add about 2 %.
pub const MODULE_PIECE_BYTES: usize = 16 << 10;

/// Modules that a reader knows in one topic of orders: those of four orders with the most
/// transforms. Further ones count as missing.
pub const MODULE_INDEXES_MAX: usize = 256;

/// First and longest pause of a download that cannot go on.
pub const DOWNLOAD_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// For this long after a piece, failures count as a slow download. Kafka applies a fetch quota with
/// empty responses.
pub const DOWNLOAD_STALL_TIME: Duration = Duration::from_secs(120);

/// Time without a new chunk, beyond `fleet.interval`, after which a site's next node downloads.
pub const DOWNLOAD_TAKEOVER_TIME: Duration = Duration::from_secs(120);

/// Bytes of a gateway's sealed copy, which fit Kafka's default limit of a batch. A larger one
/// leaves out the users and ACLs.
pub const COPY_BYTES_MAX: usize = 850 << 10;

/// Bytes of that copy before compression, which a gateway holds in memory. The same applies.
pub const COPY_CONTENTS_BYTES_MAX: usize = 4 << 20;

/// Time without a further change after which the copy is written.
pub const COPY_DELAY: Duration = Duration::from_secs(5);

/// Time after a change by which the copy is written, however many changes follow.
pub const COPY_DELAY_MAX: Duration = Duration::from_secs(60);

/// The first pause after the copy could not be read or written.
pub const COPY_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The longest such pause, and how often a gateway without orders checks that the centre still has
/// its copy. Each check costs a login on a link that may be metered.
pub const COPY_CHECK_INTERVAL: Duration = Duration::from_hours(24);

//! The bounds of orders: unit, reason, and what happens when one is reached.

use std::time::Duration;

/// Bytes of a signed order. It fits 60 KiB of settings in which every character is a quote, which
/// is escaped twice. A larger record is rejected before its signature is checked.
pub const ORDER_BYTES_MAX: usize = 256 << 10;

/// Bytes of a route's response in a result. With the escapes of JSON, it still fits Kafka's default
/// limit of a batch. The rest is cut off.
pub const RESULT_BODY_BYTES_MAX: usize = 500 << 10;

/// Public keys of a site. Each costs a verification for every foreign record; more are refused.
pub const KEYS_MAX: usize = 8;

/// The longest pause after a failure, unless the interval itself is longer.
pub const BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// Intervals that a pause lasts at most, so that a short interval also recovers soon.
pub const BACKOFF_INTERVALS_MAX: u32 = 12;

//! Bounds of a request: unit, reason, and what happens when one is reached.

/// Bytes of a line, and of a body that is one record unless its topic allows more: about the
/// default `max.message.bytes`. Above it the response is 413.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;

/// Bytes of a body with many records, before and after gzip; InfluxDB takes 25 MB. Above it: 413.
pub const LINES_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Bytes of a body that is in memory uncompressed, as a single record is. Above it: 413.
pub const UNCOMPRESSED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes of one JSON value in a body that is kept compressed: 1 MiB in base64. Above it: 413.
pub(crate) const ELEMENT_BYTES_MAX: usize = 1536 * 1024;

/// Bytes of the records into which a list is split, or half of a smaller `max.message.bytes`. That
/// leaves space for the headers that a mirror adds.
pub(crate) const PIECE_BYTES: usize = 512 * 1024;

/// Bytes of compressed lines that are inflated at once.
pub(crate) const INFLATE_STEP_BYTES: usize = 256 * 1024;

/// Bytes of lines or of an envelope that are parsed before the shard serves other clients.
pub const STEP_BYTES: usize = 64 * 1024;

/// Records of one part. Further lines begin the next part.
pub const RECORDS_MAX: usize = 10_000;

/// Records of a v2 envelope, whose response lists them. A 2 MB chunk of Fluent Bit has at most
/// 100,000. Above it: 413.
pub const ENVELOPE_RECORDS_MAX: usize = 250_000;

/// Parts of one request, each of which takes a commit. Above it: 413.
pub const PARTS_MAX: u32 = 1_000;

/// Headers of one record, which take more memory than their JSON. Above it: 413.
pub const RECORD_HEADERS_MAX: usize = 1_000;

/// Bytes of the batches of one part. They exceed the body where each record repeats a key.
/// Further records begin the next part.
pub const BATCHES_BYTES_MAX: usize = 3 * BODY_BYTES_MAX;

/// The same for all parts together. Above it: 413.
pub const STORED_BYTES_MAX: usize = 3 * LINES_BYTES_MAX;

/// Bytes of an `Idempotency-Key`, as in other APIs that have one. Above it: 400.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// Bytes of a read's response without `max_bytes`, and of one read for an event stream. The first
/// record is returned whatever its size.
pub const READ_BYTES_DEFAULT: usize = 64 * 1024;

/// Bytes of a read's response at most. A larger `max_bytes` counts as this.
pub const READ_BYTES_MAX: usize = 1024 * 1024;

/// Time that a read waits for records at most, in ms. A longer `timeout` counts as this.
pub const READ_TIMEOUT_MS_MAX: u64 = 60_000;

/// Characters of a client's text that an error message repeats. The rest is left out.
pub(crate) const QUOTED_CHARS_MAX: usize = 60;

//! Limits of the registry. A request above one of them is refused with the limit in its message.

/// Bytes of a schema with all that it refers to.
pub const SCHEMA_BYTES_MAX: usize = 256 << 10;

/// Bytes of a request's body: a schema of the largest size, escaped as a JSON string.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// Levels of types, references or values inside each other; parsers recurse on them.
pub const NESTING_MAX: usize = 32;

/// Levels of brackets in JSON text. One level of a schema takes up to three.
pub const JSON_NESTING_MAX: usize = 3 * NESTING_MAX;

/// Values in the JSON of a schema, or strings and messages in Protobuf. A parser needs several
/// hundred bytes for each, so the size of the text alone does not bound its memory.
pub const ELEMENTS_MAX: usize = 20_000;

/// Schemas that one schema refers to, directly or not.
pub const REFERENCES_MAX: usize = 100;

/// Versions in all subjects, soft-deleted ones included.
pub const VERSIONS_MAX: usize = 10_000;

/// Bytes of a subject: a topic's name and a record's, as `TopicRecordNameStrategy` joins them.
pub const SUBJECT_BYTES_MAX: usize = 512;

/// Bytes of schemas that one request may parse, which bounds a transitive check.
pub const PARSED_BYTES_MAX: usize = 8 << 20;

/// Steps of one comparison of two schemas, or of one record's validation or decoding. References
/// can make a small schema take exponential time.
pub const STEPS_MAX: usize = 200_000;

/// Depth to which such steps recurse.
pub const RECURSION_MAX: usize = 200;

/// Bytes of a record that is decoded or validated, and of its JSON.
pub const DECODED_BYTES_MAX: usize = 1 << 20;

/// Bytes of a listing. A client that needs more passes `offset` and `limit`.
pub const LISTING_BYTES_MAX: usize = 900 << 10;

/// Memory of the automata for one JSON schema's patterns. A schema that needs more can be
/// registered, but validates no records.
pub const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Stack of the thread that calls [`crate::Parsed`], for [`RECURSION_MAX`] levels in a library.
pub const STACK_BYTES: usize = 16 << 20;

/// Age from which the text of a permanently deleted schema gives way to new ones in a full index.
/// Until then a mirror that lags can still translate its id.
pub const DELETED_KEPT_MS: i64 = 30 * 24 * 3_600_000;

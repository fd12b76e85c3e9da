//! Limits of the registry. A request above one of them is refused with the limit in its message.

/// Bytes of a schema with all that it refers to.
pub const SCHEMA_BYTES_MAX: usize = 256 << 10;

/// Bytes of a request's body: a schema of the largest size, escaped as a JSON string.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// Levels of brackets in it, outside the schema. It is parsed on a small stack.
pub const BODY_NESTING_MAX: usize = 8;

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

/// Steps of one comparison of two schemas, or of one record's decoding. References
/// can make a small schema take exponential time.
pub const STEPS_MAX: usize = 200_000;

/// Depth to which such steps recurse.
pub const RECURSION_MAX: usize = 200;

/// Bytes of a record that is decoded or validated, and of its JSON.
pub const DECODED_BYTES_MAX: usize = 1 << 20;

/// Bytes of a listing. A client that needs more passes `offset` and `limit`.
pub const LISTING_BYTES_MAX: usize = 900 << 10;

/// Steps that a validation gets for each byte of the record, in addition to [`STEPS_MAX`].
pub const VALIDATION_STEPS_PER_BYTE: usize = 64;

/// Subschemas inside each other during a validation: four for each level that JSON may have.
pub const VALIDATION_DEPTH_MAX: usize = 512;

/// Bytes of payloads at which a job of the parser is full. It then fits a socket's buffer.
pub const JOB_BYTES: usize = 64 << 10;

/// Payloads in such a job. If it ends the parser, each is tried alone.
pub const JOB_PAYLOADS_MAX: usize = 1024;

/// Incompatibilities that one response lists.
pub const REASONS_MAX: usize = 10;

/// Earlier versions of a subject that a mirror registers before the one that a record needs.
pub const EARLIER_VERSIONS_MAX: usize = 100;

/// Memory of the automata for one JSON schema's patterns. Further ones match by backtracking.
pub const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Stack of the thread that calls [`crate::Parsed`], for [`RECURSION_MAX`] levels in a library.
pub const STACK_BYTES: usize = 16 << 20;

/// Age from which the text of a permanently deleted schema gives way to new ones in a full index.
/// Until then a mirror that lags can still translate its id.
pub const DELETED_KEPT_MS: i64 = 30 * 24 * 3_600_000;

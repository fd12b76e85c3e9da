//! Bounds that the configuration is checked against: unit, reason, and what happens at each.

use std::time::Duration;

/// Shards of one process; leaves room for the other senders of
/// [`daemon_runtime::limits::MAIL_SENDERS_MAX`]. More are refused at start.
pub const SHARDS_MAX: u16 = 250;

/// Memory limit of the process in bytes up to which everything is sized for a gateway.
pub const SMALL_MEMORY_BYTES: u64 = 512 * 1024 * 1024;

/// Least memory limit in bytes that is accepted; less is refused at start.
pub const MEMORY_BYTES_MIN: u64 = 48 * 1024 * 1024;

/// Largest memory limit in bytes that is accepted, 64 TiB: more than machines have, and percentages
/// of it are computed without overflow.
pub const MEMORY_BYTES_MAX: u64 = 1 << 46;

/// Elements that all arrays of one request may have, for each partition of a large site:
/// every topic with its partition, or with seven configs. An element of a few bytes takes up to 450
/// until it is answered. Beyond it: the connection is closed, and the log says so.
pub const REQUEST_ELEMENTS_PER_PARTITION: u64 = 8;

/// Bytes of records in one answer to a fetch, whatever the client asks for; the first batch comes
/// whole. Clients ask again for the rest.
pub const FETCH_RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes of a file with a password or a private key of a mirror. A longer one is refused.
pub const SECRET_FILE_BYTES_MAX: u64 = 64 * 1024;

/// Bytes of a PEM file with certificates; a system's whole bundle has about 250 kB. A larger one is
/// refused.
pub const CERTIFICATE_FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Bytes of a file with revocation lists, which holds about 60,000 certificates in PEM. A larger
/// one is refused.
pub const REVOCATION_FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// `[[listener]]` tables: several for each protocol. More are refused.
pub const LISTENERS_MAX: usize = 32;

/// Time for which a bearer token is used at least, and after which a token file is read again.
pub const TOKEN_REFRESH_MIN: Duration = Duration::from_secs(1);

/// Time for which a bearer token is used at most, so that a revoked one is replaced.
pub const TOKEN_REFRESH_MAX: Duration = Duration::from_secs(3600);

/// Bytes of the file with MQTT passwords. A larger one is refused.
pub const PASSWORD_FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

const _: () = assert!(SHARDS_MAX as usize + 5 <= daemon_runtime::limits::MAIL_SENDERS_MAX);

/// Seeds of a cluster. Every node contacts all of them when it starts; more are refused.
pub const SEEDS_MAX: usize = 16;

/// Characters of a cluster's secret. Whoever reaches the RPC port can test guesses offline, so a
/// shorter one is refused.
pub const CLUSTER_SECRET_CHARS_MIN: usize = 16;

/// The partition with which `sluice doctor` tries its rights on a topic. No topic can have it.
pub const TRIAL_PARTITION: i32 = i32::MAX;

/// The topic on which a site's login tries a right that it should not have.
pub const TRIAL_TOPIC: &str = "rights-check-of-sluice";

/// The Kafka client id of `sluice doctor`.
pub const DOCTOR_CLIENT_ID: &str = "sluice-doctor";

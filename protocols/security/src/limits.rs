//! Bounds of logins, ACLs, quotas and the audit trail: unit, reason, and what happens at each.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Bytes of a user name or of a client id in a quota. A longer one is refused.
pub const NAME_BYTES_MAX: usize = 256;

/// Bytes of the resource name of an ACL: the longest MQTT filter with its prefix. A longer one is
/// refused.
pub const RESOURCE_NAME_BYTES_MAX: usize = 517;

/// PBKDF2 iterations of a credential, as in Kafka. Others are refused.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16_384;

/// Memory of an imported argon2id hash in KiB; Mosquitto's take 47,104. A larger one is refused.
pub const ARGON2_KIB_MAX: u32 = 64 * 1024;

/// Passes of an imported argon2id hash; Mosquitto's have 1. More are refused.
pub const ARGON2_PASSES_MAX: u32 = 10;

/// Users whose last disconnect or deletion the catalog keeps, about 100 bytes each. The oldest is
/// dropped: its connections and sessions have long ended.
pub const DISCONNECTS_MAX: usize = 1024;

/// Denials are stored even when users and ACLs are at their limit, until they outnumber the users
/// and the permissions by this many. Further ones count against that limit.
pub const SPARE_DENIALS: usize = 4096;

/// Bytes of a salt; clients use 16 to 64. A longer one is refused.
pub const SALT_BYTES_MAX: usize = 128;

/// Bytes of the salts that `sluice user create` chooses.
pub const SALT_BYTES_DEFAULT: usize = 32;

/// Bytes of a Kafka frame before the login, and so of a password. A larger one closes the
/// connection.
pub const LOGIN_FRAME_BYTES_MAX: usize = 8 * 1024;

/// Time for which a login keeps its slot in any case. After it, an address with fewer slots can
/// take the slot over, and the connection is closed.
pub const LOGIN_SLOT_GRACE: Duration = Duration::from_secs(1);

/// Delay after the first failed login from an address. It doubles with each further one.
pub const PENALTY_MIN: Duration = Duration::from_millis(100);

/// Longest delay after a failed login. Clients wait longer than this for the response.
pub const PENALTY_MAX: Duration = Duration::from_secs(3);

/// Time without a failed login after which an address starts at [`PENALTY_MIN`] again.
pub const PENALTY_MEMORY: Duration = Duration::from_secs(300);

/// Addresses whose failed logins are counted, about 50 bytes each. Further ones get
/// [`PENALTY_MAX`].
pub const PENALTY_ADDRESSES_MAX: usize = 4096;

/// Unused quota that a client may spend at once, as time at its rate.
pub const QUOTA_BURST: Duration = Duration::from_secs(1);

/// Clients whose use of a quota is tracked. Further ones share one allowance until some are idle,
/// so that new client ids gain nothing.
pub const QUOTA_CLIENTS_MAX: usize = 4096;

/// Characters of a name or detail in an audit record. The rest is replaced by an ellipsis.
pub const AUDIT_TEXT_CHARS_MAX: usize = 1024;

/// Bytes of audit records of one kind that are accepted at once, and that may wait to be written:
/// about 2,500 logins. Further records are only counted.
pub const AUDIT_BURST_BYTES: u64 = 512 * 1024;

/// As [`AUDIT_BURST_BYTES`] for administrative changes: an import of 10,000 ACLs fits.
pub const AUDIT_CHANGE_BURST_BYTES: u64 = 3 * 1024 * 1024;

/// Bytes per second of audit records of one kind in the long run, about five records. At this rate
/// a flood of failed logins needs 18 hours to displace the default 64 MiB of history.
pub const AUDIT_BYTES_PER_SECOND: u64 = 1024;

/// Time in which a repeated failure or denial is only counted, and between two reports of what was
/// left out.
pub const AUDIT_INTERVAL: Duration = Duration::from_secs(10);

/// Denials of one request that are reported one by one. Further ones are only counted.
pub const DENIALS_PER_REQUEST_MAX: usize = 32;

/// Passwords that are remembered as correct, about 55 bytes each: more than the catalog has users.
/// Beyond that, another one is forgotten.
pub const REMEMBERED_PASSWORDS_MAX: usize = 16 * 1024;

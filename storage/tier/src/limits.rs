//! Limits of tiered storage, each with its reason.

use std::time::Duration;

/// Entries of one level in a footer's index. Four levels cover a million objects in 6 KB, and a
/// seek in them takes at most six requests.
pub const INDEX_FANOUT: usize = 32;

/// A block that claims to unpack to more is corrupt: no request can carry such a batch.
pub const UNPACKED_BYTES_MAX: u32 = 1 << 30;

/// Blocks of one object, so that data which compresses very well has a bounded footer.
pub const OBJECT_BLOCKS_MAX: usize = 512;

/// Aborted transactions at which an object ends early.
pub const OBJECT_ABORTED_MAX: usize = 2048;

/// Smallest target size of an object: below it, the footer and the request would dominate.
pub const OBJECT_BYTES_MIN: usize = 32 * 1024;

/// Largest target size of an object. One PUT is enough for it.
pub const OBJECT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Assumed compression ratio when deciding whether the records that wait fill an object.
pub const EXPECTED_RATIO: u64 = 4;

/// A footer that claims to be larger is corrupt.
pub const FOOTER_BYTES_MAX: u32 = 1024 * 1024;

/// Bytes that are read from the end of a listed object, whose footer has an unknown size.
pub const FOOTER_GUESS_BYTES: u32 = 8 * 1024;

/// A state is committed when the uploaded bytes that it lacks reach this fraction of the local log.
/// A log keeps every note among its local records, so they must be rare.
pub const COMMIT_FRACTION: u64 = 4;

/// Objects expire when the retention is exceeded by this fraction of it, for the same reason.
pub const EXPIRY_FRACTION: u64 = 16;

/// Keys that one listing asks for, and so deletions between two uploads. S3 allows 1,000.
pub const LISTING_KEYS_MAX: usize = 100;

/// Objects among which a search looks for the predecessor of a lost one, or for one that can be
/// read. If so many in a row are corrupt, the store is at fault and readers wait.
pub const NEIGHBOURS_MAX: usize = 32;

/// Failed reads of such objects after which a refusal is taken for the whole store's.
pub const NEIGHBOUR_FAILURES_MAX: usize = 4;

/// How often, and how far apart, an object must be found corrupt before readers skip its records.
pub const CORRUPT_CHECKS: (u32, Duration) = (3, Duration::from_secs(1));

/// The same for a listed object that the store does not deliver: two hours, which outlast a mistake
/// in a policy or the restart of a storage node.
pub const UNREADABLE_CHECKS: (u32, Duration) = (9, Duration::from_secs(15 * 60));

/// The pause of these checks while no object can be read.
pub const SUSPECT_PAUSE: Duration = Duration::from_secs(30);

/// Objects of a shard under such checks. Above it, the checks of the oldest begin again.
pub const SUSPECTS_MAX: usize = 256;

/// Reads in a row that must time out or get a server error before records are uploaded again.
pub const REPAIR_CHECKS: usize = 3;

/// Such reads before a move to another site name leaves an object behind.
pub const COPY_CHECKS: usize = 3;

/// Timeouts and server errors for the newest footer after which uploads go on without it.
pub const FOOTER_ATTEMPTS: usize = 5;

/// Longest pause before records are uploaded again whose last repair was unreadable too.
pub const REPAIR_PAUSE_MAX: Duration = Duration::from_secs(6 * 3600);

/// First pause of a failed eviction, audit or deletion. It doubles up to `upload.interval`.
pub const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);

/// Longest pause of a failed eviction, for which appends may be waiting.
pub const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// Refused deletions before a pause, so that a locked bucket costs few requests.
pub const DELETE_FAILURES_MAX: usize = 8;

/// Objects that one step of an eviction reads back, before other partitions have their turn.
pub const EVICT_READS_MAX: usize = 16;

/// Footers that one step of an eviction or an audit keeps: a path through the index.
pub const VERIFIER_FOOTERS_BYTES: usize = 128 * 1024;

/// The least time after which a request without a response no longer holds back refused appends.
pub const SILENCE_MIN: Duration = Duration::from_secs(3);

/// How long uploaders do not repeat a read that has hung. All of a shard wait for each attempt.
pub const HANGING_PAUSE: Duration = Duration::from_secs(60);

/// Such keys of one shard. More cannot time out within that pause.
pub const HANGING_KEYS_MAX: usize = 20;

/// An owner has one `upload.interval` to respond to a challenge, and another within these bounds.
pub const CHALLENGE_GRACE: (Duration, Duration) =
    (Duration::from_secs(5), Duration::from_secs(300));

/// About so many full objects of a log are read back by a flush on a metered link: a minute of its
/// rate.
pub const FLUSH_OBJECTS_METERED: u64 = 32;

/// Upload intervals between two audits. One costs about 35 KB per hundred local objects.
pub const AUDIT_INTERVALS: u32 = 8;

/// The same on a metered link: a week by default.
pub const AUDIT_INTERVALS_METERED: u32 = 168;

/// How long uploads rely on a verified claim. Commits and deletions always verify it. An upload
/// after another's claim leaves two histories, so this only spares a burst of uploads the listings.
pub const CLAIM_VALIDITY: Duration = Duration::from_secs(1);

/// Corrupt objects and foreign keys that a comparison skips in search of a log's newest object.
pub const COMPARED_KEYS_MAX: usize = 32;

/// Logs whose ends are stored while a claim fails; they fit one catalog entry. The others are
/// compared by their records alone.
pub const BOUNDS_MAX: usize = 1800;

/// Values of `tier.site` that are remembered for the nodes of a cluster.
pub const NAMES_MAX: usize = 64;

/// The highest number in a suggested site name. Each one costs a listing.
pub const BRANCH_NUMBER_MAX: u32 = 20;

/// Bytes of the state that each save reads back, in turn, and at least one part.
pub const STATE_AUDIT_BYTES: usize = 64 * 1024;

/// An upload is late once it has been due for another `upload.interval`, within these bounds.
pub const UPLOAD_GRACE: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(300));

/// Deadlines of one log. Beyond it neighbours are merged, which understates the lateness a little.
pub const DEADLINES_MAX: usize = 16;

/// Claims of unknown outcome that are remembered although the bucket does not list them.
pub const CLAIM_ATTEMPTS_MAX: usize = 8;

/// How long downloaded blocks wait for a reader that has not finished them, while others wait.
pub const EXTENT_IDLE: Duration = Duration::from_secs(2);

/// How long downloaded blocks wait for their first read if nobody needs the memory.
pub const EXTENT_UNREAD: Duration = Duration::from_secs(30);

/// Readers get the error of a failed download for an eighth of the time for which it has been
/// failing, within these bounds. Then it is tried again.
pub const DOWNLOAD_RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// A download that has not failed again for this long counts as new.
pub const DOWNLOAD_FAILURE_KEPT: Duration = Duration::from_secs(600);

/// Downloads of one shard at a time. Those that have failed before get half of them.
pub const DOWNLOADS: usize = 6;

/// Downloads of one topic at a time, halved in the same way. Further readers take turns.
pub const DOWNLOADS_PER_TOPIC: usize = 2;

/// Downloads that wait on one shard, half of them for one topic. Further readers ask again.
pub const DOWNLOADS_WAITING_MAX: usize = 256;

/// Bytes of a listing or an error document. A listing of 1,000 keys of 1,024 bytes fits.
pub const DOCUMENT_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Bytes of `prefix` and of the site's name, each. Keys then stay below S3's 1,024.
pub const PREFIX_BYTES_MAX: usize = 400;

/// How long a signed request is valid.
pub const SIGNATURE_VALIDITY: Duration = Duration::from_secs(3600);

/// A refusal whose `Date` is further than this from the signing time is blamed on the clock.
pub const CLOCK_SKEW_MAX_MS: u64 = 60_000;

/// Expired objects are deleted without a published log start after so many denials to publish it,
/// or so many failed uploads in a row between successful listings. A full store may say 500.
pub const PUBLISH_ATTEMPTS: (usize, usize) = (2, 12);

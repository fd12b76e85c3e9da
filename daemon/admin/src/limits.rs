//! The bounds of the admin listener: unit, reason, and what happens when one is reached.

use std::time::Duration;

/// Connections of admin HTTP that are served at once, and as many whose first request is being read
/// or authenticated; later ones wait. Each may buffer 400 KiB.
pub(crate) const ADMIN_CONNECTIONS_MAX: usize = 16;

/// Those of one address whose first request is being read or authenticated. Later ones wait.
pub(crate) const ADMIN_LOGINS_PER_ORIGIN_MAX: usize = 12;

/// HTTP connections that the local socket serves; later ones wait.
pub(crate) const LOCAL_CONNECTIONS_MAX: usize = 8;

/// Between two checks that the file of the local socket exists. systemd-logind removes a user's
/// files from `/dev/shm` when that user logs out.
pub(crate) const LOCAL_SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Connections that have not authenticated, including those that wait. Above it, one is evicted.
/// Each takes two descriptors, so a low limit on open files lowers it.
pub(crate) const ADMIN_PLACES_MAX: usize = 256;

/// Longest time that a connection of admin HTTP is open when it waits for its peer; then it is
/// closed. Longer than a page may take.
pub(crate) const ADMIN_CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// Time after which a call of `sluice mirror request` returns its progress. With the retries of its
/// last read or write, it stays below the 15 s for which the command waits.
pub(crate) const REQUEST_STEP_TIME: Duration = Duration::from_secs(4);

/// Clients that one answer of `sluice mqtt status` shows. The others are only counted.
pub(crate) const MQTT_STATUS_CLIENTS_MAX: usize = 1_000;

/// Shared subscriptions that one answer of `sluice mqtt status` shows. The others are only counted.
pub(crate) const MQTT_STATUS_SHARES_MAX: usize = 1_000;

/// Pairs of group and topic whose lag one node shows in `/metrics`. The others are only counted.
pub(crate) const GROUP_LAG_SERIES_MAX: usize = 1_000;

/// Committed offsets that one scrape compares, 16 bytes each. Further lags are only counted.
pub(crate) const GROUP_LAG_COMMITS_MAX: usize = 50_000;

/// Topics in one response of `GET /mqtt/topics`. The parameter `after` asks for the next ones.
pub(crate) const MQTT_TOPICS_MAX: usize = 1_000;

/// Topics that the shard copies from its table at once. It serves its clients between two slices.
pub(crate) const MQTT_TOPICS_PER_TURN: usize = 512;

/// Time for a list of topics, with the wait for other such requests; then it is a 503.
pub(crate) const MQTT_TOPICS_TIMEOUT: Duration = Duration::from_secs(12);

/// Time in which a download must make a step, or it is closed. A thin link needs minutes to empty
/// the buffers before the next one.
pub(crate) const DOWNLOAD_STALL_TIMEOUT: Duration = Duration::from_secs(180);

/// Warnings of the log that are kept for an operator without a shell. The oldest is dropped.
pub(crate) const WARNINGS_MAX: usize = 200;

/// Characters of each, so that all fit the result of an order. The rest is cut off.
pub(crate) const WARNING_CHARACTERS_MAX: usize = 500;

/// Topics on which the rights of a new login are checked, over a link that may be metered. Further
/// ones are not checked.
pub(crate) const TRIAL_TOPICS_MAX: usize = 100;

/// Time for counting the quiet MQTT topics; after it, the verdict goes without their number.
pub(crate) const QUIET_COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// Age of an MQTT topic's last message after which it no longer shows that a filter is mistyped.
pub(crate) const SIMILAR_TOPIC_AGE_MS_MAX: i64 = 86_400_000;

/// Marks of fields in the catalog from which each new one replaces that of a removed flow.
pub(crate) const FIELD_MARKS_MAX: usize = 512;

/// The shortest time between two updates of those marks.
pub(crate) const FIELD_MARK_PAUSE: Duration = Duration::from_millis(100);

/// The pause while they cannot be stored.
pub(crate) const FIELD_MARK_RETRY_INTERVAL: Duration = Duration::from_secs(10);

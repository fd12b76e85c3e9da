//! The bounds of the admin listener: unit, reason, and what happens when one is reached.

use std::time::Duration;

/// Connections of admin HTTP that are open at once; later ones wait. Each may buffer 400 KiB.
pub(crate) const ADMIN_CONNECTIONS_MAX: usize = 16;

/// Longest time that a connection of admin HTTP is open when it waits for its peer; then it is
/// closed. Longer than a page may take.
pub(crate) const ADMIN_CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// Clients that one answer of `sluice mqtt status` shows. The others are only counted.
pub(crate) const MQTT_STATUS_CLIENTS_MAX: usize = 1_000;

/// Shared subscriptions that one answer of `sluice mqtt status` shows. The others are only counted.
pub(crate) const MQTT_STATUS_SHARES_MAX: usize = 1_000;

/// Pairs of group and topic whose lag one node shows in `/metrics`. The others are only counted.
pub(crate) const GROUP_LAG_SERIES_MAX: usize = 1_000;

/// Committed offsets that one scrape compares, 16 bytes each. Further lags are only counted.
pub(crate) const GROUP_LAG_COMMITS_MAX: usize = 50_000;

//! The bounds of serving the page; those of its contents are in `web::limits`.

use std::time::Duration;

/// Pages that are built at once, searches aside; later requests wait.
pub(super) const PAGES_MAX: usize = 2;

/// Searches for records that run at once, each with one batch in memory; later ones wait.
pub(super) const SEARCHES_MAX: usize = 1;

/// Time for another node to respond; then the page says that its part is missing.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_millis(2500);

/// Reads of a partition before the time of a search counts: enough for the newest records.
pub(super) const SEARCH_READS_MIN: usize = 4;

/// Plots of time ranges that are kept for their next request; then the oldest is dropped. A plot
/// takes up to 100 kB for each of its lines.
pub(super) const PLOTS_MAX: usize = 8;

/// Time without a request after which such a plot is read again from the log.
pub(super) const PLOT_IDLE_TIME_MAX: Duration = Duration::from_secs(600);

/// Bytes of batches after which one search for such a plot ends.
pub(super) const PLOT_STEP_BYTES: usize = 2 * 1024 * 1024;

/// Lists of retained topics that one page examines for those that its user may read.
pub(super) const RETAINED_ROUNDS_MAX: usize = 20;

/// Bytes of a retained payload that are shown.
pub(super) const RETAINED_PREVIEW_BYTES: usize = 256;

/// Bytes of large retained payloads after which a list reads no further ones, and only links them.
pub(super) const RETAINED_READ_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Age at which a visit runs the doctor again. It writes to the disk and uses the uplink.
pub(super) const DOCTOR_AGE_MAX: Duration = Duration::from_secs(600);

/// The same while the verdict has a problem, which may have ended and come back since the last run.
pub(super) const DOCTOR_PROBLEM_AGE_MAX: Duration = Duration::from_secs(10);

/// Uptime until which a verdict waits for services that are starting.
pub(super) const START_TIME: Duration = Duration::from_secs(30);

/// How long it waits; then their state is unknown. Less than [`NODE_TIMEOUT`].
pub(super) const START_WAIT: Duration = Duration::from_millis(1500);

/// Time between two requests to the shards meanwhile.
pub(super) const START_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// CSV downloads that run at once; a further one gets a 503.
pub(super) const DOWNLOADS_MAX: usize = 2;

/// Records in one step of a download, and the bytes of batches after which the step ends.
pub(super) const DOWNLOAD_STEP: (usize, usize) = (2_000, 256 * 1024);

/// Attempts at one step; then the download fails.
pub(super) const DOWNLOAD_ATTEMPTS: usize = 20;

/// Time between two of them.
pub(super) const DOWNLOAD_RETRY_PAUSE: Duration = Duration::from_millis(500);

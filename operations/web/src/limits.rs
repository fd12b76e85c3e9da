//! The bounds of the page. Whatever a bound leaves out, the page says so.

use std::time::Duration;

/// Time between two samples while records arrive or a page is open.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// Time between two samples of an idle gateway.
pub const IDLE_SAMPLE_INTERVAL: Duration = Duration::from_secs(60);

/// Samples that are kept as they are: one hour at [`SAMPLE_INTERVAL`].
pub const HOUR_POINTS: usize = 360;

/// Seconds that one point of the last day covers at least.
pub const DAY_POINT_SECONDS: f64 = 300.0;

/// Points of the last day.
pub const DAY_POINTS: usize = 288;

/// Seconds after the start whose writes predict nothing, because the journal is being allocated.
pub const WARM_UP_SECONDS: f64 = 60.0;

/// Rows of a table; the rest is on further pages.
pub const ROWS_MAX: usize = 100;

/// Problems, versions or orders that the fleet's overview counts at first. A link shows up to
/// [`ROWS_MAX`].
pub const FLEET_GROUPS_MAX: usize = 6;

/// Bytes of a problem in the fleet's table. The site's page has all of it.
pub const FLEET_PROBLEM_BYTES_MAX: usize = 140;

/// Bytes of a version there, so that one site cannot widen the table for all.
pub const FLEET_VERSION_BYTES_MAX: usize = 20;

/// Rows of each list of clients on the MQTT pages, which have several lists.
pub const CLIENT_ROWS_MAX: usize = 25;

/// Lines of the topic tree after which each open branch ends with a link to its other topics.
pub const TREE_LINES_MAX: usize = 400;

/// Open branches that the URL of the tree remembers, and as many closed ones. Older ones fold.
pub const TREE_STATES_MAX: usize = 16;

/// Topics up to which a tree starts with all its branches open.
pub const UNFOLDED_TOPICS_MAX: usize = 30;

/// Characters of a name or message that are shown.
pub const TEXT_CHARACTERS_MAX: usize = 400;

/// Records on one page.
pub const RECORDS_MAX: usize = 50;

/// Intervals into which a plot cuts its time axis. Each keeps two points of each line.
pub const PLOT_BUCKETS: i64 = 600;

/// Records that one search for the plot of a time range returns at most.
pub const PLOT_STEP_RECORDS: usize = 2000;

/// Records that are searched for the plot of a field for which no time range is chosen.
pub const PLOTTED_RECORDS_MAX: usize = 500;

/// Keys that get a line of their own in that plot; each needs a colour that can be told apart.
pub const PLOTTED_KEYS_MAX: usize = 6;

/// Named fields that are offered for a plot. The path of any other can be typed.
pub const SUGGESTED_FIELDS_MAX: usize = 64;

/// Numbers in arrays that are offered besides them.
pub const SUGGESTED_ELEMENTS_MAX: usize = 16;

/// Bytes of a value in a list of records.
pub const PREVIEW_BYTES_MAX: usize = 1024;

/// Bytes of a value on the page of one record. Larger values are also not searched for fields.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;

/// Headers of a record that are shown.
pub const HEADERS_MAX: usize = 16;

/// Partitions that a search over all of them reads.
pub const SEARCHED_PARTITIONS_MAX: usize = 32;

/// Bytes that one read of a search asks for; a larger batch comes whole.
pub const READ_BYTES: usize = 64 * 1024;

/// Bytes of batches after which a search stops and offers to continue.
pub const SEARCH_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Time after which a search stops and offers to continue.
pub const SEARCH_TIME_MAX: Duration = Duration::from_millis(1500);

/// Committed offsets that one shard reports for a list of groups.
pub const COMMITS_MAX: usize = 20_000;

/// Size of the form of a test record.
pub const FORM_BYTES_MAX: usize = 256 * 1024;

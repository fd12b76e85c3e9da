//! How one mirror forwards.

use std::time::Duration;

use kafka_lite::partitioner::murmur2;
use kafka_lite::record_batch::Compression;
use mirror_client::Login;
use mirror_policy::brokers::Address;
use mirror_policy::limits;
use mirror_policy::topic_names::TargetName;
use mirror_state::SiteSpelling;
use mirror_state::origin::Site;
use mirror_state::progress::WriterId;

/// What the operator chose for one mirror, checked by the daemon's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Name of the mirror.
    pub name: String,
    /// This gateway, as the origin headers say it.
    pub site: Site,
    /// Cluster id of this gateway: a broker that has it is not the centre.
    pub cluster_id: String,
    /// Cluster id of a centre that the site has left on purpose. What it got is not lost.
    pub former_centre: Option<String>,
    /// Brokers of the centre to ask first; not empty.
    pub bootstrap: Vec<Address>,
    /// Who this gateway is to the brokers of the centre; `None` does not log in.
    pub login: Option<Login>,
    /// Name of a target topic.
    pub target: TargetName,
    /// How the site appears in it.
    pub spelling: SiteSpelling,
    /// Which target partition a record goes to.
    pub mapping: PartitionMapping,
    /// Whether a target topic that is missing is created.
    pub create_topics: bool,
    /// A source with one lane changes to the `key` mapping, if that is configured.
    pub rekeys: bool,
    /// `None` forwards schema ids unchanged.
    pub schemas: Option<mirror_state::schemas::SchemaOptions>,
    /// Codec on the link.
    pub compression: Compression,
    /// Bytes of records in one batch before compression.
    pub batch_bytes: usize,
    /// Time that a record may wait for others.
    pub linger: Duration,
    /// The priority of the last pattern. A topic of an earlier one is urgent, and rarely lingers.
    pub last_priority: u8,
    /// Bytes per second on the link; `None` is unlimited.
    pub rate_bytes_per_second: Option<u64>,
    /// Bytes in a calendar month (UTC), sent and received; `None` is unlimited.
    pub month_bytes_max: Option<u64>,
    /// Time that a record stays after it was mirrored, at least; zero holds only what was not.
    pub keep: Duration,
    /// The shard that it runs on.
    pub writer: WriterId,
    /// Minutes of the day (UTC), start inclusive and end exclusive, in which batches are sent;
    /// empty is always. A start behind its end goes over midnight.
    pub windows: Vec<(u16, u16)>,
    /// Time without an acknowledgement, while there is something to send, after which every
    /// connection is opened anew.
    pub watchdog: Duration,
    /// Bytes of encoded batches kept until they are acknowledged; at least one batch is, whatever
    /// its size.
    pub kept_bytes_max: usize,
    /// Lanes at most.
    pub lanes_max: usize,
    /// Replaces [`limits::CURSOR_DELAY`] for a cursor that has moved by only a few records.
    pub cursor_delay: Duration,
    /// This shard's part of [`limits::TARGET_CHECK_MONTH_BYTES`].
    pub target_check_bytes: u64,
    /// The name in its dead letters, which stays when the mirror is renamed.
    pub stored_name: String,
}

impl Options {
    /// Defaults for a mirror of this name and site to these brokers.
    #[must_use]
    pub fn new(name: &str, site: Site, bootstrap: Vec<Address>) -> Self {
        Self {
            name: name.to_owned(),
            site,
            cluster_id: String::new(),
            former_centre: None,
            bootstrap,
            login: None,
            target: TargetName::default(),
            spelling: SiteSpelling::default(),
            mapping: PartitionMapping::Sticky,
            create_topics: true,
            rekeys: false,
            schemas: None,
            compression: Compression::Gzip,
            batch_bytes: limits::BATCH_BYTES_DEFAULT,
            linger: Duration::from_millis(500),
            last_priority: 0,
            rate_bytes_per_second: None,
            month_bytes_max: None,
            keep: limits::KEEP_DEFAULT,
            writer: WriterId {
                node: None,
                shard: 0,
            },
            windows: Vec::new(),
            watchdog: Duration::from_secs(300),
            kept_bytes_max: limits::KEPT_BYTES_DEFAULT,
            lanes_max: limits::LANES_DEFAULT,
            cursor_delay: limits::CURSOR_DELAY,
            target_check_bytes: limits::TARGET_CHECK_MONTH_BYTES,
            stored_name: name.to_owned(),
        }
    }

    /// The target topic of a source topic.
    pub(crate) fn target_of(&self, topic: &str) -> String {
        self.target
            .of(&self.spelling.label(self.site.name()), topic)
    }
}

/// Which target partition a record goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionMapping {
    /// All of a source partition to one target partition, which is the same for all topics of
    /// a site that have equal partition counts.
    Sticky,
    /// The partition of the same number.
    Preserve,
    /// By the key of the record, as Kafka's own clients choose.
    Key,
}

/// The target partition of a source partition under [`PartitionMapping::Sticky`].
///
/// Sites with few partitions spread over a larger target. All topics of a site have the same
/// rotation, so that they can be joined by partition at the centre.
#[must_use]
pub fn sticky_partition(site: &str, source: i32, source_count: i32, target_count: i32) -> i32 {
    let rotation = if source_count < target_count {
        i64::from(murmur2(site.as_bytes()))
    } else {
        0
    };
    let partition = (rotation + i64::from(source)).checked_rem(i64::from(target_count));
    partition
        .and_then(|partition| i32::try_from(partition).ok())
        .unwrap_or(0)
}

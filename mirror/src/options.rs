//! How one mirror forwards.

use std::time::Duration;

use kafka_lite::partitioner::murmur2;
use kafka_lite::record_batch::Compression;
use kafka_lite::sasl::Credentials;

use crate::limits;
use crate::naming::SiteSpelling;
use crate::origin::Site;
use crate::output::Address;
use crate::progress::WriterId;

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
    pub schemas: Option<crate::schemas::SchemaOptions>,
    /// Codec on the link.
    pub compression: Compression,
    /// Bytes of records in one batch before compression.
    pub batch_bytes: usize,
    /// Time that a record may wait for others.
    pub linger: Duration,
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
        }
    }

    /// The target topic of a source topic.
    pub(crate) fn target_of(&self, topic: &str) -> String {
        self.target
            .of(&self.spelling.label(self.site.name()), topic)
    }
}

/// How a mirror logs in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// Who it is.
    pub credentials: Credentials,
    /// Random bytes from which the nonces of its exchanges come.
    pub nonce_key: [u8; 32],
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

/// A pattern for the name of target topics: text with `{topic}` and `{site}` in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetName {
    pattern: String,
}

impl Default for TargetName {
    fn default() -> Self {
        Self {
            pattern: "{topic}".to_owned(),
        }
    }
}

impl TargetName {
    /// Takes a pattern.
    ///
    /// # Errors
    /// What is wrong with it, for the operator.
    pub fn new(pattern: &str) -> Result<Self, String> {
        let rest = pattern.replace("{topic}", "").replace("{site}", "");
        let is_legal = |character: char| {
            character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-')
        };
        if let Some(bad) = rest.chars().find(|character| !is_legal(*character)) {
            return Err(format!(
                "`{bad}` cannot be in a topic name; known are {{topic}} and {{site}}"
            ));
        }
        if pattern.is_empty() {
            return Err("a pattern such as {topic} or {site}.{topic} is expected".to_owned());
        }
        Ok(Self {
            pattern: pattern.to_owned(),
        })
    }

    /// The target topic of a source topic; characters of the site that no topic may have become
    /// `_`.
    #[must_use]
    pub fn of(&self, site: &str, topic: &str) -> String {
        self.pattern
            .replace("{site}", &Self::legal(site))
            .replace("{topic}", topic)
    }

    /// The source topic behind a target topic; `None` if this pattern gives no such name. Only
    /// where [`TargetName::is_reversible`].
    #[must_use]
    pub fn source_of<'a>(&self, site: &str, target: &'a str) -> Option<&'a str> {
        let pattern = self.pattern.replace("{site}", &Self::legal(site));
        let (before, after) = pattern.split_once("{topic}")?;
        let topic = target.strip_prefix(before)?.strip_suffix(after)?;
        (!topic.is_empty()).then_some(topic)
    }

    /// The pattern as it was configured.
    #[must_use]
    pub fn pattern(&self) -> &str {
        &self.pattern
    }

    /// Whether each site has targets of its own.
    #[must_use]
    pub fn has_site(&self) -> bool {
        self.pattern.contains("{site}")
    }

    /// Whether a target topic tells its source topic.
    #[must_use]
    pub fn is_reversible(&self) -> bool {
        self.pattern.matches("{topic}").count() == 1
    }

    /// A site as it stands in names of topics.
    #[must_use]
    pub fn legal(site: &str) -> String {
        let legal = |character: char| {
            let is_legal =
                character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-');
            if is_legal { character } else { '_' }
        };
        site.chars().map(legal).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::TargetName;

    #[test]
    fn patterns_name_topics_and_bad_ones_are_refused() {
        let name = |pattern: &str| TargetName::new(pattern).map(|name| name.of("plant 7", "t"));
        assert_eq!(name("{topic}").as_deref(), Ok("t"));
        assert_eq!(name("{site}.{topic}").as_deref(), Ok("plant_7.t"));
        assert_eq!(name("all").as_deref(), Ok("all"));
        assert!(name("{tpoic}").unwrap_err().contains("`{`"));
        assert!(name("a b").is_err() && name("").is_err());
    }
}

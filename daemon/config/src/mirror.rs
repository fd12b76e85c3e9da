//! The `[[mirror]]` tables of the configuration files.
//!
//! What it is        keys, defaults and checks of one mirror. Names of keys are written with dots;
//!                   only files have them, since a mirror has no single value.
//! Invariants        1. an error names the key, the file and the line.

use std::path::PathBuf;
use std::time::Duration;

use kafka_lite::catalog::{AUDIT_TOPIC, is_internal};
use kafka_lite::duration::TimeUnit;
use kafka_lite::record_batch::Compression;
use kafka_lite::sasl::Mechanism;
use mirror::PartitionMapping;
use mirror_downlink::DownlinkTopics;
use mirror_policy::brokers::Address;
use mirror_policy::topic_names::{ORDER_TOPIC, TargetName, matches};
use mirror_state::origin::HeaderFormat;

use super::downlink::{self, DownlinkConfig};
use super::key_types::{Change, KeyOf, REQUIRED, UNSET, set, set_some};
use super::oauth::{self, OAuthConfig};
use super::proxy::ProxyConfig;
use super::tables::Table;
use super::tls_files::TlsFiles;
use super::uplink_keys::{proxy_keys, tls_keys};
use super::value::{
    self, LogEnd, boolean, broker_addresses, clean, expected, list, one_of, path, size, start,
    unless,
};
use super::{machine_name, registry};

pub(super) type Key = KeyOf<MirrorConfig>;

/// What is forwarded, where and when.
#[rustfmt::skip]
const KEYS: &[Key] = &[
    Key::new("name", REQUIRED, "NAME",
        "Up to 100 letters, digits, `.`, `_` and `-`",
        |mirror, text| set(&mut mirror.name, name(text))),
    Key::array("bootstrap", REQUIRED, "ADDRESSES",
        "The centre's brokers, as HOST:PORT",
        MirrorConfig::apply_bootstrap),
    Key::array("topics", "*", "PATTERNS",
        "Topics to forward, the highest priority first; `*` matches no internal topic, and no \
         private topic of Kafka Connect or Streams",
        |mirror, values| set(&mut mirror.topics, each(values, pattern))),
    Key::array("local.topics", UNSET, "PATTERNS",
        "Topics that it neither forwards nor keeps records of, even if `topics` matches them",
        |mirror, values| set(&mut mirror.local_topics, each(values, pattern))),
    Key::new("start", "earliest", "earliest|latest",
        "latest leaves out what was stored before the mirror was first configured",
        |mirror, text| set(&mut mirror.start, start(text))),
    Key::new("target", REQUIRED, "TEMPLATE",
        "Topic name at the centre, such as {site}.{topic}",
        |mirror, text| {
            mirror.has_target = true;
            set(&mut mirror.target, TargetName::new(clean(text)))
        }),
    Key::new("site", REQUIRED, "NAME",
        "Identifies this site, in 1 to 100 bytes; the node's site.name can take its place",
        |mirror, text| set_some(&mut mirror.site, site(text))),
    Key::new("partitions", "sticky", "sticky|preserve|key",
        "Target partition: the same number if the counts are equal, always the same number, or by \
         key as Kafka's Java producer chooses it",
        |mirror, text| {
            let mappings = [
                ("sticky", PartitionMapping::Sticky),
                ("preserve", PartitionMapping::Preserve),
                ("key", PartitionMapping::Key),
            ];
            set(&mut mirror.mapping, one_of(text, &mappings))
        }),
    Key::new("rekey", "false", "true|false",
        "With partitions = \"key\", topics that were forwarded in another way continue by key; \
         nothing is sent again",
        |mirror, text| set(&mut mirror.rekeys, boolean(text))),
    Key::array("unredacted", UNSET, "PATTERNS",
        "Topics that it may forward with fields that a transform redacts, or has redacted",
        |mirror, values| set(&mut mirror.unredacted, each(values, pattern))),
    Key::array("unchecked.topics", UNSET, "PATTERNS",
        "Topics whose targets may have another cleanup.policy, or one replica, without a warning",
        |mirror, values| set(&mut mirror.unchecked_topics, each(values, pattern))),
    Key::new("create.topics", "true", "true|false",
        "Create a missing target topic for its first record",
        |mirror, text| set(&mut mirror.create_topics, boolean(text))),
    Key::new("headers", "text", "text|binary",
        "Form of the headers that the mirror and its downlink add; some consumers read only text",
        |mirror, text| {
            let formats = [("text", HeaderFormat::Text), ("binary", HeaderFormat::Binary)];
            set(&mut mirror.headers, one_of(text, &formats))
        }),
    Key::new("compression", "gzip", "none|gzip|snappy|lz4|zstd",
        "Codec on the link and in the target; some consumers read only gzip and none",
        |mirror, text| {
            let codecs = Compression::ALL.map(|codec| (codec.name(), codec));
            let text = if value::is_word(text, "uncompressed") { "off" } else { text };
            let codec = unless("off", text, |text| one_of(text, &codecs))?;
            set(&mut mirror.compression, Ok(codec.unwrap_or(Compression::None)))
        }),
    Key::new("batch.bytes", "1000000", "SIZE",
        "Batch size after compression, 1 KiB to 8 MiB",
        |mirror, text| {
            let bytes = size(text, BATCH_BYTES.0, BATCH_BYTES.1)?;
            set(&mut mirror.batch_bytes, Ok(usize::try_from(bytes).unwrap_or(usize::MAX)))
        }),
    Key::new("linger.ms", "500", "DURATION",
        "How long a record waits for others, up to an hour",
        |mirror, text| set(&mut mirror.linger, milliseconds(text, 3_600_000))),
    Key::new("rate.bytes.per.second", "off", "SIZE|off",
        "Rate limit, at least 100",
        |mirror, text| set(&mut mirror.rate_bytes_per_second, byte_rate(text))),
    Key::new("month.bytes.max", "off", "SIZE|off",
        "Data cap per calendar month (UTC), at least 1 MiB",
        |mirror, text| {
            let parsed = unless("off", text, |text| size(text, 1 << 20, u64::MAX));
            set(&mut mirror.month_bytes_max, parsed)
        }),
    Key::array("windows", UNSET, "WINDOWS",
        "Times of day (UTC) for sending, such as 22:00-05:00; if unset, always",
        |mirror, values| set(&mut mirror.windows, each(values, window))),
    Key::new("keep.after.mirrored.ms", "3600000", "DURATION",
        "How long a mirrored record is exempt from retention, up to a year",
        |mirror, text| set(&mut mirror.keep_after_mirrored, keep_time(text))),
    Key::new("when.full", "drop_oldest", "drop_oldest|reject",
        "What happens at storage.bytes.max: unmirrored records are deleted, or appends are refused",
        |mirror, text| set(&mut mirror.drops_oldest, drops_oldest(text))),
    Key::new("status.interval", "off", "DURATION|off",
        "Time between status records for `sluice fleet status`, 1 s to a day",
        |mirror, text| {
            let parse = |text: &str| value::duration(text, TimeUnit::Seconds, 1, 86_400);
            let seconds = unless("off", text, parse)?;
            set(&mut mirror.status_interval, Ok(seconds.map(Duration::from_secs)))
        }),
    Key::new("status.topic", "sluice-fleet", "TOPIC",
        "The centre's topic for status records",
        |mirror, text| set(&mut mirror.status_topic, status_topic(clean(text)))),
];

/// How the mirror logs in.
#[rustfmt::skip]
const LOGIN_KEYS: &[Key] = &[
    Key::new("security.protocol", "PLAINTEXT", "PLAINTEXT|SSL|SASL_PLAINTEXT|SASL_SSL",
        "Whether connections to the centre use TLS and a login",
        |mirror, text| set(&mut mirror.security_protocol, SecurityProtocol::parse(text))),
    Key::new("sasl.mechanism", UNSET, "PLAIN|SCRAM-SHA-256|SCRAM-SHA-512|OAUTHBEARER",
        "Required with SASL",
        |mirror, text| {
            let mechanisms = Mechanism::ALL.map(|one| (one.name(), one));
            set_some(&mut mirror.sasl_mechanism, one_of(text, &mechanisms))
        }),
    Key::new("sasl.username", UNSET, "NAME",
        "Required with PLAIN and SCRAM",
        |mirror, text| {
            set_some(&mut mirror.sasl_username, filled_in(text.trim()).map(str::to_owned))
        }),
    Key::new("sasl.password.file", UNSET, "FILE",
        "File with only the password",
        |mirror, text| set_some(&mut mirror.sasl_password_file, path(text))),
];

const TLS_KEYS: &[Key] = tls_keys!(MirrorConfig, tls_files, "", "the centre", "the system's");
const PROXY_KEYS: &[Key] = proxy_keys!(MirrorConfig, proxy);
const OAUTH_TLS_KEYS: &[Key] = tls_keys!(
    MirrorConfig,
    oauth.tls_files,
    "sasl.oauthbearer.",
    "the token endpoint",
    "the system's"
);
const REGISTRY_TLS_KEYS: &[Key] = tls_keys!(
    MirrorConfig,
    schemas.tls_files,
    "schemas.",
    "the registry",
    "the mirror's"
);

/// Names in Kafka clients and MirrorMaker, with our key for the same purpose and unit.
const FOREIGN_KEYS: [(&str, &str); 18] = [
    ("bootstrap.servers", "bootstrap"),
    ("bootstrap.server", "bootstrap"),
    ("metadata.broker.list", "bootstrap"),
    ("brokers", "bootstrap"),
    ("address", "bootstrap"),
    ("whitelist", "topics"),
    ("include", "topics"),
    ("compression.type", "compression"),
    ("compression.codec", "compression"),
    ("batch.size", "batch.bytes"),
    ("username", "sasl.username"),
    ("password", "sasl.password.file"),
    ("password.file", "sasl.password.file"),
    ("sasl.jaas.config", "sasl.username"),
    ("cafile", "ssl.ca.location"),
    ("ssl.truststore.location", "ssl.ca.location"),
    ("ssl.keystore.location", "ssl.certificate.location"),
    ("auto.offset.reset", "downlink.start"),
];

/// Schemes of a bootstrap address: Kafka's security protocols, and two that say nothing about it.
pub(super) const SCHEMES: [&str; 6] = [
    "plaintext",
    "ssl",
    "sasl_plaintext",
    "sasl_ssl",
    "kafka",
    "tcp",
];

/// A mirror as the operator wants it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent keys")]
pub struct MirrorConfig {
    /// `name`
    pub name: String,
    /// `site`
    pub site: Option<String>,
    /// `bootstrap`
    pub bootstrap: Vec<Address>,
    /// The security protocols that addresses in `bootstrap` begin with, as in `SSL://host:9093`.
    pub bootstrap_protocols: Vec<SecurityProtocol>,
    /// `security.protocol`
    pub security_protocol: SecurityProtocol,
    /// `sasl.mechanism`
    pub sasl_mechanism: Option<Mechanism>,
    /// `sasl.username`
    pub sasl_username: Option<String>,
    /// `sasl.password.file`
    pub sasl_password_file: Option<PathBuf>,
    /// `sasl.oauthbearer.*`
    pub oauth: OAuthConfig,
    /// `schemas.*`
    pub schemas: registry::RegistryConfig,
    /// `proxy.*`
    pub proxy: ProxyConfig,
    /// `ssl.*`
    pub tls_files: TlsFiles,
    /// `topics`: patterns with `*`, the more urgent first.
    pub topics: Vec<String>,
    /// `local.topics`: patterns that override `topics`.
    pub local_topics: Vec<String>,
    /// `target`
    pub target: TargetName,
    /// Whether `target` is set; see [`Self::is_complete`].
    pub has_target: bool,
    /// `partitions`
    pub mapping: PartitionMapping,
    /// `unredacted`
    pub unredacted: Vec<String>,
    /// `unchecked.topics`
    pub unchecked_topics: Vec<String>,
    /// `create.topics`
    pub create_topics: bool,
    /// `start`
    pub start: LogEnd,
    /// `rekey`
    pub rekeys: bool,
    /// `headers`
    pub headers: HeaderFormat,
    /// `compression`
    pub compression: Compression,
    /// `batch.bytes`
    pub batch_bytes: usize,
    /// `linger.ms`
    pub linger: Duration,
    /// `rate.bytes.per.second`
    pub rate_bytes_per_second: Option<u64>,
    /// `month.bytes.max`
    pub month_bytes_max: Option<u64>,
    /// `windows`: minutes of the day, UTC.
    pub windows: Vec<(u16, u16)>,
    /// `keep.after.mirrored.ms`
    pub keep_after_mirrored: Duration,
    /// `when.full`: whether unmirrored records may go for lack of room.
    pub drops_oldest: bool,
    /// `status.interval`; `None` sends no status records.
    pub status_interval: Option<Duration>,
    /// `status.topic`
    pub status_topic: String,
    /// `downlink.*`
    pub downlink: DownlinkConfig,
    /// What any mirror brings from its centre: it is not forwarded.
    pub brought: Vec<DownlinkTopics>,
}

/// How connections to the centre are secured, by Kafka's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityProtocol {
    /// Neither encrypted nor authenticated.
    Plaintext,
    /// TLS.
    Ssl,
    /// SASL without encryption.
    SaslPlaintext,
    /// SASL inside TLS.
    SaslSsl,
}

impl SecurityProtocol {
    const ALL: [Self; 4] = [
        Self::Plaintext,
        Self::Ssl,
        Self::SaslPlaintext,
        Self::SaslSsl,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "PLAINTEXT",
            Self::Ssl => "SSL",
            Self::SaslPlaintext => "SASL_PLAINTEXT",
            Self::SaslSsl => "SASL_SSL",
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        one_of(text, &Self::ALL.map(|one| (one.name(), one)))
    }

    /// Whether it logs in.
    pub const fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }

    /// Whether it is encrypted.
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }
}

/// Largest `keep.after.mirrored.ms`: a year.
const KEEP_MS_MAX: u64 = 365 * 24 * 3_600_000;

/// Smallest and largest `batch.bytes`.
const BATCH_BYTES: (u64, u64) = (1024, 8 << 20);

impl Default for MirrorConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            site: None,
            bootstrap: Vec::new(),
            bootstrap_protocols: Vec::new(),
            security_protocol: SecurityProtocol::Plaintext,
            sasl_mechanism: None,
            sasl_username: None,
            sasl_password_file: None,
            oauth: OAuthConfig::default(),
            schemas: registry::RegistryConfig::default(),
            proxy: ProxyConfig::default(),
            tls_files: TlsFiles::default(),
            topics: vec!["*".to_owned()],
            local_topics: Vec::new(),
            target: TargetName::default(),
            has_target: false,
            mapping: PartitionMapping::Sticky,
            unredacted: Vec::new(),
            unchecked_topics: Vec::new(),
            create_topics: true,
            start: LogEnd::Earliest,
            rekeys: false,
            headers: HeaderFormat::Text,
            compression: Compression::Gzip,
            batch_bytes: mirror_policy::limits::BATCH_BYTES_DEFAULT,
            linger: Duration::from_millis(500),
            rate_bytes_per_second: None,
            month_bytes_max: None,
            windows: Vec::new(),
            keep_after_mirrored: mirror_policy::limits::KEEP_DEFAULT,
            drops_oldest: true,
            status_interval: None,
            status_topic: mirror::STATUS_TOPIC.to_owned(),
            downlink: DownlinkConfig::default(),
            brought: Vec::new(),
        }
    }
}

impl Table for MirrorConfig {
    const TABLE: &'static str = "mirror";
    const NOUN: &'static str = "mirror";
    const KEYS: &'static [&'static [KeyOf<Self>]] = &[
        KEYS,
        LOGIN_KEYS,
        TLS_KEYS,
        PROXY_KEYS,
        oauth::KEYS,
        OAUTH_TLS_KEYS,
        registry::KEYS,
        REGISTRY_TLS_KEYS,
        downlink::KEYS,
    ];
    const FOREIGN_KEYS: &'static [(&'static str, &'static str)] = &FOREIGN_KEYS;
    const CHANGE: Change = Change::Site;
    const COUNT_MAX: usize = usize::MAX;

    fn check(&self) -> Result<(), String> {
        Self::check(self)
    }

    fn name(&self) -> &str {
        &self.name
    }
}

impl MirrorConfig {
    fn apply_bootstrap(&mut self, values: &[String]) -> Result<(), String> {
        self.bootstrap.clear();
        self.bootstrap_protocols.clear();
        for value in values {
            for url in broker_addresses(value, &SCHEMES)? {
                let protocol = url.scheme.as_deref().map(SecurityProtocol::parse);
                self.bootstrap_protocols
                    .extend(protocol.and_then(Result::ok));
                let super::HostPort { host, port } = url.remote(value::KAFKA.port)?;
                self.bootstrap.push(Address { host, port });
            }
        }
        Ok(())
    }

    /// What is missing, once all keys are taken.
    ///
    /// # Errors
    /// The key and what is expected of it.
    pub fn check(&self) -> Result<(), String> {
        if self.name.is_empty() {
            return Err("mirror.name is missing".to_owned());
        }
        if self.bootstrap.is_empty() {
            return Err(format!(
                "mirror.bootstrap of mirror {} is missing",
                self.name
            ));
        }
        if self.target.pattern().ends_with(ORDER_TOPIC) || self.status_topic.ends_with(ORDER_TOPIC)
        {
            return Err(format!(
                "mirror.target or status.topic of mirror {}: names that end with {ORDER_TOPIC} \
                 are reserved for orders",
                self.name
            ));
        }
        self.check_security()
            .and_then(|()| self.proxy.check())
            .and_then(|()| self.schemas.check())
            .and_then(|()| self.downlink.check())
            .map_err(|reason| format!("mirror.{reason} (mirror {})", self.name))
    }

    /// Keys that contradict `security.protocol` or each other.
    fn check_security(&self) -> Result<(), String> {
        let protocol = self.security_protocol;
        let sasl = [
            ("sasl.mechanism", self.sasl_mechanism.is_some()),
            ("sasl.username", self.sasl_username.is_some()),
            ("sasl.password.file", self.sasl_password_file.is_some()),
        ];
        let files = &self.tls_files;
        let ssl = [
            ("ssl.ca.location", files.authorities.is_some()),
            ("ssl.certificate.location", files.certificate.is_some()),
            ("ssl.key.location", files.key.is_some()),
            ("ssl.server.name", files.server_name.is_some()),
        ];
        let name = protocol.name();
        if let Some(other) = self
            .bootstrap_protocols
            .iter()
            .find(|one| **one != protocol)
        {
            let other = other.name();
            return Err(format!(
                "bootstrap has {other}://, but security.protocol is {name}"
            ));
        }
        let has = protocol.has_sasl();
        let has_token = has && self.sasl_mechanism == Some(Mechanism::OAuthBearer);
        self.oauth.check(has_token)?;
        if has_token && (self.sasl_username.is_some() || self.sasl_password_file.is_some()) {
            return Err(
                "sasl.username and sasl.password.file are of no use with OAUTHBEARER".into(),
            );
        }
        if let Some((key, _)) = sasl.iter().find(|(_, is_set)| *is_set != has && !has_token) {
            let what = if has { "is missing" } else { "is of no use" };
            return Err(format!("{key} {what} with security.protocol {name}"));
        }
        let is_idle = |(_, is_set): &&(&str, bool)| *is_set && !protocol.has_tls();
        if let Some((key, _)) = ssl.iter().find(is_idle) {
            return Err(format!("{key} is of no use with security.protocol {name}"));
        }
        files.check()
    }

    /// Its files with passwords and other secrets that are text.
    pub fn password_files(&self) -> impl Iterator<Item = &PathBuf> {
        let (oauth, proxy) = (&self.oauth, &self.proxy);
        let files = [
            &self.sasl_password_file,
            &oauth.secret_file,
            &oauth.token_file,
            &proxy.password_file,
            &self.schemas.password_file,
        ];
        files.into_iter().flatten()
    }

    /// `site`. A mirror without one does not run, and checks assume the name of the machine.
    pub fn site_name(&self) -> String {
        self.site.clone().unwrap_or_else(machine_name)
    }

    /// Whether `local.topics` matches a topic.
    pub fn keeps_local(&self, topic: &str) -> bool {
        let mut patterns = self.local_topics.iter();
        patterns.any(|pattern| matches(pattern, topic))
    }

    /// Whether the patterns match a topic, and its place in `topics`: the lower, the more urgent.
    /// The mirror's `selection::select` also leaves out the private topics of programs.
    pub fn priority_of(&self, topic: &str) -> Option<u8> {
        let mut brought = self.brought.iter();
        if self.keeps_local(topic) || brought.any(|topics| topics.centre_of(topic).is_some()) {
            return None;
        }
        let mut patterns = self.topics.iter();
        // Of the broker's own topics only the audit trail is forwarded, and only by its full name.
        let place = patterns.position(|pattern| match is_internal(topic) {
            true => topic == AUDIT_TOPIC && pattern == topic,
            false => matches(pattern, topic),
        })?;
        Some(u8::try_from(place).unwrap_or(u8::MAX))
    }
}

/// A legal topic name. It takes no `{site}`: the whole fleet shares the topic.
fn status_topic(name: &str) -> Result<String, String> {
    let is_legal = |one: char| one.is_ascii_alphanumeric() || matches!(one, '.' | '_' | '-');
    match (1..=249).contains(&name.len()) && name.chars().all(is_legal) {
        true => Ok(name.to_owned()),
        false => Err(expected(
            "a topic name of letters, digits, `.`, `_` and `-`",
            name,
        )),
    }
}

/// Parses the items of an array, each of which may be a list with commas.
pub(super) fn each<T>(
    values: &[String],
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let mut all = Vec::new();
    for value in values {
        let mut items = list(value).peekable();
        if items.peek().is_none() {
            return Err(expected("a value or an array of values", value));
        }
        for item in items {
            all.push(parse(item)?);
        }
    }
    Ok(all)
}

/// Free text that is neither empty nor an unexpanded template. `$ConnectionString`, the user name
/// of Azure Event Hubs, is not a variable.
pub(super) fn filled_in(text: &str) -> Result<&str, String> {
    if clean(text).is_empty() || ["${", "$(", "{{"].iter().any(|start| text.contains(start)) {
        return Err(expected("text", text));
    }
    Ok(text)
}

fn milliseconds(text: &str, most: u64) -> Result<Duration, String> {
    value::milliseconds(text, 0, most).map(Duration::from_millis)
}

/// Reads how long a mirror or a bridge keeps what it has sent.
pub(super) fn keep_time(text: &str) -> Result<Duration, String> {
    milliseconds(text, KEEP_MS_MAX)
}

/// Reads the bytes per second of a mirror or a bridge.
pub(super) fn byte_rate(text: &str) -> Result<Option<u64>, String> {
    let per_second = clean(text).trim_end_matches("/s");
    unless("off", per_second, |text| size(text, 100, u64::MAX))
}

/// Reads `when.full` of a mirror or a bridge.
pub(super) fn drops_oldest(text: &str) -> Result<bool, String> {
    one_of(text, &[("drop_oldest", true), ("reject", false)])
}

/// Reads the name of a mirror or a bridge.
///
/// # Errors
/// What a name is expected to look like.
pub fn name(value: &str) -> Result<String, String> {
    let value = clean(value);
    let is_legal = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    let fits = !value.is_empty() && value.len() <= 100 && value.chars().all(is_legal);
    let refused = || expected("a name of ASCII letters, digits, `.`, `_` and `-`", value);
    fits.then(|| value.to_owned()).ok_or_else(refused)
}

/// Reads the name of a site.
pub(super) fn site(text: &str) -> Result<String, String> {
    mirror_state::origin::Site::new(filled_in(text)?, [0; 8])?;
    Ok(text.to_owned())
}

/// A name of a topic, with `*` for any characters.
pub(super) fn pattern(value: &str) -> Result<String, String> {
    let is_legal =
        |character: char| character.is_ascii_alphanumeric() || "._-*".contains(character);
    let fits = !value.is_empty() && value.chars().all(is_legal);
    let refused = || expected("a topic name with `*` as the only wildcard", value);
    if value.contains(['/', '#', '+']) {
        return Err(format!(
            "{}; a mirror takes Kafka topics, not MQTT filters: all MQTT messages are in the \
             topic `mqtt`, unless mqtt.rules has a rule such as `plant/# -> plant`",
            refused()
        ));
    }
    fits.then(|| value.to_owned()).ok_or_else(refused)
}

/// `HH:MM-HH:MM` or `HH-HH` as minutes of the day. The end may be 24:00.
fn window(value: &str) -> Result<(u16, u16), String> {
    const DAY: u16 = 24 * 60;
    let minute = |text: &str| {
        let text = text
            .trim()
            .trim_end_matches("UTC")
            .trim_end_matches('Z')
            .trim_end();
        let mut parts = text.split(':').map(|part| part.parse::<u16>().ok());
        let hour = parts.next()?.filter(|hour| *hour <= 24)?;
        let minute = parts
            .next()
            .unwrap_or(Some(0))
            .filter(|minute| *minute < 60)?;
        let has_no_seconds = parts.all(|seconds| seconds == Some(0));
        Some(hour * 60 + minute).filter(|minute| has_no_seconds && *minute <= DAY)
    };
    let upper = value.to_ascii_uppercase();
    let both = upper.split_once(['-', '–', '—']);
    let parsed = both.and_then(|(start, end)| Some((minute(start)? % DAY, minute(end)?)));
    match parsed {
        Some((start, end)) if start == end => Err(format!(
            "the window `{value}` is empty; the whole day is 00:00-24:00"
        )),
        Some(window) => Ok(window),
        None => Err(expected("HH:MM-HH:MM in UTC, with a 24-hour clock", value)),
    }
}

#[cfg(test)]
mod tests {
    use super::MirrorConfig;
    use crate::tables::Table as _;

    #[test]
    fn local_topics_override_the_patterns() {
        let mut config = MirrorConfig::default();
        config.apply("local.topics", &["raw".to_owned()]).unwrap();
        assert_eq!(config.priority_of("raw"), None);
        assert_eq!(config.priority_of("raw.requested"), Some(0));
    }

    #[test]
    fn the_order_of_the_patterns_is_the_priority() {
        let mut config = MirrorConfig::default();
        let topics = ["alarms".to_owned(), "sensors.*".to_owned()];
        config.apply("topics", &topics).unwrap();
        assert_eq!(config.priority_of("alarms"), Some(0));
        assert_eq!(config.priority_of("sensors.1"), Some(1));
        assert_eq!(config.priority_of("other"), None);
    }

    #[test]
    fn ordinary_spellings_give_the_same_mirror() {
        let read = |key: &str, values: &[&str]| {
            let values: Vec<String> = values.iter().map(|one| (*one).to_owned()).collect();
            let mut config = MirrorConfig::default();
            config.apply(key, &values).unwrap();
            config
        };
        let rows: [(&str, &str, &[&str]); 9] = [
            ("bootstrap", "kafka://a:1, b", &["a:1", "b:9092"]),
            ("topics", "alarms, sensors.*", &["alarms", "sensors.*"]),
            ("downlink.topics", "a,b", &["a", "b"]),
            (
                "windows",
                "1 – 3, 22:00-23:30 UTC",
                &["01:00-03:00", "22:00-23:30"],
            ),
            ("compression", "GZIP", &["gzip"]),
            ("sasl.mechanism", "scram_sha_256", &["SCRAM-SHA-256"]),
            ("keep.after.mirrored.ms", "7d", &["604800000"]),
            ("rate.bytes.per.second", "1.5 kB/s", &["1500"]),
            ("downlink.start", "Newest", &["latest"]),
        ];
        for (key, typed, plain) in rows {
            assert_eq!(read(key, &[typed]), read(key, plain), "{key}");
        }
        assert_eq!(read("windows", &["22:00-24:00"]).windows, [(1320, 1440)]);
        let user = read("sasl.username", &["$ConnectionString"]).sasl_username;
        assert_eq!(user.as_deref(), Some("$ConnectionString"));
    }

    #[test]
    fn security_keys_fit_together() {
        let check = |rows: &[(&str, &str)]| {
            let mut config = MirrorConfig::default();
            for (key, value) in [("name", "hq"), ("bootstrap", "a:1")].iter().chain(rows) {
                config.apply(key, &[(*value).to_owned()]).unwrap();
            }
            config.check().err().unwrap_or_default()
        };
        assert_eq!(check(&[]), "");
        assert_eq!(
            check(&[("bootstrap", "SASL_SSL://a:1")]),
            "mirror.bootstrap has SASL_SSL://, but security.protocol is PLAINTEXT (mirror hq)"
        );
        assert_eq!(check(&[("security.protocol", "SSL")]), "");
        assert_eq!(
            check(&[("security.protocol", "SASL_SSL")]),
            "mirror.sasl.mechanism is missing with security.protocol SASL_SSL (mirror hq)"
        );
        assert_eq!(
            check(&[("sasl.username", "u")]),
            "mirror.sasl.username is of no use with security.protocol PLAINTEXT (mirror hq)"
        );
        assert_eq!(
            check(&[("ssl.ca.location", "f")]),
            "mirror.ssl.ca.location is of no use with security.protocol PLAINTEXT (mirror hq)"
        );
        let one = [
            ("security.protocol", "SSL"),
            ("ssl.certificate.location", "f"),
        ];
        assert_eq!(
            check(&one),
            "mirror.ssl.key.location is missing (mirror hq)"
        );
    }

    #[test]
    fn bad_values_are_refused_with_what_is_expected() {
        let mut config = MirrorConfig::default();
        for (key, value) in [
            ("linger.ms", "soon"),
            ("keep.after.mirrored.ms", "1M"),
            ("site", "${HOSTNAME}"),
            ("windows", "22:00-24:01"),
            ("keep.after.mirrored.ms", "31536000001"),
            ("month.bytes.max", "10"),
            ("windows", "25:00-01:00"),
            ("windows", "22:00-22:00"),
            ("topics", "sensors/#"),
            ("topics", ""),
            ("partitions", "random"),
            ("target", "{x}"),
            ("bootstrap", ":"),
            ("compression", "rar"),
            ("security.protocol", "TLS"),
            ("sasl.mechanism", "GSSAPI"),
            ("sasl.password", "secret"),
        ] {
            let error = config.apply(key, &[value.to_owned()]).unwrap_err();
            assert!(error.is_some(), "{key}");
        }
        assert_eq!(config.apply("lingre.ms", &["1".to_owned()]), Err(None));
        assert!(config.check().is_err());
    }
}

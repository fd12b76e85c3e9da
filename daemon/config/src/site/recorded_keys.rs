//! The `site`, `target` and `headers` of the mirrors that releases up to 0.8.0 have run.
//!
//! Those releases had other defaults, so the first start on their data records the values in force.
//!
//! Invariants        1. a recorded value never changes; only the name, addresses and topics by
//!                      which its mirror is recognised do.
//!                   2. a new site stores an empty record with its first node, so that data
//!                      without a record is older.
//! Layout            docs/formats/site-settings.md "Recorded keys of mirrors"

use kafka_lite::catalog::{CatalogSnapshot, Command};

use super::text::{MIRROR, quoted};
use crate::Config;
use crate::load::parse_site;
use crate::mirror::MirrorConfig;

/// The space of the catalog that holds the record.
pub const SPACE: &str = "mirror.keys";

/// Its only entry.
pub const ENTRY: &str = "recorded";

const KEYS: [&str; 3] = ["site", "target", "headers"];

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordedKeys(Vec<Row>);

/// One mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    name: String,
    bootstrap: Vec<String>,
    topics: Vec<String>,
    /// By key.
    values: Vec<(&'static str, String)>,
}

impl Row {
    fn new(mirror: &MirrorConfig, values: Vec<(&'static str, String)>) -> Self {
        Self {
            name: mirror.name.clone(),
            bootstrap: addresses(mirror),
            topics: mirror.topics.clone(),
            values,
        }
    }

    fn shares_address_with(&self, mirror: &MirrorConfig) -> bool {
        let addresses = addresses(mirror);
        addresses.iter().any(|own| self.bootstrap.contains(own))
    }

    /// Whether the mirror names the recorded `site` and `target`, so that it guesses nothing.
    fn has_destination_of(&self, mirror: &MirrorConfig) -> bool {
        let site = ("site", mirror.site_name());
        let target = ("target", mirror.target.pattern().to_owned());
        mirror.is_complete() && self.values.contains(&site) && self.values.contains(&target)
    }
}

fn addresses(mirror: &MirrorConfig) -> Vec<String> {
    Vec::from_iter(mirror.bootstrap_addresses().iter().map(ToString::to_string))
}

fn written_value(settings: &Config, mirror: &MirrorConfig, key: &str) -> Option<String> {
    let section = settings.site_text.section(MIRROR, &mirror.name)?;
    section.values(key).first().cloned()
}

fn array(items: &[String]) -> String {
    let items = Vec::from_iter(items.iter().map(|item| quoted(item)));
    format!("[{}]", items.join(", "))
}

/// Whether the catalog is that of an older release, and has no record yet.
pub fn is_due(catalog: &CatalogSnapshot) -> bool {
    let is_used = !catalog.nodes().is_empty() || catalog.topics().next().is_some();
    is_used && catalog.entry(SPACE, ENTRY).is_none()
}

/// Changes whenever [`RecordedKeys::in_force`] may; 0 while there is nothing to record.
pub fn version(catalog: &CatalogSnapshot) -> u64 {
    match catalog.entry(SPACE, ENTRY) {
        None => u64::from(is_due(catalog)),
        Some([]) => 0,
        Some(_) => catalog.entries_changed_at(SPACE) + 1,
    }
}

/// The command that gives a new site its empty record.
pub fn new_site_command() -> Command {
    Command::SetEntry {
        space: SPACE.to_owned(),
        key: ENTRY.to_owned(),
        value: Some(Vec::new()),
    }
}

impl RecordedKeys {
    /// What release 0.8.0 would use with these settings. `host` is its default for `site`.
    pub fn of_older_release(settings: &Config, host: &str) -> Self {
        let row = |mirror: &MirrorConfig| {
            let defaults = KEYS.into_iter().zip([host, "{topic}", "binary"]);
            let values = defaults.map(|(key, default)| {
                let written = written_value(settings, mirror, key);
                (key, written.unwrap_or_else(|| default.to_owned()))
            });
            Row::new(mirror, values.collect())
        };
        Self(settings.mirrors.iter().map(row).collect())
    }

    /// The stored record, or else the one that is due. An unreadable one is empty, so that the
    /// mirrors which depend on it hold their records.
    pub fn in_force(catalog: &CatalogSnapshot, settings: &Config, host: &str) -> Self {
        if is_due(catalog) {
            return Self::of_older_release(settings, host);
        }
        let stored = catalog.entry(SPACE, ENTRY).and_then(Self::decode);
        stored.unwrap_or_default()
    }

    /// Reads a stored record, or any other text of site settings.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let settings = parse_site(SPACE, bytes).ok()?;
        let row = |mirror: &MirrorConfig| {
            let value = |key| Some((key, written_value(&settings, mirror, key)?));
            Row::new(mirror, KEYS.into_iter().filter_map(value).collect())
        };
        Some(Self(settings.mirrors.iter().map(row).collect()))
    }

    /// The value of the entry.
    pub fn encode(&self) -> Vec<u8> {
        let mut lines = Vec::new();
        for row in &self.0 {
            lines.push(format!("[[mirror]]\nname = {}\n", quoted(&row.name)));
            lines.push(format!("bootstrap = {}\n", array(&row.bootstrap)));
            lines.push(format!("topics = {}\n", array(&row.topics)));
            for (key, value) in &row.values {
                lines.push(format!("{key} = {}\n", quoted(value)));
            }
        }
        lines.concat().into_bytes()
    }

    /// The record with the present name, addresses and topics of each of these mirrors.
    #[must_use]
    pub fn following(mut self, mirrors: &[MirrorConfig]) -> Self {
        self.rename(mirrors, |row, mirror| {
            row.shares_address_with(mirror) && row.topics == mirror.topics
        });
        self.rename(mirrors, Row::shares_address_with);
        self.rename(mirrors, Row::has_destination_of);
        for row in &mut self.0 {
            if let Some(mirror) = mirrors.iter().find(|mirror| mirror.name == row.name) {
                *row = Row::new(mirror, std::mem::take(&mut row.values));
            }
        }
        self
    }

    /// Gives the row of a removed mirror to one without a row, if each is the other's only match.
    fn rename(&mut self, mirrors: &[MirrorConfig], is_match: fn(&Row, &MirrorConfig) -> bool) {
        let mut pairs = Vec::new();
        for mirror in mirrors.iter().filter(|new| self.row(&new.name).is_none()) {
            for row in &self.0 {
                let is_removed = mirrors.iter().all(|other| other.name != row.name);
                if is_removed && is_match(row, mirror) {
                    pairs.push((row.name.clone(), &mirror.name));
                }
            }
        }
        for (old, new) in &pairs {
            let rivals = pairs.iter().filter(|(from, to)| from == old || to == new);
            if rivals.count() == 1
                && let Some(row) = self.0.iter_mut().find(|row| row.name == *old)
            {
                row.name.clone_from(new);
            }
        }
    }

    fn row(&self, name: &str) -> Option<&Row> {
        self.0.iter().find(|row| row.name == name)
    }

    /// The keys and values of the mirror with this name.
    pub(super) fn values(&self, name: &str) -> &[(&'static str, String)] {
        self.row(name).map_or(&[], |row| &row.values)
    }
}

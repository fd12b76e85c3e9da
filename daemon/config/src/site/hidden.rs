//! The values that an export hides, and how an apply finds them again.
//!
//! A comment after each hidden value names its revision and has a tag: a keyed hash, which says
//! nothing to anyone without the site's [`TagKey`]. The number alone would not do, because files
//! change without a revision, and a new card or another site counts its own.
//!
//! Invariants        1. a value with a comment becomes the exported value, or is refused. A card
//!                      without the key supplies only that of its first files or the same order.
//!                   2. a secret goes only to the same transform, or to the same address.
//! Layout            docs/formats/site-settings.md "Hidden values"

use std::fmt;

use kafka_lite::catalog::CatalogSnapshot;
use ring::hmac::{self, HMAC_SHA256};

use super::text::{BRIDGE, Entry, MIRROR, Section, SiteText, TRANSFORM};
use crate::tables::Table;
use crate::value::{HIDDEN, is_address_key};
use crate::{Config, ConfigError, Position};

/// The space of the catalog that holds the [`TagKey`].
pub const SPACE: &str = "site-hidden";

/// Its only entry.
pub const ENTRY: &str = "key";

/// Tags of the first files that the entry keeps. Further values count as edited.
const FIRST_TAGS_MAX: usize = 4096;

/// The secret behind a site's tags.
pub struct TagKey {
    key: hmac::Key,
    /// The tags, for revision 0, of the values that the files had when the key was made.
    first_tags: Vec<u64>,
}

/// The comment after a hidden value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reference {
    revision: u64,
    /// The value is that of the site's first files. The revision is then 0.
    is_of_first_files: bool,
    /// The serial of the order that has stored the revision.
    order: Option<u64>,
    key_id: u32,
    tag: u64,
}

/// Where a node looks for hidden values.
pub struct Known<'a> {
    /// The settings in force.
    pub current: &'a SiteText,
    /// The serial of the order that has put them in force, unless they were changed since.
    pub order: Option<u64>,
    /// Its own files and the applied settings of the history.
    pub others: &'a [&'a SiteText],
    /// `None` until the site has had a hidden value.
    pub key: Option<&'a TagKey>,
}

impl fmt::Display for Reference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "# revision {}", self.revision)?;
        if self.revision == 0 && !self.is_of_first_files {
            formatter.write_str(" edited")?;
        }
        if let Some(serial) = self.order {
            write!(formatter, ", order {serial}")?;
        }
        write!(formatter, ", id {:08x}-{:016x}", self.key_id, self.tag)
    }
}

impl Reference {
    /// Reads the rest of a line. Any other comment is the user's own.
    pub(super) fn parse(rest: &str) -> Option<Self> {
        let comment = rest.split_once("# revision ")?.1;
        let (origin, id) = comment.split_once(", id ")?;
        let (key_id, tag) = id.split_whitespace().next()?.split_once('-')?;
        let (origin, order) = match origin.split_once(", order ") {
            Some((origin, serial)) => (origin, Some(serial.parse().ok()?)),
            None => (origin, None),
        };
        Some(Self {
            order,
            revision: origin.trim_end_matches(" edited").parse().ok()?,
            is_of_first_files: origin == "0",
            key_id: u32::from_str_radix(key_id, 16).ok()?,
            tag: u64::from_str_radix(tag, 16).ok()?,
        })
    }
}

impl TagKey {
    /// The value of the entry for a site whose files say `own`.
    pub fn create(random: [u8; 32], own: &SiteText) -> Vec<u8> {
        let key = Self::new(&random, Vec::new());
        let secrets = own.secrets().take(FIRST_TAGS_MAX);
        let tags = secrets.flat_map(|(section, entry)| key.tag(0, section, entry).to_be_bytes());
        random.into_iter().chain(tags).collect()
    }

    /// That of a catalog, if it has one.
    pub fn of(catalog: &CatalogSnapshot) -> Option<Self> {
        Self::decode(catalog.entry(SPACE, ENTRY)?)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (random, tags) = bytes.split_first_chunk::<32>()?;
        let tags = tags.as_chunks::<8>().0.iter().copied();
        Some(Self::new(random, tags.map(u64::from_be_bytes).collect()))
    }

    fn new(random: &[u8; 32], first_tags: Vec<u64>) -> Self {
        let key = hmac::Key::new(HMAC_SHA256, random);
        Self { key, first_tags }
    }

    fn sign<const BYTES: usize>(&self, message: &[u8]) -> [u8; BYTES] {
        let signed = hmac::sign(&self.key, message);
        signed.as_ref().first_chunk().copied().unwrap_or([0; BYTES])
    }

    fn id(&self) -> u32 {
        u32::from_be_bytes(self.sign(b""))
    }

    /// The revision is a part of it, so that two exports do not show whether a value has changed.
    fn tag(&self, revision: u64, section: &Section, entry: &Entry) -> u64 {
        let name = (section.table, section.name(), &entry.key);
        let message = kafka_lite::serialize::to_postcard(&(revision, name, &entry.values));
        u64::from_be_bytes(self.sign(&message))
    }

    fn is_of_first_files(&self, section: &Section, entry: &Entry) -> bool {
        self.first_tags.contains(&self.tag(0, section, entry))
    }
}

impl SiteText {
    /// The keys whose values an export hides.
    fn secrets(&self) -> impl Iterator<Item = (&Section, &Entry)> {
        self.sections.iter().flat_map(|section| {
            let secrets = section.entries.iter().filter(|entry| section.hides(entry));
            secrets.map(move |entry| (section, entry))
        })
    }

    /// Whether an export would hide anything.
    pub fn has_secrets(&self) -> bool {
        self.secrets().next().is_some()
    }

    /// Adds the comments for an export. `applied` is the revision in force, and `order` is as in
    /// [`Known`].
    pub fn add_references(&mut self, key: &TagKey, applied: Option<u64>, order: Option<u64>) {
        for section in &mut self.sections {
            let table = section.clone();
            for entry in section
                .entries
                .iter_mut()
                .filter(|entry| table.hides(entry))
            {
                let is_of_first_files = key.is_of_first_files(&table, entry);
                let revision = applied.filter(|_| !is_of_first_files).unwrap_or(0);
                entry.reference = Some(Reference {
                    revision,
                    is_of_first_files,
                    order: order.filter(|_| !is_of_first_files),
                    key_id: key.id(),
                    tag: key.tag(revision, &table, entry),
                });
            }
        }
    }

    /// The keys for which the `hidden` key of a table may stand.
    fn counterparts(&self, table: &Section, hidden: &Entry) -> Vec<(&Section, &Entry)> {
        let named = self.section(table.table, table.name());
        // A table that was renamed has the secret of its address under the former name.
        let others = self.sections.iter().filter(|_| !hidden.is_variable());
        let is_match = |(section, entry): &(&Section, &Entry)| match hidden.is_variable() {
            // The variables of a built-in are exported, so it must not inherit a secret.
            true => section.values("builtin") == table.values("builtin"),
            false => {
                section.table == table.table && entry.without_secrets().values == hidden.values
            }
        };
        let sections = named.into_iter().chain(others);
        let entries = sections.filter_map(|section| Some((section, section.entry(&hidden.key)?)));
        entries.filter(is_match).collect()
    }
}

impl Entry {
    /// Whether its value is the placeholder of an export.
    pub(super) fn is_hidden(&self) -> bool {
        let mut values = self.values.iter();
        match self.is_variable() {
            true => values.any(|value| value == HIDDEN),
            false => is_address_key(&self.key) && values.any(|value| value.contains(HIDDEN)),
        }
    }
}

impl Known<'_> {
    /// The values for which a hidden key stands.
    fn find(&self, table: &Section, hidden: &Entry) -> Option<Vec<String>> {
        let mut in_force = self.current.counterparts(table, hidden).into_iter();
        let found = match (hidden.reference, self.key) {
            (None, _) => in_force.next(),
            (Some(reference), Some(key)) if reference.key_id == key.id() => {
                let others = self.others.iter();
                let earlier = others.flat_map(|text| text.counterparts(table, hidden));
                in_force.chain(earlier).find(|(section, entry)| {
                    key.tag(reference.revision, section, entry) == reference.tag
                })
            }
            // Another card or site has made the export.
            (Some(reference), key) => in_force.next().filter(|(section, entry)| {
                let is_of_first_files = key.is_none_or(|key| key.is_of_first_files(section, entry));
                let is_of_same_order = reference.order.is_some() && reference.order == self.order;
                is_of_same_order || reference.is_of_first_files && is_of_first_files
            }),
        };
        found.map(|(_, entry)| entry.values.clone())
    }
}

fn position(table: &Section, entry: &Entry) -> Position {
    Position::table(table.table, table.name()).with_key(&entry.key)
}

fn refusal(table: &Section, hidden: &Entry) -> ConfigError {
    let remedy = match hidden.is_variable() {
        true => "write the value",
        false => "write the whole address",
    };
    let cause = match hidden.reference {
        None => format!("a value that an export has left out; {remedy}"),
        Some(Reference { revision, .. }) => format!(
            "its value in revision {revision}, which this gateway does not have; {remedy}, or \
             remove the comment after it to keep the value in force"
        ),
    };
    let error = position(table, hidden).error(format!("{HIDDEN} stands for {cause}"));
    error.followed_by(Some(&hidden.place))
}

/// Gives the table of a section one of that section's keys.
fn apply<T: Table>(section: &Section, entry: &Entry, tables: &mut [T]) -> Result<(), ConfigError> {
    let mut tables = tables.iter_mut();
    match tables.find(|table| table.name() == section.name()) {
        Some(table) => (table.apply(&entry.key, &entry.values)).map_err(|reason| {
            position(section, entry).error_with_message(reason.unwrap_or_default())
        }),
        None => Ok(()),
    }
}

impl Config {
    /// Gives each variable and address that an export has hidden its value.
    ///
    /// # Errors
    /// The node does not know one. The line names its key.
    pub fn reveal_hidden(&mut self, known: &Known<'_>) -> Result<(), ConfigError> {
        for section in &mut self.site_text.sections {
            let table = section.clone();
            for entry in section.entries.iter_mut().filter(|entry| entry.is_hidden()) {
                let found = known.find(&table, entry);
                entry.values = found.ok_or_else(|| refusal(&table, entry))?;
                entry.reference = None;
                match table.table {
                    MIRROR => apply(&table, entry, &mut self.mirrors)?,
                    BRIDGE => apply(&table, entry, &mut self.mqtt_bridges)?,
                    TRANSFORM => apply(&table, entry, &mut self.transforms)?,
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Checks that a node's own files hide nothing.
    pub(crate) fn refuse_hidden(&mut self) -> Result<(), ConfigError> {
        self.reveal_hidden(&Known {
            current: &SiteText::default(),
            order: None,
            others: &[],
            key: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Known, SiteText, TagKey};
    use crate::load::parse_site;

    fn settings(value: &str) -> SiteText {
        let text = format!(
            "[[mqtt.bridge]]\nname = 'b'\naddress = 'wss://a/mqtt?t={value}'\nforward = ['a/#']\n\
             [[transform]]\nname = 'mask'\nfile = '/m.wasm'\non = 'ingest'\ninput.topic = 't'\n\
             var.SALT = '{value}'\n"
        );
        parse_site("F", text.as_bytes()).unwrap().site_text
    }

    fn key(seed: u8, first_value: &str) -> TagKey {
        TagKey::decode(&TagKey::create([seed; 32], &settings(first_value))).unwrap()
    }

    fn export(value: &str, key: &TagKey, applied: Option<u64>) -> String {
        let mut text = settings(value);
        // Each revision is that of an order with the same number.
        text.add_references(key, applied, applied);
        text.to_exported()
    }

    /// The variable after an apply at a site with these values, of which the first is in force.
    fn apply(text: &str, values: &[&str], key: Option<&TagKey>) -> Result<String, String> {
        let all = Vec::from_iter(values.iter().map(|value| settings(value)));
        let (current, others) = (&all[0], &Vec::from_iter(&all[1..]));
        // `sluice fleet apply` writes the text anew.
        let text = parse_site("F", text.as_bytes())?.site_text.to_stored();
        let mut next = parse_site("F", text.as_bytes())?;
        next.reveal_hidden(&Known {
            current,
            order: Some(5),
            others,
            key,
        })?;
        let value = next.transforms[0].definition.variables["SALT"].clone();
        assert_eq!(next.site_text.to_stored(), settings(&value).to_stored());
        Ok(value)
    }

    #[test]
    fn a_hidden_value_is_the_exported_one_or_is_refused() {
        let key = key(1, "first");
        for (value, applied) in [("first", None), ("edited", None), ("ordered", Some(3))] {
            let text = export(value, &key, applied);
            assert!(!text.contains(&format!("={value}")) && !text.contains(&format!("{value}\"")));
            for values in [["later", value], [value, "earlier"]] {
                assert_eq!(apply(&text, &values, Some(&key)).as_deref(), Ok(value));
            }
            let error = apply(&text, &["later", "earlier"], Some(&key)).unwrap_err();
            assert!(error.starts_with("mqtt.bridge.address of bridge b: "));
        }
        let plain = settings("first").to_exported();
        let kept = apply(&plain, &["later", "first"], Some(&key));
        assert_eq!(kept.as_deref(), Ok("later"));
    }

    #[test]
    fn another_card_supplies_only_the_values_of_its_first_files_or_of_the_same_order() {
        let (old, new) = (key(1, "first"), key(2, "first"));
        for key in [None, Some(&new)] {
            let unchanged = apply(&export("first", &old, Some(3)), &["first"], key);
            assert_eq!(unchanged.as_deref(), Ok("first"));
            let restored = apply(&export("second", &old, Some(5)), &["second"], key);
            assert_eq!(restored.as_deref(), Ok("second"));
            for applied in [None, Some(3)] {
                apply(&export("second", &old, applied), &["first"], key).unwrap_err();
            }
        }
        apply(&export("first", &old, None), &["other"], Some(&new)).unwrap_err();
    }

    #[test]
    fn a_tag_depends_on_the_key_and_the_revision() {
        let tag = |seed, revision| {
            let text = export("value", &key(seed, "first"), Some(revision));
            text.rsplit_once('-').unwrap().1.to_owned()
        };
        assert_eq!(tag(1, 3), tag(1, 3));
        assert!(tag(1, 3) != tag(2, 3) && tag(1, 3) != tag(1, 4));
    }
}

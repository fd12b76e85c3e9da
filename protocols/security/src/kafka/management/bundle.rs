//! The import of the users and ACLs of a site's bundle.
//!
//! The catalog keeps a digest of each item of the last import, so an import changes only what has
//! changed in the bundle.
//!
//! Invariants        1. an item that no bundle has listed is never changed.
//!                   2. an import succeeds or fails as a whole.
//! Layout            docs/formats/site.md

use std::collections::BTreeMap;

use kafka_lite::api::alter_user_scram_credentials::ScramCredentialUpsertion;
use kafka_lite::catalog::{CatalogSnapshot, Command, Planner};
use kafka_lite::order::CollectByInsert;

use super::{Edits, Fault, Node, acls, users};
use crate::user::{Hash, IMPORTED_CODE, IMPORTED_FORMAT};
use crate::{acl, imported, mosquitto, user};

pub(super) const SPACE: &str = "bundle";
pub(super) const SERIAL_KEY: &str = "serial";

/// Bytes of digests in one entry of the catalog.
const CHUNK_BYTES: usize = 32 << 10;

type Digest = [u8; 8];

/// The digest of each item's value, by the digest of its space and key.
type Listed = BTreeMap<Digest, Digest>;

/// The users and ACLs of a bundle.
pub struct Import {
    /// Each name with the text of its hash.
    users: Vec<(String, String)>,
    acls: Vec<acl::Acl>,
}

/// The serial of the bundle that was last imported.
#[must_use]
pub fn imported_serial(catalog: &CatalogSnapshot) -> Option<u64> {
    let bytes = catalog.entry(SPACE, SERIAL_KEY)?;
    Some(u64::from_be_bytes(bytes.try_into().ok()?))
}

pub(super) fn digest(space: &str, text: &str) -> Digest {
    let whole = Hash::Sha256.digest(format!("{space}\0{text}").as_bytes());
    whole.first_chunk().copied().unwrap_or_default()
}

/// The digest with which the import that has made this entry of a user or a rule lists it.
pub(super) fn listed_digest(space: &str, entry: &[u8]) -> Digest {
    let text = match space == user::SPACE {
        true => entry.strip_prefix(&[IMPORTED_FORMAT]).unwrap_or_default(),
        false => &[],
    };
    digest(space, &String::from_utf8_lossy(text))
}

impl Import {
    /// Reads the texts of the files `users` and `acls`.
    ///
    /// # Errors
    /// The file and the first line that cannot be imported.
    pub fn parse(users: &str, acls: &str) -> Result<Self, String> {
        let users = imported::parse_file(users).map_err(|reason| format!("users: {reason}"))?;
        let rules = mosquitto::parse(acls).map_err(|reason| format!("acls: {reason}"))?;
        let owned = |(name, hash): (&str, &str)| (name.to_owned(), hash.to_owned());
        Ok(Self {
            users: users.into_iter().map(owned).collect(),
            acls: rules.acls,
        })
    }

    /// Whether it has neither a user nor a rule.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.users.is_empty() && self.acls.is_empty()
    }

    /// The commands that import the bundle with this serial; none unless it is newer than the last.
    ///
    /// # Errors
    /// An item is refused, or the catalog is full.
    pub fn plan(
        &self,
        serial: u64,
        catalog: &CatalogSnapshot,
        planner: &mut Planner<'_>,
        node: Node<'_>,
    ) -> Result<Vec<Command>, String> {
        let mut edits = Edits {
            catalog,
            planner,
            commands: Vec::new(),
        };
        if imported_serial(catalog) < Some(serial) {
            let before = read_listed(catalog);
            let planned = self.add(&before, &mut edits, node).and_then(|listed| {
                remove_unlisted(&before, &listed, &mut edits)?;
                store_listed(serial, &listed, &mut edits)
            });
            planned.map_err(|(_, message)| message)?;
        }
        Ok(edits.commands)
    }

    /// Sets the items that are new or changed, and returns all.
    fn add(
        &self,
        before: &Listed,
        edits: &mut Edits<'_, '_>,
        node: Node<'_>,
    ) -> Result<Listed, Fault> {
        let mut listed = Listed::new();
        let mut is_changed = |space: &str, key: &str, value: &str| {
            let key = digest(space, key);
            let value = digest(space, value);
            listed.insert(key, value).is_none() && before.get(&key) != Some(&value)
        };
        users::ensure_decoy_key(edits, node)?;
        for (name, hash) in &self.users {
            if is_changed(user::SPACE, name, hash) {
                let upsertion = ScramCredentialUpsertion {
                    salted_password: hash.as_bytes().into(),
                    ..ScramCredentialUpsertion::default()
                };
                users::alter_user(edits, node, name, &[(IMPORTED_CODE, Some(&upsertion))])
                    .map_err(|(code, message)| (code, format!("user {name}: {message}")))?;
            }
        }
        let mut denials_left = None;
        for rule in &self.acls {
            if is_changed(acl::SPACE, &rule.key(), "") {
                acls::add(rule, edits, &mut denials_left)?;
            }
        }
        Ok(listed)
    }
}

fn remove_unlisted(before: &Listed, now: &Listed, edits: &mut Edits<'_, '_>) -> Result<(), Fault> {
    let catalog = edits.catalog;
    for space in [user::SPACE, acl::SPACE] {
        for (key, _) in catalog.entries(space) {
            let item = digest(space, key);
            if !before.contains_key(&item) || now.contains_key(&item) {
                continue;
            }
            edits.set(space, key, None)?;
            if space == user::SPACE {
                // A full catalog must not prevent a deletion, which closes the connections anyway.
                let _full: Result<(), Fault> = users::disconnect(edits, key);
            }
        }
    }
    Ok(())
}

fn read_listed(catalog: &CatalogSnapshot) -> Listed {
    let chunks = catalog.entries(SPACE).filter(|(key, _)| *key != SERIAL_KEY);
    decode_listed(chunks.map(|(_, bytes)| bytes))
}

pub(super) fn decode_listed<'a>(chunks: impl Iterator<Item = &'a [u8]>) -> Listed {
    let pairs = chunks.flat_map(|bytes| bytes.as_chunks::<8>().0.as_chunks::<2>().0);
    pairs.map(|[key, value]| (*key, *value)).collect_by_insert()
}

fn store_listed(serial: u64, listed: &Listed, edits: &mut Edits<'_, '_>) -> Result<(), Fault> {
    let digests = listed.iter().flat_map(|(key, value)| [*key, *value]);
    let bytes = Vec::from_iter(digests.flatten());
    let mut chunks = bytes.chunks(CHUNK_BYTES);
    for index in 0..chunks.len().max(edits.catalog.entries(SPACE).count()) {
        edits.set(SPACE, &index.to_string(), chunks.next().map(<[u8]>::to_vec))?;
    }
    edits.set(SPACE, SERIAL_KEY, Some(serial.to_be_bytes().to_vec()))
}

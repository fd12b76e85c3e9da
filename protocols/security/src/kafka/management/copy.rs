//! The users and ACLs in a gateway's copy at the centre, and how a new card takes them.
//!
//! The card has imported its bundle before it reaches the centre. The result is as if it had got
//! the copy first, so a login that a newer bundle revokes never works again, even for a moment.

use std::collections::BTreeMap;

use kafka_lite::catalog::CatalogSnapshot;

use super::bundle::{self, SERIAL_KEY};
use crate::user::DECOY_ENTRY;
use crate::{acl, user};

/// Entries of the catalog, by space and key.
pub type Entries = BTreeMap<(String, String), Vec<u8>>;

/// The spaces that [`export`] reads.
pub const SPACES: [&str; 4] = [user::SPACE, acl::SPACE, bundle::SPACE, DECOY_ENTRY.0];

/// The users and ACLs, with the list of those that a bundle has set. The bundle's serial is left
/// out, since it changes with each renewal.
#[must_use]
pub fn export(catalog: &CatalogSnapshot) -> Entries {
    let mut entries = Entries::new();
    for space in SPACES {
        for (key, value) in catalog.entries(space) {
            if (space, key) != (bundle::SPACE, SERIAL_KEY) {
                entries.insert((space.to_owned(), key.to_owned()), value.to_vec());
            }
        }
    }
    entries
}

/// An [`export`] of an earlier card.
pub struct Restore<'a> {
    /// Its entries.
    pub saved: &'a Entries,
    /// The serial of that card's bundle.
    pub saved_serial: u64,
    /// This card has imported a bundle with a higher serial.
    pub has_newer_bundle: bool,
    /// This card's [`export`] at its first start after a restore; empty for a new card. What was
    /// set or deleted here since then stays so.
    pub at_start: &'a Entries,
}

impl Restore<'_> {
    /// The entries of [`SPACES`] after the restore.
    #[must_use]
    pub fn entries(&self, catalog: &CatalogSnapshot) -> Entries {
        let own = export(catalog);
        let all = [&own, self.saved, self.at_start];
        let [own_listed, saved_listed, listed_at_start] = all.map(|entries| {
            let listed = entries
                .iter()
                .filter(|((space, _), _)| space == bundle::SPACE);
            bundle::decode_listed(listed.map(|(_, chunk)| chunk.as_slice()))
        });
        let mut entries = Entries::new();
        for name in own.keys().chain(self.saved.keys()) {
            let (space, key) = (name.0.as_str(), name.1.as_str());
            let item = bundle::digest(space, key);
            let is_own = if space == bundle::SPACE {
                self.has_newer_bundle
            } else if space == DECOY_ENTRY.0 {
                !self.saved.contains_key(name)
            } else {
                let is_imported = own_listed.get(&item) != listed_at_start.get(&item);
                let is_changed_here = if is_imported {
                    let present = own.get(name).map(|it| bundle::listed_digest(space, it));
                    present.as_ref() != own_listed.get(&item)
                } else {
                    own.get(name) != self.at_start.get(name)
                };
                self.has_newer_bundle && own_listed.get(&item) != saved_listed.get(&item)
                    || is_changed_here
            };
            let source = if is_own { &own } else { self.saved };
            entries.extend(source.get(name).map(|value| (name.clone(), value.clone())));
        }
        let serial = match self.has_newer_bundle {
            true => bundle::imported_serial(catalog),
            false => Some(self.saved_serial),
        };
        let name = (bundle::SPACE.to_owned(), SERIAL_KEY.to_owned());
        entries.extend(serial.map(|serial| (name, serial.to_be_bytes().to_vec())));
        entries
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::catalog::{Catalog, Command};

    use super::{Restore, bundle, export, user};

    /// Each user is a letter with a digit for its password.
    fn card(of_bundle: &str, in_force: &str) -> Catalog {
        let mut catalog = Catalog::new();
        let mut set = |space: &str, key: &str, value: Vec<u8>| {
            let (space, key, value) = (space.to_owned(), key.to_owned(), Some(value));
            catalog.apply(&Command::SetEntry { space, key, value });
        };
        for (name, password) in in_force.split_whitespace().map(|text| text.split_at(1)) {
            let entry = [&[user::IMPORTED_FORMAT], password.as_bytes()].concat();
            set(user::SPACE, name, entry);
        }
        let texts = of_bundle.split_whitespace().flat_map(|text| {
            let (name, password) = text.split_at(1);
            [name, password]
        });
        let listed = texts.flat_map(|text| bundle::digest(user::SPACE, text));
        set(bundle::SPACE, "0", listed.collect());
        catalog
    }

    #[test]
    fn changes_at_the_site_return_unless_a_newer_bundle_overrules_them() {
        // At the site, b has got another password, c was deleted and s was created.
        let saved = export(card("a1 b1 c1", "a1 b2 s1").view());
        let (new, backup) = (("", ""), ("a1 b1 c1", "a1 b1 c1 s0 t0"));
        for (at_start, of_bundle, own, has_newer_bundle, expected) in [
            (new, "a1 b1 c1", "a1 b1 c1", false, "a1 b2 s1"),
            (new, "a1 b1 c1", "a1 b1 c1", true, "a1 b2 s1"),
            (new, "b3 c3 n1", "b3 c3 n1", true, "b3 c3 n1 s1"),
            (new, "", "", true, "s1"),
            (new, "a0 x0", "a0 x0", false, "a1 b2 s1"),
            (new, "a1 b1 c1", "a1 b1 c1 s5 t5", false, "a1 b2 s5 t5"),
            // A login of the bundle that was revoked on the new card stays so.
            (new, "a1 b1 c1", "b5 c1", false, "b5 s1"),
            (new, "a1 b1 c1", "b5 c1", true, "b5 s1"),
            (backup, "a1 b1 c1", "a1 b1 c1 s0 t0", false, "a1 b2 s1"),
            // A new user brings back neither the deleted t nor the old password of s.
            (
                backup,
                "a1 b1 c1",
                "a1 b1 c1 n5 s0 t0",
                false,
                "a1 b2 n5 s1",
            ),
            (backup, "a1 b1 c1", "a5 b1 c1 t0", false, "a5 b2"),
            (backup, "a1 b1 c1 x0", "a1 b1 c1 s0 x0", false, "a1 b2 s1"),
        ] {
            let restore = Restore {
                saved: &saved,
                saved_serial: 1,
                has_newer_bundle,
                at_start: &export(card(at_start.0, at_start.1).view()),
            };
            let entries = restore.entries(card(of_bundle, own).view());
            let users = entries
                .iter()
                .filter(|((space, _), _)| space == user::SPACE);
            let text = |name, password: &[u8]| format!("{name}{}", char::from(password[1]));
            let users = Vec::from_iter(users.map(|((_, name), password)| text(name, password)));
            assert_eq!(users.join(" "), expected, "{of_bundle}: {own}");
        }
    }
}

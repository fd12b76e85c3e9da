//! How a site appears in topic names.
//!
//! Invariants        1. two sites with non-ASCII names get different labels, unless their mirrors
//!                      already ran under release 0.1.0: those keep their topics.

use mirror_policy::topic_names::TargetName;

use crate::origin::stable_hash;
use crate::progress::StateKey;

/// How `{site}` is spelled for a site name that is not ASCII.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SiteSpelling {
    /// As in release 0.1.0: `_` for each character that no topic name may have.
    Plain,
    /// The same, followed by `-` and eight hex digits of the name's hash.
    #[default]
    Hashed,
}

impl SiteSpelling {
    /// What `{site}` stands for.
    #[must_use]
    pub fn label(self, site: &str) -> String {
        let plain = TargetName::legal(site);
        if self == Self::Plain || site.is_ascii() {
            return plain;
        }
        let hash = stable_hash(site.as_bytes());
        format!("{plain}-{:08x}", (hash ^ (hash >> 32)) & 0xffff_ffff)
    }

    /// The spelling of a mirror's site, given all state records, and the record to make durable
    /// before the mirror starts, if the choice is not stored yet.
    #[must_use]
    pub fn choose(
        mirror: &str,
        site: &str,
        records: &[(Vec<u8>, Vec<u8>)],
    ) -> (Self, Option<(StateKey, Vec<u8>)>) {
        if site.is_ascii() {
            return (Self::default(), None);
        }
        let (mut has_run, mut has_chosen) = (false, false);
        for (key, value) in records {
            match StateKey::decode(key) {
                Ok(StateKey::Spelling(of, named)) if of == mirror && named == site => {
                    let is_plain = value.as_slice() == [0];
                    return (if is_plain { Self::Plain } else { Self::Hashed }, None);
                }
                Ok(StateKey::Spelling(of, _)) => has_chosen |= of == mirror,
                Ok(StateKey::Lane(of, _) | StateKey::Downlink(of, ..) | StateKey::Found(of, _)) => {
                    has_run |= of == mirror;
                }
                Ok(_) | Err(_) => {}
            }
        }
        let is_hashed = has_chosen || !has_run;
        let key = StateKey::Spelling(mirror.to_owned(), site.to_owned());
        let spelling = if is_hashed { Self::Hashed } else { Self::Plain };
        (spelling, Some((key, vec![u8::from(is_hashed)])))
    }

    /// A warning if another site's name could have the same label.
    #[must_use]
    pub fn warning(self, site: &str) -> Option<String> {
        let label = self.label(site);
        (label != site && label == TargetName::legal(site)).then(|| {
            format!(
                "site {site:?} appears as {label} in topic names, and so could another site: they \
                 would share topics and commands; set mirror.site to letters, digits, `.`, `_`, `-`"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::SiteSpelling;
    use crate::progress::StateKey;

    #[test]
    fn sites_that_are_not_ascii_get_labels_of_their_own() {
        let label = |site| SiteSpelling::Hashed.label(site);
        assert_ne!(label("Завод"), label("Склад"));
        assert_eq!(label("Köln"), "K_ln-3170c566");
        assert_eq!(label("plant 7"), "plant_7");
        assert!(SiteSpelling::Hashed.warning("plant 7").is_some());
        assert_eq!(SiteSpelling::Hashed.warning("Завод"), None);
        assert!(SiteSpelling::Plain.warning("Завод").is_some());
    }

    #[test]
    fn a_mirror_keeps_the_spelling_that_it_began_with() {
        let cursor = StateKey::Downlink("hq".to_owned(), "c".to_owned(), 0);
        let progress = (cursor.encode(), Vec::new());
        let released = vec![progress.clone()];
        for (mut records, expected) in [
            (released, SiteSpelling::Plain),
            (vec![], SiteSpelling::Hashed),
        ] {
            let (spelling, record) = SiteSpelling::choose("hq", "Завод", &records);
            assert_eq!(spelling, expected);
            let (key, value) = record.unwrap();
            records.extend([progress.clone(), (key.encode(), value)]);
            assert_eq!(
                SiteSpelling::choose("hq", "Завод", &records),
                (expected, None)
            );
            assert_eq!(
                SiteSpelling::choose("hq", "Склад", &records).0,
                SiteSpelling::Hashed
            );
        }
    }
}

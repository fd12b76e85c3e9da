//! The names of objects. Numbers are inverted and of fixed width, so listings start at the newest.

use serde::{Deserialize, Serialize};

use crate::limits::PREFIX_BYTES_MAX;

/// One partition during one period in which its topic is tiered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogId {
    /// The topic's id, which separates it from a recreated topic.
    pub topic_id: [u8; 16],
    /// Rises when tiering is turned off and on again.
    pub series: u32,
    /// The partition.
    pub partition: i32,
}

/// Identifies an object of a log. An object is greater than all that it indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectId {
    /// Generation of the site's claim.
    pub generation: u32,
    /// Term of the leader that wrote it.
    pub term: u32,
    /// Rises with each attempt.
    pub number: u32,
    /// Random for each leadership, because a copy of a node repeats all the other numbers.
    pub nonce: u32,
    /// The offset after its last record.
    pub end_offset: i64,
}

/// The keys of one site: `PREFIX/SITE/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site(String);

impl ObjectId {
    /// The last part of its key.
    pub fn name(&self) -> String {
        let (generation, term, number) = (!self.generation, !self.term, !self.number);
        let (nonce, end) = (!self.nonce, self.end_offset);
        format!("{generation:08x}-{term:08x}-{number:08x}-{nonce:08x}-{end}")
    }

    /// Reads the last part of a key; `None` if it is not an object's.
    pub fn parse(key: &str) -> Option<Self> {
        let name = key.rsplit('/').next()?;
        let mut parts = name.split('-');
        let mut inverted = || Some(!u32::from_str_radix(parts.next()?, 16).ok()?);
        let id = Self {
            generation: inverted()?,
            term: inverted()?,
            number: inverted()?,
            nonce: inverted()?,
            end_offset: parts.next()?.parse().ok()?,
        };
        (id.name() == name).then_some(id)
    }
}

impl Site {
    /// `prefix` may be empty. Both have passed [`check_path`].
    pub fn new(prefix: &str, name: &str) -> Self {
        match prefix.is_empty() {
            true => Self(format!("{name}/")),
            false => Self(format!("{prefix}/{name}/")),
        }
    }

    /// What all its keys begin with.
    pub fn root(&self) -> &str {
        &self.0
    }

    /// What the keys of its claims begin with.
    pub fn claims(&self) -> String {
        format!("{}owner/", self.0)
    }

    /// What the keys of all partitions of a topic begin with.
    pub fn topic(&self, topic_id: [u8; 16], series: u32) -> String {
        let topic_id = u128::from_be_bytes(topic_id);
        format!("{}logs/{topic_id:032x}-{series}/", self.0)
    }

    /// What the keys of a log begin with.
    pub fn log(&self, log: LogId) -> String {
        format!("{}{}/", self.topic(log.topic_id, log.series), log.partition)
    }
}

/// Checks a prefix or a site's name: only characters that every store accepts without escaping.
///
/// # Errors
/// What is expected.
pub fn check_path(path: &str) -> Result<(), String> {
    let is_safe = |one: char| one.is_ascii_alphanumeric() || "._-".contains(one);
    let is_valid = |part: &str| !matches!(part, "" | "." | "..") && part.chars().all(is_safe);
    match path.len() <= PREFIX_BYTES_MAX && path.split('/').all(is_valid) {
        true => Ok(()),
        false => Err(format!(
            "expected at most {PREFIX_BYTES_MAX} ASCII letters, digits, `.`, `_` and `-`"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::{LogId, ObjectId, PREFIX_BYTES_MAX, Site, check_path};

    fn id(generation: u32, term: u32, number: u32) -> ObjectId {
        ObjectId {
            generation,
            term,
            number,
            nonce: 7,
            end_offset: i64::MAX,
        }
    }

    #[test]
    fn newer_objects_are_listed_first() {
        let ids = [id(1, 9, 500), id(2, 1, 15), id(2, 1, 16), id(2, 2, 0)];
        assert!(ids.is_sorted() && ids.iter().rev().map(ObjectId::name).is_sorted());
        for id in ids {
            assert_eq!(ObjectId::parse(&format!("a/b/{}", id.name())), Some(id));
            assert_eq!(ObjectId::parse(&format!("{}-copy", id.name())), None);
        }
    }

    #[test]
    fn the_longest_key_fits_the_limit_of_s3() {
        let longest = "x".repeat(PREFIX_BYTES_MAX);
        check_path(&longest).unwrap();
        let log = LogId {
            topic_id: [255; 16],
            series: u32::MAX,
            partition: i32::MAX,
        };
        let key = Site::new(&longest, &longest).log(log) + &id(0, 0, 0).name();
        assert!(key.len() <= 1024, "{}", key.len());
        for bad in ["", "a//b", "../a", "a b", "ä", &format!("{longest}x")] {
            check_path(bad).unwrap_err();
        }
    }
}

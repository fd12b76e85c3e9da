//! The names under which renamed mirrors keep their state.
//!
//! A mirror's state stays under its first name. A mirror that was never renamed is not in this
//! table, and uses its own name. MQTT bridges have a table of their own, with the same rules.
//!
//! Layout            "Renamed mirrors" in `docs/formats/mirror-state.md`.
//! Invariants        1. a name is in at most one row.
//!                   2. two mirrors that are configured together never share their state.

const VERSION: u8 = 1;

/// Follows a name whose first state belongs to another mirror now. No name can contain it.
const REUSE_MARK: char = '~';

#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    stored: String,
    /// The names that have used this state. The last one is the current one.
    names: Vec<String>,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorNames(Vec<Row>);

impl MirrorNames {
    /// Reads the stored table. One that is absent or of an unknown version is empty.
    #[must_use]
    pub fn decode(value: Option<&[u8]>) -> Self {
        let Some([VERSION, text @ ..]) = value else {
            return Self::default();
        };
        let row = |line: &str| {
            let mut words = line.split(' ').map(str::to_owned);
            Some(Row {
                stored: words.next()?,
                names: words.collect(),
            })
        };
        Self(
            String::from_utf8_lossy(text)
                .lines()
                .filter_map(row)
                .collect(),
        )
    }

    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut value = vec![VERSION];
        for row in &self.0 {
            value.extend(row.stored.as_bytes());
            for name in &row.names {
                value.push(b' ');
                value.extend(name.as_bytes());
            }
            value.push(b'\n');
        }
        value
    }

    /// The name under which a mirror's state is stored.
    #[must_use]
    pub fn stored<'a>(&'a self, name: &'a str) -> &'a str {
        self.row(name).map_or(name, |row| &row.stored)
    }

    /// The name that a mirror had when it first ran.
    #[must_use]
    pub fn first<'a>(&'a self, name: &'a str) -> &'a str {
        let stored = self.stored(name);
        stored
            .split_once(REUSE_MARK)
            .map_or(stored, |(first, _)| first)
    }

    /// The name of the mirror that last used the state under `stored`.
    #[must_use]
    pub fn current<'a>(&'a self, stored: &'a str) -> &'a str {
        let row = self.0.iter().find(|row| row.stored == stored);
        row.and_then(|row| row.names.last())
            .map_or(stored, String::as_str)
    }

    /// Whether a mirror has had another name.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.row(name).is_some()
    }

    /// A mirror starts. Under an earlier name it continues, unless a later name is `configured`
    /// too: then it is a new mirror.
    pub fn handle_start(&mut self, name: &str, configured: &[String]) {
        let Some(row) = self.row(name) else {
            return;
        };
        let mut later = row.names.iter().rev().take_while(|other| *other != name);
        let stored = match later.any(|other| configured.contains(other)) {
            true => format!("{name}{REUSE_MARK}{}", self.0.len()),
            false => row.stored.clone(),
        };
        self.assign(name, stored);
    }

    /// The mirror `new` continues `old`, unless a `configured` mirror does that already.
    pub fn handle_rename(&mut self, old: &str, new: &str, configured: &[String]) {
        let stored = self.stored(old).to_owned();
        if configured.iter().all(|name| self.stored(name) != stored) {
            self.assign(old, stored.clone());
            self.assign(new, stored);
        }
    }

    fn row(&self, name: &str) -> Option<&Row> {
        let mut rows = self.0.iter();
        rows.find(|row| row.names.iter().any(|known| known == name))
    }

    /// Makes `name` the current name of the state under `stored`.
    fn assign(&mut self, name: &str, stored: String) {
        for row in &mut self.0 {
            row.names.retain(|known| known != name);
        }
        match self.0.iter_mut().find(|row| row.stored == stored) {
            Some(row) => row.names.push(name.to_owned()),
            None => self.0.push(Row {
                stored,
                names: vec![name.to_owned()],
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use kafka_lite::random::Random;

    use super::MirrorNames;

    #[test]
    fn a_renamed_mirror_keeps_its_state_and_no_two_share_one() {
        for seed in 0..200 {
            let (mut random, mut names) = (Random::new(seed), MirrorNames::default());
            // The configured mirrors, each with the stored name that it started with.
            let mut running: BTreeMap<String, String> = BTreeMap::new();
            for _ in 0..30 {
                let [old, new] = [(); 2].map(|()| format!("m{}", random.below(5)));
                let removed = running.remove(&old);
                if running.contains_key(&new) {
                    continue;
                }
                let configured = Vec::from_iter(running.keys().chain([&new]).cloned());
                names.handle_start(&new, &configured);
                if let Some(stored) = removed.filter(|_| random.below(2) == 0) {
                    names.handle_rename(&old, &new, &configured);
                    assert_eq!(names.stored(&new), stored, "seed {seed}");
                }
                running.insert(new.clone(), names.stored(&new).to_owned());
                for (name, stored) in &running {
                    assert_eq!(names.stored(name), stored, "seed {seed}");
                    assert_eq!(names.current(stored), name, "seed {seed}");
                }
                assert_eq!(BTreeSet::from_iter(running.values()).len(), running.len());
                assert_eq!(MirrorNames::decode(Some(&names.encode())), names);
            }
        }
    }
}

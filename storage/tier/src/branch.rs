//! Continuing under another site name. The broker copies the objects that its logs refer to, so
//! that neither site depends on the other afterwards. The old site is only read.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::key::{LogId, ObjectId, Site};
use crate::limits::{
    BRANCH_NUMBER_MAX, COPY_CHECKS, LISTING_KEYS_MAX, NAMES_MAX, NEIGHBOUR_FAILURES_MAX,
};
use crate::store::Request;
use crate::{State, Store, TierError};

/// The copy of one log's objects, newest first. It skips what an earlier attempt has copied.
#[derive(Debug)]
pub struct LogCopy {
    source: String,
    source_states: String,
    target: String,
    state: State,
    /// The name after which the listing continues; `None` at the end.
    after: Option<String>,
    /// Why objects were left out. The caller takes them.
    pub skipped: Vec<TierError>,
}

/// What would name a site that has no name yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Naming {
    /// `tier.site`, if it is set.
    pub configured: Option<String>,
    /// On a single node, the machine's name, and a number that differs on a copy of the machine.
    pub machine: Option<(String, u32)>,
}

/// The namings under which the site's owner has run. Under another one, it may be a clone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names {
    /// Of a restored directory before its first start, whose operator has chosen the site.
    accepts_any: bool,
    /// The nodes of a cluster may differ.
    configured: Vec<String>,
    machine: Option<(String, u32)>,
}

impl LogCopy {
    /// For the objects that `state` needs.
    pub fn new((source, target): (&Site, &Site), log: LogId, state: State) -> Self {
        // Without its end offset, the head's name sorts just before the head.
        let before = |name: String| name.trim_end_matches(|one| one != '-').to_owned();
        Self {
            source: source.log(log),
            source_states: crate::backup::directory(source),
            target: target.log(log),
            state,
            skipped: Vec::new(),
            after: state.head.map(|head| before(head.id.name())),
        }
    }

    /// Copies one page of keys, and returns whether more follow.
    ///
    /// # Errors
    /// The store's. An object that is lost, or that alone cannot be read, is left out.
    pub async fn advance(&mut self, store: &impl Store) -> Result<bool, TierError> {
        let (Some(after), Some(head)) = (&self.after, self.state.head) else {
            return Ok(false);
        };
        let (source, target) = (&self.source, &self.target);
        let page = store
            .list(source, Some(format!("{source}{after}")), LISTING_KEYS_MAX)
            .await?;
        let copied = store
            .list(target, Some(format!("{target}{after}")), LISTING_KEYS_MAX)
            .await?;
        let is_needed = |id: &ObjectId| *id == head.id || id.end_offset > self.state.log_start;
        for (key, size) in page.keys.iter().filter(|(_, size)| *size > 0) {
            let copy = ObjectId::parse(key)
                .filter(is_needed)
                .map(|id| (format!("{target}{}", id.name()), *size));
            let Some((copy, _)) = copy.filter(|copy| !copied.keys.contains(copy)) else {
                continue;
            };
            match self.download(store, key, *size).await? {
                Ok(body) => drop(store.send(Request::Put(copy, body)).await?),
                Err(error) => self.skipped.push(error.naming(key)),
            }
        }
        let last = page.keys.last().filter(|_| page.is_truncated);
        self.after = last
            .and_then(|(key, _)| key.strip_prefix(source.as_str()))
            .map(str::to_owned);
        Ok(self.after.is_some())
    }

    /// The inner error is that of this object alone: it repeats while another one can be read.
    async fn download(
        &self,
        store: &impl Store,
        key: &str,
        size: u64,
    ) -> Result<Result<Bytes, TierError>, TierError> {
        let mut failed_count = 0;
        loop {
            let error = match store.send(Request::Get(key.to_owned(), 0..size)).await {
                Ok(read) => return Ok(Ok(read.body)),
                Err(error) if error.is_data_loss() || failed_count == COPY_CHECKS => {
                    return Ok(Err(error));
                }
                Err(error) => error,
            };
            failed_count += 1;
            // A poor link cuts a large download again and again, but not that of one byte.
            let is_readable =
                async |key: &str| store.send(Request::Get(key.to_owned(), 0..1)).await.is_ok();
            let mut has_control = false;
            for prefix in [&self.source, &self.source_states] {
                let mut others = store.list(prefix, None, NEIGHBOUR_FAILURES_MAX).await?.keys;
                others.retain(|(other, _)| other != key);
                for (other, _) in &others {
                    has_control = has_control || is_readable(other).await;
                }
                if !others.is_empty() {
                    break;
                }
            }
            if !has_control || is_readable(key).await {
                return Err(error);
            }
        }
    }
}

/// Whether a site has no key at all.
///
/// # Errors
/// The store's.
pub async fn is_unused(store: &impl Store, site: &Site) -> Result<bool, TierError> {
    Ok(store.list(site.root(), None, 1).await?.keys.is_empty())
}

/// The first unused name of the form `NAME.2`, or a placeholder.
pub async fn suggest_name(store: &impl Store, prefix: &str, name: &str) -> String {
    for number in 2..=BRANCH_NUMBER_MAX {
        let name = format!("{name}.{number}");
        if is_unused(store, &Site::new(prefix, &name)).await != Ok(false) {
            return name;
        }
    }
    "NEW-NAME".to_owned()
}

impl Names {
    pub(crate) fn restored() -> Self {
        Self {
            accepts_any: true,
            ..Self::default()
        }
    }

    /// Reads the catalog entry. Release 0.2.0 has none: it ignored a changed name, so the name at
    /// the upgrade is no sign of a clone.
    pub fn decode(entry: Option<&[u8]>) -> Self {
        entry
            .and_then(|bytes| postcard::from_bytes(bytes).ok())
            .unwrap_or_else(Self::restored)
    }

    /// The value of the catalog entry.
    pub fn encode(&self) -> Option<Vec<u8>> {
        postcard::to_vec(self).ok()
    }

    /// The name that the owner of `site` has been given since it last ran. A machine that was only
    /// renamed, as a container is at each update, or only replaced, remains the owner.
    pub fn new_name<'a>(&self, site: &str, naming: &'a Naming) -> Option<&'a str> {
        let name = match &naming.configured {
            Some(name) => Some(name).filter(|name| !self.configured.contains(name)),
            None => {
                let (before, now) = self.machine.as_ref().zip(naming.machine.as_ref())?;
                (before.0 != now.0 && before.1 != now.1).then_some(&now.0)
            }
        };
        name.map(String::as_str)
            .filter(|name| *name != site && !self.accepts_any)
    }

    /// Whether the data directory was copied or moved since its owner last ran.
    pub fn is_copy(&self, naming: &Naming) -> bool {
        let machines = self.machine.as_ref().zip(naming.machine.as_ref());
        machines.is_some_and(|(before, now)| before.1 != now.1)
    }

    /// The owner of `site` runs under `naming`.
    pub fn accept(&mut self, site: &str, naming: &Naming) {
        if naming.machine.is_some() || self.configured.len() > NAMES_MAX {
            self.configured.clear();
        }
        let name = naming.configured.clone();
        let name = name.filter(|name| name != site && !self.configured.contains(name));
        self.configured.extend(name);
        self.machine.clone_from(&naming.machine);
        self.accepts_any = false;
    }
}

#[cfg(test)]
mod tests {
    use super::{Names, Naming};

    fn naming(configured: Option<&str>, machine: &str, number: u32) -> Naming {
        Naming {
            configured: configured.map(str::to_owned),
            machine: Some((machine.to_owned(), number)),
        }
    }

    #[test]
    fn only_a_changed_setting_or_a_renamed_copy_has_a_new_name() {
        let mut names = Names::decode(None);
        let first = naming(Some("spare"), "a", 1);
        assert_eq!(names.new_name("site", &first), None);
        names.accept("site", &first);
        let names = Names::decode(names.encode().as_deref());
        for (naming, expected) in [
            (first, None),
            (naming(Some("site"), "b", 2), None),
            (naming(Some("other"), "a", 1), Some("other")),
            (naming(None, "b", 1), None),
            (naming(None, "a", 2), None),
            (naming(None, "b", 2), Some("b")),
        ] {
            assert_eq!(names.new_name("site", &naming), expected, "{naming:?}");
        }
    }
}

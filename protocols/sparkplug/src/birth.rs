//! What a birth message declares: the name and the type of each metric, and its alias.

use kafka_lite::order::StableSort;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::limits::DEPTH_MAX;
use crate::payload::{METRICS, number};
use crate::wire::{Field, Message};

/// Separates the name of a template from that of its member. Names contain `/`.
const SEPARATOR: char = '\u{1f}';

/// Memory of a metric beside its path: its entry, its alias and the allocator's share.
const METRIC_BYTES: usize = 96;

/// One metric. It is stored as the JSON array `[path, alias, type]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Declared {
    /// Its name, after those of the templates around it.
    pub(crate) path: Box<str>,
    alias: Option<u64>,
    pub(crate) data_type: Option<u64>,
}

type Stored = (Box<str>, Option<u64>, Option<u64>);

/// The metrics of an edge node or a device. With `serde` it is a list of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<Stored>")]
pub struct Birth {
    /// By path.
    metrics: Vec<Declared>,
    /// Aliases in order, each with the index of its metric. One that is used twice is left out.
    aliases: Vec<(u64, usize)>,
}

impl Declared {
    pub(crate) fn name(&self) -> &str {
        self.path.rsplit(SEPARATOR).next().unwrap_or_default()
    }
}

impl Birth {
    /// Reads the payload of a birth message.
    ///
    /// # Errors
    /// [`Error`]; `TooLarge` if it would take more than `bytes_max` of memory.
    pub fn parse(payload: &[u8], bytes_max: usize) -> Result<Self, Error> {
        let mut collector = Collector {
            metrics: Vec::new(),
            bytes: 0,
            bytes_max,
        };
        collector.add_all(Message(payload), "", 0)?;
        Ok(collector.metrics.into())
    }

    /// The memory that it takes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.metrics
            .iter()
            .map(|one| METRIC_BYTES + one.path.len())
            .sum()
    }

    pub(crate) fn by_alias(&self, alias: u64) -> Option<&Declared> {
        let found = self
            .aliases
            .binary_search_by_key(&alias, |(alias, _)| *alias);
        self.metrics.get(self.aliases.get(found.ok()?)?.1)
    }

    pub(crate) fn by_name(&self, parent: &str, name: &str) -> Option<&Declared> {
        let path = path_of(parent, name);
        let found = self.metrics.binary_search_by(|one| (*one.path).cmp(&path));
        self.metrics.get(found.ok()?)
    }
}

fn path_of(parent: &str, name: &str) -> String {
    match parent {
        "" => name.to_owned(),
        _ => format!("{parent}{SEPARATOR}{name}"),
    }
}

impl From<Vec<Stored>> for Birth {
    fn from(stored: Vec<Stored>) -> Self {
        let declare = |(path, alias, data_type)| Declared {
            path,
            alias,
            data_type,
        };
        let mut metrics: Vec<Declared> = stored.into_iter().map(declare).collect();
        metrics.stable_sort_by(|left, right| left.path.cmp(&right.path));
        metrics.shrink_to_fit();
        let indexed = metrics.iter().enumerate();
        let mut all = Vec::from_iter(indexed.filter_map(|(index, one)| Some((one.alias?, index))));
        all.sort_unstable();
        let unique = all
            .chunk_by(|left, right| left.0 == right.0)
            .filter(|same| same.len() == 1);
        let aliases = unique.flatten().copied().collect();
        Self { metrics, aliases }
    }
}

impl Serialize for Birth {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(
            self.metrics
                .iter()
                .map(|one| (&one.path, one.alias, one.data_type)),
        )
    }
}

struct Collector {
    metrics: Vec<Stored>,
    bytes: usize,
    bytes_max: usize,
}

impl Collector {
    /// Adds the metrics of a payload or a template.
    fn add_all(&mut self, message: Message<'_>, parent: &str, depth: usize) -> Result<(), Error> {
        message.fields::<0>()?;
        if depth >= DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        for metric in message.repeated(METRICS) {
            let [_, name, alias, _, data_type, .., template] = metric.message()?.fields::<19>()?;
            let name = name.map(Field::bytes).transpose()?;
            let Some(name) = name.filter(|name| !name.is_empty()) else {
                continue;
            };
            let path = path_of(parent, &String::from_utf8_lossy(name));
            self.bytes += METRIC_BYTES + path.len();
            if self.bytes > self.bytes_max {
                return Err(Error::TooLarge(self.bytes_max));
            }
            if let Some(template) = template {
                self.add_all(template.message()?, &path, depth + 1)?;
            }
            self.metrics
                .push((path.into(), number(alias)?, number(data_type)?));
        }
        Ok(())
    }
}

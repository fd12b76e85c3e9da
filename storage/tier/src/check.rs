//! Compares the objects of a log with what the newest one says about them.

use std::cell::RefCell;
use std::collections::BTreeMap;

use kafka_lite::order::CollectByInsert;

use crate::State;
use crate::backup::list_all;
use crate::footer::{ObjectRef, Run};
use crate::history::{Probe, is_prefix};
use crate::key::{LogId, ObjectId, Site};
use crate::locate::Located;
use crate::loss::Unreadable;
use crate::reader::{Footers, Reader};
use crate::store::{Store, TierError};

/// What the bucket has of one log.
#[derive(Clone, Debug, Default)]
pub struct LogReport {
    /// Records below this offset are deleted.
    pub log_start: i64,
    /// The offset after the last uploaded record.
    pub end_offset: i64,
    /// Objects that the newest one needs, with itself.
    pub live_count: usize,
    /// Their size.
    pub live_bytes: u64,
    /// Keys that it does not need. They are deleted as the log start passes them.
    pub orphan_count: usize,
    /// Of the claim under which the newest object was written.
    pub generation: u32,
    /// Objects that are missing or corrupt, and orphans with records of their own.
    pub problems: Vec<TierError>,
}

impl LogReport {
    /// The newest state does not have the log with this prefix.
    pub fn orphan_all(&mut self, prefix: &str) {
        self.orphan_count += std::mem::take(&mut self.live_count);
        self.problems.clear();
        if self.end_offset > self.log_start {
            self.problems.push(TierError::Local(format!(
                "offsets {} to {} below {prefix} are orphaned: the newest state lacks their \
                 partition; an older one may have it, see `sluice tier restore --dry-run`",
                self.log_start,
                self.end_offset - 1
            )));
        }
    }
}

/// The logs that have objects, in the order of their keys.
///
/// # Errors
/// The store's.
pub async fn stored_logs(store: &impl Store, site: &Site) -> Result<Vec<LogId>, TierError> {
    let (directory, mut logs, mut after) = (format!("{}logs/", site.root()), Vec::new(), None);
    while let Some((key, _)) = store
        .list(&directory, after, 1)
        .await?
        .keys
        .into_iter()
        .next()
    {
        let log = key.strip_prefix(&directory).and_then(parse_log);
        // No object's name sorts after `~`.
        let skipped = log.map(|log| format!("{}~", site.log(log)));
        after = skipped.max(Some(key));
        logs.extend(log.filter(|log| logs.last() != Some(log)));
    }
    Ok(logs)
}

fn parse_log(path: &str) -> Option<LogId> {
    let (topic_id, rest) = path.split_once('-')?;
    let (series, rest) = rest.split_once('/')?;
    Some(LogId {
        topic_id: u128::from_str_radix(topic_id, 16).ok()?.to_be_bytes(),
        series: series.parse().ok()?,
        partition: rest.split_once('/')?.0.parse().ok()?,
    })
}

/// Checks that each object which the newest one needs is listed with its size. With `downloads`, it
/// also reads and verifies all their blocks.
///
/// # Errors
/// Those of listings.
pub async fn check_log(
    store: &impl Store,
    prefix: String,
    downloads: bool,
) -> Result<LogReport, TierError> {
    let keys = list_all(store, &prefix).await?;
    let objects = keys
        .iter()
        .filter_map(|(key, size)| Some((ObjectId::parse(key)?, *size)));
    let footers = &Footers::new(crate::limits::VERIFIER_FOOTERS_BYTES);
    let mut check = Check {
        reader: Reader {
            store,
            footers,
            prefix,
        },
        listed: objects.collect_by_insert(),
        downloads,
        report: LogReport::default(),
    };
    let mut newest = None;
    while newest.is_none()
        && let Some((&id, &size_bytes)) = check.listed.last_key_value()
    {
        let opened = check.reader.open(id, size_bytes).await;
        newest = check.note(id, opened).await?;
        if newest.is_none() {
            check.listed.remove(&id);
        }
    }
    if let Some((head, footer)) = newest {
        check.report.log_start = footer.log_start;
        check.report.end_offset = head.id.end_offset.max(footer.log_start);
        check.report.generation = head.id.generation;
        check.walk(head).await?;
    }
    check.report.orphan_count = keys.len().saturating_sub(check.report.live_count);
    Ok(check.report)
}

struct Check<'a, S> {
    reader: Reader<'a, S>,
    listed: BTreeMap<ObjectId, u64>,
    downloads: bool,
    report: LogReport,
}

impl<S: Store> Check<'_, S> {
    /// Reports an object that cannot be read, unless the whole store fails.
    async fn note<T>(
        &mut self,
        id: ObjectId,
        result: Result<T, TierError>,
    ) -> Result<Option<T>, TierError> {
        let (key, error) = match result {
            Ok(value) => return Ok(Some(value)),
            Err(error) => (self.reader.key(id), error),
        };
        if !error.is_data_loss() {
            self.reader.store.list(&key, None, 1).await?;
        }
        self.report.problems.push(error.naming(&key));
        Ok(None)
    }

    async fn walk(&mut self, head: ObjectRef) -> Result<(), TierError> {
        let (mut from, mut seen) = (self.report.log_start, BTreeMap::from([(head.id, head)]));
        loop {
            // A single object that is listed with its size needs no request.
            let passed = RefCell::new(&mut seen);
            let is_wanted = |run: &Run| {
                let is_listed = self.is_listed(run.last);
                passed.borrow_mut().insert(run.last.id, run.last);
                self.downloads || run.level > 0 || !is_listed
            };
            let Some(located) = self.reader.locate(head, from..i64::MAX, is_wanted).await else {
                break;
            };
            let read = self.read(&located).await;
            self.note(located.run.last.id, read).await?;
            from = located.offsets.end;
        }
        seen.retain(|id, _| self.listed.contains_key(id));
        self.report.live_count = seen.len();
        self.report.live_bytes = seen.keys().filter_map(|id| self.listed.get(id)).sum();
        self.listed
            .retain(|id, _| !seen.contains_key(id) && id.end_offset > self.report.log_start);
        self.check_orphans(head).await
    }

    /// Reports the remaining objects whose records are not in the chain of `head`.
    async fn check_orphans(&mut self, head: ObjectRef) -> Result<(), TierError> {
        let state = State {
            series: 0,
            log_start: self.report.log_start,
            head: Some(head),
        };
        let probe = Probe {
            state,
            end_offset: head.id.end_offset,
            batch: None,
        };
        let (mut count, mut first, mut end, mut newest) = (0, i64::MAX, 0, None);
        for (id, size_bytes) in &std::mem::take(&mut self.listed) {
            let object = match self.reader.open(*id, *size_bytes).await {
                Err(error) if error.may_be_one_object() => continue,
                other => self.note(*id, other).await?,
            };
            let Some(object) = object else { continue };
            if let Some(block) = object.1.blocks.first()
                && is_prefix(&self.reader, &object, &probe).await == Some(false)
            {
                (first, end) = (first.min(block.base_offset), id.end_offset.max(end));
                (count, newest) = (count + 1, Some(self.reader.key(*id)));
            }
        }
        self.report.problems.extend(newest.map(|key| {
            TierError::Local(format!(
                "orphaned objects ({count}, up to {key}) have records at offsets {first} to {} \
                 that a restore would not return",
                end - 1
            ))
        }));
        Ok(())
    }

    fn is_listed(&self, object: ObjectRef) -> bool {
        self.listed.get(&object.id) == Some(&object.size_bytes.into())
    }

    async fn read(&self, located: &Located) -> Result<(), TierError> {
        self.check_listed(located.run.last)?;
        located.footer.as_ref().map_err(Unreadable::error)?;
        let mut offsets = located.offsets.clone();
        while self.downloads && !offsets.is_empty() {
            let extent = self.reader.download(located, offsets.start, 0).await;
            let extent = extent.map_err(|unreadable| unreadable.error())?;
            extent.read(offsets.clone(), usize::MAX, true)?;
            offsets.start = extent.offsets.end;
        }
        Ok(())
    }

    fn check_listed(&self, object: ObjectRef) -> Result<(), TierError> {
        let key = self.reader.key(object.id);
        let size_bytes = *self
            .listed
            .get(&object.id)
            .ok_or_else(|| TierError::Missing(key.clone()))?;
        if size_bytes == u64::from(object.size_bytes) {
            return Ok(());
        }
        let reason = format!("it has {size_bytes} bytes instead of {}", object.size_bytes);
        Err(TierError::Corrupt { key, reason })
    }
}

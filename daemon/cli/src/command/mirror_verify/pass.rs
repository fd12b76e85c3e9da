//! What a verification downloads of each target, and how large that is.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use mirror::limits::{VERIFY_FETCH_BYTES, VERIFY_QUERIES_MAX};
use mirror::verify::{Origins, Plan, Response, Subject};
use runtime::lock::lock;

use super::session::{Session, Source, StepError, unexpected};

/// Up to so many offsets are sampled from their start, and the comparison uses that sample.
const SMALL_DOWNLOAD_OFFSETS: u64 = 1000;

/// A part of a target partition that is downloaded.
pub(super) struct Download {
    pub(super) partition: i32,
    pub(super) log_start_offset: i64,
    pub(super) offsets: Range<i64>,
    /// Its first records, if they have been fetched already.
    pub(super) sample: Option<Origins>,
}

/// Sources that are compared with one download of their target.
pub(super) struct Pass {
    pub(super) plans: Vec<Plan>,
    /// The partition whose leader reads the centre.
    pub(super) reader: Source,
    pub(super) centre: String,
    pub(super) downloads: Vec<Download>,
    pub(super) estimated_bytes: u64,
    pub(super) sample_bytes: u64,
}

pub(super) fn length(offsets: &Range<i64>) -> u64 {
    u64::try_from(offsets.end.saturating_sub(offsets.start)).unwrap_or(0)
}

/// Plans several passes at a time, because each waits for round trips to the centre. Returns them
/// by their index in `wanted`.
pub(super) fn plan_passes(
    session: &Session<'_>,
    wanted: &[(Source, Vec<Plan>)],
) -> BTreeMap<usize, Result<Pass, StepError>> {
    let remaining = Mutex::new(wanted.iter().enumerate());
    let results = Mutex::new(BTreeMap::new());
    let take_next = || lock(&remaining).next();
    std::thread::scope(|scope| {
        for _ in 0..VERIFY_QUERIES_MAX {
            scope.spawn(|| {
                while let Some((index, (reader, plans))) = take_next() {
                    let result = Pass::plan(session, reader, plans);
                    let is_fatal = matches!(result, Err(StepError::Fatal(_)));
                    lock(&results).insert(index, result);
                    if is_fatal {
                        break;
                    }
                }
            });
        }
    });
    std::mem::take(&mut *lock(&results))
}

impl Pass {
    fn plan(session: &Session<'_>, reader: &Source, plans: &[Plan]) -> Result<Self, StepError> {
        let Response::Topic(centre, count) = session.query(reader, 0, Subject::Topic)? else {
            return Err(unexpected());
        };
        let mut downloads = Vec::new();
        for partition in 0..count {
            let firsts = plans
                .iter()
                .filter_map(|plan| plan.first_target_offset(partition));
            let Some(first) = firsts.min() else { continue };
            let log_start_offset = session.offset(reader, partition, Subject::Start)?;
            let end = session.offset(reader, partition, Subject::End)?;
            downloads.push(Download {
                partition,
                log_start_offset,
                offsets: first.max(log_start_offset)..end,
                sample: None,
            });
        }
        let mut pass = Self {
            plans: plans.to_vec(),
            reader: reader.clone(),
            centre,
            downloads,
            estimated_bytes: 0,
            sample_bytes: 0,
        };
        pass.estimate(session)?;
        Ok(pass)
    }

    pub(super) fn offset_count(&self) -> u64 {
        let downloads = self.downloads.iter();
        downloads.map(|download| length(&download.offsets)).sum()
    }

    /// Other sites and compression decide the size, so only a sample can tell.
    fn estimate(&mut self, session: &Session<'_>) -> Result<(), StepError> {
        let offset_count = self.offset_count();
        let downloads = self.downloads.iter_mut();
        let largest = downloads.max_by_key(|download| length(&download.offsets));
        let Some(download) = largest.filter(|_| offset_count > 0) else {
            return Ok(());
        };
        let is_small = length(&download.offsets) <= SMALL_DOWNLOAD_OFFSETS;
        let offset = match is_small {
            true => download.offsets.start,
            false => download.offsets.start.midpoint(download.offsets.end),
        };
        let subject = Subject::Records(offset, VERIFY_FETCH_BYTES);
        if let Response::Origins(sample) =
            session.query(&self.reader, download.partition, subject)?
        {
            let sampled = length(&(sample.first_offset..sample.next_offset)).max(1);
            self.estimated_bytes = offset_count
                .saturating_mul(sample.bytes)
                .div_euclid(sampled);
            self.sample_bytes = sample.bytes;
            download.sample = is_small.then_some(sample);
        }
        Ok(())
    }
}

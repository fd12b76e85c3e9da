//! What a verification downloads of each target, and how large that is.
//!
//! The queries about many targets are announced before the first result is requested, so the number
//! of round trips hardly grows with them.

use std::ops::Range;
use std::time::Duration;

use mirror_policy::limits::{
    VERIFY_ANNOUNCED_MAX, VERIFY_FETCH_BYTES, VERIFY_FETCH_TIME, VERIFY_QUERIES_MAX,
};

use super::{Origins, Plan, Response, Subject};

/// Up to so many offsets are sampled from their start, and the comparison uses that sample.
const SMALL_DOWNLOAD_OFFSETS: u64 = 1000;

/// The factor by which more samples are fetched at once while the link has time for them.
const SAMPLE_GROWTH: u32 = 4;

/// The leaders of the source partitions, through which the command reads the centre.
pub trait Leaders {
    /// A source partition.
    type Source;
    /// An error that ends the command.
    type Error;

    /// Says that these subjects of the target's partitions will be queried.
    fn announce(&self, source: &Self::Source, subjects: &[(i32, Subject)]);

    /// Waits for a result. It is [`Response::Refused`] if this target cannot be verified.
    ///
    /// # Errors
    /// The command cannot continue.
    fn result(
        &self,
        source: &Self::Source,
        partition: i32,
        subject: Subject,
    ) -> Result<Response, Self::Error>;

    /// The monotonic time.
    fn now(&self) -> Duration;
}

/// A part of a target partition that is downloaded.
#[derive(Debug)]
pub struct Download {
    /// Of the target.
    pub partition: i32,
    /// Of that partition.
    pub log_start_offset: i64,
    /// What is compared.
    pub offsets: Range<i64>,
    /// Its first records, if they have been fetched already.
    pub sample: Option<Origins>,
}

/// Sources that are compared with one download of their target.
#[derive(Debug)]
pub struct Pass<S> {
    /// Of those sources.
    pub plans: Vec<Plan>,
    /// The partition whose leader reads the centre.
    pub reader: S,
    /// The centre's cluster id.
    pub centre: String,
    /// One for each partition that may have their records.
    pub downloads: Vec<Download>,
    /// Of all downloads.
    pub estimated_bytes: u64,
    /// What the estimate has cost.
    pub sample_bytes: u64,
    /// Why its target cannot be verified.
    pub failure: Option<String>,
}

/// The number of offsets in a range.
#[must_use]
pub fn length(offsets: &Range<i64>) -> u64 {
    u64::try_from(offsets.end.saturating_sub(offsets.start)).unwrap_or(0)
}

/// Finds the downloads of each pass and their size, or its failure.
///
/// # Errors
/// Those of `leaders`.
pub fn plan_downloads<L: Leaders>(
    leaders: &L,
    passes: &mut [Pass<L::Source>],
) -> Result<(), L::Error> {
    let (mut announced, mut query_count) = (Vec::new(), 0);
    for pass in passes.iter_mut() {
        query_count += pass.announce_bounds(leaders)?;
        announced.push(pass);
        if query_count >= VERIFY_ANNOUNCED_MAX >> 1 {
            (announced.drain(..)).try_for_each(|pass| pass.collect_bounds(leaders))?;
            query_count = 0;
        }
    }
    (announced.into_iter()).try_for_each(|pass| pass.collect_bounds(leaders))?;

    let (mut rest, mut count) = (passes, VERIFY_QUERIES_MAX);
    while !rest.is_empty() {
        let split = count.min(rest.len());
        let (next, later) = rest.split_at_mut(split);
        let began = leaders.now();
        for pass in next.iter() {
            if let Some(query) = pass.sample_query() {
                leaders.announce(&pass.reader, &[query]);
            }
        }
        (next.iter_mut()).try_for_each(|pass| pass.estimate(leaders))?;
        let time = leaders.now().saturating_sub(began);
        if time * SAMPLE_GROWTH <= VERIFY_FETCH_TIME {
            count = (count * SAMPLE_GROWTH as usize).min(VERIFY_ANNOUNCED_MAX >> 2);
        } else if time > VERIFY_FETCH_TIME {
            count = count.div_ceil(2);
        }
        rest = later;
    }
    Ok(())
}

impl<S> Pass<S> {
    /// A pass whose downloads are not known yet.
    #[must_use]
    pub const fn new(reader: S, plans: Vec<Plan>) -> Self {
        Self {
            plans,
            reader,
            centre: String::new(),
            downloads: Vec::new(),
            estimated_bytes: 0,
            sample_bytes: 0,
            failure: None,
        }
    }

    /// Of all its downloads.
    #[must_use]
    pub fn offset_count(&self) -> u64 {
        let downloads = self.downloads.iter();
        downloads.map(|download| length(&download.offsets)).sum()
    }

    fn fail(&mut self, response: Response) {
        self.downloads.clear();
        self.failure = Some(if let Response::Refused(reason) = response {
            reason
        } else {
            "unexpected response; does the broker run this release?".to_owned()
        });
    }

    /// Returns the number of queries. The downloads have no ends yet.
    fn announce_bounds<L: Leaders<Source = S>>(&mut self, leaders: &L) -> Result<usize, L::Error> {
        let response = leaders.result(&self.reader, 0, Subject::Topic)?;
        let Response::Topic(centre, count) = response else {
            self.fail(response);
            return Ok(0);
        };
        self.centre = centre;
        let mut subjects = Vec::new();
        for partition in 0..count {
            let plans = self.plans.iter();
            let firsts = plans.filter_map(|plan| plan.first_target_offset(partition));
            let Some(first) = firsts.min() else { continue };
            subjects.extend([(partition, Subject::Start), (partition, Subject::End)]);
            self.downloads.push(Download {
                partition,
                log_start_offset: 0,
                offsets: first..first,
                sample: None,
            });
        }
        subjects.truncate(VERIFY_ANNOUNCED_MAX >> 1);
        leaders.announce(&self.reader, &subjects);
        Ok(subjects.len())
    }

    fn collect_bounds<L: Leaders<Source = S>>(&mut self, leaders: &L) -> Result<(), L::Error> {
        for download in &mut self.downloads {
            let mut bounds = [0; 2];
            for (subject, bound) in [Subject::Start, Subject::End].into_iter().zip(&mut bounds) {
                let response = leaders.result(&self.reader, download.partition, subject)?;
                let Response::Offset(offset) = response else {
                    self.fail(response);
                    return Ok(());
                };
                *bound = offset;
            }
            let [start, end] = bounds;
            download.log_start_offset = start;
            download.offsets = download.offsets.start.max(start)..end;
        }
        Ok(())
    }

    /// Other sites and compression decide the size, so only a sample can tell.
    fn sample_query(&self) -> Option<(i32, Subject)> {
        let filled = self.downloads.iter().filter(|it| !it.offsets.is_empty());
        let download = filled.max_by_key(|download| length(&download.offsets))?;
        let offset = match length(&download.offsets) <= SMALL_DOWNLOAD_OFFSETS {
            true => download.offsets.start,
            false => download.offsets.start.midpoint(download.offsets.end),
        };
        let subject = Subject::Records(offset, VERIFY_FETCH_BYTES);
        Some((download.partition, subject))
    }

    fn estimate<L: Leaders<Source = S>>(&mut self, leaders: &L) -> Result<(), L::Error> {
        let Some((partition, subject)) = self.sample_query() else {
            return Ok(());
        };
        let response = leaders.result(&self.reader, partition, subject)?;
        if let Response::Origins(sample) = response {
            let sampled = length(&(sample.first_offset..sample.next_offset)).max(1);
            self.estimated_bytes =
                (self.offset_count().saturating_mul(sample.bytes)).div_euclid(sampled);
            self.sample_bytes = sample.bytes;
            let mut downloads = self.downloads.iter_mut();
            if let Some(download) = downloads.find(|download| download.partition == partition) {
                let is_small = length(&download.offsets) <= SMALL_DOWNLOAD_OFFSETS;
                download.sample = is_small.then_some(sample);
            }
        } else if response != Response::OutOfRange {
            self.fail(response);
        }
        Ok(())
    }
}

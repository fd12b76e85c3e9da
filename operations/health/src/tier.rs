//! The checks of tiered storage.

use std::fmt;

use crate::Finding;

const LOG_ADVICE: &str = "see `sluice tier status` and the log";
const DELETION_ADVICE: &str = "check the bucket's locks, and that the key may delete objects";

/// What is wrong with the tier of one node. A kind of error names only its first partition.
#[derive(Clone, Debug, Default)]
pub struct Problems {
    /// Why the site in the bucket is not this broker's.
    pub fenced: Option<String>,
    /// Why the bucket cannot be used.
    pub bucket_error: Option<String>,
    /// Why the controller's state is not saved.
    pub state_error: Option<String>,
    /// Why old states or the objects of deleted topics remain.
    pub purge_error: Option<String>,
    /// The partition whose upload is the most overdue, and by how many seconds.
    pub late: Option<(String, u64)>,
    /// Why uploads fail.
    pub upload_error: Option<PartitionError>,
    /// Why a recent download has failed.
    pub download_error: Option<PartitionError>,
    /// Why uploaded records cannot be read back.
    pub verification_error: Option<PartitionError>,
    /// Why expired objects stay in the bucket.
    pub deletion_error: Option<PartitionError>,
    /// Which records cannot be read, and why.
    pub unreadable: Option<PartitionError>,
}

/// An error of one tiered partition.
#[derive(Clone, Debug)]
pub struct PartitionError {
    /// Its topic.
    pub topic: String,
    /// Its number.
    pub partition: i32,
    /// The error.
    pub error: String,
}

impl fmt::Display for PartitionError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}-{}: {}",
            self.topic, self.partition, self.error
        )
    }
}

fn warning(detail: String, advice: &str) -> Finding {
    Finding::warning("tier", detail).advise(advice)
}

/// The warnings of the tier. The mere effects of an unusable bucket are left out.
pub fn examine(problems: &Problems) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(error) = &problems.unreadable {
        let detail = format!("tiered records cannot be read in {error}");
        let advice = "put the objects back, from the previous bucket if there was one, or let \
                      readers skip their records";
        findings.push(warning(detail, advice));
    }
    findings.extend(stopped_writes(problems));
    if problems.bucket_error.is_some() {
        return findings;
    }
    if let Some(error) = &problems.download_error {
        let detail = format!("consumers of evicted records wait in {error}");
        findings.push(warning(detail, "check the store and [tier]"));
    }
    if problems.fenced.is_none() {
        findings.extend(overdue_work(problems));
    }
    findings
}

/// The most general reason for which something is not written to the bucket.
fn stopped_writes(problems: &Problems) -> Option<Finding> {
    let (detail, advice) = if let Some(reason) = &problems.fenced {
        (
            format!("tiered storage has stopped uploading, evicting and deleting; {reason}"),
            "if this broker shall upload, run `sluice tier claim`; it compares the histories \
             first, and says how to keep both if they differ",
        )
    } else if let Some(error) = &problems.bucket_error {
        (
            format!("uploads and reads of evicted records wait, because {error}"),
            "check the store, the network and [tier]",
        )
    } else if let Some(error) = &problems.upload_error {
        (format!("uploads fail for {error}"), LOG_ADVICE)
    } else {
        let error = problems.state_error.as_ref()?;
        let detail = format!("topics, users and group offsets are not backed up: {error}");
        (detail, LOG_ADVICE)
    };
    Some(warning(detail, advice))
}

/// Uploads, evictions and deletions that are overdue although the tier runs.
fn overdue_work(problems: &Problems) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some((partition, seconds)) = &problems.late {
        let detail = format!("uploads of {partition} are late by {seconds} s");
        let advice = "check the link, its limits and its windows, or raise tier.upload.interval";
        findings.push(warning(detail, advice));
    }
    if let Some(error) = &problems.purge_error {
        let detail = format!("old states or the objects of deleted topics remain: {error}");
        findings.push(warning(detail, DELETION_ADVICE));
    }
    if let Some(error) = &problems.verification_error {
        let detail =
            format!("uploaded records cannot be read back, and are not evicted, in {error}");
        let advice = "check the store, and that the key may read objects";
        findings.push(warning(detail, advice));
    }
    if let Some(error) = &problems.deletion_error {
        let detail = format!("expired objects cannot be deleted in {error}");
        findings.push(warning(detail, DELETION_ADVICE));
    }
    findings
}

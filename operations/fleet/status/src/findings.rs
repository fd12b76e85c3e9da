//! The findings that a status record carries.

use std::cmp::Reverse;

use health::Finding;
use health::text::printable;
use kafka_lite::order::StableSort;

use crate::limits::{
    FINDING_OVERHEAD_BYTES, FINDINGS_BYTES_MAX, NAME_BYTES_MAX, SENTENCE_BYTES_MAX,
};

/// The end of a text that was cut.
const CUT_MARK: &str = "…";

/// The checks that need attention, the worst first, as far as they fit into a record.
#[must_use]
pub fn select(checks: &[Finding]) -> Vec<Finding> {
    let mut problems = Vec::from_iter(checks.iter().filter(|check| check.needs_attention()));
    problems.stable_sort_by_key(|check| Reverse(check.status));
    let mut selected = Vec::new();
    let mut total_bytes = 0;
    for finding in problems.into_iter().map(bounded) {
        let advice_bytes = finding.advice.as_ref().map_or(0, String::len);
        total_bytes += FINDING_OVERHEAD_BYTES + finding.name.len();
        total_bytes += finding.detail.len() + advice_bytes;
        if total_bytes > FINDINGS_BYTES_MAX {
            break;
        }
        selected.push(finding);
    }
    selected.shrink_to_fit();
    selected
}

fn bounded(finding: &Finding) -> Finding {
    let sentence = |text: &str| shorten(&printable(text), SENTENCE_BYTES_MAX);
    Finding {
        name: shorten(&printable(&finding.name), NAME_BYTES_MAX),
        status: finding.status,
        detail: sentence(&finding.detail),
        advice: finding.advice.as_deref().map(sentence),
    }
}

/// The text in at most `bytes_max`. A longer one is cut after a word if possible, and marked.
#[must_use]
pub fn shorten(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let mut ends = (0..=bytes_max.saturating_sub(CUT_MARK.len())).rev();
    let start = ends.find_map(|end| text.get(..end));
    mark_cut(start.unwrap_or_default())
}

/// Drops the last word of a text that was cut, since it may be incomplete, and marks the cut.
pub(crate) fn mark_cut(start: &str) -> String {
    let words = start.rsplit_once(' ').map_or(start, |(words, _)| words);
    [words, CUT_MARK].concat()
}

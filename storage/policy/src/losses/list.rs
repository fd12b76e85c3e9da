//! The losses that one node has recorded, and how their number is bounded.
//!
//! Invariant         merging and summarising keep the sum of the records.

use std::cmp::Ordering;
use std::ops::Range;

use kafka_lite::order::StableSort;
use storage_segments::limits::{
    LOSS_CAUSES_MAX, LOSS_ENTRIES_MAX, LOSS_REFUSALS_MAX, LOSS_SESSION_ENTRIES_MAX,
    LOSS_SUMMARIES_MAX,
};
use storage_segments::log_key::LogKey;

use super::entry::{Loss, Recipient, RecipientKind};

/// One node's list.
#[derive(Debug, Default)]
pub(super) struct List {
    /// Rises with each change.
    pub(super) version: u64,
    /// In the order of [`sort`].
    pub(super) entries: Vec<Loss>,
}

/// Sorts by stream and offset, and joins the entries that touch.
pub(super) fn sort(entries: &mut Vec<Loss>) {
    let rank = |one: &Loss| {
        (
            one.is_withdrawal,
            one.offsets.start,
            one.cause,
            one.certainty,
        )
    };
    entries
        .stable_sort_by(|one, other| (one.stream(), rank(one)).cmp(&(other.stream(), rank(other))));
    entries.dedup_by(|next, one| {
        let touches = one.can_merge(next) && one.offsets.end == next.offsets.start;
        if touches {
            one.merge(next);
        }
        touches
    });
}

fn is_of_session(loss: &Loss) -> bool {
    loss.recipient.kind == RecipientKind::MqttSession
}

impl List {
    /// The entries of one partition, or with `None` the summaries.
    pub(super) fn of_partition(&self, key: Option<LogKey>) -> &[Loss] {
        let range = self.find(|entry| entry.key().cmp(&key));
        self.entries.get(range).unwrap_or_default()
    }

    /// The entries of one partition and recipient.
    pub(super) fn of_stream(&self, stream: (Option<LogKey>, &Recipient)) -> &[Loss] {
        let range = self.find(|entry| entry.stream().cmp(&stream));
        self.entries.get(range).unwrap_or_default()
    }

    fn find(&self, compare: impl Fn(&Loss) -> Ordering) -> Range<usize> {
        let start = self.entries.partition_point(|entry| compare(entry).is_lt());
        start..self.entries.partition_point(|entry| compare(entry).is_le())
    }

    /// Adds entries whose offsets it lacks.
    pub(super) fn extend(&mut self, entries: impl IntoIterator<Item = Loss>) {
        self.entries.extend(entries);
        sort(&mut self.entries);
        self.handle_changed();
    }

    /// As [`Self::extend`] for one entry, without sorting the other streams.
    pub(super) fn add(&mut self, loss: Loss) {
        self.insert(loss);
        self.handle_changed();
    }

    /// Adds to a count of refusals. Senders beyond the limit are summed without a name.
    pub(super) fn add_refusals(&mut self, mut refusals: Loss) {
        let known = self.of_stream(refusals.stream());
        if self.entries.len() >= LOSS_REFUSALS_MAX
            && !known.iter().any(|it| it.can_merge(&refusals))
        {
            refusals.recipient.name.clear();
        }
        self.insert(refusals);
        self.version = self.version.saturating_add(1);
    }

    /// Whether it is a node's list of refusals.
    pub(super) fn has_refusals(&self) -> bool {
        (self.entries.first()).is_some_and(|entry| entry.recipient.kind.is_refusal())
    }

    fn insert(&mut self, loss: Loss) {
        let range = self.find(|entry| entry.stream().cmp(&loss.stream()));
        let mut stream = self.entries.get(range.clone()).unwrap_or_default().to_vec();
        stream.push(loss);
        sort(&mut stream);
        self.entries.splice(range, stream);
    }

    fn handle_changed(&mut self) {
        self.version = self.version.saturating_add(1);
        self.limit(LOSS_SESSION_ENTRIES_MAX, is_of_session);
        self.limit(LOSS_CAUSES_MAX, Loss::is_cause_only);
        self.limit(LOSS_ENTRIES_MAX, |one| {
            !is_of_session(one) && !one.is_cause_only()
        });
    }

    fn limit(&mut self, count_max: usize, is_counted: impl Fn(&Loss) -> bool) {
        let is_counted = |one: &Loss| is_counted(one) && one.source.is_some();
        let count = self.entries.iter().filter(|one| is_counted(one)).count();
        for _ in count_max..count {
            if self.merge_nearest(is_counted).is_none() {
                self.summarise_oldest(is_counted);
            }
        }
    }

    fn merge_nearest(&mut self, is_counted: impl Fn(&Loss) -> bool) -> Option<()> {
        let pairs = self.entries.iter().zip(self.entries.iter().skip(1));
        let (index, _) = pairs
            .enumerate()
            .filter(|(_, (one, next))| is_counted(one) && !one.is_withdrawal && one.can_merge(next))
            .min_by_key(|(_, (one, next))| next.offsets.start.abs_diff(one.offsets.end))?;
        let next = self.entries.remove(index + 1);
        self.entries.get_mut(index).map(|one| one.merge(&next))
    }

    fn summarise_oldest(&mut self, is_counted: impl Fn(&Loss) -> bool) {
        let counted = self
            .entries
            .iter()
            .enumerate()
            .filter(|(_, one)| is_counted(one));
        let Some((index, _)) = counted.min_by_key(|(_, one)| one.uptime_ms) else {
            return;
        };
        let mut oldest = self.entries.remove(index);
        if oldest.is_withdrawal || oldest.is_cause_only() {
            return;
        }
        (oldest.source, oldest.offsets) = (None, 0..0);
        let summaries = self.of_partition(None);
        let keeps_name = summaries.len() < LOSS_SUMMARIES_MAX
            || summaries.iter().any(|one| one.can_merge(&oldest));
        if is_of_session(&oldest) || !keeps_name {
            oldest.recipient.name.clear();
        }
        self.insert(oldest);
    }
}

//! A node's own list and its copies of the others: recording, combining, storing and exchanging.
//!
//! Invariants        1. only its author changes a list, so the higher version is the newer one.
//!                   2. an offset that several nodes have recorded for a recipient counts once.
//!                   3. refusals are a list with an author of its own, so they displace no other
//!                      entry, and a release that does not know them still takes the other list.

use std::collections::BTreeMap;
use std::ops::Range;

use kafka_lite::order::{CollectByInsert, StableSort};
use kafka_lite::serialize::{append_postcard, to_postcard};
use storage_segments::limits::{LOSS_LISTS_MAX, LOSS_NAME_BYTES_MAX};
use storage_segments::log_key::LogKey;

use super::entry::{Cause, Certainty, Loss, Recipient, RecipientKind, intersection, length};
use super::list::{List, sort};

/// The start of the names of the cursors that store a ledger.
pub const CURSOR_PREFIX: &[u8] = b"losses/";

/// The version of each author's list.
pub type Versions = BTreeMap<u64, u64>;

/// Author, version, and the entries with their ages in ms.
type Transfer = (u64, u64, Vec<(Loss, i64)>);

/// All losses that one node knows of. `uptime_ms` is always that node's total over all starts.
#[derive(Debug, Default)]
pub struct Ledger {
    author: u64,
    lists: BTreeMap<u64, List>,
    /// The refusals since [`Self::commit_refusals`]. They are reported, but not stored or exported.
    new_refusals: List,
}

impl Ledger {
    /// Reads what [`Self::to_cursors`] has returned. `new_author` is random, and names this node's
    /// list if it has none yet.
    pub fn from_cursors(cursors: &[(Vec<u8>, Vec<u8>)], new_author: u64) -> Self {
        let mut ledger = Self {
            author: new_author,
            ..Self::default()
        };
        for (name, value) in cursors {
            if let Some(name) = name.strip_prefix(CURSOR_PREFIX)
                && ledger.load(name, value).is_none()
            {
                tracing::warn!("ignoring an unreadable entry of the loss list");
            }
        }
        for list in ledger.lists.values_mut() {
            sort(&mut list.entries);
        }
        if let Some(own) = ledger.lists.get_mut(&ledger.author) {
            // A crash may have stored entries without their version.
            own.extend([]);
        }
        ledger
    }

    /// A crash sets the total uptime back to the last checkpoint. That must not prolong warnings.
    pub fn handle_started(&mut self, uptime_ms: i64) {
        for entry in self.lists.values_mut().flat_map(|list| &mut list.entries) {
            entry.uptime_ms = entry.uptime_ms.min(uptime_ms);
        }
    }

    fn load(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        let (kind, rest) = name.split_first()?;
        let (author, entry) = rest.split_first_chunk()?;
        let (author, value) = (u64::from_be_bytes(*author), *value.first_chunk()?);
        let list = self.lists.entry(author).or_default();
        match kind {
            b'e' => list.entries.push(Loss {
                uptime_ms: i64::from_be_bytes(value),
                ..postcard::from_bytes(entry).ok()?
            }),
            b'o' => (self.author, list.version) = (author, u64::from_be_bytes(value)),
            b'v' => list.version = u64::from_be_bytes(value),
            _ => return None,
        }
        Some(())
    }

    /// One cursor for each entry, so that a change writes little. Versions sort after entries.
    pub fn to_cursors(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut cursors = BTreeMap::new();
        for (author, list) in &self.lists {
            let name = |kind: u8| [CURSOR_PREFIX, &[kind], &author.to_be_bytes()].concat();
            cursors.extend(list.entries.iter().map(|entry| {
                let name = append_postcard(name(b'e'), entry);
                (name, entry.uptime_ms.to_be_bytes().to_vec())
            }));
            let kind = if *author == self.author { b'o' } else { b'v' };
            cursors.insert(name(kind), list.version.to_be_bytes().to_vec());
        }
        cursors
    }

    /// Adds the offsets that are not listed for this recipient yet, and returns those parts.
    pub fn record(&mut self, mut loss: Loss, wall_ms: i64, uptime_ms: i64) -> Vec<Loss> {
        if loss.offsets.is_empty() && !loss.is_open_ended() {
            return Vec::new();
        }
        (loss.recorded_ms, loss.uptime_ms) = ((wall_ms, wall_ms), uptime_ms);
        let listed = self.entries(
            |list| list.of_stream(loss.stream()),
            |one| one.touches(&loss),
        );
        let parts = loss.outside(&listed).into_iter();
        parts.flat_map(|part| self.add(part)).collect()
    }

    /// Counts a message of this sender that was acknowledged and not stored.
    pub fn count_refusal(&mut self, sender: Recipient, cause: Cause, wall_ms: i64) {
        (self.new_refusals).add_refusals(Loss::refusal(sender, cause, wall_ms));
    }

    /// Moves the new refusals to the list that is stored and exported; returns whether there were
    /// any. The caller limits how often that costs a write.
    pub fn commit_refusals(&mut self, uptime_ms: i64) -> bool {
        let new = std::mem::take(&mut self.new_refusals).entries;
        let (has_new, author) = (!new.is_empty(), self.refusal_author());
        for refusals in new {
            let list = self.lists.entry(author).or_default();
            list.add_refusals(Loss {
                uptime_ms,
                ..refusals
            });
        }
        has_new
    }

    const fn refusal_author(&self) -> u64 {
        !self.author
    }

    /// As [`Self::record`], for offsets that a reader has found missing. Where the log or another
    /// reader has lost them too, that entry supplies the cause.
    pub fn record_skip(&mut self, loss: Loss, wall_ms: i64, uptime_ms: i64) -> Vec<Loss> {
        let supplies_cause = |one: &Loss| {
            !intersection(&one.offsets, &loss.offsets).is_empty()
                && !matches!(
                    one.recipient.kind,
                    RecipientKind::Downlink | RecipientKind::MqttSession
                )
                && !matches!(
                    one.cause,
                    Cause::Forgotten
                        | Cause::Refused
                        | Cause::Rejected
                        | Cause::CentreLost
                        | Cause::CentreDeleted
                )
        };
        let mut added = Vec::new();
        for other in self.entries(|list| list.of_partition(loss.key()), supplies_cause) {
            let offsets = intersection(&other.offsets, &loss.offsets);
            // Only damage leaves a doubt whether the offsets had records.
            let certainty = match other.cause == Cause::Damage {
                true => other.certainty.max(loss.certainty),
                false => loss.certainty,
            };
            let is_confirmed = other.recipient == loss.recipient && certainty < other.certainty;
            if let Some(key) = loss.key().filter(|_| is_confirmed) {
                self.withdraw(key, &loss.recipient, &offsets);
            }
            // Offsets that were skipped as a precaution have few records, or none.
            let is_skipped = other.cause == Cause::Damage && other.certainty == Certainty::Possible;
            let records_max = if is_skipped { other.records } else { u64::MAX };
            let part = Loss {
                records: length(&offsets).min(records_max),
                offsets,
                recipient: loss.recipient.clone(),
                certainty,
                ..other
            };
            added.extend(self.record(part, wall_ms, uptime_ms));
        }
        // The deletion has been counted already if its entry has gone into a summary.
        let summaries = self.entries(|list| list.of_stream((None, &loss.recipient)), |_| true);
        if !summaries.iter().any(|one| one.is_recent(uptime_ms)) {
            added.extend(self.record(loss, wall_ms, uptime_ms));
        }
        added
    }

    fn add(&mut self, loss: Loss) -> Vec<Loss> {
        let own = self.lists.entry(self.author).or_default();
        let class = |one: &Loss| (one.cause, one.is_withdrawal);
        let is_alike = |one: &&Loss| class(one) == class(&loss);
        let alike = own.of_stream(loss.stream()).iter().filter(is_alike);
        let parts = loss.clone().outside(alike);
        for part in &parts {
            own.add(part.clone());
        }
        parts
    }

    /// Removes offsets that the recipient has got after all; returns whether any were listed.
    pub fn withdraw(&mut self, key: LogKey, recipient: &Recipient, offsets: &Range<i64>) -> bool {
        // A reader passes a refused or rejected record along with those that it delivers.
        self.withdraw_if(offsets, |one| {
            one.stream() == (Some(key), recipient)
                && !matches!(one.cause, Cause::Refused | Cause::Rejected)
        })
    }

    /// Removes what a reader had lost for the cause of `read`, and has now read without that loss,
    /// as in a replay. `lost_again` ascends. Returns whether any offsets were listed.
    pub fn revoke_except(&mut self, read: &Loss, lost_again: &[i64]) -> bool {
        let Some(key) = read.key() else { return false };
        let is_affected = |entry: &Loss| entry.cause == read.cause && entry.touches(read);
        let mut was_listed = false;
        for entry in self.entries(|list| list.of_stream(read.stream()), is_affected) {
            let shared = intersection(&entry.offsets, &read.offsets);
            let kept = lost_again.iter().filter(|offset| shared.contains(*offset));
            // The gaps of a merged entry were never lost, and removing them would lower its count.
            if entry.records < length(&entry.offsets) && kept.clone().next().is_some() {
                continue;
            }
            let mut start = shared.start;
            for &end in kept.chain([&shared.end]) {
                let stream = (key, &read.recipient);
                was_listed |= start < end && self.revoke(stream, read.cause, &(start..end));
                start = end.saturating_add(1);
            }
        }
        was_listed
    }

    /// Removes offsets that a recipient had lost for `cause`, and can have again.
    pub fn revoke(
        &mut self,
        (key, recipient): (LogKey, &Recipient),
        cause: Cause,
        offsets: &Range<i64>,
    ) -> bool {
        self.withdraw_if(offsets, |one| {
            one.stream() == (Some(key), recipient) && one.cause == cause
        })
    }

    fn withdraw_if(&mut self, offsets: &Range<i64>, is_meant: impl Fn(&Loss) -> bool) -> bool {
        let is_affected =
            |one: &Loss| is_meant(one) && !intersection(&one.offsets, offsets).is_empty();
        if !self.select(is_affected).iter().any(is_affected) {
            return false;
        }
        let own = self.lists.entry(self.author).or_default();
        let removed = own
            .entries
            .extract_if(.., |one| !one.is_withdrawal && is_affected(one));
        let rest: Vec<Loss> = removed.flat_map(|one| one.without(offsets)).collect();
        own.extend(rest);
        for foreign in self.select(is_affected).into_iter().filter(is_affected) {
            let offsets = intersection(&foreign.offsets, offsets);
            self.add(Loss {
                records: length(&offsets),
                offsets,
                is_withdrawal: true,
                ..foreign
            });
        }
        true
    }

    /// The site's losses among the entries that are wanted, by partition, recipient and offset.
    pub fn select(&self, is_wanted: impl Fn(&Loss) -> bool) -> Vec<Loss> {
        self.entries(
            |list| &list.entries,
            |one| !one.is_cause_only() && is_wanted(one),
        )
    }

    /// Whether a deletion of a partition's records for this cause has been recorded.
    pub fn has_cause(&self, key: LogKey, cause: Cause) -> bool {
        let mut entries = self.lists.values().flat_map(|list| &list.entries);
        entries.any(|one| one.key() == Some(key) && one.cause == cause)
    }

    /// Whether any node has an entry of this partition and recipient.
    pub fn has_entry(&self, key: Option<LogKey>, recipient: &Recipient) -> bool {
        let mut entries = self.lists.values().flat_map(|list| &list.entries);
        entries.any(|one| one.stream() == (key, recipient))
    }

    /// Combines the wanted entries among the `candidates` of each list.
    fn entries<'a>(
        &'a self,
        candidates: impl Fn(&'a List) -> &'a [Loss],
        is_wanted: impl Fn(&Loss) -> bool,
    ) -> Vec<Loss> {
        let mut streams: BTreeMap<_, Vec<(u64, &Loss)>> = BTreeMap::new();
        let lists = self.lists.iter().map(|(author, list)| (*author, list));
        for (author, list) in lists.chain([(self.refusal_author(), &self.new_refusals)]) {
            for entry in candidates(list).iter().filter(|one| is_wanted(one)) {
                streams
                    .entry(entry.stream())
                    .or_default()
                    .push((author, entry));
            }
        }
        streams.into_values().flat_map(combine).collect()
    }

    /// The lists that it has.
    pub fn versions(&self) -> Versions {
        let lists = self.lists.iter();
        lists
            .map(|(author, list)| (*author, list.version))
            .collect_by_insert()
    }

    /// One list, for another node's [`Self::import`].
    pub fn export(&self, author: u64, uptime_ms: i64) -> Option<Vec<u8>> {
        let list = self.lists.get(&author)?;
        let aged = |one: &Loss| (one.clone(), uptime_ms.saturating_sub(one.uptime_ms));
        let transfer: Transfer = (
            author,
            list.version,
            list.entries.iter().map(aged).collect(),
        );
        Some(to_postcard(&transfer))
    }

    /// Takes a list from another node; returns whether it was valid and newer than the known one.
    pub fn import(&mut self, bytes: &[u8], uptime_ms: i64) -> bool {
        let Ok((author, version, aged)) = postcard::from_bytes::<Transfer>(bytes) else {
            return false;
        };
        let known = self.lists.get(&author);
        if known.is_some_and(|known| known.version >= version)
            || !aged.iter().all(|(one, _)| fits_cursor(one))
        {
            return false;
        }
        let entries = aged.into_iter().map(|(mut one, age_ms)| {
            one.uptime_ms = uptime_ms.saturating_sub(age_ms.max(0));
            // An unchanged entry keeps its time, so that it is not written again.
            let earlier = known.map(|known| known.of_stream(one.stream()));
            let same = earlier.into_iter().flatten().find(|old| {
                (old.recorded_ms, &old.offsets, old.records)
                    == (one.recorded_ms, &one.offsets, one.records)
            });
            one.uptime_ms = same.map_or(one.uptime_ms, |old| old.uptime_ms);
            one
        });
        let mut list = List::default();
        list.extend(entries);
        list.version = version;
        let has_refusals = list.has_refusals();
        let replaced = self.lists.insert(author, list);
        if let Some(own) = replaced.filter(|_| author == self.author) {
            // This node has lost its latest writes, and may have recorded more since.
            for entry in own.entries.into_iter().filter(|one| one.source.is_some()) {
                self.add(entry);
            }
        }
        self.limit_lists(has_refusals);
        self.lists.contains_key(&author)
    }

    /// Bounds the number of lists with refusals, or of those without.
    fn limit_lists(&mut self, has_refusals: bool) {
        let latest = |list: &List| list.entries.iter().map(|one| one.uptime_ms).max();
        let own = [self.author, self.refusal_author()];
        let alike = (self.lists.iter()).filter(|(_, list)| list.has_refusals() == has_refusals);
        let others = alike.clone().filter(|(author, _)| !own.contains(author));
        if alike.count() > LOSS_LISTS_MAX
            && let Some((&oldest, _)) = others.min_by_key(|(_, list)| latest(list))
        {
            self.lists.remove(&oldest);
        }
    }
}

fn fits_cursor(loss: &Loss) -> bool {
    let topic_bytes = loss.source.as_ref().map_or(0, |source| source.topic.len());
    topic_bytes.max(loss.recipient.name.len()) <= LOSS_NAME_BYTES_MAX
}

/// Combines the entries of one stream, each with its author. The earliest entry of an offset wins.
fn combine(entries: Vec<(u64, &Loss)>) -> Vec<Loss> {
    let (withdrawals, mut entries): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|(_, one)| one.is_withdrawal);
    entries.stable_sort_by_key(|(_, one)| (one.cause == Cause::Unknown, one.recorded_ms.0));
    let mut combined: Vec<Loss> = Vec::new();
    for (author, entry) in entries {
        let withdrawn = withdrawals
            .iter()
            .filter(|(other, one)| *other != author && one.cause == entry.cause);
        let covered = withdrawn.map(|(_, one)| *one).chain(&combined);
        let parts = entry.clone().outside(covered);
        combined.extend(parts);
    }
    sort(&mut combined);
    combined
}

//! The subscribers of one partition, grouped into scans by how far the log is matched for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Range, RangeInclusive};

use mqtt_wire::filter_index::FilterIndex;

use super::{Missed, Progress, SubscriberId};
use crate::limits::{MATCHED_GAP_MAX, MATCHED_RANGES_MAX};

/// Of so many catch-up reads, one is for the highest scan and the others are for the lowest.
const READS_PER_ROUND: u8 = 4;

#[derive(Debug, Default)]
pub(super) struct Partition {
    /// The next offset of the live reader; `None` until the end of the log is known.
    pub(super) head: Option<i64>,
    readers: BTreeMap<SubscriberId, Reader>,
    /// By the first offset that is not matched for their members. None is empty.
    scans: BTreeMap<i64, Scan>,
    /// The keys of `scans`, by [`Scan::id`].
    positions: BTreeMap<u64, i64>,
    last_scan_id: u64,
    catch_up_turn: u8,
}

#[derive(Debug)]
struct Reader {
    matched: VecDeque<Range<i64>>,
    state: State,
    is_online: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    InScan(u64),
    /// `matched` is full, and the record at this offset is the next match.
    Paused(i64),
    /// It starts at this offset, once the shard that reads the partition has its filters.
    Joining(i64),
}

/// Subscribers that advance together, at a cost that does not depend on their number.
#[derive(Debug, Default)]
struct Scan {
    id: u64,
    members: BTreeSet<SubscriberId>,
    online_count: usize,
}

impl Reader {
    /// Records a match in a read that began at `from`; false if the list is full.
    fn push(&mut self, offset: i64, from: i64) -> bool {
        let is_full = self.matched.len() >= MATCHED_RANGES_MAX;
        match self.matched.back_mut() {
            Some(last) if offset - last.end <= MATCHED_GAP_MAX || (is_full && last.end > from) => {
                last.end = offset + 1;
            }
            Some(_) if is_full => return false,
            Some(_) | None => self.matched.push_back(offset..offset + 1),
        }
        true
    }
}

impl Scan {
    fn remove(&mut self, id: SubscriberId, reader: &Reader) {
        self.members.remove(&id);
        self.online_count -= usize::from(reader.is_online);
    }

    /// Adds those of the sorted `ids` that may be members, by walking the shorter of both lists.
    fn select(&self, ids: &[SubscriberId], selected: &mut Vec<SubscriberId>) {
        if ids.len() <= self.members.len() {
            return selected.extend_from_slice(ids);
        }
        let members = self.members.iter();
        selected.extend(members.filter(|id| ids.binary_search(id).is_ok()));
    }
}

impl Partition {
    pub(super) fn is_empty(&self) -> bool {
        self.readers.is_empty()
    }

    pub(super) fn subscribers(&self) -> impl Iterator<Item = SubscriberId> {
        self.readers.keys().copied()
    }

    /// The members of the scans at these positions.
    pub(super) fn members(&self, positions: Range<i64>) -> impl Iterator<Item = SubscriberId> {
        let scans = self.scans.range(positions);
        scans.flat_map(|(_, scan)| &scan.members).copied()
    }

    pub(super) fn attach(&mut self, id: SubscriberId, is_online: bool, progress: Progress) {
        let reader = Reader {
            matched: progress.matched,
            state: State::Joining(progress.scanned),
            is_online,
        };
        let earlier = self.readers.insert(id, reader);
        assert!(earlier.is_none(), "a subscriber reads a partition once");
    }

    pub(super) fn admit(&mut self, id: SubscriberId) {
        if let Some(reader) = self.readers.get_mut(&id)
            && let State::Joining(position) = reader.state
        {
            reader.state = State::Paused(position);
            self.resume(id);
        }
    }

    /// Puts a paused reader into the scan at its position; false if it is not paused.
    fn resume(&mut self, id: SubscriberId) -> bool {
        let Some(reader) = self.readers.get_mut(&id) else {
            return false;
        };
        let State::Paused(position) = reader.state else {
            return false;
        };
        let scan = self.scans.entry(position).or_default();
        if scan.members.is_empty() {
            self.last_scan_id += 1;
            scan.id = self.last_scan_id;
            self.positions.insert(scan.id, position);
        }
        scan.members.insert(id);
        scan.online_count += usize::from(reader.is_online);
        reader.state = State::InScan(scan.id);
        true
    }

    pub(super) fn detach(&mut self, id: SubscriberId) -> Option<Progress> {
        let reader = self.readers.remove(&id)?;
        let scanned = self.scanned(&reader)?;
        if let Some(scan) = self.scans.get_mut(&scanned)
            && reader.state == State::InScan(scan.id)
        {
            scan.remove(id, &reader);
            if scan.members.is_empty() {
                self.positions.remove(&scan.id);
                self.scans.remove(&scanned);
            }
        }
        let matched = reader.matched;
        Some(Progress { matched, scanned })
    }

    fn scanned(&self, reader: &Reader) -> Option<i64> {
        match reader.state {
            State::InScan(scan_id) => self.positions.get(&scan_id).copied(),
            State::Paused(position) | State::Joining(position) => Some(position),
        }
    }

    pub(super) fn cursor(&self, id: SubscriberId) -> Option<i64> {
        let reader = self.readers.get(&id)?;
        let first = reader.matched.front().map(|range| range.start);
        first.or_else(|| self.scanned(reader))
    }

    pub(super) fn matched(&self, id: SubscriberId) -> Option<&VecDeque<Range<i64>>> {
        self.readers.get(&id).map(|reader| &reader.matched)
    }

    pub(super) fn missed(&self, id: SubscriberId, gone: &Range<i64>) -> Option<Missed> {
        let reader = self.readers.get(&id)?;
        let clip = |one: &Range<i64>| one.start.max(gone.start)..one.end.min(gone.end);
        let matched = reader
            .matched
            .iter()
            .map(clip)
            .filter(|one| !one.is_empty());
        Some(Missed {
            matched: matched.collect(),
            unscanned: self.scanned(reader)?.max(gone.start)..gone.end,
        })
    }

    pub(super) fn consume(&mut self, id: SubscriberId, end: i64) -> bool {
        let Some(reader) = self.readers.get_mut(&id) else {
            return false;
        };
        super::remove_below(&mut reader.matched, end);
        reader.matched.is_empty() && self.resume(id)
    }

    /// Moves the scans in `span` to its end. Returns the online subscribers to notify, and the
    /// number of steps taken.
    pub(super) fn route<'a>(
        &mut self,
        index: &FilterIndex<SubscriberId>,
        span: Range<i64>,
        records: impl Iterator<Item = (i64, &'a str)>,
    ) -> (Vec<SubscriberId>, u64) {
        let (mut notified, mut steps) = (Vec::new(), 0);
        if let Some(head) = self
            .head
            .filter(|head| (span.start..=span.end).contains(head))
        {
            let rejoining = self.scans.range(span.start..head);
            notified.extend(rejoining.flat_map(|(_, scan)| &scan.members));
            self.head = Some(span.end);
        }
        let (mut scan, mut selected) = (Scan::default(), Vec::new());
        for (offset, topic) in records.filter(|(offset, _)| span.contains(offset)) {
            steps += self.merge_into(&mut scan, span.start..=offset);
            steps += index.visit(topic, &mut |ids| scan.select(ids, &mut selected));
            for id in selected.drain(..) {
                steps += 1;
                let reader = self.readers.get_mut(&id);
                let Some(reader) = reader.filter(|one| one.state == State::InScan(scan.id)) else {
                    continue;
                };
                let last = reader.matched.back();
                let is_first = last.is_none_or(|last| last.end <= span.start);
                if !reader.push(offset, span.start) {
                    reader.state = State::Paused(offset);
                    scan.remove(id, reader);
                } else if is_first {
                    notified.push(id);
                }
            }
        }
        steps += self.merge_into(&mut scan, span.start..=span.end);
        if !scan.members.is_empty() {
            self.positions.insert(scan.id, span.end);
            self.scans.insert(span.end, scan);
        }
        notified.sort_unstable();
        notified.dedup();
        notified.retain(|id| self.readers.get(id).is_some_and(|reader| reader.is_online));
        (notified, steps)
    }

    /// Takes the scans at these positions. Returns how many members had to move.
    fn merge_into(&mut self, scan: &mut Scan, positions: RangeInclusive<i64>) -> u64 {
        let mut moved = 0;
        while let Some((&position, _)) = self.scans.range(positions.clone()).next()
            && let Some(mut other) = self.scans.remove(&position)
        {
            self.positions.remove(&other.id);
            if other.members.len() > scan.members.len() {
                std::mem::swap(scan, &mut other);
            }
            scan.online_count += other.online_count;
            for id in other.members {
                moved += 1;
                scan.members.insert(id);
                if let Some(reader) = self.readers.get_mut(&id) {
                    reader.state = State::InScan(scan.id);
                }
            }
        }
        moved
    }

    /// Whether a connected subscriber is in a scan from `lowest` up to the head.
    pub(super) fn is_awaited(&self, lowest: i64) -> bool {
        let head = self.head.unwrap_or(0);
        let mut scans = self.scans.range(lowest.min(head)..head);
        scans.any(|(_, scan)| scan.online_count > 0)
    }

    /// The lowest scan collects the others on its way, so it gets most reads. The highest gets the
    /// rest, so that a short lag does not wait for a long one. Offline sessions come last.
    pub(super) fn next_catch_up(&mut self, lowest: i64, offline_max: i64) -> Option<i64> {
        let head = self.head?;
        let offline_max = if self.is_awaited(lowest) {
            0
        } else {
            offline_max
        };
        let mut needed = self
            .scans
            .range(lowest.min(head)..head)
            .filter(|(position, scan)| scan.online_count > 0 || head - **position <= offline_max);
        self.catch_up_turn = (self.catch_up_turn + 1) % READS_PER_ROUND;
        let (&position, _) = match self.catch_up_turn {
            0 => needed.next_back(),
            _ => needed.next(),
        }?;
        // Offline sessions a little further back are likely to return too. Taking them along at
        // most doubles this pass, and saves one for each of them.
        let mut below = self
            .scans
            .range(lowest.max(position - (head - position))..position);
        let offline = below.find(|(_, scan)| scan.online_count == 0);
        Some(offline.map_or(position, |(position, _)| *position))
    }
}

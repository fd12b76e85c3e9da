//! Which segments are deleted for disk space, and in which order.
//!
//! Retention by the topics' own rules is `retention`. Both take what is undelivered from
//! [`Holds`](crate::readers::Holds).
//!
//! Invariants        1. a log loses its oldest segments first, without a gap, and nothing at or
//!                   above the high watermark. 2. undelivered records go after everything else, the
//!                   least urgent first, only where their reader allows it, and only for new
//!                   records or to keep the limit. 3. an active segment goes after the closed ones
//!                   of its turn. 4. the smallest logs are spared. 5. without a limit, only records
//!                   go that a mirror has sent unchanged.

#[cfg(test)]
mod simulation;
mod space;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::order::CollectByInsert;
use kafka_lite::topic_config::TopicConfig;
use storage_segments::cache::LogSlot;
use storage_segments::disk_budget::RoomWanted;
use storage_segments::retention::{LogFacts, count_deletable, log_start_after};
use storage_segments::segment::ClosedSegment;

pub use self::space::{DeviceBackoff, Space};

/// The spared logs together take at most one of so many parts of the limit.
const SPARED_PARTS: u64 = 32;

/// Counted for the index and the preallocated end of each spared log.
const SPARED_OVERHEAD_BYTES: u64 = 128 * 1024;

/// A longer retention is meant as unlimited.
const CENTURY_MS: i64 = 100 * 365 * 86_400_000;

/// What becomes of records that are held (not mirrored yet) when nothing else is left to go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unmirrored {
    /// They stay: appends are refused.
    Stays,
    /// The oldest go; of several priorities those with the highest number first.
    Goes {
        /// The lower, the more urgent.
        priority: u8,
    },
}

/// Whether a topic keeps its records on the disk for ever. Programs keep state in such topics, as
/// Debezium does with its schema history, so a spared one never gives way.
pub fn is_permanent(config: &TopicConfig) -> bool {
    config.retention_bytes.is_none()
        && config.retention_ms.is_none_or(|ms| ms >= CENTURY_MS)
        && !config.tiering.is_enabled()
}

/// A log as the byte budget sees it.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct BudgetLog<'a> {
    /// The log.
    pub slot: LogSlot,
    /// Its facts.
    pub facts: LogFacts<'a>,
    /// `cleanup.policy` contains `delete`; other logs (offsets, state) are never cut for space.
    pub delete: bool,
    /// What becomes of its records from `facts.hold_from` on.
    pub unmirrored: Unmirrored,
    /// First offset of the [holds that yield](crate::readers::Holds): they have the last priority.
    pub yielding_from: Option<i64>,
    /// Its records below `facts.hold_from` are in a bucket, so they go before all others.
    pub is_tiered: bool,
    /// See [`is_permanent`].
    pub is_permanent: bool,
    /// A mirror sends all its records as they are stored, so the centre has those that are not
    /// held.
    pub is_mirrored_unchanged: bool,
    /// New records of it wait for disk space.
    pub awaits_space: bool,
}

impl BudgetLog<'_> {
    fn stored_bytes(&self) -> u64 {
        let segments = self.facts.closed.iter().chain(self.facts.active.as_ref());
        segments.map(ClosedSegment::stored_bytes).sum()
    }

    /// Whether a reader would rather stop appends than lose its new records.
    fn rejects(&self) -> bool {
        self.unmirrored == Unmirrored::Stays && self.facts.hold_from.is_some()
    }
}

/// What goes to make room.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BudgetPlan {
    /// Segments to remove, oldest first in each turn; of one log always its oldest.
    pub remove: Vec<(LogSlot, i64)>,
    /// Log start offset of each log that loses segments.
    pub log_start_offsets: BTreeMap<LogSlot, i64>,
    /// Logs whose active segment is to be closed: the next plan removes it.
    pub roll: BTreeSet<LogSlot>,
    /// Bytes that are still missing: appends are refused as "full" until somebody makes room.
    pub unmet_bytes: u64,
}

/// Chooses what goes so that `wanted` finds space; `None` when nothing has to.
///
/// Space for a while is worth records only where it can be reached. Where it cannot, only what was
/// refused counts, at last the smallest of it; and where that cannot be reached nothing goes.
pub fn plan_room(logs: &[BudgetLog<'_>], space: Space, wanted: RoomWanted) -> Option<BudgetPlan> {
    let allowance_bytes = space.full_bytes().div_euclid(SPARED_PARTS);
    let spared = smallest(logs, allowance_bytes);
    let bytes = space.excess_bytes(wanted);
    if space.limit_bytes.is_none() {
        return (bytes > 0).then(|| plan_without_limit(logs, bytes, &spared));
    }
    let plan = plan_budget(logs, bytes, &spared, Reach::Delivered);
    if plan.unmet_bytes == 0 {
        return (bytes > 0).then_some(plan);
    }
    let space = space.for_undelivered();
    let needed_ahead = space.needed_ahead(wanted);
    let plan = plan_budget(logs, needed_ahead, &spared, Reach::Undelivered);
    if plan.unmet_bytes == 0 {
        return (needed_ahead > 0).then_some(plan);
    }
    // Closing a segment gives its reserved end back, too.
    let stored_bytes = logs.iter().map(BudgetLog::stored_bytes).sum();
    let ends = space.used_bytes.saturating_sub(stored_bytes);
    let mut unmet_bytes = 0;
    for refused_bytes in [wanted.refused_bytes_max, wanted.refused_bytes_min] {
        let bytes = space.needed_now(refused_bytes, wanted.device_bytes);
        if bytes == 0 {
            return None;
        }
        let plan = plan_for_refused(logs, bytes, allowance_bytes);
        if plan.unmet_bytes <= ends {
            return Some(plan);
        }
        unmet_bytes = plan.unmet_bytes;
    }
    Some(BudgetPlan {
        unmet_bytes,
        ..BudgetPlan::default()
    })
}

/// The owner has allowed no deletion for space, so only records go that the centre has. A tiered
/// log is evicted by retention instead.
fn plan_without_limit(logs: &[BudgetLog<'_>], bytes: u64, spared: &BTreeSet<usize>) -> BudgetPlan {
    let restricted = logs.iter().map(|log| BudgetLog {
        delete: log.delete && log.is_mirrored_unchanged && !log.is_permanent && !log.is_tiered,
        ..*log
    });
    plan_budget(&Vec::from_iter(restricted), bytes, spared, Reach::Delivered)
}

/// The positions of as many of the smallest logs as fit the allowance. They often have the oldest
/// records of all, such as a waiting command, and deleting them frees next to nothing.
fn smallest(logs: &[BudgetLog<'_>], mut allowance_bytes: u64) -> BTreeSet<usize> {
    let by_size: BTreeSet<(u64, usize)> = (logs.iter().zip(0..))
        .filter(|(log, _)| log.delete && log.stored_bytes() > 0)
        .map(|(log, number)| (log.stored_bytes(), number))
        .collect_by_insert();
    let fitting = by_size.into_iter().map_while(|(bytes, number)| {
        allowance_bytes = allowance_bytes.checked_sub(bytes + SPARED_OVERHEAD_BYTES)?;
        Some(number)
    });
    fitting.collect_by_insert()
}

/// Where nothing else can go, the largest of the spared logs do, so that intake goes on. That is
/// pointless for records that will stay: they would soon have used up that space too.
fn plan_for_refused(logs: &[BudgetLog<'_>], bytes: u64, mut allowance_bytes: u64) -> BudgetPlan {
    let waiting = || logs.iter().filter(|log| log.awaits_space && log.delete);
    let can_go_on = waiting().next().is_some() && !waiting().any(BudgetLog::rejects);
    let mut spared = smallest(logs, allowance_bytes);
    loop {
        let plan = plan_budget(logs, bytes, &spared, Reach::Undelivered);
        if plan.unmet_bytes == 0 || !can_go_on || allowance_bytes == 0 {
            return plan;
        }
        allowance_bytes >>= 1;
        let still_spared = smallest(logs, allowance_bytes);
        spared.retain(|number| {
            still_spared.contains(number) || logs.get(*number).is_some_and(|log| log.is_permanent)
        });
    }
}

/// The records that a plan may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    Delivered,
    Undelivered,
}

/// One turn of a plan: whose segments are candidates.
#[derive(Clone, Copy, Debug)]
struct Turn {
    /// `None` takes what is not held; otherwise what is held, of this priority.
    held: Option<u8>,
    /// Active segments, once the closed ones are gone.
    takes_active: bool,
    /// Only what is in a bucket.
    is_lossless: bool,
}

/// Chooses the oldest segments of all logs until `bytes` are free.
///
/// In this order: what is in a bucket, closed segments that are not held, active ones that are not
/// held, then the held ones (not mirrored yet) of each priority, the least urgent first.
fn plan_budget(
    logs: &[BudgetLog<'_>],
    bytes: u64,
    spared: &BTreeSet<usize>,
    reach: Reach,
) -> BudgetPlan {
    let mut planning = Planning {
        logs,
        spared,
        taken: vec![0; logs.len()],
        plan: BudgetPlan {
            unmet_bytes: bytes,
            ..BudgetPlan::default()
        },
    };
    let priorities: BTreeSet<u8> = logs
        .iter()
        .filter_map(held_priority)
        .chain([u8::MAX])
        .filter(|_| reach == Reach::Undelivered)
        .collect_by_insert();
    let held = priorities.into_iter().rev().map(Some);
    let classes = std::iter::once(None).chain(held).map(|held| (held, false));
    for (held, is_lossless) in std::iter::once((None, true)).chain(classes) {
        for takes_active in [false, true] {
            planning.take_oldest(Turn {
                held,
                takes_active,
                is_lossless,
            });
        }
    }
    planning.plan
}

/// The priority of a log whose held records may go.
fn held_priority(log: &BudgetLog<'_>) -> Option<u8> {
    match log.unmirrored {
        Unmirrored::Goes { priority } => log.facts.hold_from.map(|_| priority),
        Unmirrored::Stays => None,
    }
}

struct Planning<'a> {
    logs: &'a [BudgetLog<'a>],
    /// Positions in `logs`. These lose only what is in a bucket.
    spared: &'a BTreeSet<usize>,
    /// Segments taken of each log, the active one included.
    taken: Vec<usize>,
    plan: BudgetPlan,
}

impl Planning<'_> {
    fn take_oldest(&mut self, turn: Turn) {
        let mut queue: BTreeSet<(i64, usize)> = (0..self.logs.len())
            .filter_map(|number| Some((self.candidate(turn, number)?.0, number)))
            .collect_by_insert();
        while self.plan.unmet_bytes > 0 {
            let Some((_, number)) = queue.pop_first() else {
                return;
            };
            self.take(turn, number);
            queue.extend(self.candidate(turn, number).map(|(age, _)| (age, number)));
        }
    }

    /// The next segment of a log in this turn, with its age.
    fn candidate(&self, turn: Turn, number: usize) -> Option<(i64, ClosedSegment)> {
        let log = self.logs.get(number)?;
        let count = *self.taken.get(number)?;
        let hold_from = match turn.held {
            None => log
                .facts
                .hold_from
                .into_iter()
                .chain(log.yielding_from)
                .min(),
            Some(priority) if held_priority(log) == Some(priority) => None,
            Some(u8::MAX) => log.facts.hold_from,
            Some(_) => return None,
        };
        let takes_part = match turn.is_lossless {
            true => log.is_tiered,
            false => !self.spared.contains(&number),
        };
        if !log.delete || !takes_part {
            return None;
        }
        if let Some(segment) = log.facts.closed.get(count) {
            let allowed = count < count_deletable(&log.facts, hold_from);
            return allowed.then(|| (age_key(&log.facts, count), *segment));
        }
        let end = hold_from.unwrap_or(i64::MAX).min(log.facts.high_watermark);
        let is_wanted = turn.takes_active && count == log.facts.closed.len();
        let active = log.facts.active.filter(|active| active.size_bytes > 0)?;
        let allowed = is_wanted && active.next_offset <= end;
        allowed.then(|| (active.max_timestamp.unwrap_or(i64::MIN), active))
    }

    fn take(&mut self, turn: Turn, number: usize) {
        let (Some((_, segment)), Some(log), Some(count)) = (
            self.candidate(turn, number),
            self.logs.get(number),
            self.taken.get_mut(number),
        ) else {
            return;
        };
        let plan = &mut self.plan;
        plan.unmet_bytes = plan.unmet_bytes.saturating_sub(segment.stored_bytes());
        *count += 1;
        if *count > log.facts.closed.len() {
            plan.roll.insert(log.slot);
            return;
        }
        plan.remove.push((log.slot, segment.base_offset));
        let start = log_start_after(&log.facts, *count);
        plan.log_start_offsets.insert(log.slot, start);
    }
}

/// How old a segment is: its largest timestamp, or that of the nearest older segment that has one.
fn age_key(facts: &LogFacts<'_>, number: usize) -> i64 {
    let up_to = facts.closed.get(..=number).unwrap_or_default();
    up_to
        .iter()
        .rev()
        .find_map(|segment| segment.max_timestamp)
        .unwrap_or(i64::MIN)
}

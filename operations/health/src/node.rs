//! The checks of one machine: its readiness, storage and clock.

use std::collections::BTreeSet;

use crate::facts::ShardFacts;
use crate::text::{count, duration, size};
use crate::{Facts, Finding};

/// The logs of one shard.
#[derive(Debug, Default)]
pub struct Storage {
    /// Their number.
    pub logs: u64,
    /// The size of their segments.
    pub segment_bytes: u64,
    /// Bytes of records that are in the journal and not yet in a segment.
    pub journal_bytes: u64,
    /// Bytes that packing has saved.
    pub saved_bytes: u64,
    /// Partitions that take no records because of corruption or a disk failure.
    pub halted_partitions: u64,
    /// Partitions of internal topics that failed to load.
    pub unavailable_partitions: u64,
    /// Corrupt batches of internal topics that were skipped when they were loaded.
    pub skipped_batches: u64,
    /// This start found that the journal had lost commits.
    pub is_journal_incomplete: bool,
}

/// Corruption on a node of a cluster.
#[derive(Debug, Default)]
pub struct Repair {
    /// Corruption is frequent.
    pub is_disk_failing: bool,
    /// Replicas that wait for a copy.
    pub corrupt: u64,
    /// Replicas that may have lost something they had acknowledged.
    pub suspect: u64,
    /// The nodes that they wait for and that are down.
    pub awaited_nodes: BTreeSet<u32>,
    /// The remains of rebuilds that hold records, relative to the data directory.
    pub kept_directories: Vec<String>,
    /// How many of each thing were repaired.
    pub repaired: Vec<(u64, &'static str)>,
}

/// The check `broker`, given why it takes no records.
pub fn accepting(refusal: Option<&str>) -> Finding {
    match refusal {
        Some(reason) => Finding::failed("broker", reason),
        None => Finding::ok("broker", "ready and accepting records"),
    }
}

pub(crate) fn readiness(facts: &Facts) -> Finding {
    let refusal = facts.shards.iter().find_map(|one| one.refusal.as_deref());
    let silent = facts.silent_shards.first();
    let silent = silent.map(|id| format!("timeout waiting for shard {id}"));
    let discards = facts.process.discards_records;
    let discards = discards.then_some("storage.discard is on: records are not stored");
    accepting(refusal.or(silent.as_deref()).or(discards))
}

/// Only a node of a cluster that has met corruption has this check.
pub(crate) fn repair(facts: &Facts) -> Option<Finding> {
    let repair = facts.shards.iter().find_map(|one| one.repair.as_ref())?;
    if repair.is_disk_failing {
        let detail = "the disk keeps corrupting data; this node gives up its leaderships";
        Some(Finding::warning("repair", detail).advise("replace the disk"))
    } else if repair.corrupt > 0 {
        let replicas = count(repair.corrupt, "corrupt replica");
        let detail = format!("the node is waiting for a copy of {replicas}");
        Some(Finding::warning("repair", detail))
    } else if repair.suspect > 0 {
        let replicas = count(repair.suspect, "replica");
        let detail = format!("{replicas} may have lost records, and cannot vote freely");
        let advice = suspect_advice(&repair.awaited_nodes);
        let advice = advice.as_deref().unwrap_or("start all other nodes");
        Some(Finding::warning("repair", detail).advise(advice))
    } else if let Some(directory) = repair.kept_directories.first() {
        let detail = format!("{directory} holds records that other nodes may not have");
        Some(Finding::warning("repair", detail).advise("save what you need, then delete it"))
    } else {
        let counts = repair.repaired.iter().filter(|(amount, _)| *amount > 0);
        let counts = Vec::from_iter(counts.map(|(amount, noun)| count(*amount, noun)));
        let detail = format!("repaired: {}", counts.join(", "));
        (!counts.is_empty()).then(|| Finding::ok("repair", detail))
    }
}

/// What to do about the nodes that suspect replicas wait for, if there are any.
pub fn suspect_advice(nodes: &BTreeSet<u32>) -> Option<String> {
    let ids: Vec<String> = nodes.iter().map(u32::to_string).collect();
    let (names, arguments) = (ids.join(" and node "), ids.join(" "));
    (!ids.is_empty()).then(|| {
        format!(
            "start node {names}; if that is impossible, give up the records that exist only there: \
             run `sluice cluster abandon {arguments} --force`"
        )
    })
}

pub(crate) fn storage(facts: &Facts) -> Finding {
    let shards = || facts.shards.iter();
    // Lost offsets stay in the log, and are skipped again at every start.
    let is_damage_old = facts.total(|one| one.damage.lost_offsets) > 0
        && shards().all(|one| one.damage.recent.is_empty());
    if let unavailable @ 1.. = facts.total(|one| one.storage.unavailable_partitions) {
        let partitions = count(unavailable, "partition");
        let detail = format!("{partitions} of internal topics failed to load");
        Finding::failed("storage", detail)
            .advise("groups, mirrors, transforms or MQTT are unavailable; see the broker's log")
    } else if let halted @ 1.. = facts.total(|one| one.storage.halted_partitions) {
        let detail = count(halted, "partition") + " halted and cannot take records";
        Finding::failed("storage", detail).advise("the broker's log names the corrupt files")
    } else if shards().any(|one| one.storage.is_journal_incomplete) {
        let detail = "this start found the journal damaged; some of the newest records are gone";
        Finding::warning("storage", detail).advise("the broker's log names the file")
    } else if facts.total(|one| one.storage.skipped_batches) > 0 && !is_damage_old {
        let detail = "corrupt MQTT sessions or retained messages were skipped at this start";
        Finding::warning("storage", detail).advise("older versions may have taken their place")
    } else if !facts.silent_shards.is_empty() {
        Finding::unknown("storage", "a shard does not respond")
    } else {
        let detail = format!(
            "{} in {} at {}",
            size(facts.total(|one| one.storage.segment_bytes + one.storage.journal_bytes)),
            count(facts.total(|one| one.storage.logs), "log"),
            facts.setting("data.dir").unwrap_or("data.dir"),
        );
        Finding::ok("storage", detail)
    }
}

/// What a start finds wrong. It names only places, because a cause may quote a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartProblem {
    /// The key or the line that it refuses.
    Refused(String),
    /// The files that it cannot use. It goes on, because the node has run with them before.
    Damaged(Vec<String>),
}

pub(crate) fn next_start(problem: &StartProblem) -> Finding {
    let (detail, advice) = match problem {
        StartProblem::Refused(place) => (
            format!("the next start would refuse the configuration: {place}"),
            "correct it before a restart or a power cut; `sluice doctor` names the cause",
        ),
        StartProblem::Damaged(files) => (
            format!("a file is damaged or missing: {}", files.join(", ")),
            "restore it; `sluice config check` or the log names the cause",
        ),
    };
    Finding::warning("configuration", detail).advise(advice)
}

pub(crate) fn clock(facts: &Facts) -> Option<Finding> {
    if facts.process.is_clock_unset {
        let advice = "enable NTP (`timedatectl set-ntp true`) or fit a real-time clock";
        return Some(Finding::warning("clock", "the clock is not set").advise(advice));
    }
    if let Some(finding) = facts.shards.first().and_then(clock_against_centre) {
        return Some(finding);
    }
    let shard = facts.shards.first()?;
    let problem = shard.clock_problem.as_ref()?;
    if shard.is_time_confirmed {
        return Some(Finding::ok(
            "clock",
            "past: the clock has jumped; its new time is confirmed",
        ));
    }
    let advice = "check `timedatectl`; if the time is right, this warning ends within an hour";
    Some(Finding::warning("clock", problem).advise(advice))
}

/// The records that a node has forwarded with the mark `_clock`.
#[derive(Debug, Default)]
pub struct Marked {
    /// Their number, over all runs.
    pub count: u64,
    /// The last one is recent, and the clock is still not confirmed.
    pub is_ongoing: bool,
}

pub(crate) fn timestamps(facts: &Facts) -> Option<Finding> {
    let marked = &facts.shards.first()?.marked;
    let readings = count(marked.count, "reading");
    let detail = format!("{readings} forwarded with a time that is marked as unverified");
    if !marked.is_ongoing {
        return (marked.count > 0).then(|| Finding::ok("timestamps", detail));
    }
    let advice = format!(
        "enable NTP (`timedatectl set-ntp true`) with a time server that this machine reaches, or \
         {}",
        crate::forwarding::centre_clock_advice(facts)
    );
    let detail = format!("the clock is not confirmed: {detail}");
    Some(Finding::warning("timestamps", detail).advise(advice))
}

/// Local consumers get uncorrected times. An error of a week is more than a weekend without power.
const CLOCK_ERROR_WARNING_MS: u64 = 7 * 24 * 3_600_000;

fn clock_against_centre(shard: &ShardFacts) -> Option<Finding> {
    let ahead_ms = shard.ahead_of_centre_ms?;
    // A margin keeps the delay of a response from turning 3 h into 2 h.
    let span_ms = ahead_ms.unsigned_abs();
    let margin_ms = span_ms.div_euclid(200).min(60_000);
    let span = duration(span_ms.saturating_add(margin_ms).div_euclid(1000));
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let (effect, advice) = match shard.is_clock_corrected {
        true => (
            "mirrors correct the times that the broker stamps",
            "enable NTP (`timedatectl set-ntp true`) with a time server that this machine reaches, \
             or set the clock with `timedatectl set-time`",
        ),
        false => (
            "other evidence confirms this clock, so its times are forwarded unchanged, and marked",
            "check the centre's clock, and this machine's NTP server (`timedatectl`)",
        ),
    };
    let detail = format!("the clock is {span} {direction} the centre's; {effect}");
    if shard.is_time_confirmed && span_ms < CLOCK_ERROR_WARNING_MS {
        return Some(Finding::ok("clock", detail).advise(advice));
    }
    Some(Finding::warning("clock", detail).advise(advice))
}

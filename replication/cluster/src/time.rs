//! Cluster time: the wall-clock time that a majority of the nodes agrees on.
//!
//! Every beat carries its sender's wall clock. A clock is kept as its *origin*: its reading minus
//! this node's monotonic time. An origin is constant until somebody sets that clock.
//!
//! Invariants        1. the time is agreed only while the clocks of a majority lie within
//!                      [`SKEW_MAX_MS`] of each other, and it then lies among these clocks.
//!                   2. without agreement, the last agreed time runs on. If there is none, the
//!                      latest clock counts: a timestamp that is too late expires nothing early.
//!                   3. a clock that was never set does not outvote one that was.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;
use replication::planted;

use crate::liveness::SILENCE_MAX;

/// Clocks agree if they differ by at most this. Gateways without a time service drift by minutes
/// in a year, and must not stop their retention for that.
pub const SKEW_MAX_MS: u64 = 5 * 60 * 1000;

/// A node uses its own clock while that is this close to the cluster time, so that the latency of
/// beats does not show in timestamps.
const OWN_CLOCK_SKEW_MAX_MS: u64 = 2000;

/// For this long after the start, a member without a vote counts although it has sent no beat.
const FIRST_BEAT_WAIT: Duration = Duration::from_secs(60);

/// The same for a primary, whose standby would repeat wrong deletions. It then measures ages alone,
/// like a single node, so that a dead standby does not end its retention for good.
const STANDBY_WAIT: Duration = Duration::from_secs(3600);

/// Both clocks of this node at one moment.
#[derive(Clone, Copy, Debug)]
pub struct LocalTime {
    /// Time since the process started.
    pub monotonic: Duration,
    /// The system's wall clock, ms since 1970.
    pub wall_ms: i64,
}

impl LocalTime {
    /// The present reading of the clock with this origin, ms since 1970.
    pub fn follow(self, origin_ms: i64) -> i64 {
        let followed_ms = self.reading_of(origin_ms);
        match followed_ms.abs_diff(self.wall_ms) <= OWN_CLOCK_SKEW_MAX_MS {
            true => self.wall_ms,
            false => followed_ms,
        }
    }

    fn reading_of(self, origin_ms: i64) -> i64 {
        origin_ms.saturating_add(milliseconds(self.monotonic))
    }

    fn is_set(self, origin_ms: i64) -> bool {
        self.reading_of(origin_ms) >= WALL_CLOCK_PLAUSIBLE_MS
    }
}

/// The nodes of the cluster, as this node knows them.
#[derive(Clone, Copy, Debug)]
pub struct Nodes<'a> {
    /// This node.
    pub own: i32,
    /// The controller's voters; empty while they are unknown.
    pub voters: &'a [i32],
    /// All members.
    pub members: &'a [i32],
    /// The other nodes whose beats arrive.
    pub up: &'a [i32],
}

/// The result of comparing the clocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Agreement {
    /// A majority agrees. Nothing may expire otherwise.
    pub is_agreed: bool,
    /// Of the cluster time; see [`LocalTime::follow`].
    pub origin_ms: i64,
    /// Without agreement, the largest distance of a clock from the cluster time; else 0.
    pub uncertainty_ms: u64,
    /// How far the clock of each node is ahead of the cluster time; negative if it is slow.
    pub skews_ms: BTreeMap<i32, i64>,
    /// The nodes whose clocks differ from the cluster time. All nodes, if the clocks differ and
    /// nothing shows which is right.
    pub skewed: Vec<i32>,
}

/// The clocks of the other nodes, and the last agreed time.
#[derive(Debug, Default)]
pub struct ClusterTime {
    clocks: BTreeMap<i32, PeerClock>,
    agreed_origin_ms: Option<i64>,
}

#[derive(Debug)]
struct PeerClock {
    origin_ms: i64,
    /// Since when its beats show an earlier origin.
    earlier_since: Option<Duration>,
}

impl ClusterTime {
    /// Notes the clock in a beat that arrived at the monotonic time `now`.
    pub fn handle_beat(&mut self, node: i32, wall_ms: i64, now: Duration) {
        let origin_ms = wall_ms.saturating_sub(milliseconds(now));
        // Beats that were queued during a pause look like a clock that was set back, until the
        // queue has been read.
        if let Some(known) = self.clocks.get_mut(&node)
            && origin_ms < known.origin_ms
            && origin_ms.abs_diff(known.origin_ms) > OWN_CLOCK_SKEW_MAX_MS
            && now < *known.earlier_since.get_or_insert(now) + SILENCE_MAX
        {
            return;
        }
        let clock = PeerClock {
            origin_ms,
            earlier_since: None,
        };
        self.clocks.insert(node, clock);
    }

    /// Compares the clocks. To be called after every beat, and once per beat interval.
    pub fn evaluate(&mut self, nodes: Nodes<'_>, now: LocalTime) -> Agreement {
        // A member without a vote keeps its clock while it is down. A primary so goes on expiring
        // records without its standby, and still notices a jump of its own clock.
        self.clocks.retain(|node, _| {
            nodes.up.contains(node) || nodes.members.contains(node) && !nodes.voters.contains(node)
        });
        let own_ms = now.wall_ms.saturating_sub(milliseconds(now.monotonic));
        let mut origins = BTreeMap::from([(nodes.own, own_ms)]);
        origins.extend(self.clocks.iter().map(|(id, one)| (*id, one.origin_ms)));

        let mut counted = BTreeSet::<i32>::new();
        counted.extend(nodes.voters.iter().chain(nodes.up).chain(origins.keys()));
        let is_sole_voter = nodes.voters.len() == 1 && !planted!(PrimaryTrustsOwnClock);
        if now.monotonic < FIRST_BEAT_WAIT || is_sole_voter && now.monotonic < STANDBY_WAIT {
            counted.extend(nodes.members);
        }
        let majority = counted.len().div_euclid(2) + 1;

        let mut votes: Vec<i64> = origins.values().copied().collect();
        let is_any_set = votes.iter().any(|origin| now.is_set(*origin));
        votes.retain(|origin| now.is_set(*origin) == is_any_set);
        votes.sort_unstable();
        let previous = self.agreed_origin_ms;
        let previous = previous.filter(|origin| now.is_set(*origin) || !is_any_set);
        let agreed = median_range(&votes, majority)
            .filter(|_| !nodes.voters.is_empty())
            .map(|(low, high)| previous.unwrap_or(own_ms).clamp(low, high));
        let agreed = if planted!(OwnClockExpires) {
            Some(own_ms)
        } else {
            agreed
        };
        self.agreed_origin_ms = agreed.or(previous);

        let latest = votes.last().copied().unwrap_or(own_ms);
        let mut agreement = Agreement {
            is_agreed: agreed.is_some(),
            origin_ms: self.agreed_origin_ms.unwrap_or(latest),
            ..Agreement::default()
        };
        agreement.compare(&origins, nodes);
        let is_undecided = self.agreed_origin_ms.is_none() && votes.len() == origins.len();
        if is_undecided && !agreement.skewed.is_empty() {
            agreement.skewed = agreement.skews_ms.keys().copied().collect();
        }
        agreement
    }
}

impl Agreement {
    fn compare(&mut self, origins: &BTreeMap<i32, i64>, nodes: Nodes<'_>) {
        for (node, origin_ms) in origins {
            let is_down = *node != nodes.own && !nodes.up.contains(node);
            if is_down && self.is_agreed {
                continue;
            }
            let skew_ms = origin_ms.saturating_sub(self.origin_ms);
            self.skews_ms.insert(*node, skew_ms);
            if skew_ms.unsigned_abs() > SKEW_MAX_MS && !planted!(WrongClockNotNamed) {
                self.skewed.push(*node);
            }
            if !self.is_agreed {
                self.uncertainty_ms = self.uncertainty_ms.max(skew_ms.unsigned_abs());
            }
        }
    }

    /// One sentence for the operator if a clock is wrong.
    pub fn problem(&self) -> Option<String> {
        let clocks = self.skewed.iter().filter_map(|node| {
            let skew_ms = *self.skews_ms.get(node)?;
            Some(match (skew_ms.unsigned_abs(), skew_ms > 0) {
                (0..=SKEW_MAX_MS, _) => format!("node {node} has the latest time"),
                (by_ms, true) => format!("node {node} is {} ahead", in_words(by_ms)),
                (by_ms, false) => format!("node {node} is {} behind", in_words(by_ms)),
            })
        });
        let clocks = clocks.collect::<Vec<_>>().join(", ");
        (!clocks.is_empty()).then(|| match self.is_agreed {
            true => format!("wrong clock: {clocks}; the cluster follows the majority"),
            false => format!("no majority of clocks agrees, so nothing expires: {clocks}"),
        })
    }
}

/// The middle one or two of the sorted clocks that belong to an agreeing majority. Any two
/// majorities overlap, so these clocks are adjacent.
fn median_range(sorted: &[i64], majority: usize) -> Option<(i64, i64)> {
    let agrees = |window: &[i64]| {
        let ends = window.first().zip(window.last());
        ends.is_some_and(|(first, last)| first.abs_diff(*last) <= SKEW_MAX_MS)
    };
    let first = sorted.windows(majority).position(agrees)?;
    let last = sorted.windows(majority).rposition(agrees)? + majority - 1;
    let low = sorted.get((first + last).div_euclid(2))?;
    Some((*low, *sorted.get((first + last).div_ceil(2))?))
}

fn milliseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// A span of more than two minutes. It is rounded to minutes first, so that a clock which is three
/// days off does not show as two because the measurement is a little short.
pub fn in_words(span_ms: u64) -> String {
    kafka_lite::duration::format(Duration::from_millis(span_ms.saturating_add(30_000)))
}

//! When a leader without an uplink hands its partitions to a replica that has one.
//!
//! What it is not    the transfer, nor the choice of replicas that could lead: those are Raft's.
//! Invariants        1. a leadership moves only to a node that has just reached the centre, and
//!                      only if this node has failed to reach it afterwards. So an outage that all
//!                      nodes share moves nothing, not even when it ends.
//!                   2. a preferred leader gets a leadership back only with an uplink.
//!                   3. the delay doubles with each handover, until there is a long time without.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::limits::{
    HANDOVER_CALM_TIME, HANDOVER_DELAY, LINK_CHECK_TIME, LINK_PROOF_TIME, RETURN_REPORT_TIME,
};

/// What another node says of its uplink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uplink {
    /// It has just reached the centre.
    Up,
    /// It has not, or did not respond.
    Down,
    /// It lacks the mirror, or runs a release that cannot be asked.
    Unknown,
}

impl Uplink {
    /// Reads the response to a check: whether the node got through, or `None` if it cannot try.
    #[must_use]
    pub fn reported(has_uplink: Option<bool>) -> Self {
        has_uplink.map_or(
            Self::Unknown,
            |is_up| if is_up { Self::Up } else { Self::Down },
        )
    }
}

/// What to do, beside asking the replicas while there is an outage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing; there is no outage, or it is still short.
    Wait,
    /// Only ask.
    Ask,
    /// Try the own uplink at once.
    Redial,
    /// Transfer each partition to one of these nodes.
    HandOver(Vec<i32>),
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    /// When the replicas are first asked.
    due_at: Duration,
    redialled_at: Option<Duration>,
    has_handed_over: bool,
}

/// The state of one uplink on one shard.
#[derive(Debug, Default)]
pub struct Handover {
    outage: Option<Outage>,
    /// The latest report of each node, and when it came.
    reports: BTreeMap<i32, (Uplink, Duration)>,
    asked_at: BTreeMap<i32, Duration>,
    /// Preferred leaders without a current report.
    preferred: BTreeSet<i32>,
    /// The delay of the next outage, and the time of the last handover.
    last: Option<(Duration, Duration)>,
}

impl Handover {
    /// To be called about once a second. `is_cut_off`: this node needs the centre and lacks it.
    pub fn poll(&mut self, now: Duration, is_cut_off: bool) -> Step {
        if !is_cut_off {
            self.outage = None;
            return Step::Wait;
        }
        let (delay, heirs) = (self.delay(now), self.nodes_with_uplink(now));
        let outage = self.outage.get_or_insert(Outage {
            due_at: now + delay,
            redialled_at: None,
            has_handed_over: false,
        });
        if now < outage.due_at {
            return Step::Wait;
        }
        if heirs.is_empty() {
            outage.redialled_at = None;
            return Step::Ask;
        }
        let Some(redialled_at) = outage.redialled_at else {
            outage.redialled_at = Some(now);
            return Step::Redial;
        };
        if now < redialled_at + LINK_CHECK_TIME {
            return Step::Ask;
        }
        if !std::mem::replace(&mut outage.has_handed_over, true) {
            self.last = Some(((delay * 2).min(HANDOVER_DELAY.1), now));
        }
        Step::HandOver(heirs)
    }

    /// Whether to ask `node` for its uplink now. The last request may still be running before.
    pub fn poll_ask(&mut self, now: Duration, node: i32) -> bool {
        let asked_at = self.asked_at.get(&node);
        let is_due = asked_at.is_none_or(|at| now > *at + LINK_CHECK_TIME);
        if is_due {
            self.asked_at.insert(node, now);
        }
        is_due
    }

    /// The response of a node.
    pub fn handle_report(&mut self, now: Duration, node: i32, uplink: Uplink) {
        self.reports.insert(node, (uplink, now));
    }

    /// Whether a leadership may return to its preferred leader. Without a current report it may
    /// not, and [`Handover::take_preferred`] names the node.
    pub fn may_return(&mut self, now: Duration, node: i32) -> bool {
        let report = self.reports.get(&node);
        let report = report.filter(|(_, at)| now < *at + RETURN_REPORT_TIME);
        if report.is_none() {
            self.preferred.insert(node);
        }
        report.is_some_and(|(uplink, _)| *uplink != Uplink::Down)
    }

    /// The nodes to ask, also without an outage.
    pub fn take_preferred(&mut self) -> BTreeSet<i32> {
        std::mem::take(&mut self.preferred)
    }

    fn delay(&self, now: Duration) -> Duration {
        let recent = self.last.filter(|(_, at)| now < *at + HANDOVER_CALM_TIME);
        recent.map_or(HANDOVER_DELAY.0, |(delay, _)| delay)
    }

    fn nodes_with_uplink(&self, now: Duration) -> Vec<i32> {
        let is_up = |(uplink, at): &(Uplink, Duration)| {
            *uplink == Uplink::Up && now < *at + LINK_PROOF_TIME
        };
        let up = self.reports.iter().filter(|(_, report)| is_up(report));
        up.map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Handover, Step, Uplink};

    /// Three nodes and one partition, which node 0 leads at first and is preferred for. Returns the
    /// second and the new leader of each move.
    fn moves(seconds: u64, has_uplink: impl Fn(u64, usize) -> bool) -> Vec<(u64, usize)> {
        let mut nodes: [Handover; 3] = Default::default();
        let (mut leader, mut is_connected, mut moves) = (0, true, Vec::new());
        for second in 0..seconds {
            let (now, node) = (Duration::from_secs(second), &mut nodes[leader]);
            // By itself a leader tries again once a minute.
            is_connected = has_uplink(second, leader) && (is_connected || second % 60 == 0);
            let step = node.poll(now, !is_connected);
            let mut asked = node.take_preferred();
            asked.extend((0..3).filter(|_| step != Step::Wait));
            for other in asked {
                let index = usize::try_from(other).unwrap();
                if index != leader && node.poll_ask(now, other) {
                    let uplink = [Uplink::Down, Uplink::Up][usize::from(has_uplink(second, index))];
                    node.handle_report(now, other, uplink);
                }
            }
            is_connected |= step == Step::Redial;
            let is_stable = moves.last().is_some_and(|(at, _)| second >= at + 300);
            let next = match step {
                Step::HandOver(heirs) => usize::try_from(heirs[0]).unwrap(),
                _ if leader != 0 && is_stable && node.may_return(now, 0) => 0,
                Step::Wait | Step::Ask | Step::Redial => continue,
            };
            node.poll(now, false);
            (leader, is_connected) = (next, true);
            moves.push((second, next));
        }
        moves
    }

    #[test]
    fn the_node_with_the_modem_gets_the_partition_and_keeps_it() {
        assert_eq!(moves(7200, |_, node| node == 2), [(16, 2)]);
        let is_up = |second, node| node == 2 && !(1000..3000).contains(&second);
        assert_eq!(moves(7200, is_up), [(16, 2)], "also through its outage");
    }

    #[test]
    fn an_outage_of_all_nodes_moves_nothing_whenever_it_ends() {
        for end in 100..200 {
            assert_eq!(moves(600, |second, _| !(50..end).contains(&second)), []);
        }
    }

    #[test]
    fn a_short_outage_moves_nothing() {
        assert_eq!(moves(600, |at, node| node > 0 || at % 60 < 50), []);
    }

    #[test]
    fn the_preferred_leader_gets_it_back_with_its_uplink() {
        let found = moves(7200, |second, node| node > 0 || second > 2000);
        assert!(matches!(found[..], [(16, 1), (2000..2130, 0)]), "{found:?}");
    }

    #[test]
    fn an_uplink_that_alternates_between_nodes_moves_it_rarely() {
        let found = moves(3600, |second, node| node == usize::from(second % 80 >= 40));
        assert!((1..30).contains(&found.len()), "{found:?}");
    }

    #[test]
    fn a_node_that_cannot_say_gets_leaderships_back_but_none_handed_over() {
        let (mut handover, at) = (Handover::default(), Duration::from_secs);
        for second in 0..60 {
            handover.handle_report(at(second), 1, Uplink::Unknown);
            assert!(matches!(
                handover.poll(at(second), true),
                Step::Wait | Step::Ask
            ));
        }
        assert!(handover.may_return(at(60), 1));
    }
}

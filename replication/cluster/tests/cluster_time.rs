//! Node 1 compares clocks that are set by the test.

use std::time::Duration;

use cluster::link::{Beat, decode, encode_frame};
use cluster::time::{Agreement, ClusterTime, LocalTime, Nodes, SKEW_MAX_MS};

const START_MS: i64 = 1_800_000_000_000;
const MINUTE: i64 = 60_000;
const MONTH: i64 = 30 * 86_400_000;
const UNSET: i64 = -START_MS;

/// What a node's beats show.
#[derive(Clone, Copy, Debug)]
enum Peer {
    /// A clock with this error, ms.
    Off(i64),
    Down,
}
use Peer::{Down, Off};

struct Site {
    time: ClusterTime,
    voters: Vec<i32>,
    now: Duration,
}

impl Site {
    fn new(voters: &[i32]) -> Self {
        Self {
            time: ClusterTime::default(),
            voters: voters.to_vec(),
            now: Duration::ZERO,
        }
    }

    fn true_ms(&self) -> i64 {
        START_MS + self.now.as_secs().cast_signed() * 1000
    }

    /// One round of beats, a second later. Returns the error of the cluster time too.
    fn beat(&mut self, own_error_ms: i64, peers: &[Peer]) -> (Agreement, i64) {
        self.now += Duration::from_secs(1);
        let (mut members, mut up) = (vec![1], Vec::new());
        for (node, peer) in (2..).zip(peers) {
            members.push(node);
            let wall_ms = match peer {
                Off(error_ms) => self.true_ms().saturating_add(*error_ms),
                Down => continue,
            };
            self.time.handle_beat(node, wall_ms, self.now);
            up.push(node);
        }
        let nodes = Nodes {
            own: 1,
            voters: &self.voters,
            members: &members,
            up: &up,
        };
        let now = LocalTime {
            monotonic: self.now,
            wall_ms: self.true_ms().saturating_add(own_error_ms),
        };
        let agreement = self.time.evaluate(nodes, now);
        let error_ms = now.follow(agreement.origin_ms) - self.true_ms();
        (agreement, error_ms)
    }

    /// Whether the time is agreed, its error and the skewed nodes, once the clocks have settled.
    fn settle(&mut self, own_error_ms: i64, peers: &[Peer]) -> (bool, i64, Vec<i32>) {
        self.beat(own_error_ms, peers);
        let (agreement, error_ms) = self.beat(own_error_ms, peers);
        (agreement.is_agreed, error_ms, agreement.skewed)
    }
}

fn three() -> Site {
    Site::new(&[1, 2, 3])
}

#[test]
fn one_wrong_clock_of_three_is_outvoted_and_named() {
    for error in [MONTH, -MONTH, UNSET, 6 * MINUTE, i64::MAX, i64::MIN] {
        assert_eq!(three().settle(error, &[Off(0), Off(0)]), (true, 0, vec![1]));
        assert_eq!(three().settle(0, &[Off(0), Off(error)]), (true, 0, vec![3]));
    }
    let (agreement, _) = three().beat(0, &[Off(MONTH - 3), Off(0)]);
    let expected = "wrong clock: node 2 is 30 days ahead; the cluster follows the majority";
    assert_eq!(agreement.problem().unwrap(), expected);
}

#[test]
fn clocks_that_have_drifted_agree_on_their_median() {
    let drifted = [Off(MINUTE), Off(4 * MINUTE)];
    assert_eq!(three().settle(0, &drifted), (true, MINUTE, vec![]));
    assert_eq!(three().settle(0, &[Off(900), Off(950)]), (true, 0, vec![]));
    assert_eq!(three().beat(0, &drifted).0.problem(), None);
}

#[test]
fn a_jump_of_the_own_clock_has_no_effect_even_before_the_next_beat() {
    let mut site = three();
    let (agreement, _) = site.beat(0, &[Off(0), Off(0)]);
    let jumped = LocalTime {
        monotonic: site.now,
        wall_ms: site.true_ms() + MONTH,
    };
    assert_eq!(jumped.follow(agreement.origin_ms), site.true_ms());
}

#[test]
fn without_a_majority_the_last_agreed_time_runs_on() {
    let mut site = three();
    site.settle(0, &[Off(0), Off(0)]);
    assert_eq!(site.settle(0, &[Down, Down]), (false, 0, vec![]));
    assert_eq!(site.settle(-MONTH, &[Down, Down]), (false, 0, vec![1]));
    assert_eq!(site.settle(0, &[Off(MONTH), Down]), (false, 0, vec![2]));
    let apart = [Off(MONTH), Off(2 * MONTH)];
    assert_eq!(site.settle(0, &apart), (false, 0, vec![2, 3]));
    assert_eq!(site.settle(0, &[Off(-MINUTE), Down]), (true, 0, vec![]));
}

#[test]
fn two_clocks_that_differ_from_the_start_stamp_with_the_later_one() {
    let (agreement, error_ms) = three().beat(-MONTH, &[Off(0), Down]);
    assert_eq!((agreement.is_agreed, error_ms), (false, 0));
    assert_eq!(agreement.uncertainty_ms, MONTH.unsigned_abs());
    let expected = "no majority of clocks agrees, so nothing expires: node 1 is 30 days behind, \
                    node 2 has the latest time";
    assert_eq!(agreement.problem().unwrap(), expected);
}

#[test]
fn a_majority_that_is_corrected_moves_the_time_in_both_directions() {
    for error in [MONTH, -MONTH] {
        let mut site = three();
        assert!(site.settle(error, &[Off(error), Off(error)]).0);
        assert_eq!(site.settle(error, &[Off(0), Off(0)]), (true, 0, vec![1]));
    }
}

#[test]
fn unset_clocks_agree_only_among_themselves() {
    let (mut site, unset) = (three(), [Off(UNSET), Off(UNSET)]);
    assert_eq!(site.settle(UNSET, &unset), (true, UNSET, vec![]));
    assert_eq!(site.settle(0, &unset), (false, 0, vec![2, 3]));
    assert_eq!(site.settle(0, &[Off(0), Off(UNSET)]), (true, 0, vec![3]));
}

#[test]
fn a_node_that_knows_no_voters_agrees_with_nobody() {
    assert!(!Site::new(&[]).settle(0, &[]).0);
    assert!(Site::new(&[1]).settle(0, &[]).0);
}

#[test]
fn a_standby_checks_its_primary_and_need_not_stay_for_expiry() {
    assert!(!Site::new(&[1]).settle(MONTH, &[Off(0)]).0);
    let mut site = Site::new(&[1]);
    assert!(!site.settle(0, &[Down]).0);
    site.now += Duration::from_secs(3000);
    assert!(!site.settle(0, &[Down]).0, "nothing has checked its clock");
    assert!(site.settle(0, &[Off(0)]).0);
    assert_eq!(site.settle(0, &[Down]), (true, 0, vec![]));
    assert_eq!(site.settle(MONTH, &[Down]), (false, 0, vec![1]));
}

#[test]
fn a_primary_that_starts_alone_waits_an_hour_for_its_standby() {
    let mut site = Site::new(&[1]);
    site.now += Duration::from_secs(3600);
    assert_eq!(site.settle(0, &[Down]), (true, 0, vec![]));
    assert!(!site.settle(0, &[Off(MONTH)]).0, "its clock counts again");
}

#[test]
fn beats_that_waited_during_a_pause_do_not_set_the_time_back() {
    let mut site = three();
    site.settle(0, &[Off(0), Off(0)]);
    site.now += Duration::from_secs(600);
    let queued = [Off(-10 * MINUTE), Off(-10 * MINUTE)];
    assert_eq!(site.beat(0, &queued).1, 0);
    assert_eq!(site.beat(0, &[Off(0), Off(0)]).1, 0);
}

/// All sequences of three states of the cluster, in which one node's clock is arbitrary.
#[test]
fn one_wrong_clock_never_moves_an_agreed_time() {
    let errors = [0, 4 * MINUTE, -4 * MINUTE, MONTH, -MONTH, UNSET];
    let right = [Off(0), Down];
    let mut own_is_wrong = Vec::new();
    let mut peer_is_wrong = Vec::new();
    for error in errors {
        for second in right {
            own_is_wrong.extend(right.map(|third| (error, [second, third])));
            peer_is_wrong.extend([Off(error), Down].map(|third| (0, [second, third])));
        }
    }
    for states in [own_is_wrong, peer_is_wrong] {
        let pairs = states
            .iter()
            .flat_map(|one| states.iter().map(move |other| (one, other)));
        for (first, second) in pairs {
            for third in &states {
                let (mut site, history) = (three(), [first, second, third]);
                for (own_error_ms, peers) in history {
                    let (agreement, error_ms) = site.beat(*own_error_ms, peers);
                    let is_right = error_ms.unsigned_abs() <= SKEW_MAX_MS;
                    assert!(is_right || !agreement.is_agreed, "{history:?}");
                }
            }
        }
    }
}

#[test]
fn a_beat_has_the_documented_bytes() {
    let (beat, mut output) = (Beat { is_draining: true }, Vec::new());
    encode_frame(&mut output, &beat.with_clock(300), 0).unwrap();
    assert_eq!(output[8..], [1, 0xd8, 4]);
    assert_eq!(decode(&output[8..]), Ok((beat, 300_i64)));
}

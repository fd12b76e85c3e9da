//! Sleep and the quick election after a lost leader, on three replicas with instant storage.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::{
    EntryId, HardState, LogIndex, Message, NodeId, Options, Raft, Recovered, Role, VoterSet,
    VotersEntry,
};

const HEARTBEAT: Duration = Duration::from_millis(100);

struct Group {
    replicas: Vec<Raft>,
    down: Vec<usize>,
    now: Duration,
}

fn node(index: usize) -> NodeId {
    NodeId(u32::try_from(index).unwrap())
}

impl Group {
    /// Node 0 leads, and all three hold its first entry.
    fn led() -> Self {
        let set = VoterSet::new((0..3).map(node).collect(), Vec::new()).unwrap();
        let replica = |index| {
            let options = Options {
                node: node(index),
                election_timeout_ms: 1000,
                heartbeat_interval_ms: 100,
                in_flight_max: 4,
                seed: index as u64,
            };
            let recovered = Recovered {
                hard_state: HardState::default(),
                before: EntryId::ZERO,
                runs: Vec::new(),
                last_index: LogIndex::ZERO,
                commit_index: LogIndex::ZERO,
                voters: vec![VotersEntry {
                    index: LogIndex::ZERO,
                    set: set.clone(),
                }],
            };
            Raft::new(Duration::ZERO, options, recovered).unwrap()
        };
        let mut group = Self {
            replicas: (0..3).map(replica).collect(),
            down: Vec::new(),
            now: Duration::ZERO,
        };
        group.replicas[0].handle_leader_lost(group.now, Duration::ZERO);
        group.pass(Duration::ZERO);
        assert!(group.replicas[0].is_ready_leader());
        group
    }

    fn asleep() -> Self {
        let mut group = Self::led();
        assert!(group.replicas[0].handle_idle(|_| true));
        group.deliver();
        group
    }

    /// Persists and delivers everything until no replica has an output.
    fn deliver(&mut self) {
        let now = self.now;
        while let Some((from, output)) = (0..3)
            .filter(|index| !self.down.contains(index))
            .find_map(|index| Some((index, self.replicas[index].poll_output()?)))
        {
            let raft = &mut self.replicas[from];
            let (hard_state, last) = (raft.hard_state(), raft.log().last());
            raft.handle_hard_state_persisted(now, hard_state);
            raft.handle_persisted(now, last.index, last.term);
            for envelope in output.messages {
                let to = envelope.to.0 as usize;
                if !self.down.contains(&to) {
                    let handled =
                        self.replicas[to].handle_message(now, node(from), envelope.message);
                    handled.unwrap();
                }
            }
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        for index in (0..3).filter(|index| !self.down.contains(index)) {
            self.replicas[index].handle_timeout(self.now);
        }
        self.deliver();
    }

    fn deadlines(&self) -> Vec<Option<Duration>> {
        self.replicas.iter().map(Raft::next_deadline).collect()
    }
}

#[test]
fn a_sleeping_group_has_no_timer_and_keeps_its_leader() {
    let mut group = Group::asleep();
    assert_eq!(group.deadlines(), [None; 3]);
    let term = group.replicas[0].term();
    group.pass(Duration::from_secs(3600));
    for raft in &group.replicas {
        assert_eq!((raft.leader(), raft.term()), (Some(node(0)), term));
        assert_eq!(raft.commit_index(), raft.log().last_index());
    }
}

#[test]
fn an_append_wakes_the_followers() {
    let mut group = Group::asleep();
    group.replicas[0].handle_wake(group.now);
    group.replicas[0].handle_propose(NonZeroU32::MIN).unwrap();
    assert!(!group.replicas[0].handle_idle(|_| true), "not committed");
    group.deliver();
    assert!(group.deadlines().iter().all(Option::is_some));
}

#[test]
fn a_leader_sleeps_only_with_a_quorum_and_when_all_that_are_up_have_its_log() {
    let mut group = Group::led();
    group.down = vec![2];
    group.replicas[0].handle_propose(NonZeroU32::MIN).unwrap();
    group.deliver();
    let leader = &mut group.replicas[0];
    assert!(!leader.handle_idle(|_| true), "node 2 lacks an entry");
    assert!(!leader.handle_idle(|_| false), "no quorum");
    assert!(leader.handle_idle(|peer| peer == node(1)));
}

#[test]
fn a_request_to_sleep_that_entries_have_overtaken_is_a_heartbeat() {
    let mut group = Group::led();
    let (term, commit_index) = (group.replicas[0].term(), group.replicas[0].commit_index());
    group.replicas[0].handle_propose(NonZeroU32::MIN).unwrap();
    group.deliver();
    let late = Message::Sleep { term, commit_index };
    let follower = &mut group.replicas[1];
    follower.handle_message(group.now, node(0), late).unwrap();
    assert!(!follower.is_asleep());
}

#[test]
fn a_lost_leader_is_replaced_within_two_heartbeats_of_the_last_report() {
    let mut group = Group::asleep();
    group.down = vec![0];
    // Node 2 has not noticed yet and ignores the first pre-vote.
    group.replicas[1].handle_leader_lost(group.now, Duration::ZERO);
    group.pass(Duration::ZERO);
    assert_eq!(group.replicas[1].role(), Role::PreCandidate);
    group.replicas[2].handle_leader_lost(group.now, 5 * HEARTBEAT);
    group.pass(2 * HEARTBEAT);
    assert!(group.replicas[1].is_ready_leader());
}

#[test]
fn pre_votes_that_cross_elect_a_leader_in_one_term() {
    let mut group = Group::asleep();
    let term = group.replicas[0].term();
    group.down = vec![0];
    for raft in &mut group.replicas[1..] {
        raft.handle_leader_lost(group.now, Duration::ZERO);
        raft.handle_timeout(group.now);
    }
    // Both requests leave before either arrives.
    let outputs = [1, 2].map(|from| (from, group.replicas[from].poll_output().unwrap()));
    for (from, output) in outputs {
        for envelope in output.messages.into_iter().filter(|one| one.to != node(0)) {
            let receiver = &mut group.replicas[envelope.to.0 as usize];
            let handled = receiver.handle_message(group.now, node(from), envelope.message);
            handled.unwrap();
        }
    }
    assert_eq!(group.replicas[1].role(), Role::PreCandidate);
    assert_eq!(group.replicas[2].role(), Role::Follower);
    group.deliver();
    assert!(group.replicas[1].is_ready_leader());
    assert_eq!(group.replicas[1].term(), term.next());
}

#[test]
fn a_false_report_of_a_lost_leader_changes_no_term() {
    let mut group = Group::asleep();
    let term = group.replicas[0].term();
    group.replicas[1].handle_leader_lost(group.now, Duration::ZERO);
    for _ in 0..30 {
        group.pass(HEARTBEAT / 2);
    }
    for raft in &group.replicas {
        assert_eq!((raft.leader(), raft.term()), (Some(node(0)), term));
    }
}

#[test]
fn a_confirmation_wakes_the_group_writes_nothing_and_lets_it_sleep_again() {
    let mut group = Group::asleep();
    let last = group.replicas[0].log().last();
    let rounds = [(); 3].map(|()| group.replicas[0].handle_confirm_leadership(group.now));
    assert_eq!(rounds, [Some(1), Some(2), Some(2)], "later calls share one");
    assert!(!group.replicas[0].handle_idle(|_| true));
    group.deliver();
    assert_eq!(group.replicas[0].confirmed_round(), 2);
    assert!(group.replicas.iter().all(|raft| raft.log().last() == last));
    assert!(group.replicas[0].is_replicating(node(1)));
    assert!(group.replicas[0].handle_idle(|_| true));
    assert_eq!(group.replicas[1].handle_confirm_leadership(group.now), None);
}

#[test]
fn a_lost_confirmation_request_is_repeated_with_the_heartbeat() {
    let mut group = Group::asleep();
    group.down = vec![1, 2];
    group.replicas[0].handle_confirm_leadership(group.now);
    group.deliver();
    assert_eq!(group.replicas[0].confirmed_round(), 0);
    group.down = vec![2];
    group.pass(HEARTBEAT);
    assert_eq!(group.replicas[0].confirmed_round(), 1);
}

#[test]
fn a_response_from_before_the_call_confirms_no_deposed_leader() {
    let mut group = Group::asleep();
    let now = group.now;
    group.replicas[0].handle_confirm_leadership(now);
    let request = group.replicas[0].poll_output().unwrap().messages.remove(0);
    let handled = group.replicas[1].handle_message(now, node(0), request.message);
    handled.unwrap();
    let response = group.replicas[1].poll_output().unwrap().messages.remove(0);
    group.down = vec![0];
    group.replicas[1].handle_leader_lost(now, Duration::ZERO);
    group.replicas[2].handle_leader_lost(now, 5 * HEARTBEAT);
    group.pass(Duration::ZERO);
    assert!(group.replicas[1].is_ready_leader());

    let deposed = &mut group.replicas[0];
    assert_eq!(deposed.handle_confirm_leadership(now), Some(2));
    for _duplicate in 0..2 {
        let late = response.message.clone();
        deposed.handle_message(now, node(1), late).unwrap();
    }
    assert_eq!(deposed.confirmed_round(), 1);
    group.down.clear();
    group.deliver();
    assert_eq!(group.replicas[0].role(), Role::Follower);
}

#[test]
fn followers_commit_without_the_leader_unless_its_own_flush_is_required() {
    for is_required in [false, true] {
        let mut group = Group::led();
        let (now, leader) = (group.now, &mut group.replicas[0]);
        let proposed = leader.handle_propose(NonZeroU32::MIN).unwrap();
        let (match_index, term) = (proposed.first_index, proposed.term);
        while leader.poll_output().is_some() {}
        if is_required {
            leader.require_own_flush(node(1), match_index);
        }
        for follower in [1, 2] {
            let result = crate::AppendResult::Accepted { match_index };
            let response = Message::AppendResponse { term, result };
            leader
                .handle_message(now, node(follower), response)
                .unwrap();
        }
        assert_eq!(leader.commit_index() < match_index, is_required);
        leader.handle_persisted(now, match_index, term);
        assert_eq!(leader.commit_index(), match_index);
    }
}

#[test]
fn a_removed_leader_that_cannot_count_its_followers_hands_over() {
    let voters = |index, nodes: std::ops::Range<usize>| VotersEntry {
        index: LogIndex(index),
        set: VoterSet::new(nodes.map(node).collect(), Vec::new()).unwrap(),
    };
    let mut group = Group::led();
    let (now, leader) = (group.now, &mut group.replicas[0]);
    // As after a restart and an election: its removal is from an earlier term, and not committed.
    leader.commit_index = LogIndex::ZERO;
    leader.voters.push(voters(1, 1..3));
    leader.follow(0, crate::Term(2), None);
    leader.campaign(0, false);
    while leader.poll_output().is_some() {}
    leader.handle_hard_state_persisted(now, leader.hard_state());
    let (term, granted, match_index) = (leader.term(), true, LogIndex(2));
    for follower in [1, 2].map(node) {
        let vote = Message::VoteResponse { term, granted };
        leader.handle_message(now, follower, vote).unwrap();
    }
    while leader.poll_output().is_some() {}
    leader.handle_persisted(now, match_index, term);
    for follower in [1, 2].map(node) {
        assert_eq!(leader.role(), Role::Leader);
        leader.require_own_flush(follower, match_index);
        let result = crate::AppendResult::Accepted { match_index };
        let response = Message::AppendResponse { term, result };
        leader.handle_message(now, follower, response).unwrap();
    }
    assert_eq!(leader.commit_index(), LogIndex::ZERO);
    assert_eq!(leader.role(), Role::Follower);
    let mut sent = leader.poll_output().unwrap().messages.into_iter();
    assert!(sent.any(|one| one.message == Message::TimeoutNow { term }));
}

//! Tests of founding, admission, growth and the controller's voters.

use kafka_lite::catalog::{
    Applied, Catalog, Command, NewTopic, NodeRegistration, NodeState, OFFSETS_TOPIC, Planner,
};
use kafka_lite::topic_config::ConfigMap;

use super::*;

fn addresses(list: &str) -> Vec<String> {
    list.chars().map(String::from).collect()
}

/// Seeds are single letters, and the letter is the incarnation. `lists` are the seeds of a, b, c.
pub(super) fn empty_seeds(own_list: &str, lists: [&str; 3]) -> Vec<Seed> {
    let seed = |letter: u8| Seed {
        address: char::from(letter).to_string(),
        response: Ok(VisitResponse::Empty {
            token: [letter; 16],
            seeds: addresses(lists[usize::from(letter - b'a')]),
        }),
    };
    own_list.bytes().map(seed).collect()
}

pub(super) fn member(cluster_id: &str) -> VisitResponse {
    let cluster_id = cluster_id.to_owned();
    VisitResponse::Member { cluster_id }
}

pub(super) fn absent(absence: Absence, reason: &str) -> Result<VisitResponse, NoResponse> {
    let reason = reason.to_owned();
    Err(NoResponse { absence, reason })
}

pub(super) fn waits_for(step: NextStep) -> String {
    let NextStep::Wait(reason) = step else {
        panic!("{step:?}");
    };
    reason
}

#[test]
fn the_first_seed_founds_only_when_all_seeds_are_empty() {
    let mut seeds = empty_seeds("bca", ["bca"; 3]);
    assert_eq!(next_step([b'b'; 16], &seeds, &[]), NextStep::Found);
    for other in *b"acx" {
        let reason = waits_for(next_step([other; 16], &seeds, &[]));
        assert_eq!(reason, "b to found the cluster");
    }
    let ids = b"bax".map(|own| preferred_node_id([own; 16], &seeds));
    assert_eq!(ids, [1, 3, 4]);
    seeds[2].response = absent(Absence::Unreachable, "connection refused");
    let reason = waits_for(next_step([b'b'; 16], &seeds, &[]));
    assert!(reason.starts_with("a (connection refused): "), "{reason}");
}

#[test]
fn no_lists_that_share_a_seed_give_two_founders() {
    let lists = [
        "abc", "acb", "bac", "bca", "cab", "cba", "ab", "ba", "bc", "cb", "ac", "ca",
    ];
    for a in lists {
        for b in lists {
            for c in lists {
                let founds = |(own, list): &(u8, &str)| {
                    next_step([*own; 16], &empty_seeds(list, [a, b, c]), &[]) == NextStep::Found
                };
                let nodes = [(b'a', a), (b'b', b), (b'c', c)];
                let founders = nodes.into_iter().filter(founds).count();
                let is_complete = [a, b, c].iter().all(|list| list.len() == 3);
                assert!(founders <= 1, "{a} {b} {c}");
                assert!(founders == 1 || !is_complete, "{a} {b} {c}");
            }
        }
    }
}

#[test]
fn an_empty_first_seed_joins_an_existing_cluster_but_not_one_of_two() {
    let mut seeds = empty_seeds("abc", ["abc"; 3]);
    seeds[1].response = absent(Absence::Silent, "timeout");
    seeds[2].response = Ok(member("X"));
    assert_eq!(next_step([b'a'; 16], &seeds, &[]), NextStep::Join(vec![2]));
    seeds[1].response = Ok(member("Y"));
    let reason = waits_for(next_step([b'a'; 16], &seeds, &[]));
    assert!(reason.contains("b is in cluster Y and c in X"), "{reason}");
}

pub(super) fn request(directory: u8, node_id: i32, is_id_required: bool) -> JoinRequest {
    JoinRequest {
        registration: NodeRegistration {
            node_id,
            incarnation: [directory; 16],
            shards: 2,
            kafka_host: "gateway".to_owned(),
            kafka_port: 9092,
            rpc_host: "gateway".to_owned(),
            rpc_port: 33_000 + u16::from(directory),
            rack: None,
        },
        is_id_required,
        replicas_max: 10,
        is_witness: false,
    }
}

pub(super) fn join(
    catalog: &mut Catalog,
    configs: &ConfigMap,
    request: &JoinRequest,
) -> Result<Admission, MembershipRefusal> {
    let admission = admit(catalog, configs, request, &[])?;
    for command in &admission.commands {
        assert!(!matches!(catalog.apply(command), Applied::Rejected(_)));
    }
    catalog.check_invariants();
    Ok(admission)
}

/// Nodes 1 to `count`, whose directories have the same numbers.
pub(super) fn cluster(count: u8) -> Catalog {
    let mut catalog = Catalog::new();
    for number in 1..=count {
        join(&mut catalog, &ConfigMap::new(), &request(number, 1, false)).unwrap();
    }
    catalog
}

pub(super) fn count_starts(catalog: &mut Catalog, node_id: i32, starts: u64) {
    let replicas_max = 10;
    let state = NodeState {
        replicas_max,
        starts,
    };
    catalog.apply(&Command::SetNodeState { node_id, state });
}

#[test]
fn a_wiped_directory_never_gets_an_old_id() {
    let mut catalog = cluster(3);
    catalog.apply(&Command::RemoveNode { node_id: 3 });
    let none = ConfigMap::new();
    let taken = join(&mut catalog, &none, &request(9, 2, true));
    assert_eq!(taken, Err(MembershipRefusal::IdUsed(2)));
    let removed = join(&mut catalog, &none, &request(7, 3, true));
    assert_eq!(removed.unwrap().node_id, 1001);
    let unnamed = join(&mut catalog, &none, &request(9, 2, false));
    assert_eq!(unnamed.unwrap().node_id, 4);
    let named = join(&mut catalog, &none, &request(8, 0, true));
    assert_eq!(named.unwrap().node_id, 0);
}

#[test]
fn a_repeated_request_gets_the_same_id_until_the_node_has_started() {
    let mut catalog = cluster(2);
    let none = ConfigMap::new();
    let again = join(&mut catalog, &none, &request(2, 1, false)).unwrap();
    assert_eq!((again.node_id, again.commands.len()), (2, 0));
    count_starts(&mut catalog, 2, 1);
    let late = join(&mut catalog, &none, &request(2, 1, false));
    assert!(matches!(late, Err(MembershipRefusal::WentBack { .. })));
}

#[test]
fn a_full_cluster_admits_no_node() {
    let mut catalog = cluster(u8::try_from(NODES_MAX).unwrap());
    let refused = join(&mut catalog, &ConfigMap::new(), &request(99, 1, false));
    assert_eq!(refused, Err(MembershipRefusal::TooManyNodes));
}

#[test]
fn a_directory_that_went_back_was_replaced_or_was_removed_is_refused() {
    let mut catalog = cluster(3);
    count_starts(&mut catalog, 2, 5);
    catalog.apply(&Command::RemoveNode { node_id: 3 });
    let check = |node_id, directory, starts| {
        let claim = Claim {
            cluster_id: "X".to_owned(),
            node_id,
            incarnation: [directory; 16],
            starts,
        };
        check_claim(catalog.view(), &claim)
    };
    for starts in [Some(5), Some(6), None] {
        assert_eq!(check(2, 2, starts), Ok(()));
    }
    let went_back = MembershipRefusal::WentBack {
        node_id: 2,
        found: 4,
        expected: 5,
    };
    assert_eq!(check(2, 2, Some(4)), Err(went_back));
    assert_eq!(check(2, 9, Some(5)), Err(MembershipRefusal::IdUsed(2)));
    assert_eq!(check(3, 3, Some(1)), Err(MembershipRefusal::Removed(3)));
    assert_eq!(check(7, 7, Some(0)), Ok(()), "the catalog may lag");
}

/// One node with 4 partitions of offsets, and topics of 5, 2 and 1 partitions.
pub(super) fn single_node_with_topics() -> Catalog {
    let mut catalog = cluster(1);
    let none = ConfigMap::new();
    let mut planner = Planner::new(&catalog, catalog.view().layers(1, &none));
    let mut commands = vec![planner.create_internal_topic(OFFSETS_TOPIC, [9; 16])];
    for (name, count) in [("A", 5), ("b", 2), ("c", 1)] {
        let topic = NewTopic {
            name,
            partitions_count: count.into(),
            replication_factor: -1,
            assignments: &[],
            configs: &[],
        };
        commands.push(planner.create_topic(&topic, [count; 16]));
    }
    for command in commands {
        catalog.apply(&command.unwrap());
    }
    catalog
}

pub(super) fn factors(catalog: &Catalog) -> [usize; 4] {
    [OFFSETS_TOPIC, "A", "b", "c"].map(|name| {
        let topic = catalog.view().topic(name).unwrap();
        assert_eq!(topic.founders(0), [1]);
        let partitions = topic.partitions.iter();
        partitions.map(|one| one.replicas.len()).min().unwrap()
    })
}

#[test]
fn the_third_node_raises_internal_topics_first_and_then_all_that_fit() {
    let mut catalog = single_node_with_topics();
    let none = ConfigMap::new();
    join(&mut catalog, &none, &request(2, 2, true)).unwrap();
    assert_eq!(factors(&catalog), [1; 4]);
    let third = join(&mut catalog, &none, &request(3, 3, true)).unwrap();
    assert_eq!(factors(&catalog), [3, 3, 1, 3]);
    let [(name, reason)] = &third.not_raised[..] else {
        panic!("{:?}", third.not_raised);
    };
    assert!(
        name == "b" && reason.contains("is limited to 10 "),
        "{reason}"
    );
    let fourth = join(&mut catalog, &none, &request(4, 4, true)).unwrap();
    assert_eq!(fourth.not_raised, []);
    assert_eq!(factors(&catalog), [3, 3, 1, 3]);
}

#[test]
fn a_configured_factor_of_one_keeps_topics_from_growing() {
    let mut catalog = single_node_with_topics();
    let configs = ConfigMap::from([("default.replication.factor".into(), "1".into())]);
    join(&mut catalog, &configs, &request(2, 2, true)).unwrap();
    let third = join(&mut catalog, &configs, &request(3, 3, true)).unwrap();
    assert_eq!(factors(&catalog), [3, 1, 1, 1]);
    assert_eq!(third.not_raised.len(), 3);
}

#[test]
fn one_three_or_five_nodes_vote_and_the_founder_is_the_first() {
    for (nodes, founder, voters, learners) in [
        (0, 2, &[2][..], &[][..]),
        (2, 2, &[2], &[1]),
        (3, 2, &[2, 1, 3], &[]),
        (4, 4, &[4, 1, 2], &[3]),
        (5, 9, &[1, 2, 3, 4, 5], &[]),
        (7, 1, &[1, 2, 3, 4, 5], &[6, 7]),
    ] {
        let members = controller_members(cluster(nodes).view(), founder);
        assert_eq!((&*members.voters, &*members.learners), (voters, learners));
    }
}

#[test]
fn visits_round_trip_and_truncated_ones_do_not_decode() {
    let visit = Visit::Join(request(1, 2, true));
    let bytes = visit.encode();
    assert_eq!(Visit::decode(&bytes), Some(visit));
    assert!((0..bytes.len()).all(|cut| Visit::decode(&bytes[..cut]).is_none()));
    assert_eq!(member("X").encode(), [1, 1, b'X', 1]);
    assert_eq!(VisitResponse::decode(&[1, 1, b'X']), Some(member("X")));
}

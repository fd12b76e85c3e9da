//! Tests of protocol versions, roles, recovery and tolerated failures.

use kafka_lite::catalog::{Applied, Catalog, Command, NewTopic, NodeRole, Planner};
use kafka_lite::topic_config::ConfigMap;

use super::tests::{cluster, factors, join, request, single_node_with_topics};
use super::*;
use crate::link::{NodeCard, VERSIONS, Versions, decode};

const RAISE: Command = Command::SetProtocolVersion { version: 4 };

fn apply(catalog: &mut Catalog, commands: &[Command]) {
    assert!(catalog.view().is_readable_by_all(commands));
    for command in commands {
        assert_eq!(
            Command::decode(&command.encode().unwrap()).as_ref(),
            Ok(command)
        );
        assert!(!matches!(catalog.apply(command), Applied::Rejected(_)));
    }
    catalog.check_invariants();
}

fn large(node: u8, is_witness: bool) -> JoinRequest {
    JoinRequest {
        replicas_max: 1_000,
        is_witness,
        ..request(node, node.into(), true)
    }
}

/// Node 1 with topics, and node 2 in this role.
fn pair(role: NodeRole) -> Catalog {
    let (mut catalog, none) = (single_node_with_topics(), ConfigMap::new());
    join(&mut catalog, &none, &large(2, false)).unwrap();
    assert!(
        plan_roles(&catalog, &none, 2, false, role)
            .commands
            .is_empty()
    );
    let plan = plan_roles(&catalog, &none, 1, true, role);
    apply(&mut catalog, &plan.commands);
    catalog
}

/// Creates a topic of two partitions, and returns their nodes.
fn create(catalog: &mut Catalog, name: &str, replication_factor: i16) -> Vec<Vec<i32>> {
    let none = ConfigMap::new();
    let topic = NewTopic {
        name,
        partitions_count: 2,
        replication_factor,
        assignments: &[],
        configs: &[],
    };
    let mut planner = Planner::new(catalog, catalog.view().layers(1, &none));
    let command = planner.create_topic(&topic, [name.as_bytes()[0]; 16]);
    apply(catalog, &[command.unwrap()]);
    let partitions = catalog.view().topic(name).unwrap().partitions.iter();
    partitions
        .map(|one| one.replicas.iter().map(|replica| replica.node_id).collect())
        .collect()
}

#[test]
fn the_version_rises_only_while_all_members_are_up_and_offer_it() {
    let mut catalog = cluster(3);
    let next = |catalog: &Catalog, third| {
        next_protocol_version(
            catalog.view(),
            1,
            |id| if id == 3 { third } else { Some(4) },
        )
    };
    apply(&mut catalog, &[Command::SetProtocolVersion { version: 3 }]);
    let found = [None, Some(3), Some(4), Some(5)].map(|third| next(&catalog, third));
    assert_eq!(found, [None, None, Some(4), Some(4)]);
    assert!(!catalog.view().all_members_support(4));
    let previous = Versions { min: 1, max: 3 };
    assert_eq!(version_refusal(catalog.view(), previous), None);
    apply(&mut catalog, &[RAISE]);
    assert!(catalog.view().all_members_support(4));
    assert_eq!(next(&catalog, Some(4)), None);
    assert!(version_refusal(catalog.view(), previous).is_some());
    let visit = Visit::Status(None).encode_from(None);
    assert_eq!(Visit::versions_of(&visit), VERSIONS);
}

#[test]
fn a_stored_or_configured_version_below_3_holds_nothing_back() {
    let catalog = cluster(3);
    assert_eq!(catalog.view().protocol_version(), 1);
    let role = Command::SetRole {
        node_id: 3,
        role: None,
    };
    assert_eq!(role.encode().unwrap(), [2, 15, 6, 0]);
    assert!(catalog.view().is_readable_by_all(&[role]));
    assert_eq!(version_refusal(catalog.view(), VERSIONS), None);
    assert_eq!(offered_versions(2, Some(1)), Versions { min: 2, max: 3 });
}

#[test]
fn a_member_is_too_old_if_it_has_registered_no_logins() {
    use MemberRelease::{Supported, TooOld, Unknown};
    for (spaces, max, is_after_0_8, expected) in [
        (&[HOSTS_SPACE, LOGINS_SPACE][..], 3, false, Supported),
        (&[HOSTS_SPACE], 3, true, Supported),
        (&[HOSTS_SPACE], 3, false, TooOld),
        (&[], 3, true, Supported),
        (&[], 3, false, Unknown),
        (&[], 2, false, TooOld),
    ] {
        let mut catalog = cluster(3);
        for space in spaces {
            let entry = Command::SetEntry {
                space: (*space).to_owned(),
                key: "2".to_owned(),
                value: Some(vec![0]),
            };
            apply(&mut catalog, &[entry]);
        }
        let card = NodeCard {
            versions: Versions { min: 1, max },
            cluster_id: "c".to_owned(),
            node: 2,
            process_id: 7,
            host: "h".to_owned(),
            port: 9,
            incarnation: [3; 16],
        };
        let appendix = GreetingAppendix {
            is_after_0_8,
            ..GreetingAppendix::default()
        };
        let found = MemberRelease::of(Some(catalog.view()), &card, appendix);
        assert_eq!(found, expected, "{spaces:?} {max} {is_after_0_8}");
    }
}

#[test]
fn what_release_0_8_0_sends_lacks_the_mark_of_later_ones() {
    let credentials = [1, 5, 0, 0, 2, 0];
    let old: GreetingAppendix = decode(&credentials).unwrap();
    let new: GreetingAppendix = decode(&[&credentials[..], &[1]].concat()).unwrap();
    assert_eq!((old.credentials.peers_up, old.is_after_0_8), (2, false));
    assert_eq!((new.credentials, new.is_after_0_8), (old.credentials, true));
    let cluster_id = "X".to_owned();
    let response = VisitResponse::Member { cluster_id }.encode();
    assert_eq!(response, [1, 1, b'X', 1]);
    assert!(!VisitResponse::is_member_up_to_0_8(&response));
    assert!(VisitResponse::is_member_up_to_0_8(&[1, 1, b'X']));
}

#[test]
fn a_standby_gets_every_topic_and_neither_votes_nor_leads() {
    let mut catalog = pair(NodeRole::Standby);
    assert_eq!(factors(&catalog), [2; 4]);
    assert_eq!(create(&mut catalog, "x", -1), [[1, 2], [1, 2]]);
    assert_eq!(create(&mut catalog, "y", 1), [[1], [1]]);
    assert_eq!(catalog.view().topic("x").unwrap().founders(1), [1]);
    assert_eq!(controller_members(catalog.view(), 2).voters, [1]);
    let none = ConfigMap::new();
    let planned =
        |catalog: &Catalog, own, role| plan_roles(catalog, &none, own, true, role).commands;
    assert_eq!(planned(&catalog, 2, NodeRole::Partner), []);
    assert_eq!(planned(&catalog, 1, NodeRole::Partner).len(), 1);
    join(&mut catalog, &none, &large(3, false)).unwrap();
    assert_eq!(
        (catalog.view().standby(), factors(&catalog)),
        (None, [3; 4])
    );
    let ended = planned(&catalog, 1, NodeRole::Standby);
    apply(&mut catalog, &ended);
    assert_eq!(catalog.view().assigned_roles().count(), 0);
}

#[test]
fn a_partner_votes_for_the_controller_too() {
    let mut catalog = pair(NodeRole::Partner);
    assert_eq!(controller_members(catalog.view(), 1).voters, [1, 2]);
    create(&mut catalog, "x", -1);
    assert_eq!(catalog.view().topic("x").unwrap().founders(0).len(), 2);
}

#[test]
fn a_witness_joins_third_and_is_only_ever_a_third_replica() {
    let early = witness_obstacle(cluster(1).view(), &large(3, true));
    assert!(matches!(early, Some(VisitResponse::Unavailable(_))));
    let mut catalog = pair(NodeRole::Standby);
    let visit = Visit::join(large(3, true));
    assert_eq!(Visit::decode(&visit.encode_from(None)), Some(visit));
    assert_eq!(witness_obstacle(catalog.view(), &large(3, true)), None);
    join(&mut catalog, &ConfigMap::new(), &large(3, true)).unwrap();
    assert_eq!(factors(&catalog), [3; 4]);
    for (name, factor, length) in [("x", -1, 3), ("y", 2, 3), ("z", 1, 1)] {
        for nodes in create(&mut catalog, name, factor) {
            assert!(nodes.len() == length && nodes[0] != 3, "{nodes:?}");
        }
    }
    let mut second = large(4, true);
    second.registration.rpc_port += 1;
    let refused = witness_obstacle(catalog.view(), &second);
    assert!(matches!(refused, Some(VisitResponse::Refused(_))));
}

#[test]
fn recovery_leaves_one_node_with_all_partitions() {
    let mut catalog = cluster(3);
    create(&mut catalog, "x", 3);
    create(&mut catalog, "y", 1);
    let commands = plan_recovery(catalog.view(), 2);
    apply(&mut catalog, &commands);
    assert_eq!(catalog.replicas_on_node(2), 4);
    assert!(catalog.view().is_removed(1) && catalog.view().is_removed(3));
    assert_eq!(plan_recovery(catalog.view(), 2), []);
}

#[test]
fn the_weakest_group_decides_what_is_survived() {
    let mut tolerance = Tolerance::default();
    let mut add = |voters: &[i32], in_sync: &[i32]| {
        tolerance.add(Group { voters, in_sync });
        (tolerance.failures(), tolerance.critical_nodes())
    };
    assert_eq!(add(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5]), (2, vec![]));
    assert_eq!(add(&[1, 2, 3], &[1, 2, 3]), (1, vec![]));
    assert_eq!(add(&[4], &[4, 5]), (0, vec![4]));
    assert_eq!(add(&[1, 2, 3], &[1, 3]), (0, vec![1, 3, 4]));
}

//! Several nodes: placement, limits, changes of replicas, removal.

use super::*;

/// Nodes from 1, with these racks and replica limits.
fn cluster(nodes: &[(Option<&str>, u32)]) -> Catalog {
    let mut catalog = Catalog::new();
    for (node_id, (rack, replicas_max)) in (1..).zip(nodes) {
        let Command::RegisterNode(mut registration) = node(node_id, 2) else {
            panic!("a node");
        };
        registration.rack = rack.map(str::to_owned);
        catalog.apply(&Command::RegisterNode(registration));
        let state = NodeState {
            replicas_max: *replicas_max,
            starts: 1,
        };
        catalog.apply(&Command::SetNodeState { node_id, state });
    }
    catalog
}

fn sized(name: &str, partitions_count: i32, replication_factor: i16) -> NewTopic<'_> {
    NewTopic {
        partitions_count,
        replication_factor,
        ..new_topic(name)
    }
}

fn nodes_of(catalog: &Catalog, name: &str) -> Vec<Vec<i32>> {
    let partitions = catalog.view().topic(name).unwrap().partitions.iter();
    partitions
        .map(|one| one.replicas.iter().map(|replica| replica.node_id).collect())
        .collect()
}

fn leaders_of(catalog: &Catalog, name: &str) -> Vec<i32> {
    let mut leaders: Vec<i32> = nodes_of(catalog, name).iter().map(|one| one[0]).collect();
    leaders.sort_unstable();
    leaders
}

fn limited<T>(catalog: &Catalog, down: &[i32], run: impl FnOnce(&mut Planner<'_>) -> T) -> T {
    let none = ConfigMap::new();
    let planner = Planner::new(catalog, catalog.view().layers(1, &none));
    run(&mut planner.with_partitions_max(1).with_nodes_down(down))
}

#[test]
fn the_default_factor_is_three_from_three_nodes_on_unless_configured() {
    let factors = |nodes: usize, fixed: &[(&str, &str)]| {
        let mut catalog = cluster(&vec![(None, 100); nodes]);
        [("t", 1), (OFFSETS_TOPIC, 2)].map(|(name, number)| {
            let command = planning(&catalog, fixed, |planner| {
                planner.auto_create_topic(name, id(number)).unwrap()
            });
            catalog.apply(&command);
            nodes_of(&catalog, name)[0].len()
        })
    };
    assert_eq!(factors(2, &[]), [1, 1]);
    assert_eq!(factors(3, &[]), [3, 3]);
    assert_eq!(factors(5, &[]), [3, 3]);
    assert_eq!(factors(3, &[("default.replication.factor", "1")]), [1, 3]);
}

#[test]
fn preferred_leaders_are_spread_within_a_topic_and_over_topics() {
    let mut catalog = cluster(&[(None, 100); 3]);
    create(&mut catalog, &sized("a", 1, 3), 1);
    create(&mut catalog, &sized("b", 1, 3), 2);
    create(&mut catalog, &sized("c", 7, 3), 3);
    assert_eq!(leaders_of(&catalog, "a"), [1]);
    assert_eq!(leaders_of(&catalog, "b"), [2]);
    assert_eq!(leaders_of(&catalog, "c"), [1, 1, 2, 2, 3, 3, 3]);
}

#[test]
fn replicas_go_to_different_racks() {
    let (hall, roof) = ((Some("hall"), 100), (Some("roof"), 100));
    let mut catalog = cluster(&[hall, hall, hall, roof]);
    create(&mut catalog, &sized("t", 6, 2), 1);
    assert!(nodes_of(&catalog, "t").iter().all(|one| one.contains(&4)));
    assert_eq!([1, 2, 3].map(|one| catalog.replicas_on_node(one)), [2; 3]);
}

#[test]
fn a_node_that_is_down_is_used_last_and_never_preferred() {
    let mut catalog = cluster(&[(None, 100); 3]);
    for (topic, number) in [(sized("two", 4, 2), 1), (sized("three", 4, 3), 2)] {
        let command = limited(&catalog, &[1], |planner| {
            planner.create_topic(&topic, id(number)).unwrap()
        });
        catalog.apply(&command);
        assert_eq!(leaders_of(&catalog, topic.name), [2, 2, 3, 3]);
    }
    assert_eq!(catalog.replicas_on_node(1), 4);
}

#[test]
fn replicas_are_admitted_against_the_limit_of_each_node() {
    let mut catalog = cluster(&[(None, 10), (None, 4), (None, 10)]);
    let topics = [sized("large", 5, 3), sized("fits", 4, 3), sized("b", 6, 2)];
    let results = limited(&catalog, &[], |planner| {
        planner.create_topics(&topics, (1..).map(id))
    });
    let fault = results[0].as_ref().unwrap_err();
    assert_eq!(fault.error_code, ErrorCode::InvalidPartitions);
    assert!(fault.message.starts_with("Broker 2 is limited to 4 "));
    for result in &results[1..] {
        catalog.apply(result.as_ref().unwrap());
    }
    assert_eq!(
        [1, 2, 3].map(|one| catalog.replicas_on_node(one)),
        [10, 4, 10]
    );
    let moved = limited(&catalog, &[], |planner| planner.reassign("b", 0, &[1, 2]));
    assert_eq!(code(moved), ErrorCode::InvalidPartitions);
    let internal = planning(&catalog, &[], |planner| {
        planner.create_internal_topic(OFFSETS_TOPIC, id(9))
    });
    assert_eq!(code(internal), ErrorCode::None);
}

#[test]
fn raised_partitions_keep_their_replica_and_their_founders() {
    let mut catalog = catalog(2);
    create(&mut catalog, &sized("t", 3, 1), 1);
    let before = catalog.view().topic("t").unwrap().clone();
    catalog.apply(&node(2, 1));
    catalog.apply(&node(3, 1));
    let raise = |catalog: &Catalog| {
        let topic = catalog.view().topic("t").unwrap();
        planning(catalog, &[], |planner| planner.raise_replicas(topic, 3)).unwrap()
    };
    let Applied::ReplicasChanged(topic) = catalog.apply(&raise(&catalog).unwrap()) else {
        panic!("replicas changed");
    };
    catalog.check_invariants();
    for (old, new) in before.partitions.iter().zip(topic.partitions.iter()) {
        assert!(new.replicas.len() == 3 && new.replicas.contains(&old.replicas[0]));
    }
    assert_eq!(leaders_of(&catalog, "t"), [1, 2, 3]);
    assert_eq!(raise(&catalog), None);
    let moved = planning(&catalog, &[], |planner| planner.reassign("t", 2, &[3, 2]));
    catalog.apply(&moved.unwrap());
    create(&mut catalog, &sized("new", 1, 3), 2);
    let restored = Catalog::decode(&catalog.encode().unwrap()).unwrap();
    assert_eq!(nodes_of(&restored, "t")[2], [3, 2]);
    let founders = |name, partition| restored.view().topic(name).unwrap().founders(partition);
    assert_eq!(founders("t", 2), [1]);
    assert_eq!(founders("new", 0), nodes_of(&restored, "new")[0]);
    assert_eq!(founders("t", 3), [0; 0]);
}

#[test]
fn a_node_is_removed_only_without_replicas_and_never_returns() {
    let mut catalog = cluster(&[(None, 100); 2]);
    create(&mut catalog, &sized("t", 1, 2), 1);
    let early = Command::RemoveNode { node_id: 2 };
    assert!(matches!(catalog.apply(&early), Applied::Rejected(_)));
    let moved = planning(&catalog, &[], |planner| {
        assert_eq!(code(planner.remove_node(2)), ErrorCode::InvalidRequest);
        assert_eq!(code(planner.remove_node(7)), ErrorCode::InvalidRequest);
        planner.reassign("t", 0, &[1])
    });
    catalog.apply(&moved.unwrap());
    let partitions = vec![FinishedMove {
        partition: 0,
        changed_at: catalog.view().version(),
        term: 1,
    }];
    assert!(matches!(catalog.apply(&early), Applied::Rejected(_)));
    catalog.apply(&Command::FinishMoves {
        topic_id: id(1),
        partitions,
    });
    assert_eq!(catalog.apply(&early), Applied::NodeRemoved { node_id: 2 });
    let mut catalog = Catalog::decode(&catalog.encode().unwrap()).unwrap();
    assert!(catalog.view().is_removed(2) && catalog.view().is_node_id_used(2));
    assert!(matches!(catalog.apply(&node(2, 1)), Applied::Rejected(_)));
    assert_eq!(catalog.view().nodes().len(), 1);
    assert_eq!(catalog.view().node_state(1).unwrap().replicas_max, 100);
}

//! Tests of replacement, balancing and an operator's commands.

use kafka_lite::catalog::{Applied, Catalog, Command, FinishedMove, NewTopic, Planner};
use kafka_lite::topic_config::ConfigMap;

use super::tests::{cluster, join, request};
use super::*;

/// Nodes 1 to `count` with a topic of eight partitions.
fn with_topic(count: u8, replication_factor: i16) -> Catalog {
    let (mut catalog, none) = (cluster(count), ConfigMap::new());
    let topic = NewTopic {
        name: "t",
        partitions_count: 8,
        replication_factor,
        assignments: &[],
        configs: &[],
    };
    let mut planner = Planner::new(&catalog, catalog.view().layers(1, &none));
    let command = planner.create_topic(&topic, [1; 16]).unwrap();
    catalog.apply(&command);
    catalog
}

fn operate(catalog: &mut Catalog, down: &[i32], operation: &Operation) -> Result<usize, String> {
    let plan = plan_operation(catalog, 1, down, operation)?;
    for command in &plan.commands {
        assert!(!matches!(catalog.apply(command), Applied::Rejected(_)));
    }
    catalog.check_invariants();
    Ok(plan.staying)
}

/// What the leaders would report now.
fn reports(catalog: &Catalog) -> Command {
    let moves = catalog.view().topic("t").unwrap().moves();
    let partitions = moves.map(|(index, moving)| FinishedMove {
        partition: index.unsigned_abs(),
        changed_at: moving.changed_at,
        term: 3,
    });
    Command::FinishMoves {
        topic_id: [1; 16],
        partitions: partitions.collect(),
    }
}

/// Replicas on the two shards of a node, and its preferred leaders.
fn share(catalog: &Catalog, node_id: i32) -> [usize; 3] {
    let mut counts = [0; 3];
    for partition in catalog.view().topic("t").unwrap().partitions.iter() {
        for replica in partition
            .replicas
            .iter()
            .filter(|one| one.node_id == node_id)
        {
            counts[usize::from(replica.shard)] += 1;
        }
        counts[2] += usize::from(partition.replicas[0].node_id == node_id);
    }
    counts
}

#[test]
fn a_node_at_a_members_address_takes_its_place_and_the_member_goes_when_it_is_empty() {
    let mut catalog = with_topic(3, 3);
    let before = share(&catalog, 1);
    let mut replacement = request(1, 1, true);
    replacement.registration.incarnation = [9; 16];
    let admission = join(&mut catalog, &ConfigMap::new(), &replacement).unwrap();
    assert_eq!((admission.node_id, admission.replaces), (1001, Some(1)));
    assert_eq!(
        (share(&catalog, 1001), share(&catalog, 1)),
        (before, [0; 3])
    );
    assert_eq!(controller_members(catalog.view(), 1).voters, [2, 3, 1001]);
    let mut catalog = Catalog::decode(&catalog.encode().unwrap()).unwrap();
    assert!(finish_removals(&catalog, &[2, 3, 1001]).is_empty());
    catalog.apply(&reports(&catalog));
    assert!(finish_removals(&catalog, &[1, 2, 3]).is_empty());
    let removed = [Command::RemoveNode { node_id: 1 }];
    assert_eq!(finish_removals(&catalog, &[2, 3, 1001]), removed);
}

#[test]
fn a_fourth_node_gets_an_even_share_and_then_nothing_moves() {
    let mut catalog = with_topic(3, 3);
    join(&mut catalog, &ConfigMap::new(), &request(4, 4, true)).unwrap();
    for node_id in 1..=4 {
        assert_eq!(share(&catalog, node_id), [3, 3, 2], "node {node_id}");
    }
    let again = plan_operation(&catalog, 1, &[], &Operation::Rebalance);
    assert_eq!(again, Ok(Plan::default()));
}

#[test]
fn a_report_for_an_earlier_target_finishes_nothing() {
    let mut catalog = with_topic(4, 1);
    operate(&mut catalog, &[], &Operation::Drain(2)).unwrap();
    let late = reports(&catalog);
    let topic = catalog.view().topic("t").unwrap().clone();
    let (index, _) = topic.moves().next().unwrap();
    let none = ConfigMap::new();
    let mut planner = Planner::new(&catalog, catalog.view().layers(1, &none));
    let cancelled = planner.cancel_move("t", index).unwrap();
    catalog.apply(&cancelled);
    catalog.apply(&late);
    assert_eq!(catalog.view().moves_count(), 1);
    assert!(!catalog.view().topic("t").unwrap().has_left(index, 2));
}

#[test]
fn what_would_cost_a_majority_is_refused() {
    for (nodes, factor, down, operation, reason) in [
        (3, 3, &[][..], Operation::Remove(3), "add a node first"),
        (
            3,
            3,
            &[2],
            Operation::Drain(3),
            "t-0 would lose its majority",
        ),
        (3, 1, &[3], Operation::Remove(3), "it has no majority"),
        (3, 1, &[2], Operation::Drain(3), "the controller would lose"),
        (4, 1, &[4], Operation::Remove(3), "node 4 has to take over"),
        (3, 3, &[], Operation::Drain(7), "has no node 7"),
    ] {
        let refusal = operate(&mut with_topic(nodes, factor), down, &operation).unwrap_err();
        assert!(refusal.contains(reason), "{operation:?}: {refusal}");
    }
    assert_eq!(
        operate(&mut with_topic(3, 3), &[], &Operation::Drain(3)),
        Ok(8)
    );
    assert_eq!(
        operate(&mut with_topic(4, 3), &[3], &Operation::Remove(3)),
        Ok(0)
    );
}

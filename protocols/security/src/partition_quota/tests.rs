//! Tests of the quota on partitions.

use kafka_lite::catalog::{
    CREATORS_SPACE, Catalog, CatalogFault, Command, NewPartitions, NewTopic, NodeRegistration,
    NodeState, OFFSETS_TOPIC, Planner, TopicId,
};
use kafka_lite::topic_config::ConfigMap;

use super::Creator;
use crate::access::tests::ada;

/// The partitions that fit a single node.
const CAPACITY: usize = 100;

fn user(name: &str, partitions_max: Option<u64>) -> Creator {
    Creator::new(&ada(&[]), Some(&name.into()), partitions_max)
}

/// Nodes from 1. A single node has no limit on its replicas.
fn nodes(limits: &[Option<u32>]) -> Catalog {
    let mut catalog = Catalog::new();
    for (node_id, limit) in (1..).zip(limits) {
        catalog.apply(&Command::RegisterNode(NodeRegistration {
            node_id,
            incarnation: [7; 16],
            shards: 2,
            kafka_host: "centre".to_owned(),
            kafka_port: 9092,
            rpc_host: "centre".to_owned(),
            rpc_port: 33_145,
            rack: None,
        }));
        if let Some(replicas_max) = *limit {
            let state = NodeState {
                replicas_max,
                starts: 1,
            };
            catalog.apply(&Command::SetNodeState { node_id, state });
        }
    }
    catalog
}

/// Plans and applies one command. Returns whether it was accepted.
fn change(
    catalog: &mut Catalog,
    creator: &Creator,
    plan: impl FnOnce(&mut Planner<'_>, TopicId) -> Result<Command, CatalogFault>,
) -> bool {
    let (view, configs) = (catalog.snapshot(), ConfigMap::new());
    let planner = Planner::new(catalog, view.layers(1, &configs)).with_partitions_max(CAPACITY);
    let topic_id = u128::from(view.version()).to_be_bytes();
    let Ok(command) = plan(&mut creator.restrict(planner, catalog), topic_id) else {
        return false;
    };
    for command in creator.with_entries(vec![command], &view) {
        catalog.apply(&command);
    }
    true
}

fn topic(name: &str, partitions_count: i32, replication_factor: i16) -> NewTopic<'_> {
    NewTopic {
        name,
        partitions_count,
        replication_factor,
        assignments: &[],
        configs: &[],
    }
}

/// Creates topics of one partition until one is refused, and returns their number.
fn fill(catalog: &mut Catalog, creator: &Creator, template: NewTopic<'_>) -> usize {
    let create = |_: &usize| {
        let name = format!("t{}", catalog.view().version());
        let topic = NewTopic {
            name: &name,
            ..template
        };
        change(catalog, creator, |planner, id| {
            planner.create_topic(&topic, id)
        })
    };
    (0..1000).take_while(create).count()
}

#[test]
fn each_user_gets_nine_tenths_of_what_the_others_leave_and_an_administrator_the_rest() {
    let mut catalog = nodes(&[None]);
    let old = topic("old", 20, 1);
    let nobody = Creator::default();
    assert!(change(&mut catalog, &nobody, |planner, id| planner
        .create_topic(&old, id)));
    let rights = ada(&["allow ada alter cluster kafka-cluster"]);
    let administrator = Creator::new(&rights, Some(&"ada".into()), Some(0));
    let creators = [
        user("a", None),
        user("a", None),
        user("b", Some(1000)),
        administrator,
    ];
    let counts = creators.map(|creator| fill(&mut catalog, &creator, topic("", 1, 1)));
    assert_eq!(counts, [72, 0, 7, 1]);
}

#[test]
fn added_partitions_count_for_who_adds_them_until_their_topic_is_deleted() {
    let (mut catalog, site) = (nodes(&[None]), user("a", Some(5)));
    let grow = |catalog: &mut Catalog, partitions_count| {
        let request = NewPartitions {
            name: "old",
            partitions_count,
            assignments: None,
        };
        change(catalog, &site, |planner, _| {
            planner.create_partitions(&[request]).remove(0)
        })
    };
    let (old, nobody) = (topic("old", 20, 1), Creator::default());
    for _ in 0..10 {
        assert!(change(&mut catalog, &nobody, |planner, id| planner
            .create_topic(&old, id)));
        assert_eq!(
            [26, 23, 25, 26].map(|count| grow(&mut catalog, count)),
            [false, true, true, false]
        );
        assert!(change(&mut catalog, &nobody, |planner, _| planner
            .delete_topic("old")));
    }
    assert_eq!(catalog.view().entries(CREATORS_SPACE).count(), 2);
}

#[test]
fn the_topics_of_one_request_count_together_and_internal_ones_not_at_all() {
    let (mut catalog, site) = (nodes(&[None]), user("a", Some(5)));
    assert!(change(&mut catalog, &site, |planner, id| {
        let first = planner.create_topic(&topic("first", 5, 1), id);
        planner
            .create_topic(&topic("second", 1, 1), [1; 16])
            .unwrap_err();
        first
    }));
    assert!(change(&mut catalog, &site, |planner, id| planner
        .auto_create_topic(OFFSETS_TOPIC, id)));
    assert_eq!(fill(&mut catalog, &user("a", Some(6)), topic("", 1, 1)), 1);
}

#[test]
fn a_user_cannot_fill_one_node_and_still_gets_its_share_of_the_others() {
    let (mut catalog, site) = (nodes(&[Some(20), Some(100), Some(100)]), user("a", None));
    let on_first_node = NewTopic {
        assignments: &[(0, &[1])],
        ..topic("", -1, -1)
    };
    assert_eq!(fill(&mut catalog, &site, on_first_node), 18);
    assert_eq!(fill(&mut catalog, &site, topic("", 1, 2)), 90);
    assert_eq!(fill(&mut catalog, &user("b", None), topic("", 1, 3)), 1);
}

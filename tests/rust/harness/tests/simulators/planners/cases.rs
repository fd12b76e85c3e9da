//! Single courses that once ended badly.

use cluster::control::Operation;
use kafka_lite::catalog::NodeRole;

use crate::planners::site::Site;

fn settled(count: usize) -> Site {
    let mut site = Site::new(count, NodeRole::Standby);
    site.create("default", -1);
    site.settle();
    site
}

fn witnessed() -> Site {
    let mut site = settled(2);
    assert_eq!(site.join(true), Some(3));
    site.settle();
    site
}

fn replica_counts(site: &Site) -> Vec<usize> {
    let view = site.view();
    let partitions = view.topic("default").unwrap().partitions.iter();
    partitions.map(|one| one.replicas.len()).collect()
}

#[test]
fn a_rebuild_keeps_the_only_copy_of_a_partition_that_is_leaving() {
    let mut site = settled(3);
    site.create("single", 1);
    site.operate(&Operation::Drain(2)).unwrap();
    assert_eq!(site.rebuild(2).unwrap(), ["single"]);
}

#[test]
fn a_rebuild_waits_for_a_majority_of_the_replicas_that_a_move_began_with() {
    let mut site = settled(5);
    assert!(site.reassign("default", &[1, 2, 3]));
    site.settle();
    assert!(site.reassign("default", &[2, 4, 5]));
    site.down.insert(3);
    assert_eq!(site.rebuild(1).unwrap_err(), "default-0 has no leader");
}

#[test]
fn a_third_node_is_rebuilt_before_it_has_a_vote() {
    let mut site = settled(2);
    let third = site.join(false).unwrap();
    assert_eq!(site.rebuild(third).unwrap(), ["default"]);
    site.settle();
    assert_eq!(replica_counts(&site), [3; 4]);
}

#[test]
fn a_promoted_standby_does_not_become_the_standby_of_a_waiting_node() {
    settled(2).recover_and_join(2);
}

#[test]
fn a_survivor_that_was_being_removed_is_active_and_keeps_its_shards() {
    let mut site = settled(4);
    site.operate(&Operation::Remove(4)).unwrap();
    site.recover_and_join(4);
}

#[test]
fn a_node_that_dies_in_version_1_is_replaced_or_removed() {
    for is_replaced in [true, false] {
        let mut site = Site::new(4, NodeRole::Standby);
        site.create("default", -1);
        if is_replaced {
            assert!(site.replace(4));
        } else {
            site.down.insert(4);
            site.dead.insert(4);
            site.operate(&Operation::Remove(4)).unwrap();
        }
        site.settle();
        assert!(site.view().is_removed(4));
    }
}

#[test]
fn a_witness_is_removed_only_while_both_data_nodes_are_up() {
    let mut site = witnessed();
    site.down.insert(2);
    let refusal = site.operate(&Operation::Remove(3)).unwrap_err();
    assert!(refusal.contains("would lose its majority"), "{refusal}");
    site.down = [3].into();
    site.operate(&Operation::Remove(3)).unwrap();
    site.operate(&Operation::Undrain(3)).unwrap_err();
    site.settle();
    assert_eq!(
        (site.view().standby(), replica_counts(&site)),
        (Some(2), vec![2; 4])
    );
    site.join(true).unwrap();
    site.settle();
    assert_eq!(replica_counts(&site), [3; 4]);
}

#[test]
fn a_witness_at_the_address_of_one_that_is_being_removed_gets_all_topics() {
    let mut site = witnessed();
    site.down.insert(3);
    site.operate(&Operation::Remove(3)).unwrap();
    let port = site.view().nodes()[&3].rpc_port;
    site.join_at(port, true).unwrap();
    site.settle();
    assert_eq!(replica_counts(&site), [3; 4]);
}

#[test]
fn a_partition_with_two_replicas_outlasts_a_replacement() {
    let mut site = settled(3);
    site.create("double", 2);
    assert!(site.replace(2));
    site.settle();
    assert!(site.view().topic("double").is_some() && site.view().is_removed(2));
}

//! Addresses that lead to another cluster than the centre.

use std::collections::BTreeSet;

use mirror_policy::brokers::Address;

use crate::centre::Centre;
use crate::random::Random;
use crate::world::{TOPIC, Weather, World};

fn add_stranger(world: &mut World, host: &str, cluster_id: &str) {
    let mut stranger = Centre::new(Random::new(1, 3), 1);
    cluster_id.clone_into(&mut stranger.cluster_id);
    host.clone_into(&mut stranger.advertised_host);
    stranger.create_topic(TOPIC);
    world.strangers.insert(host.to_owned(), stranger);
}

#[test]
fn an_advertised_address_that_leads_to_another_cluster_gets_nothing() {
    for (cluster_id, warning) in [
        ("own", "this gateway itself"),
        ("centre-2", "cluster centre-2"),
    ] {
        let mut world = World::new(1, 1, Weather::STORM, |_| {});
        add_stranger(&mut world, "localhost", cluster_id);
        "localhost".clone_into(&mut world.centre.advertised_host);
        world.append(0, 10);
        world.run_until(60_000);
        assert_eq!(world.strangers["localhost"].produced_requests, 0);
        assert_eq!(world.mirror.status().lanes[0].lag_records(), 10);
        assert!(world.has_warned(warning) && world.has_warned("advertised.listeners"));
        "centre".clone_into(&mut world.centre.advertised_host);
        world.finish(120_000);
        assert_eq!(world.judge(&BTreeSet::new()), 10);
    }
}

#[test]
fn one_wrong_bootstrap_address_does_not_replace_the_centre() {
    let mut world = World::new(2, 1, Weather::CALM, |_| {});
    add_stranger(&mut world, "other", "centre-2");
    world.append(0, 10);
    world.run_until(20_000);
    world.reconfigure(|options| {
        let host = "other".to_owned();
        options.bootstrap.insert(0, Address { host, port: 9092 });
    });
    // The address that has worked is preferred, so it fails until the other has been reached.
    world.run_until(21_000);
    world.centre.request_bytes_max = 0;
    world.cut_at_once();
    world.append(0, 10);
    world.run_until(25_000);
    world.centre.request_bytes_max = usize::MAX;
    world.finish(60_000);
    assert_eq!(world.judge(&BTreeSet::new()), 20);
    assert!(world.has_warned("correct mirror.bootstrap"));
}

#[test]
fn a_reinstalled_centre_is_followed_under_a_new_producer_id() {
    let mut world = World::cut_behind_ten_records();
    add_stranger(&mut world, "centre", "centre-2");
    world.append(0, 10);
    world.finish(120_000);
    assert_eq!(world.strangers["centre"].seen(TOPIC).len(), 10);
    assert!(world.has_warned("changed from centre to centre-2"));
}

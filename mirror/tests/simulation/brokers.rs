//! A centre of which one broker fails, lags, is retired or lies behind a firewall.

use std::collections::BTreeSet;

use kafka_lite::api::ApiKey;
use mirror_client::LinkState;

use crate::centre::Centre;
use crate::random::Random;
use crate::world::cluster::{State, address_of};
use crate::world::{TOPIC, World};

/// A site that has forwarded ten records of each partition.
fn running(seed: u64, leaders: &[i32]) -> World {
    let mut world = World::with_brokers(seed, leaders);
    for partition in (0..).take(leaders.len()) {
        world.append(partition, 10);
    }
    world.finish(30_000);
    world
}

/// Appends a record to each partition every second.
fn write_for(world: &mut World, seconds: u64) {
    for _ in 0..seconds {
        for partition in Vec::from_iter(world.sources.keys().copied()) {
            world.append(partition, 1);
        }
        world.run_until(world.now_ms + 1000);
    }
}

#[test]
fn readings_resume_within_45_seconds_of_the_election_after_any_fault() {
    for state in [State::Down, State::Frozen, State::Isolated] {
        for seed in crate::seeds(0..12) {
            println!("{state:?}, seed {seed}");
            let layouts: [&[i32]; 3] = [&[1], &[1, 2], &[1, 1, 3]];
            let mut world = running(seed, layouts[usize::try_from(seed % 3).expect("few")]);
            // The connection may be busy or idle.
            write_for(&mut world, 3);
            world.run_until(world.now_ms + 20_000 * (seed & 1));
            world.set_state(1, state);
            write_for(&mut world, 9);
            world.elect();
            write_for(&mut world, 40);
            world.finish(5_000);
            world.judge(&BTreeSet::new());
        }
    }
}

#[test]
fn the_older_epochs_of_a_restored_centre_are_believed_without_a_warning() {
    for seed in crate::seeds(0..8) {
        let mut world = running(seed, &[1, 2]);
        for broker in world.cluster.values_mut() {
            broker.view.leaders.reverse();
            broker
                .view
                .leaders
                .iter_mut()
                .for_each(|leader| leader.epoch = 3);
        }
        world.end_connections();
        write_for(&mut world, 1);
        world.finish(10_000);
        world.judge(&BTreeSet::new());
        assert!(!world.has_warned("EPOCH"), "{:?}", world.warnings);
    }
}

#[test]
fn only_the_present_leader_shows_that_the_centre_has_lost_records() {
    for (seed, is_truncated) in crate::seeds(0..8).zip([false, true].into_iter().cycle()) {
        println!("seed {seed}");
        let mut world = running(seed, &[1]);
        // The simulated brokers share the state of their producers.
        world.centre.missing_apis.push(ApiKey::DescribeProducers);
        world.set_state(1, State::Isolated);
        world.broker(1).view.end_offset = Some(10);
        world.elect();
        write_for(&mut world, 60);
        world.finish(5_000);
        world.run_until(world.now_ms + 60_000);
        if is_truncated {
            world.centre.lose_end(TOPIC, 0, 5);
        }
        // The bootstrap address is the isolated broker's.
        world.restart();
        write_for(&mut world, 60);
        world.finish(5_000);
        let lost = world.mirror.status().lanes[0].centre_lost.clone();
        assert_eq!(lost, is_truncated.then_some(65..70));
    }
}

#[test]
fn a_rolling_restart_leaves_no_fault() {
    for seed in crate::seeds(0..8) {
        let mut world = running(seed, &[1, 2, 3]);
        for node in 1..=3 {
            world.set_state(node, State::Down);
            world.elect();
            write_for(&mut world, 5);
            world.finish(5_000);
            let status = world.mirror.status();
            assert_eq!((status.link, status.link_fault), (LinkState::Up, None));
            world.set_state(node, State::Up);
            world.elect();
            write_for(&mut world, 20);
        }
        world.finish(5_000);
        world.judge(&BTreeSet::new());
    }
}

#[test]
fn a_firewall_that_admits_one_broker_causes_no_warning() {
    let mut world = running(1, &[1]);
    world.set_state(2, State::Firewalled);
    world.set_state(3, State::Firewalled);
    // Its followers are slow for a while, so the gateway tries to ask the others.
    world.set_state(1, State::Isolated);
    write_for(&mut world, 70);
    world.set_state(1, State::Up);
    world.finish(90_000);
    write_for(&mut world, 30);
    world.finish(2_000);
    assert!(world.broker(2).dials > 0);
    assert!(!world.has_warned("connection"), "{:?}", world.warnings);
    let dials = world.broker(2).dials + world.broker(3).dials;
    world.cut_at_once();
    write_for(&mut world, 1);
    world.finish(2_000);
    assert_eq!(world.broker(2).dials + world.broker(3).dials, dials);
    // A connection that breaks with a request on it is opened again without delay.
    world.is_silent = true;
    write_for(&mut world, 1);
    world.is_silent = false;
    world.cut_at_once();
    world.finish(2_000);
    world.run_until(world.now_ms + 60_000);
    assert!(!world.has_warned("broker-2") && !world.has_warned("broker-3"));
    assert_eq!(world.mirror.status().link_fault, None);
    world.judge(&BTreeSet::new());
}

#[test]
fn an_idle_mirror_opens_no_connection_to_another_broker() {
    let mut world = running(1, &[1]);
    world.run_until(31 * 86_400_000);
    assert_eq!(world.mirror.status().counters.connects, 1);
    assert_eq!([2, 3].map(|node| world.broker(node).dials), [0, 0]);
}

/// A site whose only bootstrap broker was retired while it was switched off.
fn with_retired_bootstrap(state: State) -> World {
    let mut world = running(1, &[1]);
    world.restart();
    world.set_state(1, State::Down);
    world.elect();
    world.set_state(1, state);
    world
}

#[test]
fn the_stored_brokers_take_the_place_of_a_retired_bootstrap_broker() {
    for state in [State::Down, State::Firewalled] {
        let mut world = with_retired_bootstrap(state);
        world.append(0, 10);
        // A silent bootstrap address times out twice.
        world.finish(if state == State::Down { 2_000 } else { 45_000 });
        assert_eq!(world.judge(&BTreeSet::new()), 20);
        world.cut_at_once();
        assert_ne!(world.mirror.status().link, LinkState::Down);
    }
}

#[test]
fn a_start_before_the_link_follows_bootstrap_to_a_new_centre() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let mut world = running(seed, &[2]);
        world.restart();
        let mut successor = Centre::new(Random::new(seed, 3), 1);
        "successor".clone_into(&mut successor.cluster_id);
        let host = address_of(1).host;
        world.strangers.insert(host, successor);
        world.cut_for(Random::new(seed, 7).between(100, 20_000));
        world.append(0, 10);
        world.run_until(world.now_ms + 90_000);
        assert!(world.has_warned("to successor"), "{:?}", world.warnings);
        assert_eq!(world.centre.seen(TOPIC).len(), 10);
    }
}

#[test]
fn stored_addresses_behind_a_firewall_do_not_delay_a_start_before_the_link() {
    let mut world = running(1, &[1]);
    world.set_state(2, State::Firewalled);
    world.set_state(3, State::Firewalled);
    world.restart();
    world.cut_for(2_000);
    world.append(0, 10);
    world.finish(8_000);
    world.run_until(world.now_ms + 60_000);
    assert!(!world.has_warned("broker-2") && !world.has_warned("broker-3"));
    assert_eq!(world.judge(&BTreeSet::new()), 20);
}

#[test]
fn the_stored_brokers_are_not_used_with_another_bootstrap() {
    let mut world = with_retired_bootstrap(State::Down);
    world.set_state(3, State::Down);
    world.reconfigure(|options| options.bootstrap = vec![address_of(3)]);
    let dials = world.broker(2).dials;
    write_for(&mut world, 120);
    assert_eq!(world.broker(2).dials, dials);
}

#[test]
fn a_stored_address_that_leads_to_another_cluster_gets_nothing() {
    let mut world = World::with_brokers(1, &[1]);
    // The status record shows the brokers, but leaves no progress that names the cluster.
    world.send_status();
    world.run_until(5_000);
    world.restart();
    world.run_until(8_000);
    let mut stranger = Centre::new(Random::new(1, 3), 1);
    "stranger".clone_into(&mut stranger.cluster_id);
    world.strangers.insert(address_of(2).host, stranger);
    world.set_state(1, State::Down);
    world.set_state(2, State::Down);
    world.elect();
    world.set_state(2, State::Up);
    world.append(0, 10);
    world.finish(10_000);
    assert_eq!(world.centre.seen(TOPIC).len(), 10);
    assert!(world.has_warned("belongs to cluster stranger"));
}

#[test]
fn a_broker_can_send_the_gateway_back_to_its_bootstrap_address() {
    let mut world = running(1, &[2]);
    world.set_state(1, State::Down);
    for node in [2, 3] {
        world.broker(node).view.requires_rebootstrap = true;
    }
    world.cut_at_once();
    write_for(&mut world, 10);
    let dials = [2, 3].map(|node| world.broker(node).dials);
    write_for(&mut world, 60);
    assert_eq!([2, 3].map(|node| world.broker(node).dials), dials);
    world.set_state(1, State::Up);
    world.set_state(2, State::Down);
    world.elect();
    world.broker(3).view.requires_rebootstrap = false;
    world.finish(90_000);
    world.judge(&BTreeSet::new());
}

#[test]
fn a_response_without_brokers_changes_nothing() {
    let mut world = running(1, &[2]);
    world.broker(1).view.brokers.clear();
    world.restart();
    world.run_until(world.now_ms + 100);
    world.append(0, 10);
    world.finish(60_000);
    assert_eq!(world.judge(&BTreeSet::new()), 20);
}

#[test]
fn every_record_arrives_once_while_one_broker_after_another_fails() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let mut world = running(seed, &[1, 2, 3]);
        let mut random = Random::new(seed, 7);
        for _ in 0..5 {
            let node = i32::try_from(random.between(1, 3)).expect("few");
            let states = [State::Down, State::Frozen, State::Isolated];
            world.set_state(node, states[usize::try_from(random.below(3)).expect("few")]);
            write_for(&mut world, random.below(10));
            world.elect();
            write_for(&mut world, random.below(50));
            if random.below(3) == 0 {
                world.restart();
            }
            world.set_state(node, State::Down);
            world.set_state(node, State::Up);
            world.elect();
        }
        world.finish(180_000);
        world.judge(&BTreeSet::new());
    }
}

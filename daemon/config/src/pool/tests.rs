//! The rules of the pool.

use std::time::Duration;

use super::forwarding::{Demand, budget_bytes, fitting_counts};
use super::prices::{
    KAFKA_CONNECTION_BYTES, MIRRORED_PARTITION_BYTES, MQTT_CONNECTION_BYTES, MQTT_DEVICE_BYTES,
    PARTITION_BYTES, SOCKET_BYTES, TOPIC_BYTES,
};
use super::record::{Clients, HomeRecord};
use super::{Kind, Ledger};
use crate::plan::{ShardPlan, pool_bytes};

const MB: u64 = 1_000_000;
const DAY_MS: i64 = 24 * 3600 * 1000;

fn fill(ledger: &mut Ledger, kind: Kind, bytes: u64) -> u64 {
    let mut count = 0;
    while ledger.try_reserve(kind, bytes) {
        count += 1;
    }
    count
}

#[test]
fn each_documented_capacity_fits_on_its_own() {
    let count = |kind, bytes, uplink_bytes| {
        let mut ledger = Ledger::new(pool_bytes(130 * MB, 1));
        ledger.replace(Kind::Uplinks, 0, uplink_bytes);
        // Any site may fill these.
        ledger.replace(Kind::Activity, 0, 6_100_000);
        fill(&mut ledger, kind, bytes)
    };
    let partition_bytes = TOPIC_BYTES + PARTITION_BYTES;
    let kept_bytes = ShardPlan::new(130 * MB, 1, true).mirror_kept_bytes();
    let mirrored_bytes = partition_bytes + MIRRORED_PARTITION_BYTES;
    let kafka_bytes = SOCKET_BYTES + KAFKA_CONNECTION_BYTES;
    assert!(count(Kind::Partitions, partition_bytes, 0) >= 10_000);
    assert!(count(Kind::Partitions, mirrored_bytes, kept_bytes) >= 7_500);
    let five_connections_bytes = 2 * MQTT_DEVICE_BYTES + 3 * (SOCKET_BYTES + MQTT_CONNECTION_BYTES);
    assert!(count(Kind::MqttClients, five_connections_bytes, 0) >= 2_000);
    assert!(count(Kind::MqttClients, MQTT_DEVICE_BYTES + 250, 0) >= 7_700);
    assert!(count(Kind::KafkaConnections, kafka_bytes, 0) >= 2_200);
    let ledger = Ledger::new(pool_bytes(130 * MB, 1));
    assert!(ledger.free_bytes_for_new(Kind::Retained) >= 100_000 * 500);
    assert!(ledger.free_bytes_for_new(Kind::Sessions) >= 10_000 * 5_000);
}

#[test]
fn new_sessions_and_retained_topics_leave_an_eighth_once_they_hold_one() {
    for kind in [Kind::Sessions, Kind::Retained] {
        // What the kind ends with, and what is left for others, in whole MB.
        let fill_beside = |partition_bytes| {
            let mut ledger = Ledger::new(128 * MB);
            ledger.replace(Kind::Partitions, 0, partition_bytes);
            while ledger.free_bytes_for_new(kind) >= 1_000 {
                assert!(ledger.try_reserve(kind, 1_000));
            }
            let left_bytes = ledger.unclaimed_bytes();
            assert_eq!(ledger.free_bytes_for_existing(kind), left_bytes);
            [ledger.used_bytes(kind), left_bytes].map(|bytes| bytes.div_euclid(MB))
        };
        assert_eq!(fill_beside(0), [104, 16]);
        assert_eq!(fill_beside(100 * MB), [16, 4]);
        assert_eq!(fill_beside(110 * MB), [10, 0]);
    }
}

#[test]
fn a_flood_of_both_sessions_and_retained_topics_leaves_most_of_the_eighth() {
    let flood = |ledger: &mut Ledger, kind| {
        let before_bytes = ledger.used_bytes(kind);
        while ledger.free_bytes_for_new(kind) >= 1_000 {
            assert!(ledger.try_reserve(kind, 1_000));
        }
        ledger.used_bytes(kind) - before_bytes
    };
    for (first, second) in [
        (Kind::Sessions, Kind::Retained),
        (Kind::Retained, Kind::Sessions),
    ] {
        for existing_bytes in [0, 10 * MB] {
            let mut ledger = Ledger::new(128 * MB);
            ledger.replace(second, 0, existing_bytes);
            flood(&mut ledger, first);
            let mut busy = ledger.clone();
            assert!(flood(&mut ledger, second) > 3 * MB);
            assert_eq!(flood(&mut ledger, first), 0);
            assert!(ledger.unclaimed_bytes() >= 12 * MB);

            assert!(busy.try_reserve(Kind::Partitions, 8 * MB));
            flood(&mut busy, second);
            assert_eq!(busy.used_bytes(second), existing_bytes.max(4 * MB));
        }
    }
}

#[test]
fn auxiliary_kinds_refuse_only_newcomers() {
    let mut before = Ledger::new(128 * MB);
    before.replace(Kind::Partitions, 0, 40 * MB);
    before.replace(Kind::Readers, 0, 30 * MB);
    before.keep(Kind::MqttClients, 30 * MB);
    for auxiliary in Kind::ALL.into_iter().filter(|kind| kind.is_auxiliary()) {
        let mut ledger = before.clone();
        ledger.replace(auxiliary, 0, 48 * MB);
        assert!(!ledger.try_reserve(Kind::Partitions, 1));
        assert_eq!(budget_bytes(&ledger, 30 * MB, None, true), None);
        assert!(ledger.has_tolerance_left());
        for kind in HomeRecord::STORED_KINDS.into_iter().chain([Kind::Uplinks]) {
            assert_eq!(ledger.load_bytes_max(kind), before.load_bytes_max(kind));
            let free_bytes = ledger.free_bytes_for_existing(kind);
            assert_eq!(free_bytes, before.free_bytes(kind));
        }
        assert_eq!(fill(&mut ledger.clone(), Kind::MqttClients, MB), 30);
        assert_eq!(fill(&mut ledger.clone(), Kind::Sessions, MB), 8);
        for kind in [Kind::KafkaConnections, Kind::HttpConnections] {
            assert_eq!(ledger.free_bytes(kind), before.free_bytes(kind));
        }
    }
}

#[test]
fn groups_and_aliases_end_with_the_tolerance_but_a_few_always_fit() {
    let mut ledger = Ledger::new(128 * MB);
    ledger.replace(Kind::Partitions, 0, ledger.unclaimed_bytes());
    assert!(ledger.offers_topic_aliases());
    ledger.replace(Kind::TopicAliases, 0, 8 * MB - 1);
    assert!(!ledger.offers_topic_aliases() && !ledger.is_exhausted_for(Kind::TopicAliases));
    ledger.replace(Kind::Groups, 0, MB - 1);
    assert!(ledger.is_exhausted_for(Kind::TopicAliases) && !ledger.is_exhausted_for(Kind::Groups));
    ledger.replace(Kind::Groups, 0, 1);
    assert!(ledger.is_exhausted_for(Kind::Groups));
}

#[test]
fn reservations_stay_within_the_pool_and_clients_can_always_return() {
    for seed in 0..50_u64 {
        let mut state = seed;
        let mut below = |end: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) % end
        };
        let (mut ledger, mut held) = (Ledger::new(100 * MB), Vec::new());
        let mut peak_bytes = 0;
        for _ in 0..2_000 {
            let kind = Kind::ALL[usize::try_from(below(Kind::ALL.len() as u64)).unwrap()];
            let bytes = below(MB);
            if below(3) > 0 && ledger.try_reserve(kind, bytes) {
                held.push((kind, bytes));
            } else if !held.is_empty() {
                let index = usize::try_from(below(held.len() as u64)).unwrap();
                let (kind, bytes) = held.swap_remove(index);
                ledger.remember_clients(0);
                ledger.replace(kind, bytes, 0);
            }
            let used_bytes = ledger.used_bytes(Kind::MqttClients);
            peak_bytes = used_bytes.max(peak_bytes);
            let claims = Kind::ALL.map(|kind| ledger.claimed_bytes(kind));
            let allowances_bytes = ledger.used_bytes(Kind::KafkaConnections)
                + ledger.used_bytes(Kind::HttpConnections)
                + ledger.used_bytes(Kind::Sessions).min((100 * MB) >> 4);
            assert!(ledger.total_claimed_bytes(false) <= 100 * MB, "seed {seed}");
            let claimed_bytes: u64 = claims.iter().sum();
            assert!(claimed_bytes <= 100 * MB + allowances_bytes, "seed {seed}");
            let free_bytes = ledger.free_bytes(Kind::MqttClients);
            assert!(used_bytes + free_bytes >= peak_bytes, "seed {seed}");
        }
    }
}

#[test]
fn a_site_beyond_the_pool_still_has_its_reserves() {
    let mut ledger = Ledger::new(100 * MB);
    ledger.replace(Kind::Partitions, 0, 150 * MB);
    ledger.keep(Kind::MqttClients, 20 * MB);
    assert_eq!(fill(&mut ledger, Kind::MqttClients, MB), 20);
    assert!(fill(&mut ledger, Kind::Administration, 11_000) >= 32);
    assert!(fill(&mut ledger, Kind::Sessions, 2_000) >= 100);
    assert!(!ledger.try_reserve(Kind::Partitions, 1));
    assert_eq!(
        ledger.largest_users(),
        [Kind::Partitions, Kind::MqttClients]
    );
}

#[test]
fn connections_without_a_login_are_not_remembered() {
    let mut ledger = Ledger::new(128 * MB);
    assert!(ledger.try_reserve(Kind::MqttClients, 50 * MB));
    assert_eq!(ledger.remember_clients(40 * MB), 11 * MB);
}

#[test]
fn forwarding_gives_way_only_in_a_site_that_does_not_fit() {
    let mut ledger = Ledger::new(128 * MB);
    ledger.replace(Kind::Partitions, 0, 60 * MB);
    // Slow clients stop no lane.
    ledger.replace(Kind::Unsent, 0, 50 * MB);
    assert_eq!(budget_bytes(&ledger, 75 * MB, None, false), None);
    let budget = budget_bytes(&ledger, 80 * MB, None, false);
    assert_eq!(budget, Some(52 * MB));
    ledger.replace(Kind::MqttClients, 0, 3 * MB);
    assert_eq!(budget_bytes(&ledger, 80 * MB, budget, false), budget);
    ledger.replace(Kind::MqttClients, 0, 90 * MB);
    assert_eq!(budget_bytes(&ledger, 80 * MB, budget, false), Some(4 * MB));
}

#[test]
fn only_clients_get_the_memory_that_forwarding_has_left() {
    let mut ledger = Ledger::new(100 * MB);
    ledger.set_forwarding_limited(true);
    assert!(!ledger.try_reserve(Kind::Partitions, 1));
    assert!(ledger.try_reserve(Kind::MqttClients, 50 * MB));
}

#[test]
fn commands_and_urgent_topics_are_forwarded_first() {
    let demand = |priority, partition_count| Demand {
        priority,
        partition_count,
        bytes: 10,
    };
    let demands = [
        demand(Some(1), 100),
        demand(Some(1), 2),
        demand(Some(0), 5),
        demand(None, 3),
    ];
    assert_eq!(fitting_counts(&demands, 2_000), [100, 2, 5, 3]);
    assert_eq!(fitting_counts(&demands, 145), [4, 2, 5, 3]);
    assert_eq!(fitting_counts(&demands, 0), [0, 0, 0, 3]);
}

#[test]
fn the_record_follows_large_changes_and_forgets_clients_that_are_gone() {
    let mut ledger = Ledger::new(128 * MB);
    let clients = |present, peak| Clients {
        present_bytes: present * MB,
        peak_bytes: peak * MB,
        connections_max: u64::MAX,
        uptime: Duration::MAX,
    };
    ledger.replace(Kind::Sessions, 0, MB - 1);
    let none = HomeRecord::default();
    assert_eq!(none.next(&ledger, clients(2, 4), (5, 99 * DAY_MS)), None);
    let burst = none.next(&ledger, clients(2, 40), (5, 5)).unwrap();
    assert_eq!(HomeRecord::decode(&burst.encode()), Some(burst));
    assert_eq!(HomeRecord::decode(&[0; 55]), None);

    let after = |record: HomeRecord, clients, minutes: i64| {
        let next = record.next(&ledger, clients, (9, minutes * 60_000));
        next.map(|next| (next.client_bytes, next.connected_at_ms))
    };
    assert_eq!(after(burst, clients(2, 40), 59), None);
    assert_eq!(after(burst, clients(2, 40), 60), Some((2 * MB, 9)));
    assert_eq!(after(burst, clients(38, 40), 9), None);
    let site = burst.next(&ledger, clients(38, 40), (7, 600_000)).unwrap();
    let day = 24 * 60;
    assert_eq!(after(site, clients(2, 40), 6 * day), None);
    assert_eq!(after(site, clients(38, 40), day), Some((40 * MB, 9)));
    assert_eq!(after(site, clients(2, 40), 7 * day), Some((2 * MB, 9)));
    let just_started = Clients {
        uptime: Duration::ZERO,
        ..clients(2, 40)
    };
    assert_eq!(after(site, just_started, 99 * day), None);
    let limited = Clients {
        connections_max: 1_000,
        ..clients(2, 9)
    };
    assert_eq!(
        after(site, limited, 0),
        Some((1_000 * MQTT_DEVICE_BYTES, 7))
    );
    ledger.replace(Kind::Retained, 0, MB);
    let next = site.next(&ledger, clients(2, 40), (9, 0)).unwrap();
    assert_eq!(next.stored_bytes, [MB - 1, MB, 0]);
}

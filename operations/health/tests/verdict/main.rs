//! Each fault and each missing fact changes the verdict of an otherwise healthy node.
//!
//! The modules test the name, the status, the facts and the advice of each finding.

#![expect(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a test that cannot build its facts fails"
)]

mod clients;
mod commands;
mod forwarding;
mod gateway;
mod links;
mod losses;
mod machine;
mod orders;
mod routes;
mod tier;

use health::certificates::Files;
use health::links::Mqtt;
use health::memory::{Pool, User};
use health::{Facts, Finding, ShardFacts, SiteFacts, Status, examine};
use serde_json::{from_value, json};
use storage_policy::readers::{Reader, ReaderKind};

type Change = fn(&mut Facts, &mut ShardFacts, &mut SiteFacts);

fn verdict(change: Change) -> Status {
    Status::of_all(&findings(change))
}

fn findings(change: Change) -> Vec<Finding> {
    let (mut facts, mut site) = (gateway::healthy_node(), gateway::healthy_site());
    let mut shard = ShardFacts::default();
    shard.cluster.get_or_insert_default().has_quorum = true;
    change(&mut facts, &mut shard, &mut site);
    facts.shards.push(shard);
    facts.site = Some(site);
    examine(&facts)
}

fn assert_none_is_well(changes: &[Change]) {
    assert_eq!(verdict(|_, _, _| {}), Status::Ok);
    for (index, change) in changes.iter().enumerate() {
        assert_ne!(verdict(*change), Status::Ok, "change {index}");
    }
}

#[test]
fn unknown_is_never_healthy() {
    assert_none_is_well(&[
        |facts, _, _| facts.silent_shards.push(2),
        |facts, _, _| facts.start_refusal = Err(String::new()),
        |facts, _, _| facts.volume = Err(String::new()),
        |facts, _, _| facts.tier = Err(String::new()),
        |_, shard, _| shard.forwarding.not_started.push("hq".to_owned()),
        |_, shard, _| shard.readers.unloaded.extend([ReaderKind::Mirror]),
        |_, _, site| site.mqtt = Err(String::new()),
        |_, _, site| site.mirrors = Err(String::new()),
        |_, _, site| site.transforms = Err(String::new()),
        |_, _, site| site.silent_nodes.push(3),
    ]);
    assert!(from_value::<Mqtt>(json!({"connections": 0, "sessions": 0})).is_err());
    let later = json!({"name": "x", "status": "new", "detail": ""});
    assert!(from_value::<Finding>(later).unwrap().needs_attention());
}

/// A pool of 100 MB whose smallest user is the check of a password.
fn pool(free_bytes: u64) -> Pool {
    let user = |name, bytes, remedy| User {
        name,
        used_bytes: bytes,
        claimed_bytes: bytes,
        remedy,
        is_of_clients: false,
        is_always_named: name == "argon2id logins",
    };
    Pool {
        bytes: 100_000_000,
        free_bytes,
        users: vec![
            user("MQTT sessions", 4_000_000, "use clean sessions"),
            user("partitions", 3_000_000, "delete topics"),
            user("schemas", 2_000_000, "delete schemas"),
            user("argon2id logins", 1_000_000, "set passwords"),
        ],
        left_out: Vec::new(),
    }
}

#[test]
fn the_memory_names_a_password_check_and_advises_on_the_largest_user() {
    let memory = |change: Change| {
        let mut all = findings(change).into_iter();
        all.find(|finding| finding.name == "memory").unwrap()
    };
    let nearly_empty = memory(|_, shard, _| shard.pool = Some(pool(90_000_000)));
    assert_eq!(nearly_empty.status, Status::Ok);
    assert!(nearly_empty.detail.contains("1.0 MB for argon2id logins"));
    let full = memory(|_, shard, _| shard.pool = Some(pool(0)));
    assert!(full.detail.contains("refused: 4.0 MB for MQTT sessions"));
    assert!(full.advice.unwrap().ends_with("or use clean sessions"));
    let with_large_check = memory(|_, shard, _| {
        let mut small = pool(0);
        small.bytes = 7_000_000;
        shard.pool = Some(small);
    });
    let advice = with_large_check.advice.unwrap();
    assert!(advice.ends_with("or use clean sessions, or set passwords"));
}

#[test]
fn every_fault_is_reported() {
    assert_none_is_well(&[
        |facts, _, _| facts.process.discards_records = true,
        |facts, _, _| facts.process.is_clock_unset = true,
        |facts, _, _| {
            facts.process.files.push(Files {
                has_failed: true,
                has_contents: true,
                ..Files::default()
            })
        },
        |_, shard, _| shard.refusal = Some(String::new()),
        |_, shard, _| shard.is_memory_tight = true,
        |_, shard, _| shard.pool.get_or_insert_default().bytes = 1 << 20,
        |_, shard, _| shard.storage.halted_partitions = 1,
        |_, shard, _| shard.storage.unavailable_partitions = 1,
        |_, shard, _| shard.storage.skipped_batches = 1,
        |_, shard, _| shard.storage.is_journal_incomplete = true,
        |_, shard, _| shard.repair.get_or_insert_default().corrupt = 1,
        |_, shard, _| shard.repair.get_or_insert_default().suspect = 1,
        |_, shard, _| shard.repair.get_or_insert_default().is_disk_failing = true,
        |_, shard, _| shard.forwarding.untranslated.push(Default::default()),
        |_, shard, _| {
            let (kind, name) = (ReaderKind::Bridge, "cloud".to_owned());
            shard.forwarding.waits.push((Reader { kind, name }, 3601));
        },
    ]);
}

//! One machine: its storage, memory, clock and configuration.

use health::ShardFacts;
use health::forwarding::StatusTopic;
use health::memory::{LeftOut, Pool};
use health::node::{Repair, StartProblem};
use storage_policy::readers::{Reader, ReaderKind};

use crate::gateway::{assert_adds, assert_lines, assert_shard_adds, findings, some};

#[test]
fn a_healthy_gateway_shows_only_its_figures() {
    let expected = [
        "ok broker: ready and accepting records",
        "ok storage: 0.0 kB in 0 logs at data.dir",
        "ok free space: 50.0 kB of 100.0 kB",
        "ok memory: 0.0 kB resident",
        "ok kafka: 0 connections",
        "ok mqtt: 0 clients, 0 sessions",
    ];
    assert_lines(&findings(|_| {}), &expected);
}

#[test]
fn a_broker_that_stores_no_records_has_failed() {
    assert_shard_adds(
        |shard| shard.refusal = some("full"),
        &["failed broker: on gw, full"],
    );
    let discards = "failed broker: *storage.discard is on*";
    assert_adds(|facts| facts.process.discards_records = true, &[discards]);
    let silent = [
        "failed broker: on gw, timeout waiting for shard 2",
        "warning storage: *unknown: a shard does not respond -> try again*",
    ];
    assert_adds(|facts| facts.silent_shards.push(2), &silent);
}

#[test]
fn the_storage_reports_each_fault_of_its_logs() {
    assert_shard_adds(
        |shard| shard.storage.unavailable_partitions = 2,
        &["failed storage: *2 partitions of internal topics failed to load -> *unavailable*"],
    );
    assert_shard_adds(
        |shard| shard.storage.halted_partitions = 1,
        &["failed storage: *1 partition halted* -> *corrupt files"],
    );
    assert_shard_adds(
        |shard| shard.storage.is_journal_incomplete = true,
        &["warning storage: *journal damaged* -> *names the file"],
    );
    assert_shard_adds(
        |shard| shard.storage.skipped_batches = 1,
        &["warning storage: *were skipped at this start -> older versions*"],
    );
}

#[test]
fn damage_warns_only_while_its_loss_is_recent() {
    let repaired = "ok damage: recovered from 2 damaged files without loss";
    assert_shard_adds(|shard| shard.damage.repairs = 2, &[repaired]);
    let lose = |shard: &mut ShardFacts, recent: &str| {
        (shard.damage.lost_offsets, shard.damage.partitions) = (9, 1);
        shard.damage.recent = recent.split_whitespace().map(str::to_owned).collect();
    };
    let recent = "warning damage: *9 records of 1 partition*: a; b; c; d; e; and more -> *disk";
    assert_shard_adds(|shard| lose(shard, "_internal a b c d e"), &[recent]);
    assert_shard_adds(
        |shard| {
            lose(shard, "");
            shard.storage.skipped_batches = 1;
        },
        &["ok damage: up to 9 records*, more than 7 days ago"],
    );
}

#[test]
fn a_repair_warns_until_nothing_is_left_to_do() {
    let assert_repair = |change: fn(&mut Repair), expected: &[&str]| {
        assert_shard_adds(
            |shard| change(shard.repair.get_or_insert_default()),
            expected,
        );
    };
    assert_repair(|repair| repair.repaired.push((0, "log")), &[]);
    assert_repair(
        |repair| repair.repaired.push((2, "log")),
        &["ok repair: repaired: 2 logs"],
    );
    assert_repair(
        |repair| repair.kept_directories.push("rebuild-1".to_owned()),
        &["warning repair: on gw, rebuild-1 holds records* -> *then delete it"],
    );
    assert_repair(
        |repair| repair.suspect = 1,
        &["warning repair: *1 replica may have lost records* -> start all other nodes"],
    );
    assert_repair(
        |repair| (repair.suspect, repair.awaited_nodes) = (1, [2, 3].into()),
        &["warning repair: * -> start node 2 and node 3;*`sluice cluster abandon 2 3 --force`"],
    );
    assert_repair(
        |repair| repair.corrupt = 2,
        &["warning repair: *copy of 2 corrupt replicas"],
    );
    assert_repair(
        |repair| repair.is_disk_failing = true,
        &["warning repair: *keeps corrupting data* -> replace the disk"],
    );
}

#[test]
fn the_free_space_excludes_the_reserve() {
    for (free_bytes, expected) in [
        (6000, "ok free space: 6.0 kB of 100.0 kB"),
        (
            5999,
            "warning free space: *only 5.9 kB of 100.0 kB are free -> free some space*",
        ),
        (
            1000,
            "failed free space: *so records are refused -> free some space*",
        ),
    ] {
        assert_adds(
            |facts| facts.volume.as_mut().unwrap().free_bytes = free_bytes,
            &[expected],
        );
    }
    assert_adds(
        |facts| facts.volume.as_mut().unwrap().volatile = some("tmpfs"),
        &["failed file system: on gw, tmpfs: a power cut loses all records -> put data.dir*"],
    );
}

#[test]
fn short_memory_names_what_it_holds_back() {
    let tight = "warning memory: *requests are throttled* -> raise `memory`";
    assert_shard_adds(|shard| shard.is_memory_tight = true, &[tight]);
    let left_out = vec![LeftOut {
        reader: Reader::new(ReaderKind::Bridge, "cloud"),
        partition_count: 5,
        topic_count: 3,
        first_topics: vec!["a".to_owned()],
    }];
    let pool = Pool {
        left_out,
        ..Pool::default()
    };
    assert_shard_adds(
        |shard| shard.pool = Some(pool),
        &["warning memory: *cloud does not forward 5 partitions of a and 2 other* -> raise*"],
    );
}

#[test]
fn files_that_would_fail_the_next_start_warn() {
    let refused = StartProblem::Refused("line 3".to_owned());
    let damaged = StartProblem::Damaged(vec!["a.pem".to_owned(), "b.pem".to_owned()]);
    for (problem, expected) in [
        (
            refused,
            "warning configuration: *would refuse*: line 3 -> correct it*",
        ),
        (
            damaged,
            "warning configuration: *missing: a.pem, b.pem -> restore it*",
        ),
    ] {
        assert_adds(|facts| facts.start_refusal = Ok(Some(problem)), &[expected]);
    }
}

#[test]
fn a_clock_that_is_unset_or_has_jumped_warns_until_it_is_confirmed() {
    let unset = "warning clock: on gw, the clock is not set -> enable NTP*";
    assert_adds(|facts| facts.process.is_clock_unset = true, &[unset]);
    for (is_confirmed, expected) in [
        (
            false,
            "warning clock: on gw, it has jumped -> check `timedatectl`*",
        ),
        (true, "ok clock: past: *"),
    ] {
        let jump = |shard: &mut ShardFacts| {
            shard.clock_problem = some("it has jumped");
            shard.is_time_confirmed = is_confirmed;
        };
        assert_shard_adds(jump, &[expected]);
    }
}

#[test]
fn a_clock_that_differs_from_the_centre_warns_if_it_is_unconfirmed_or_a_week_off() {
    for (hours, is_confirmed, is_corrected, expected) in [
        (
            3,
            true,
            true,
            "ok clock: the clock is 3 h ahead of*mirrors correct* -> enable NTP*",
        ),
        (
            -3,
            false,
            false,
            "warning clock: *3 h behind*unchanged* -> check the centre's clock*",
        ),
        (
            168,
            true,
            true,
            "warning clock: *7 days ahead of* -> enable NTP*",
        ),
    ] {
        let differ = |shard: &mut ShardFacts| {
            shard.ahead_of_centre_ms = Some(hours * 3_600_000);
            (shard.is_time_confirmed, shard.is_clock_corrected) = (is_confirmed, is_corrected);
        };
        assert_shard_adds(differ, &[expected]);
    }
}

#[test]
fn marked_timestamps_advise_how_to_learn_the_time_of_the_centre() {
    let past = "ok timestamps: 4 readings forwarded*unverified";
    assert_shard_adds(|shard| shard.marked.count = 4, &[past]);
    let topic = |fault| StatusTopic {
        name: "fleet".to_owned(),
        fault,
    };
    for (topics, advice) in [
        (vec![], "*status.interval*"),
        (
            vec![topic(None)],
            "*topic fleet has message.timestamp.type=LogAppendTime",
        ),
        (
            vec![topic(some("denied")), topic(None)],
            "*write to the centre's topic fleet*(denied)",
        ),
    ] {
        let mark = |shard: &mut ShardFacts| {
            (shard.marked.count, shard.marked.is_ongoing) = (4, true);
            shard.forwarding.status_topics = topics;
        };
        let expected = format!("warning timestamps: *not confirmed: 4 readings* -> {advice}");
        assert_shard_adds(mark, &[&expected]);
    }
}

//! Records that do not reach their destination, or not usably, although no link has a fault.

use health::commands::RefusedGroup;
use health::forwarding::{DeadLetters, Forwarding, HarmfulTopic, Rejected, Rejecter};
use health::keys::MisplacedKeys;
use health::settings::IncompleteMirror;
use health::targets::HarmfulTarget;
use health::{ShardFacts, tables, targets};
use storage_policy::readers::{Reader, ReaderKind};

use crate::gateway::{assert_shard_adds, pair};

#[track_caller]
fn assert_adds(change: impl FnOnce(&mut Forwarding), expected: &[&str]) {
    assert_shard_adds(|shard| change(&mut shard.forwarding), expected);
}

fn hq() -> String {
    "hq".to_owned()
}

#[test]
fn a_mirror_that_does_not_run_says_what_it_lacks() {
    assert_eq!(IncompleteMirror::of("hq", true, true), None);
    for (has_site, has_target, text) in [
        (
            false,
            true,
            "no `site`, so it holds* -> set `site`*--site NAME",
        ),
        (
            true,
            false,
            "no `target`, so it holds* -> set target*centre's topics",
        ),
        (
            false,
            false,
            "no `site` and no `target`* -> set `site`*; set target*",
        ),
    ] {
        let mirror = IncompleteMirror::of("hq", has_site, has_target);
        let expected = format!("warning mirror hq: on gw, mirror hq has {text}");
        assert_adds(|facts| facts.incomplete.extend(mirror), &[&expected]);
    }
    let unknown = "warning mirror hq: *unknown: it has not started -> try again*";
    assert_adds(|facts| facts.not_started.extend([hq(), hq()]), &[unknown]);
}

#[test]
fn what_a_healthy_site_can_have_is_no_warning() {
    assert_adds(
        |facts| {
            facts
                .recorded_keys
                .push((hq(), vec!["site = a".to_owned()]));
            facts.shared_event_targets.push(pair("hq", "events"));
            facts.commands.repeats.push((hq(), 2));
            facts.commands.refused_groups.push(RefusedGroup {
                mirror: hq(),
                group: "site-a".to_owned(),
                error: "DENIED",
            });
        },
        &[
            "ok settings hq: *keeps site = a from before an upgrade -> write these keys*",
            "ok events hq: *to topic events*put {site} into the target of mirror hq",
            "ok repeats hq: *has not published 2 commands*",
            "skipped position hq: *(DENIED)*read the group site-a",
        ],
    );
}

#[test]
fn records_that_the_centre_cannot_use_as_they_are_warn() {
    assert_adds(
        |facts| {
            facts.harmful_topics.push(HarmfulTopic {
                mirror: hq(),
                topic: "connect-offsets".to_owned(),
                harm: "is private",
            });
            facts.untranslated.push(pair("hq", "t-value"));
            facts.untimed.push(pair("hq", "t"));
        },
        &[
            "warning topics hq: *connect-offsets, which is private -> *--topic connect-offsets`",
            "warning schemas hq: *subject t-value -> set schemas.url*",
            "warning clock: *refuses the timestamps of topic t * -> check the clocks*",
        ],
    );
}

#[test]
fn held_commands_are_summed_for_each_mirror() {
    assert_adds(
        |facts| facts.commands.held.extend([(hq(), 2), (hq(), 3)]),
        &["warning commands hq: *holds 5 commands* -> *hq --discard`*hq --deliver`*"],
    );
}

#[test]
fn dead_letters_name_their_largest_topic() {
    let letters = |topic: &str, records| DeadLetters {
        mirrors: vec![hq()],
        topic: topic.to_owned(),
        records,
        cause: None,
    };
    assert_adds(
        |facts| facts.dead_letters = vec![letters("b.dead", 7), letters("a.dead", 2)],
        &["warning dead letters: *7 records*: b.dead (and 1 more topics) -> *mirror retry hq`*"],
    );
}

#[test]
fn rejected_records_advise_a_command_of_their_writer() {
    let on_mirror = Rejecter::MirrorTransform {
        name: "x".to_owned(),
        mirror: hq(),
        input_topic: "t".to_owned(),
    };
    let orphan = |kind| Rejecter::Orphan(Reader::new(kind, "hq"));
    let rejected = |by, offsets| Rejected {
        by,
        topic: "dead".to_owned(),
        offsets,
    };
    for (by, text) in [
        (
            Rejecter::Transform("x".to_owned()),
            "transform x failed on 2 records* -> *--from-offset",
        ),
        (
            on_mirror,
            "transform x failed on* -> *`sluice mirror replay hq --topic t --from TIME`",
        ),
        (
            Rejecter::Downlink(hq()),
            "downlink hq could not store* -> check the settings",
        ),
        (
            orphan(ReaderKind::Mirror),
            "mirror hq, which no longer* -> *`sluice mirror forget hq",
        ),
        (
            orphan(ReaderKind::Bridge),
            "bridge hq, which no longer* -> *`sluice mqtt forget hq",
        ),
    ] {
        let expected = format!("warning dead letters: on gw, {text}*topic trim dead --offset 5`*");
        assert_adds(
            |facts| facts.rejected.push(rejected(by, 3..5)),
            &[&expected],
        );
    }
    let trimmed = rejected(Rejecter::Downlink(hq()), 5..5);
    assert_adds(|facts| facts.rejected.push(trimmed), &[]);
}

#[test]
fn a_reader_is_late_after_an_hour_and_the_time_between_its_windows() {
    for (kind, seconds, advice) in [
        (ReaderKind::Mirror, 3700, None),
        (ReaderKind::Mirror, 3701, Some("check the uplink*")),
        (ReaderKind::Bridge, 3600, None),
        (
            ReaderKind::Bridge,
            3601,
            Some("check the link to that broker"),
        ),
        (
            ReaderKind::Transform,
            3601,
            Some("see `sluice transform list`"),
        ),
        (ReaderKind::Upload, 99_999, None),
    ] {
        let wait = |facts: &mut Forwarding| {
            facts.closed_seconds.insert(hq(), 100);
            facts.waits = vec![(Reader::new(kind, "hq"), seconds); 2];
        };
        let expected = advice.map(|advice| format!("warning lag hq: *an hour behind -> {advice}"));
        assert_adds(wait, expected.as_deref().as_slice());
    }
}

#[test]
fn misplaced_keys_advise_rekey_only_if_one_partition_is_used() {
    for (used_count, is_rekey_off, text) in [
        (1, true, "*as if it had 1 partition,* -> *rekey = true*"),
        (
            1,
            false,
            "*as if it had 1 partition,* -> raise `memory`, so that rekey*",
        ),
        (
            3,
            true,
            "*as if it had 3 partitions,* -> *`sluice mirror forget hq`*",
        ),
        (
            6,
            true,
            "*as for an earlier topic,* -> *`sluice mirror forget hq`*",
        ),
    ] {
        let keys = MisplacedKeys {
            mirror: hq(),
            target: "t".to_owned(),
            used_count,
            partition_count: 6,
            is_rekey_off,
            is_limited: false,
        };
        let expected = format!("warning key placement hq: {text}");
        assert_adds(|facts| facts.misplaced_keys.push(keys), &[&expected]);
    }
}

#[test]
fn targets_with_the_same_problem_share_a_warning() {
    use targets::Problem::{Compacts, Expires, MergedCompacts, SingleReplica};
    for (problem, harm, remedy) in [
        (
            Compacts,
            "is compacted, and its source t is not",
            "*cleanup.policy=delete`",
        ),
        (
            MergedCompacts,
            "is compacted, although it merges",
            "*cleanup.policy=delete`",
        ),
        (Expires, "deletes old records", "*cleanup.policy=compact`"),
        (SingleReplica, "has one replica", "reassign it"),
    ] {
        let targets = ["a", "b", "b"].map(|target| HarmfulTarget {
            mirror: hq(),
            topic: "t".to_owned(),
            target: target.to_owned(),
            problem,
        });
        let expected = format!(
            "warning targets hq: *topic a at the centre {harm}*holds for 1 other topic -> \
             {remedy}*add \"t\" to unchecked.topics of mirror hq"
        );
        assert_adds(|facts| facts.harmful_targets.extend(targets), &[&expected]);
    }
}

#[test]
fn a_table_reports_its_first_problem_and_warns_only_if_it_may_lack_values() {
    use tables::Problem;
    for (problem, expected) in [
        (
            Problem::CopyExpires,
            "warning table t: *of the local copy -> run `sluice topic delete*",
        ),
        (
            Problem::NotCompacted,
            "warning table t: *desired values -> *cleanup.policy=compact`",
        ),
        (
            Problem::StartsAtLatest,
            "warning table t: *the first start -> remove that key*",
        ),
        (
            Problem::Withheld,
            "warning table t: *has caught up -> check the uplink*",
        ),
        (
            Problem::Diverged,
            "warning table t: *deleted records -> run `sluice topic delete*",
        ),
        (
            Problem::Recreated,
            "skipped table t: *earlier topic; run `sluice topic delete*",
        ),
        (
            Problem::CentreExpires,
            "skipped table t: *; set cleanup.policy=compact there",
        ),
        (
            Problem::UnknownPolicy,
            "skipped table t: *describe-configs*",
        ),
    ] {
        let add = |shard: &mut ShardFacts| {
            shard.tables.add("t", problem);
            shard.tables.add("t", Problem::UnknownPolicy);
        };
        assert_shard_adds(add, &[expected]);
    }
}

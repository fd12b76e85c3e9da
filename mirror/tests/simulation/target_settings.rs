//! A target that removes records in another way than its source is reported, at a bounded cost.

use kafka_lite::api::ApiKey;
use mirror::TargetProblem;
use mirror_client::creation::TopicSettings;
use mirror_policy::cleanup::Difference::{CopyCompacts, CopyExpires};
use mirror_policy::limits::TARGET_CHECK_MONTH_BYTES;
use mirror_policy::topic_names::TargetName;

use crate::world::{TOPIC, Weather, World};

const HOUR_MS: u64 = 3_600_000;

fn set_source_policy(world: &mut World, compaction: Option<&'static str>) {
    let settings = TopicSettings {
        compaction,
        ..TopicSettings::default()
    };
    world.mirror.set_topic_settings(TOPIC, settings);
}

fn forward(world: &mut World) -> Vec<TargetProblem> {
    world.append(0, 5);
    world.run_until(world.now_ms + 15_000);
    problems(world)
}

fn problems(world: &World) -> Vec<TargetProblem> {
    let problems = world.mirror.target_problems().into_iter();
    problems.map(|(_, problem)| problem).collect()
}

#[test]
fn a_target_gets_an_explicit_policy_and_is_compared_with_its_source() {
    let compact = Some("compact");
    for (pattern, source, target, created, expected) in [
        ("{topic}", None, Some("delete"), "delete", None),
        ("{topic}", None, compact, "delete", Some(CopyCompacts)),
        ("{topic}", compact, compact, "compact", None),
        (
            "{topic}",
            compact,
            Some("delete"),
            "compact",
            Some(CopyExpires),
        ),
        ("{topic}", compact, None, "compact", None),
        ("merged", compact, Some("delete"), "delete", None),
        ("merged", compact, compact, "delete", Some(CopyCompacts)),
    ] {
        let mut world = World::new(1, 1, Weather::CALM, |options| {
            options.target = TargetName::new(pattern).expect("a pattern");
        });
        set_source_policy(&mut world, source);
        world.centre.configs.cleanup_policy = target;
        let expected = Vec::from_iter(expected.map(TargetProblem::Policy));
        assert_eq!(
            forward(&mut world),
            expected,
            "{pattern} {source:?} {target:?}"
        );
        let config = format!("cleanup.policy={created}");
        assert!(world.centre.created_configs.contains(&config));
    }
}

#[test]
fn a_problem_follows_changes_on_both_sides_and_returns_after_a_restart() {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    assert_eq!(forward(&mut world), []);
    set_source_policy(&mut world, Some("compact"));
    assert_eq!(forward(&mut world), [TargetProblem::Policy(CopyExpires)]);
    world.centre.configs.cleanup_policy = Some("compact");
    assert_eq!(forward(&mut world), []);
    // The source has the default policy again, and nothing is written.
    world.restart();
    world.run_until(world.now_ms + 60_000);
    assert_eq!(problems(&world), [TargetProblem::Policy(CopyCompacts)]);
    world.centre.configs.cleanup_policy = Some("delete");
    world.run_until(world.now_ms + 2 * HOUR_MS);
    assert_eq!(problems(&world), []);
}

#[test]
fn a_steady_site_reads_a_target_hourly_and_a_denied_one_daily() {
    for (policy, expected) in [(Some("delete"), 2), (None, 1)] {
        let mut world = World::new(1, 1, Weather::CALM, |_| {});
        world.centre.configs.cleanup_policy = policy;
        while world.now_ms < HOUR_MS + 600_000 {
            forward(&mut world);
        }
        assert_eq!(world.centre.configs.request_count, expected);
    }
}

#[test]
fn an_idle_month_with_a_standing_warning_stays_within_the_budget() {
    let month_bytes = |missing_apis: &[ApiKey]| {
        let mut world = World::new(1, 1, Weather::CALM, |_| {});
        world.centre.missing_apis = missing_apis.to_vec();
        world.centre.configs.cleanup_policy = Some("compact");
        forward(&mut world);
        // Each new connection is an occasion to read.
        for _ in 0..31 * 24 * 6 {
            world.run_until(world.now_ms + 600_000);
            world.cut_at_once();
        }
        let counters = world.mirror.status().counters;
        counters.sent_bytes + counters.received_bytes
    };
    let added = month_bytes(&[]) - month_bytes(&[ApiKey::DescribeConfigs]);
    assert!((1..TARGET_CHECK_MONTH_BYTES).contains(&added), "{added}");
}

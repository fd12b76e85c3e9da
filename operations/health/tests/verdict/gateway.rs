//! The facts of a healthy gateway, and the findings that a change of them adds.

use health::disk::Volume;
use health::flows::Flows;
use health::links::{Mqtt, Transforms};
use health::watch::Watch;
use health::{Facts, Finding, Process, ShardFacts, SiteFacts, examine};

/// Without its site, and with one shard.
pub(crate) fn healthy_node() -> Facts {
    Facts {
        process: Process {
            host: "gw".to_owned(),
            ..Process::default()
        },
        shards: vec![ShardFacts::default()],
        silent_shards: Vec::new(),
        start_refusal: Ok(None),
        volume: Ok(Volume {
            total_bytes: 100_000,
            free_bytes: 50_000,
            reserve_bytes: 1000,
            volatile: None,
        }),
        disk: None,
        tier: Ok(health::tier::Problems::default()),
        watch: Watch::new(|_| None),
        flows: Flows::default(),
        site: None,
    }
}

pub(crate) fn healthy_site() -> SiteFacts {
    SiteFacts {
        mqtt: Ok(Mqtt::default()),
        sensors: None,
        mirrors: Ok(Vec::new()),
        transforms: Ok(Transforms::default()),
        nodes: Vec::new(),
        silent_nodes: Vec::new(),
    }
}

/// All findings of a single gateway after `change`.
pub(crate) fn findings(change: impl FnOnce(&mut Facts)) -> Vec<Finding> {
    let mut facts = healthy_node();
    facts.site = Some(healthy_site());
    change(&mut facts);
    examine(&facts)
}

/// Asserts the findings that `change` adds or alters; see [`assert_lines`].
#[track_caller]
pub(crate) fn assert_adds(change: impl FnOnce(&mut Facts), expected: &[&str]) {
    let (before, mut after) = (findings(|_| {}), findings(change));
    after.retain(|finding| !before.contains(finding));
    assert_lines(&after, expected);
}

#[track_caller]
pub(crate) fn assert_shard_adds(change: impl FnOnce(&mut ShardFacts), expected: &[&str]) {
    assert_adds(|facts| change(&mut facts.shards[0]), expected);
}

#[track_caller]
pub(crate) fn assert_site_adds(change: impl FnOnce(&mut SiteFacts), expected: &[&str]) {
    assert_adds(|facts| change(facts.site.as_mut().unwrap()), expected);
}

/// Compares findings, in order, with patterns of the form `STATUS NAME: DETAIL -> ADVICE`, in which
/// `*` stands for any text. A pattern without ` -> ` matches only a finding without advice.
#[track_caller]
pub(crate) fn assert_lines(findings: &[Finding], expected: &[&str]) {
    assert_eq!(findings.len(), expected.len(), "{findings:#?}");
    for (finding, pattern) in findings.iter().zip(expected) {
        let (status, name, detail) = (finding.status.word(), &finding.name, &finding.detail);
        let line = format!("{status} {name}: {detail}");
        let is_match = match (pattern.split_once(" -> "), &finding.advice) {
            (Some((start, end)), Some(advice)) => matches(start, &line) && matches(end, advice),
            (None, None) => matches(pattern, &line),
            (Some(_), None) | (None, Some(_)) => false,
        };
        assert!(is_match, "expected {pattern:?}, found {finding:#?}");
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, later)) = pattern.split_once('*') else {
        return pattern == text;
    };
    text.strip_prefix(start).is_some_and(|rest| {
        let mut ends = (0..=rest.len()).filter_map(|skipped| rest.get(skipped..));
        ends.any(|end| matches(later, end))
    })
}

/// An optional text among the facts.
pub(crate) fn some(text: &str) -> Option<String> {
    Some(text.to_owned())
}

/// A mirror or key with its topic or value.
pub(crate) fn pair(first: &str, second: &str) -> (String, String) {
    (first.to_owned(), second.to_owned())
}

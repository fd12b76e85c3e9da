//! Records of this release, of earlier ones and of a site that writes anything.

mod orders;
mod outages;

use health::{Finding, Status};
use serde_json::{Value, json};

use crate::findings::{select, shorten};
use crate::limits::{FINDINGS_BYTES_MAX, SENTENCE_BYTES_MAX, VALUE_BYTES_MAX};
use crate::{Gateway, Invocation, Observation, Settings, State};

/// 2027-01-04 01:46:20 UTC
const NOW_MS: i64 = 1_799_027_180_682;

fn record(fields: &Value) -> Vec<u8> {
    let mut value = json!({"v": 1, "version": "0.7.0", "health": "warning", "ttl": 900});
    for (name, field) in fields.as_object().unwrap() {
        value[name] = field.clone();
    }
    value.to_string().into_bytes()
}

fn gateway(site: &str, fields: &Value) -> Gateway {
    let key = format!("{site}/1");
    Gateway::decode(key.as_bytes(), &record(fields), NOW_MS, Some(NOW_MS)).unwrap()
}

fn invocation() -> Invocation {
    Invocation {
        topic: "sluice-fleet".to_owned(),
        ..Invocation::default()
    }
}

fn paused() -> Finding {
    Finding::warning("mirror hq", "mirror hq is paused").advise("sluice mirror resume hq")
}

#[test]
fn findings_arrive_whole_and_the_worst_first() {
    let full = Finding::failed("storage", "word ".repeat(100)).advise("free some space");
    let checks = [paused(), Finding::ok("kafka", "listens"), full.clone()];
    let received = gateway("a", &json!({"findings": select(&checks), "problems": 2}));
    assert_eq!(received.findings, [full.clone(), paused()]);
    assert_eq!(received.problem(), Some(full.detail.as_str()));
    assert_eq!(received.omission_note(&invocation()), None);
    assert!(select(&checks[1..2]).is_empty());
}

#[test]
fn findings_beyond_the_limit_are_counted_and_the_record_stays_readable() {
    for text in ["\"".repeat(9000), "\u{1b}".repeat(9000), "é".repeat(90)] {
        let checks = vec![Finding::warning(&text, &text).advise(&text); 50];
        let sent = select(&checks);
        let fields = json!({"findings": sent, "problems": 50});
        assert!(!sent.is_empty() && record(&fields).len() < VALUE_BYTES_MAX);
        let received = gateway("a", &fields);
        assert_eq!(received.findings, sent);
        assert_eq!(received.omitted_findings, 50 - sent.len() as u64);
    }
}

#[test]
fn the_centre_bounds_what_a_site_writes() {
    let long = json!({"name": "\n", "status": "later", "detail": "x".repeat(5000)});
    let received = gateway("a", &json!({"findings": [7, {}, long, long, long]}));
    assert_eq!(
        received.findings.len(),
        FINDINGS_BYTES_MAX.div_euclid(SENTENCE_BYTES_MAX)
    );
    assert_eq!(received.omitted_findings, 1);
    let first = &received.findings[0];
    assert_eq!(
        (first.name.as_str(), first.status),
        ("\\n", Status::Warning)
    );
    assert!(first.detail.len() <= SENTENCE_BYTES_MAX && first.detail.ends_with('…'));
}

#[test]
fn a_cut_is_marked_and_splits_no_word_or_character() {
    assert_eq!(shorten("the disk is full", 16), "the disk is full");
    assert_eq!(shorten("the disk is full", 13), "the disk…");
    assert_eq!(shorten("ééééé", 8), "éé…");
}

#[test]
fn the_problem_of_an_older_release_becomes_a_finding() {
    let cut: String = "connection ".repeat(10).chars().take(100).collect();
    let received = gateway(
        "a",
        &json!({"health": "error", "problem": cut, "problems": 3}),
    );
    assert!(received.problem().unwrap().ends_with("connection…"));
    assert_eq!(received.findings[0].status, Status::Failed);
    assert!(
        received
            .omission_note(&invocation())
            .unwrap()
            .contains("2 more problems")
    );
    let short = gateway("a", &json!({"problem": "the disk is full"}));
    assert_eq!(short.problem(), Some("the disk is full"));
    assert!(
        short
            .omission_note(&invocation())
            .unwrap()
            .contains("no advice")
    );
}

#[test]
fn advice_names_an_order_only_for_a_site_that_takes_them() {
    let advice = |site: &str, state: &str| {
        let fields = json!({"findings": [paused()], "renewal": {"state": state}});
        gateway(site, &fields)
            .advised_findings(&invocation())
            .remove(0)
            .advice
            .unwrap()
    };
    assert_eq!(
        advice("plant-7", "proven"),
        "`sluice fleet resume plant-7 hq`"
    );
    let local = gateway("a", &json!({"findings": [paused()]}));
    assert!(local.notes(&invocation())[0].ends_with("on the gateway."));
    for (site, state) in [
        ("plant-7", "no-orders"),
        ("a; b", "proven"),
        ("-a", "proven"),
    ] {
        assert_eq!(advice(site, state), "`sluice mirror resume hq`");
    }
}

#[test]
fn a_silent_gateway_says_since_when_and_counts_for_no_other_problem() {
    let expiry_seconds = NOW_MS.div_euclid(1000) + 3600;
    let received = gateway(
        "a",
        &json!({"findings": [paused()], "expiry": expiry_seconds}),
    );
    assert_eq!(
        received.silence(&Observation::at(NOW_MS + 900_000), &invocation()),
        None
    );
    assert_eq!(
        received.problem_names(&Observation::at(NOW_MS)),
        ["mirror hq"]
    );
    let later_ms = NOW_MS + 1_800_000;
    assert_eq!(
        received.problem_names(&Observation::at(later_ms)),
        ["silent"]
    );
    let detail = received
        .silence(&Observation::at(later_ms), &invocation())
        .unwrap()
        .detail;
    assert!(
        detail.ends_with("since 2027-01-04 01:46 UTC, 30 min ago"),
        "{detail}"
    );
    let next_day = received
        .silence(&Observation::at(NOW_MS + 86_400_000), &invocation())
        .unwrap();
    assert!(next_day.detail.ends_with("expired at 2027-01-04 02:46 UTC"));
}

#[test]
fn a_wrong_clock_is_a_finding_after_those_of_the_gateway() {
    let value = record(&json!({"findings": [paused()]}));
    let names = |offset_ms: i64| {
        let received = Gateway::decode(b"a/1", &value, NOW_MS, Some(NOW_MS + offset_ms)).unwrap();
        assert_eq!(received.state(&Observation::at(NOW_MS)), State::Warning);
        received.problem_names(&Observation::at(NOW_MS)).join(", ")
    };
    assert_eq!(names(-120_000), "mirror hq");
    assert_eq!(names(-121_000), "mirror hq, clock");
}

#[test]
fn an_order_shows_its_date() {
    let order = Settings::Order(NOW_MS.unsigned_abs());
    assert_eq!(order.to_string(), "order 2027-01-04 01:46:20");
    assert_ne!(
        Settings::Order(NOW_MS.unsigned_abs() + 7).group(),
        order.group()
    );
    assert_eq!(
        Settings::Order(u64::MAX).to_string(),
        format!("order {}", u64::MAX)
    );
}

#[test]
fn a_download_is_no_problem_for_a_rollout_and_hides_no_other() {
    use fleet::rollout::Level;
    let download = Finding::warning(health::orders::MODULES_CHECK, "an order waits");
    for (findings, level) in [
        (vec![download.clone()], Level::Ok),
        (vec![download, paused()], Level::Warning),
    ] {
        let fields = json!({"findings": findings, "problems": findings.len(), "lost": 0});
        let node = gateway("a", &fields).for_rollout(NOW_MS).unwrap();
        assert_eq!(
            (node.level, node.problems + 1),
            (level, findings.len() as u64)
        );
        assert_eq!(
            node.problem,
            findings.get(1).map(|other| other.detail.clone())
        );
        assert_eq!(node.awaited_module.as_deref(), Some("an order waits"));
    }
}

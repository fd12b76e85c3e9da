//! What `sluice status` and `sluice doctor` make of a broker's report, or of its absence.

use health::Finding;
use health::doctor::summarize;
use health::missing_report::{Cause, no_broker, no_checks, no_flows, timed_out};

use crate::gateway::assert_lines;

#[test]
fn a_broker_that_cannot_report_has_failed() {
    assert_lines(
        &[
            no_broker("refused"),
            timed_out(),
            health::disk::turned_read_only(),
        ],
        &[
            "failed broker: refused",
            "failed broker: the broker did not finish its checks",
            "failed file system: the disk has turned read-only* -> *fsck*",
        ],
    );
}

#[test]
fn a_ready_broker_without_checks_is_unknown() {
    for (cause, reason) in [
        (Cause::Error("timeout".to_owned()), "timeout"),
        (
            Cause::Unsupported,
            "*without health checks; restart it to upgrade",
        ),
        (Cause::Empty, "it reports no checks"),
    ] {
        let unknown = format!("warning the broker: *is unknown: {reason} -> try again*");
        let verdict = no_checks(&cause, None, Some("gw"));
        assert_lines(
            &verdict,
            &["ok broker: ready and accepting records", &unknown],
        );
    }
    let expected = "warning the flows: *unknown: it runs a release without them* -> try again*";
    assert_lines(&[no_flows(&Cause::Unsupported)], &[expected]);
}

#[test]
fn a_broker_that_is_not_ready_only_says_why() {
    let verdict = |host| no_checks(&Cause::Empty, Some("read-only"), host);
    assert_lines(&verdict(Some("gw")), &["failed broker: on gw, read-only"]);
    assert_lines(&verdict(None), &["failed broker: read-only"]);
}

#[test]
fn the_doctor_shows_the_cluster_and_the_copy_and_warns_of_a_missing_copy() {
    let verdict = [
        Finding::ok("kafka", "1 connection"),
        Finding::ok("cluster", "3 nodes up"),
        Finding::ok("copy", "current"),
        Finding::ok("copy", "outdated").advise("wait"),
        Finding::skipped("table prices", "differs"),
    ];
    let expected = [
        "ok status: all is well",
        "ok cluster: 3 nodes up",
        "ok copy: current",
        "warning copy: outdated -> wait",
    ];
    assert_lines(&summarize(&verdict), &expected);
}

#[test]
fn the_doctor_keeps_the_problems_of_the_verdict_apart_from_its_own() {
    let verdict = [
        Finding::failed("broker", "the disk is full"),
        Finding::warning("clock", "not set").advise("set it"),
    ];
    let expected = [
        "failed status: not all is well",
        "warning status clock: not set -> set it",
    ];
    assert_lines(&summarize(&verdict), &expected);
}

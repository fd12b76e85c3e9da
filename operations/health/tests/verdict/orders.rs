//! Orders from the centre, bundles, and the site settings in force.

use health::bundle::Renewal;
use health::copy::CopyState;
use health::orders::{CentreError, Download, Orders};
use health::settings::SettingsProblem;

use crate::gateway::{assert_adds, findings, some};

fn centre_error(is_denied: bool) -> CentreError {
    CentreError {
        detail: "no response".to_owned(),
        advice: "check the link".to_owned(),
        is_denied,
    }
}

#[track_caller]
fn assert_finding(orders: &Orders, expected: &str) {
    assert_adds(
        |facts| facts.process.orders = Some(orders.clone()),
        &[expected],
    );
}

#[test]
fn each_problem_of_the_orders_hides_the_lesser_ones() {
    let mut orders = Orders {
        executed_count: 2,
        link_bytes: 1500,
        ..Orders::default()
    };
    assert_finding(
        &orders,
        "ok orders: 2 run since the start; 1.5 kB on the link",
    );
    orders.last_rejection = some("it is too large");
    let rejected =
        "warning orders: on gw, an order was rejected: it is too large -> check the key*";
    assert_finding(&orders, rejected);
    orders.in_force_error = Some(centre_error(false));
    let unknown = "warning orders: *new card would not learn the settings: no response";
    assert_finding(&orders, &format!("{unknown} -> check the link"));
    orders.in_force_error = Some(centre_error(true));
    assert_finding(&orders, &format!("{unknown} -> let the site's user write*"));
    orders.missing_settings = some("no order");
    let older = "warning orders: *older settings than its site had: no order -> *--overwrite`";
    assert_finding(&orders, older);
    orders.download = Some(Download::Running("1 of 2".to_owned()));
    assert_finding(
        &orders,
        "warning modules: on gw, 1 of 2 -> the order takes effect*",
    );
    orders.download = Some(Download::Failed("gone".to_owned()));
    assert_finding(
        &orders,
        "warning modules: on gw, gone -> run `sluice fleet apply` again*",
    );
    orders.topic_error = Some(centre_error(true));
    let unusable = "warning orders: on gw, cannot take orders: no response -> check the link";
    assert_finding(&orders, unusable);
}

#[test]
fn a_hold_is_named_with_its_cause_unless_the_copy_reports_it() {
    let mut orders = Orders {
        hold: some("held"),
        is_held_by_copy: true,
        ..Orders::default()
    };
    assert_finding(&orders, "ok orders: *");
    orders.is_held_by_copy = false;
    let waiting = "warning orders: on gw, held: *cannot be applied yet -> the node tries again*";
    assert_finding(&orders, waiting);
    orders.missing_settings = some("no order");
    assert_finding(&orders, "warning orders: on gw, held: no order -> *");
    orders.download = Some(Download::Running("1 of 2".to_owned()));
    assert_finding(&orders, "warning modules: on gw, held: 1 of 2 -> *");
    orders.topic_error = Some(centre_error(false));
    assert_finding(
        &orders,
        "warning orders: on gw, held: no response -> check the link",
    );
}

#[test]
fn the_first_orders_come_before_the_findings_that_they_cause() {
    for (is_awaiting_first, expected) in [(true, "orders"), (false, "mirror hq")] {
        let all = findings(|facts| {
            facts.shards[0].forwarding.not_started.push("hq".to_owned());
            facts.process.orders = Some(Orders {
                is_awaiting_first,
                hold: some("held"),
                ..Orders::default()
            });
        });
        assert_eq!(health::Finding::headline(&all).unwrap().name, expected);
        assert_eq!(all.iter().filter(|found| found.name == "orders").count(), 1);
    }
}

#[test]
fn a_denied_copy_advises_the_rights_that_it_needs() {
    for (is_denied, expected) in [
        (
            true,
            "ok copy: no copy is kept*: no response -> *create, read and write that topic",
        ),
        (
            false,
            "ok copy: no copy is kept*: no response -> check the link",
        ),
    ] {
        let state = CopyState::NotKept(centre_error(is_denied));
        assert_adds(|facts| facts.process.copy = Some(state), &[expected]);
    }
}

#[test]
fn a_renewal_reports_only_its_worst_problem() {
    let edit = "warning renewal: *a file in /etc/sluice has changed* -> make the change*";
    let lost = "warning renewal: *sluice.renewal are damaged* -> make new bundles*";
    let unsaved = "warning renewal: on gw, not stored -> free disk space*";
    for (save_error, is_lost, expected) in [
        (None, false, edit),
        (None, true, lost),
        (some("not stored"), true, unsaved),
    ] {
        let renewal = Renewal {
            save_error,
            is_lost,
            hides_edit: true,
        };
        assert_adds(|facts| facts.process.bundle.renewal = renewal, &[expected]);
    }
}

#[test]
fn a_stuck_secret_and_a_failed_import_each_warn() {
    assert_adds(
        |facts| {
            facts.process.bundle.secret_obstacle = some("gw3 is down");
            facts.process.bundle.import_error = some("no quorum");
        },
        &[
            "warning renewal: *previous cluster secret still works: gw3 is down -> *--stolen*",
            "warning bundle: on gw, no quorum -> *`users` or `acls`*",
        ],
    );
}

#[test]
fn settings_that_are_not_in_force_warn() {
    for (problem, text) in [
        (
            SettingsProblem::Unusable,
            "*runs no mirror or bridge -> *`sluice site rollback`",
        ),
        (
            SettingsProblem::ReloadRefused,
            "*reload was refused* -> *reload again",
        ),
        (
            SettingsProblem::Overridden,
            "*applied settings are in force -> *--to-files`",
        ),
    ] {
        let expected = format!("warning configuration: {text}");
        assert_adds(
            |facts| facts.process.settings_problem = Some(problem),
            &[&expected],
        );
    }
}

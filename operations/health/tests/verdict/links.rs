//! Mirrors, bridges, transforms and the other nodes, and what the other side refuses.

use std::time::Duration;

use health::cluster::{Cluster, Problem};
use health::flows::{Flow, Kind, Refusal, Site, judge};
use health::{Facts, Finding, Report};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::gateway::{assert_adds, assert_site_adds, pair, some};

/// Decodes `base` with these fields added or replaced.
fn decode<T: DeserializeOwned>(mut base: Value, fields: &Value) -> T {
    let fields = fields.as_object().unwrap().clone();
    base.as_object_mut().unwrap().extend(fields);
    serde_json::from_value(base).unwrap()
}

fn link<T: DeserializeOwned>(fields: &Value) -> T {
    let idle = json!({
        "name": "hq", "lag_bytes": 0, "records": 0, "month_bytes": 0, "link": "idle",
        "lag_records": 0, "missing_records": 0, "dead_letters": 0, "gaps": 0, "lanes": [],
    });
    decode(idle, fields)
}

#[track_caller]
fn assert_mirror(fields: &Value, expected: &[&str]) {
    assert_site_adds(|site| site.mirrors = Ok(vec![link(fields)]), expected);
}

#[test]
fn a_link_that_is_down_advises_on_the_step_that_has_failed() {
    for (refusal, text) in [
        (
            json!(null),
            "cannot reach the centre: no* -> check the uplink*",
        ),
        (
            json!({"step": "later"}),
            "cannot reach the centre: no* -> check the uplink*",
        ),
        (
            json!({"step": "tls"}),
            "cannot set up TLS* -> check security.protocol*",
        ),
        (
            json!({"step": "login", "user": "a"}),
            "*as user a: no* -> *sasl.password.file*",
        ),
        (
            json!({"step": "login"}),
            "*with its token: no* -> *token has not expired",
        ),
        (
            json!({"step": "missing_login"}),
            "*requires a login: no* -> *--centre-username*",
        ),
    ] {
        let fields = json!({"link": "down", "link_fault": "no", "link_refusal": refusal});
        assert_mirror(
            &fields,
            &[&format!("warning mirror hq: on gw, mirror hq {text}")],
        );
    }
}

#[test]
fn a_mirror_has_a_finding_for_each_direction_and_for_what_the_centre_has_lost() {
    let loss = json!({"command": "sluice mirror retry hq"});
    let lost = json!({"topic": "t", "partition": -1, "centre_lost": loss});
    let downlink: Value = link(&json!({"link": "paused", "gaps": 2}));
    assert_mirror(
        &json!({"lanes": [lost, lost], "downlink": downlink}),
        &[
            "ok mirror hq: idle, lag 0 records",
            "warning centre hq: *of topic t * -> *`sluice mirror retry hq`*--topic t.dead-letter`*",
            "warning downlink hq: *is paused*2 gaps in total -> sluice mirror resume hq",
        ],
    );
}

#[test]
fn a_denied_topic_advises_the_rights_to_grant() {
    let denial = json!({"user": "a", "rights": "write", "topic": "site.t"});
    assert_mirror(
        &json!({"lanes": [{"topic": "t", "fault": "denied", "denial": denial}]}),
        &["warning mirror hq: *topic t: denied* -> *grant `write` on topic site.t to user a;*"],
    );
}

#[test]
fn a_first_attempt_is_unknown_if_records_wait_from_before_the_start() {
    let unknown = "warning mirror hq: *has not responded yet -> try again*";
    for (uptime_seconds, expected) in [
        (59, vec!["ok mirror hq: connecting*", unknown]),
        (60, vec!["ok mirror hq: connecting*"]),
    ] {
        let mirror = link(&json!({"link": "connecting", "oldest_unmirrored_age_seconds": 60}));
        let restart = |facts: &mut Facts| {
            facts.process.uptime = Duration::from_secs(uptime_seconds);
            facts.site.as_mut().unwrap().mirrors = Ok(vec![mirror]);
        };
        assert_adds(restart, &expected);
    }
}

#[track_caller]
fn assert_bridge(fields: &Value, expected: &[&str]) {
    let running = json!({"name": "up", "address": "b:1883", "state": "running", "stored": 3});
    let bridge: Value = decode(running, fields);
    let mqtt = decode(
        json!({"connections": 0, "sessions": 0}),
        &json!({"bridges": [bridge]}),
    );
    assert_site_adds(|site| site.mqtt = Ok(mqtt), expected);
}

#[test]
fn a_bridge_warns_unless_it_runs_without_an_error() {
    let forward = |fields: Value| -> Value {
        decode(
            json!({"messages": 5, "lag_records": 1, "lag_seconds": 0}),
            &fields,
        )
    };
    let (well, faulty) = (forward(json!({})), forward(json!({"fault": "denied"})));
    assert_bridge(
        &json!({}),
        &["ok bridge up: running at b:1883, 3 messages stored"],
    );
    for (fields, problem) in [
        (json!({"error": "no"}), "works in part: no"),
        (
            json!({"state": "down"}),
            "receives nothing (down at b:1883)",
        ),
        (
            json!({"forward": well, "error": "no"}),
            "works in part: no; lag 1 record",
        ),
        (
            json!({"forward": well, "state": "paused"}),
            "receives nothing (paused*",
        ),
        (
            json!({"forward": well, "state": "down"}),
            "forwards nothing (down*",
        ),
        (
            json!({"forward": faulty}),
            "cannot forward: denied; lag 1 record",
        ),
        (
            json!({"forward": faulty, "error": "no"}),
            "cannot forward: denied; running*: no; lag*",
        ),
    ] {
        let expected = format!("warning bridge up: on gw, bridge up {problem} -> check that*");
        assert_bridge(&fields, &[&expected]);
    }
    assert_bridge(
        &json!({"forward": forward(json!({"unretried_dead_letters": 2})), "subscribes": true}),
        &[
            "ok bridge up: running at b:1883, 3 stored, 5 messages forwarded, lag 1 record",
            "warning dead letters: *could not forward 2 messages* -> *`sluice mqtt retry up`",
        ],
    );
}

#[test]
fn a_transform_that_does_not_run_says_what_happens_to_its_input() {
    let paused = "warning transform x: *paused, so the records of topic t wait -> *resume x";
    let stalled = "warning transform x: *writes to topic t are refused: trap -> *logs x";
    let birth = "warning transform x: on gw, transform x: no birth -> *logs x";
    for (fields, expected) in [
        (json!({}), None),
        (json!({"state": "paused"}), Some(paused)),
        (json!({"on": "ingest", "fault": "trap"}), Some(stalled)),
        (json!({"birth_warning": "no birth"}), Some(birth)),
    ] {
        let running = json!({"name": "x", "on": "topic", "input_topic": "t", "state": "running"});
        let transform: Value = decode(running, &fields);
        let all = decode(
            json!({"silent_nodes": []}),
            &json!({"transforms": [transform]}),
        );
        assert_site_adds(|site| site.transforms = Ok(all), expected.as_slice());
    }
}

#[test]
fn a_refused_flow_warns_with_the_advice_for_its_other_side() {
    let site = Site {
        topics: Vec::new(),
        mqtt_topics: Vec::new(),
        marks: Default::default(),
        matches: |_, _| false,
        overlaps: |_, _| false,
        covers: |_, _| false,
    };
    for (refusal, text) in [
        (
            Refusal::of_centre("t", "read", None),
            "denies access to topic t -> *grant `read`*",
        ),
        (
            Refusal::of_subscription(),
            "refuses the subscription -> allow the bridge's user*",
        ),
        (
            Refusal::of_forwarding("quota"),
            "denies messages (quota) -> *right to publish",
        ),
        (
            Refusal::of_status_record("t", "gone"),
            "status record: gone -> check topic t at*",
        ),
        (
            Refusal::of_events("t", "full"),
            "full -> let topic t take the events*",
        ),
    ] {
        let mut flows = vec![Flow::new(Kind::Events, "", "", "connections")];
        flows[0].refusal = Some(refusal);
        judge(&mut flows, &site);
        let expected = format!("warning mqtt events: *{text}");
        assert_adds(|facts| facts.flows.all = flows, &[&expected]);
    }
}

fn cluster(problems: Vec<Problem>) -> Cluster {
    Cluster {
        node_id: 1,
        hosts: [(1, None), (2, None), (3, some("gw3"))].into(),
        has_quorum: true,
        problems,
        is_time_agreed: true,
        ..Cluster::default()
    }
}

#[test]
fn a_problem_of_another_node_is_only_a_warning_here() {
    let checks = vec![
        Finding::ok("memory", "1 MB"),
        Finding::failed("storage", "on gw2, halted").advise("see the log"),
    ];
    assert_adds(
        |facts| {
            facts.process.settings.push(pair("rpc.listen", "gw:9645"));
            facts.shards[0].cluster = Some(cluster(Vec::new()));
            let site = facts.site.as_mut().unwrap();
            (site.nodes, site.silent_nodes) = (vec![(2, Report::from(checks))], vec![3]);
        },
        &[
            "ok cluster: node 1; 3 nodes up, 0 partitions in sync",
            "ok rpc: listening on gw:9645",
            "warning node 2: on gw2, halted -> see the log",
            "warning node 3: gw3 (node 3) did not respond* -> run `sluice status` there",
        ],
    );
}

#[test]
fn the_advice_for_a_cluster_follows_what_it_lacks() {
    let down = || cluster(vec![Problem::NodesDown(vec![2])]);
    let (mut unreachable, mut standby, mut new) = (down(), down(), cluster(Vec::new()));
    unreachable
        .unreachable_addresses
        .push("gw2:9645".to_owned());
    (standby.is_standby, standby.has_quorum) = (true, false);
    new.seeds_missing.push("gw4:9645".to_owned());
    for (cluster, expected) in [
        (
            down(),
            "warning cluster: the cluster is missing node 2 -> sluice cluster health",
        ),
        (
            unreachable,
            "warning cluster: * -> nothing responds at gw2:9645*",
        ),
        (standby, "failed cluster: * -> *`sluice cluster promote`"),
        (
            new,
            "warning cluster: the seed gw4:9645 has not joined* -> *correct cluster.seeds",
        ),
    ] {
        assert_adds(|facts| facts.shards[0].cluster = Some(cluster), &[expected]);
    }
}

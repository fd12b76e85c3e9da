//! Listeners, their certificates, and the clients that use them.

use std::time::Duration;

use health::certificates::{Expiry, Files};
use health::incidents::Reading;
use health::mqtt::{Sensors, SlowSubscriber};
use health::takeovers::Takeovers;
use health::{Facts, OpenAdmin};

use crate::gateway::{assert_adds, assert_shard_adds, assert_site_adds, pair, some};

#[test]
fn listeners_are_shown_with_their_addresses() {
    assert_adds(
        |facts| {
            facts.process.settings = vec![
                pair("kafka.listen", "0.0.0.0:9092"),
                pair("kafka.advertise", "gw:9092"),
                pair("listener[plant].listen", "gw:9093"),
                pair("mqtt.listen", "off"),
                pair("http.listen", "gw:8082"),
                pair("admin.listen", "gw:9644"),
                pair("rpc.listen", "gw:9645"),
            ];
            facts.shards[0].http_connections = Some(1);
        },
        &[
            "ok kafka: 0 connections on 0.0.0.0:9092 (advertised as gw:9092) and gw:9093 (plant)",
            "ok mqtt: off",
            "ok http: 1 connection on gw:8082",
            "ok admin: listening on gw:9644",
        ],
    );
}

#[test]
fn an_open_admin_listener_is_only_a_note() {
    for (rights, expected) in [
        (OpenAdmin::ReadOnly, "ok admin: *cannot make changes*"),
        (
            OpenAdmin::Changeable,
            "ok admin: *without a login -> *admin.remote.changes = false*",
        ),
    ] {
        let open = |facts: &mut Facts| {
            facts.process.settings.push(pair("admin.listen", "gw:9644"));
            facts.process.open_admin = Some(rights);
        };
        assert_adds(open, &[expected]);
    }
}

#[test]
fn a_listener_that_clients_cannot_reach_needs_attention() {
    assert_adds(
        |facts| {
            facts
                .process
                .absent_listeners
                .push("mqtt.listen".to_owned())
        },
        &["failed listeners: *does not have the address of mqtt.listen -> check the interface*"],
    );
    assert_shard_adds(
        |shard| shard.missing_listeners.push(("plant".to_owned(), 2)),
        &["warning listeners: *lacks a listener that node 2 has: plant -> give all gateways*"],
    );
}

#[test]
fn a_certificate_warns_a_month_before_its_expiry_and_then_fails() {
    for (day, is_authority, expected) in [
        (69, false, "ok certificates: valid for 31 days"),
        (
            70,
            false,
            "warning certificates: *cert of plant expires in 30 days -> replace*",
        ),
        (
            99,
            false,
            "warning certificates: *expires within a day -> replace*",
        ),
        (101, false, "failed certificates: *has expired -> replace*"),
        (101, true, "warning certificates: *has expired -> replace*"),
    ] {
        let expiries = vec![Expiry {
            owner: "plant".to_owned(),
            key: "cert".to_owned(),
            is_authority,
            at_seconds: 100 * 86_400,
        }];
        let age = |facts: &mut Facts| {
            facts.process.now_ms = day * 86_400_000;
            facts.process.files.push(Files {
                expiries,
                ..Files::default()
            });
        };
        assert_adds(age, &[expected]);
    }
}

#[test]
fn unusable_files_are_a_failure_only_if_a_listener_has_no_others() {
    for (has_contents, uplink_problem, expected) in [
        (
            true,
            None,
            "warning TLS reload: *files of plant failed to load -> the previous ones*",
        ),
        (
            false,
            None,
            "failed listeners: *plant refuses all clients* -> *no restart is needed",
        ),
        (
            false,
            some("hq waits"),
            "warning uplink files: on gw, hq waits -> correct the file*",
        ),
    ] {
        let files = Files {
            owner: "plant".to_owned(),
            has_failed: true,
            has_contents,
            uplink_problem,
            ..Files::default()
        };
        assert_adds(|facts| facts.process.files.push(files), &[expected]);
    }
}

#[test]
fn rules_that_are_bypassed_or_postponed_warn() {
    assert_shard_adds(
        |shard| {
            shard
                .mqtt_intake
                .bypasses
                .push("a rule skips it".to_owned());
            shard.mqtt_intake.postponed_rules = some("no quorum");
        },
        &[
            "warning mqtt rules: on gw, a rule skips it -> *untransformed=true",
            "warning mqtt rules: *not in force yet: no quorum -> the broker retries*",
        ],
    );
}

#[test]
fn the_slowest_subscriber_is_named() {
    let subscriber = |name: &str, backlog_count| SlowSubscriber {
        name: name.to_owned(),
        behind_seconds: 600,
        backlog_count,
    };
    let slow = vec![subscriber("panel", 90), subscriber("lamp", 5)];
    assert_shard_adds(
        |shard| shard.mqtt_intake.slow_subscribers = slow,
        &["warning mqtt subscribers: *\"panel\"*10 min*90 records*2 subscribers* -> raise*"],
    );
}

#[test]
fn a_command_without_a_time_names_its_topic_only_to_those_who_may_see_clients() {
    for (hides_clients, expected) in [
        (
            false,
            "warning commands: *for example, \"valve/1\" -> *enable NTP*",
        ),
        (true, "warning commands: *may have expired -> *enable NTP*"),
    ] {
        let wait = |facts: &mut Facts| {
            facts.process.hides_clients = hides_clients;
            facts.shards[0].mqtt_intake.untimed_command = some("valve/1");
        };
        assert_adds(wait, &[expected]);
    }
}

#[test]
fn quiet_sensors_are_no_warning() {
    let sensors = |quiet_count| Sensors {
        topic_count: 9,
        quiet_count,
        is_upper_bound: true,
    };
    assert_site_adds(|site| site.sensors = Some(sensors(0)), &[]);
    let expected = "ok sensors: up to 2 quiet of 9 MQTT topics*";
    assert_site_adds(|site| site.sensors = Some(sensors(2)), &[expected]);
}

#[test]
fn devices_that_share_a_client_id_are_named_by_their_addresses() {
    let mut takeovers = Takeovers::default();
    for round in 0..10 {
        takeovers.handle_takeover(Duration::ZERO, "pump", [10, 0, 0, 1 + round % 2].into());
    }
    assert_shard_adds(
        |shard| shard.contested_ids = takeovers.contested(Duration::ZERO),
        &["warning client ids: *10.0.0.1 and 10.0.0.2 share the client id pump*10 times -> give*"],
    );
}

#[test]
fn each_counter_of_refusals_or_losses_warns_with_its_advice() {
    for (metric, expected) in [
        (
            "mirror_conflicts",
            "warning losses: *mirror hq had 30 conflicts* -> *only one copy*",
        ),
        (
            "mqtt_bridge_skipped",
            "warning losses: *hq skipped 30 messages* -> *mqtt.dead-letter*",
        ),
        (
            "mirror_downlink_gaps",
            "warning losses: *hq found 30 gaps* -> *mirror status`",
        ),
        (
            "disk_failures",
            "warning refusals: *30 disk operations failed* -> *`dmesg`*",
        ),
        (
            "mqtt_publishes_refused",
            "warning refusals: *were refused 30 times* -> *the reason",
        ),
        (
            "mqtt_publishes_dropped",
            "warning refusals: *dropped 30 MQTT messages* -> *QoS 1*",
        ),
        (
            "mqtt_publishes_not_stored",
            "warning refusals: *30 QoS 0 messages* -> *the reason",
        ),
        (
            "connections_refused",
            "warning refusals: *30 connections* -> raise max.connections*",
        ),
    ] {
        let metric: &str = format!("sluice_{metric}_total").leak();
        let labels = [("name", "hq".to_owned())];
        let increase = |facts: &mut Facts| {
            for value in [0, 30] {
                let reading = Reading {
                    metric,
                    labels: &labels,
                    value,
                };
                facts.watch.handle_sample(Duration::ZERO, &[reading], 0);
            }
        };
        assert_adds(increase, &[expected]);
    }
}

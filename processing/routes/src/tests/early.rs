//! The messages that a new card has stored before it had the rules of its site.

use transform::Redaction;

use super::{Gateway, Wanted, mirror};
use crate::{Destination, Routes};

/// A card whose bundle has stored all messages in `mqtt`, after it has restored these settings.
fn restored(wanted: Wanted) -> Gateway {
    let mut gateway = Gateway::new(Wanted::default().uplink(mirror("hq"), "*", ""), "mqtt");
    let site = gateway.site(&wanted).on_new_gateway(true);
    let routes = Routes::new(&gateway.routes().baseline, site);
    gateway.store(&routes.baseline);
    gateway.restart(wanted);
    gateway
}

/// Which of these MQTT topics a reader of `mqtt` passes on.
fn passed(gateway: &Gateway, reader: Option<&Destination>, mqtt_topics: &str) -> String {
    let mut redaction = gateway.routes().read_redaction(reader, "mqtt");
    let mut names = Vec::from_iter(mqtt_topics.split_whitespace());
    names.retain(|name| redaction.redact(Some(name), b"{}") == Redaction::Unchanged);
    names.join(" ")
}

#[test]
fn a_mirror_skips_only_the_messages_that_the_restored_rules_keep_from_it() {
    let all = "a/1 a/2 b/1";
    for (rules, topics, expected) in [
        ("a/# -> private", "mqtt", "b/1"),
        ("a/# -> public", "mqtt public", all),
        ("a/1 -> mqtt; a/# -> private", "mqtt", "a/1 b/1"),
        ("a/1 -> public; # -> private", "mqtt public", "a/1"),
        ("a/+ -> t.{1}", "mqtt t.2", "a/2 b/1"),
        ("a/+ -> t.{1}", "mqtt t.*", all),
        ("a/+ -> t.{client}", "mqtt", "b/1"),
        ("a/+ -> t.{client}", "mqtt t.*", all),
    ] {
        let wanted = Wanted::default().rules(rules);
        let wanted = wanted.uplink(mirror("hq"), topics, "*");
        let gateway = restored(wanted.uplink(mirror("archive"), "*", ""));
        let sent = passed(&gateway, Some(&mirror("hq")), all);
        assert_eq!(sent, expected, "{rules}: {topics}");
        let routes = gateway.routes();
        let unaffected = routes.read_redaction(Some(&mirror("archive")), "mqtt");
        assert!(unaffected.is_empty(), "{rules}");
    }
}

fn keeping_private() -> Wanted {
    let wanted = Wanted::default().rules("a/# -> private");
    wanted.uplink(mirror("hq"), "mqtt hot", "")
}

#[test]
fn a_transform_skips_them_too_and_a_bridge_still_selects_by_mqtt_topic() {
    let bridge = Destination::Bridge("cloud".to_owned());
    let wanted = keeping_private().uplink(bridge.clone(), "#", "");
    let gateway = restored(wanted.transform("hot", "filter", "mqtt", "topic hot"));
    assert_eq!(passed(&gateway, None, "a/1 b/1"), "b/1");
    assert_eq!(passed(&gateway, Some(&bridge), "a/1 b/1"), "a/1 b/1");
}

#[test]
fn nothing_is_skipped_once_such_messages_are_meant_for_the_mirror() {
    for wanted in [
        keeping_private().rules(""),
        keeping_private().uplink(mirror("hq"), "*", ""),
        keeping_private().transform("thin", "downsample", "private", "topic mqtt"),
    ] {
        let mut gateway = restored(keeping_private());
        assert_eq!(passed(&gateway, Some(&mirror("hq")), "a/1"), "");
        gateway.restart(wanted);
        assert_eq!(passed(&gateway, Some(&mirror("hq")), "a/1"), "a/1");
    }
}

#[test]
fn a_new_rule_of_a_running_gateway_leaves_its_backlog_alone() {
    let mut gateway = Gateway::new(keeping_private().rules(""), "mqtt");
    gateway.apply(keeping_private()).unwrap();
    assert_eq!(passed(&gateway, Some(&mirror("hq")), "a/1"), "a/1");
}

#[test]
fn the_wait_of_a_new_card_lasts_until_a_restart_would_skip_them_too() {
    let mut gateway = Gateway::new(keeping_private().rules(""), "mqtt");
    let routes = |gateway: &Gateway| {
        let stored = crate::Baseline::stored(gateway.catalog.view()).unwrap();
        let site = gateway.site(&keeping_private()).on_new_gateway(true);
        Routes::new(&stored.unwrap(), site)
    };
    assert!(!routes(&gateway).are_early_records_stored());
    gateway.store(&routes(&gateway).baseline);
    assert!(routes(&gateway).are_early_records_stored());
}

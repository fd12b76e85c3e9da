//! Settings of topics and brokers.

use super::*;

#[test]
fn configs_of_new_topics_are_checked_and_kept() {
    let mut catalog = catalog(1);
    let with = |configs| NewTopic {
        configs,
        ..new_topic("t")
    };
    assert_eq!(
        code(plan(&catalog, &with(&[("no.such.config", Some("1"))]), 1)),
        ErrorCode::InvalidConfig
    );
    assert_eq!(
        code(plan(&catalog, &with(&[("retention.ms", None)]), 1)),
        ErrorCode::InvalidConfig
    );
    create(
        &mut catalog,
        &with(&[("cleanup.policy", Some("compact"))]),
        1,
    );
    let view = catalog.snapshot();
    let topic = view.topic("t").unwrap();
    assert_eq!(
        topic.configs.get("cleanup.policy").map(String::as_str),
        Some("compact")
    );
    assert!(
        view.topic_config(topic, 1, &ConfigMap::new())
            .cleanup_policy
            .is_compact
    );
}

#[test]
fn configs_of_topics_and_brokers_change_with_a_version() {
    let mut catalog = catalog(1);
    create(&mut catalog, &new_topic("t"), 1);
    let made_at = catalog.view().topic("t").unwrap().partitions_made_at;
    let set = |name| ConfigChange {
        name,
        operation: ConfigOperation::Set,
        value: Some("5000"),
    };
    let command = planning(&catalog, &[], |planner| {
        planner
            .alter_topic_configs("t", &[set("retention.ms")])
            .unwrap()
    });
    let Applied::TopicConfigsAltered(topic) = catalog.apply(&command) else {
        panic!("altered")
    };
    assert_eq!(topic.partitions_made_at, made_at);
    let fixed = ConfigMap::new();
    let retention = |catalog: &Catalog| {
        let view = catalog.snapshot();
        view.topic_config(view.topic("t").unwrap(), 1, &fixed)
            .retention_ms
    };
    assert_eq!(retention(&catalog), Some(5_000));
    let command = planning(&catalog, &[], |planner| {
        planner.replace_topic_configs("t", &[]).unwrap()
    });
    catalog.apply(&command);
    assert_eq!(retention(&catalog), Some(604_800_000));

    for (node_id, value) in [(None, 5_000), (Some(1), 5_000)] {
        let command = planning(&catalog, &[], |planner| {
            planner
                .alter_broker_configs(node_id, &[set("log.retention.ms")])
                .unwrap()
        });
        assert_eq!(catalog.apply(&command), Applied::BrokerConfigsAltered);
        assert_eq!(retention(&catalog), Some(value));
        assert_eq!(
            catalog.view().broker_configs_changed_at(),
            catalog.view().version()
        );
        let command = planning(&catalog, &[], |planner| {
            planner.replace_broker_configs(node_id, &[]).unwrap()
        });
        catalog.apply(&command);
        assert_eq!(retention(&catalog), Some(604_800_000));
    }
    planning(&catalog, &[], |planner| {
        let absent = planner.alter_broker_configs(Some(9), &[set("log.retention.ms")]);
        assert_eq!(code(absent), ErrorCode::InvalidRequest);
        let absent = planner.alter_topic_configs("absent", &[set("retention.ms")]);
        assert_eq!(code(absent), ErrorCode::UnknownTopicOrPartition);
    });
}

#[test]
fn defaults_of_brokers_may_not_contradict_each_other() {
    let mut catalog = catalog(1);
    let least = ("log.cleaner.min.compaction.lag.ms", Some("5000"));
    let most = ("log.cleaner.max.compaction.lag.ms", Some("1000"));
    let command = planning(&catalog, &[], |planner| {
        let both = planner.replace_broker_configs(None, &[least, most]);
        assert_eq!(code(both), ErrorCode::InvalidConfig);
        planner.replace_broker_configs(None, &[least]).unwrap()
    });
    catalog.apply(&command);
    planning(&catalog, &[], |planner| {
        let over_two_layers = planner.replace_broker_configs(Some(1), &[most]);
        assert_eq!(code(over_two_layers), ErrorCode::InvalidConfig);
        planner.replace_broker_configs(None, &[most]).unwrap();
    });
}

fn bounded(catalog: &Catalog, partitions_max: usize) -> Planner<'_> {
    let layers = catalog.view().layers(1, const { &ConfigMap::new() });
    Planner::new(catalog, layers).with_partitions_max(partitions_max)
}

#[test]
fn configs_of_all_topics_are_bounded_together_and_may_always_shrink() {
    let long = "0".repeat(4_000);
    let configs = &[("retention.ms", Some(&*long))];
    let large = |name| NewTopic {
        configs,
        ..new_topic(name)
    };
    let mut catalog = catalog(1);
    let mut planner = bounded(&catalog, 10);
    planner.create_topic(&large("a"), id(1)).unwrap();
    let fault = planner.create_topic(&large("b"), id(2)).unwrap_err();
    assert!(fault.message.contains("limited to 5120 bytes"), "{fault}");

    create(&mut catalog, &new_topic("a"), 1);
    create(&mut catalog, &new_topic("b"), 2);
    let mut planner = bounded(&catalog, 10);
    let grown = planner.replace_topic_configs("a", configs).unwrap();
    let refused = planner.replace_topic_configs("b", configs);
    assert_eq!(code(refused), ErrorCode::PolicyViolation);
    catalog.apply(&grown);

    // Above the bound, as after a start with less memory.
    create(&mut catalog, &large("c"), 3);
    let mut planner = bounded(&catalog, 10);
    planner.create_topic(&large("d"), id(4)).unwrap_err();
    planner.create_topic(&new_topic("d"), id(4)).unwrap();
    let shrunk = planner.replace_topic_configs("a", &[("retention.ms", Some("1"))]);
    let deleted = planner.delete_topic("c");
    catalog.apply(&shrunk.unwrap());
    catalog.apply(&deleted.unwrap());
    catalog.check_invariants();
    let fitting = bounded(&catalog, 10).create_topic(&large("d"), id(4));
    assert_eq!(code(fitting), ErrorCode::None);
}

#[test]
fn every_topic_has_room_for_five_ordinary_configs() {
    let configs = &[
        ("cleanup.policy", Some("compact,delete")),
        ("max.message.bytes", Some("2000000")),
        ("message.timestamp.type", Some("LogAppendTime")),
        ("retention.bytes", Some("1073741824")),
        ("retention.ms", Some("604800000")),
    ];
    let topic = NewTopic {
        configs,
        ..new_topic("t")
    };
    bounded(&catalog(1), 1).create_topic(&topic, id(1)).unwrap();
}

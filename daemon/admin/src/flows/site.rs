//! Gathers the topics and subscriptions with which the flows are compared.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt::{activity, subscribers};
use daemon_node::shard::Shard;
use daemon_node::site::routes::has_had_records;
use health::flows::{Flow, KafkaTopic, Kind, MqttTopic, Site};
use health::subscribers::Unreceived;
use kafka_lite::catalog::{AUDIT_TOPIC, SCHEMAS_TOPIC, is_internal};
use kafka_lite::order::{CollectByInsert, StableSort};
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use mqtt_activity::{Activity, Topic};

use super::marks;
use crate::Admin;
use crate::limits::{MQTT_TOPICS_PER_TURN, SIMILAR_TOPIC_AGE_MS_MAX};
use crate::mqtt_topics::is_command_topic;

/// It has no topics if shard 0 does not respond, which is a warning of its own. The MQTT topics are
/// left out unless a flow or a move of the rules needs them.
pub(crate) async fn gather(admin: &Admin, has_moves: bool) -> Site {
    let settings = admin.process.settings();
    let needs_mqtt_topics = has_moves
        || !settings.mqtt_rules.rules().is_empty()
        || !settings.mqtt_publish_rules.is_empty()
        || !settings.mqtt_bridges.is_empty();
    let listed = admin
        .control
        .ask_async(activity::SHARD, move |shard| async move {
            let mqtt_topics = match needs_mqtt_topics {
                true => Box::pin(mqtt_topics(&shard)).await,
                false => Vec::new(),
            };
            (kafka_topics(&shard), mqtt_topics, stored_marks(&shard))
        });
    let (topics, mut mqtt_topics, marks) = listed.await.unwrap_or_default();
    mqtt_topics.stable_sort_by_key(|topic| Reverse(topic.time_ms));
    Site {
        topics,
        mqtt_topics,
        marks,
        matches: mirror_policy::topic_names::matches,
        overlaps: mqtt_wire::filter::overlap,
        covers: mqtt_wire::filter::covers,
    }
}

fn stored_marks(shard: &Shard) -> BTreeSet<String> {
    let catalog = shard.catalog();
    let entries = catalog.entries(marks::SPACE);
    entries.map(|(key, _)| key.to_owned()).collect_by_insert()
}

fn kafka_topics(shard: &Shard) -> Vec<KafkaTopic> {
    let mut topics = Vec::new();
    for topic in shard.catalog().topics_by_name() {
        let name = &*topic.name;
        let is_own = is_internal(name) || name == SCHEMAS_TOPIC;
        if !is_internal(name) || name == AUDIT_TOPIC {
            topics.push(KafkaTopic {
                name: name.to_owned(),
                is_internal: is_own || name.ends_with(DEAD_LETTER_SUFFIX),
                is_unused: !has_had_records(shard, topic),
            });
        }
    }
    topics
}

async fn mqtt_topics(shard: &Rc<Shard>) -> Vec<MqttTopic> {
    let catalog = shard.catalog();
    let describe = |(name, topic): (&str, &Topic)| {
        let age_ms = activity::age_ms(shard, topic.time_ms);
        let stored_in = catalog.topic_by_id(&topic.partition.topic_id);
        MqttTopic {
            name: name.to_owned(),
            kafka_topic: stored_in.map(|it| Arc::clone(&it.name)).unwrap_or_default(),
            time_ms: topic.time_ms,
            is_recent: age_ms.is_some_and(|age_ms| age_ms < SIMILAR_TOPIC_AGE_MS_MAX),
            is_command: is_command_topic(shard, name, topic),
            mean_gap_us: topic.cadence.mean_gap_us(),
            message_count: topic.cadence.message_count(),
        }
    };
    let mut topics: Vec<MqttTopic> = Vec::new();
    loop {
        let after = topics.last().map_or("", |topic| &topic.name);
        let next_slice = |tables: &Activity| {
            let topics = tables.topics_after(after).take(MQTT_TOPICS_PER_TURN);
            Vec::from_iter(topics.map(describe))
        };
        let slice = activity::inspect_topics(shard, next_slice).await;
        if slice.is_empty() {
            return topics;
        }
        topics.extend(slice);
        shard.yield_if_due().await;
    }
}

/// Notes in each publish rule what no subscription matches. It ends early on a node that is not the
/// MQTT home, and if a shard does not respond.
pub(super) async fn find_unreceived(admin: &Admin, site: &Site, flows: &mut [Flow]) -> Option<()> {
    let mut refused = Vec::new();
    for id in admin.control.shards() {
        let of_shard = admin
            .control
            .ask(id, |shard| subscribers::refused_filters(shard));
        refused.extend(of_shard.await.ok()??);
    }
    let settings = admin.process.settings();
    for flow in flows.iter_mut().filter(|flow| flow.kind == Kind::Publish) {
        let mut rules = settings.mqtt_publish_rules.rules().iter();
        let Some(rule) = rules.find(|rule| rule.route() == flow.name) else {
            continue;
        };
        let mut names = Unreceived::candidates(&flow.source, &rule.widest_filter(), site, &refused);
        for id in admin.control.shards() {
            let remaining = move |shard| subscribers::unreceived(shard, names);
            names = admin.control.ask_async(id, remaining).await.ok()?;
        }
        flow.unreceived = names.into_iter().next();
    }
    Some(())
}

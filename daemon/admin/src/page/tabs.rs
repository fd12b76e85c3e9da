//! Which features a site does not use, so that the page hides their tabs.

use daemon_node::shard::Shard;
use daemon_transform::manage;
use kafka_lite::catalog::OFFSETS_TOPIC;
use web::pages::Feature;

/// It asks no other shard or node.
pub(super) fn unused_features(shard: &Shard) -> Vec<Feature> {
    let settings = shard.settings();
    let catalog = shard.catalog();
    let has_mqtt = settings.serves_mqtt() || !settings.mqtt_bridges.is_empty();
    let has_logins = settings.has_authentication()
        || settings.mqtt_password_file.is_some()
        || catalog.entries(security::user::SPACE).next().is_some();
    let features = [
        // The first group creates this topic.
        (Feature::Groups, catalog.topic(OFFSETS_TOPIC).is_some()),
        (Feature::Mqtt, has_mqtt || shard.is_clustered()),
        (Feature::Mirrors, !settings.mirrors.is_empty()),
        (Feature::Transforms, !manage::names(shard).is_empty()),
        (
            Feature::Losses,
            !daemon_node::losses::report(shard).losses.is_empty(),
        ),
        (Feature::Cluster, shard.is_clustered()),
        (Feature::Access, has_logins),
    ];
    let unused = features.into_iter().filter(|(_, is_used)| !is_used);
    unused.map(|(feature, _)| feature).collect()
}

//! Settings that must be the same on all nodes of a cluster, and which nodes differ.
//!
//! Each node registers checksums of its settings in the catalog, and its host name. A node that
//! differs keeps running, because a change reaches the nodes one after the other.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use cluster::control::{HOSTS_SPACE, LOGINS_SPACE};
use daemon_config::client_listeners::{self, Registered};
use kafka_lite::catalog::{CatalogSnapshot, SITE_SPACE};
use kafka_lite::order::StableSort;

use crate::controller;
use crate::shard::Shard;

/// The catalog's entries: the key is a node id in decimal, the value big-endian CRC-32C.
/// The [`site_version`] follows them. The value of a witness is empty.
/// Raise the number when one covers something else: during a rolling upgrade, each build
/// then compares only its own kind.
const SPACE: &str = "settings-3";

/// The same of release 0.8.0. A node removes its entry, so it has one only while it runs that.
const FORMER_SPACE: &str = "settings-2";

/// The [`daemon_config::Config::client_listeners`] of each node, under the same key.
const LISTENERS_SPACE: &str = "client-listeners";

/// One byte under the same key: 1 if the node has a flush budget, else 0.
const FLASH_SPACE: &str = "flash";

/// What the checksums are of, in their order.
const PARTS: [&str; 5] = [
    "mirror",
    "MQTT",
    "transform",
    "topic default",
    "MQTT will or partition",
];

/// Pause between attempts while the controller has no quorum.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Stores this node's host name and listeners, and its checksums whenever its settings change. A
/// witness stores no records, so it may differ.
pub(crate) async fn register(shard: Rc<Shard>) {
    let (host, changed) = (
        daemon_config::machine_name().into_bytes(),
        &shard.site.changed,
    );
    let listeners = shard.config().client_listeners().into_bytes();
    let flash = vec![u8::from(shard.process().is_on_flash)];
    let logins = vec![u8::from(shard.config().has_logins())];
    loop {
        let (seen, mut value) = (changed.seen(), Vec::new());
        if !shard.config().is_witness {
            let checksums = shard.settings().shared_checksums();
            value.extend(checksums.map(u32::to_be_bytes).concat());
            value.extend(crate::site::version_in_force(&shard).to_be_bytes());
        }
        while changed.seen() == seen {
            let entries = [
                (HOSTS_SPACE, Some(&host)),
                (LISTENERS_SPACE, Some(&listeners)),
                (FLASH_SPACE, Some(&flash)),
                (LOGINS_SPACE, Some(&logins)),
                (SPACE, Some(&value)),
                (FORMER_SPACE, None),
            ];
            let is_stored = store(&shard, entries).await;
            if changed.seen() == seen {
                let pause = (!is_stored).then_some(RETRY_INTERVAL);
                changed.wait_at_most(pause).await;
            }
        }
    }
}

/// The version of the catalog whose site settings a node had when it stored this value.
fn site_version(value: &[u8]) -> Option<u64> {
    let bytes = value.get(PARTS.len() * size_of::<u32>()..)?.first_chunk()?;
    Some(u64::from_be_bytes(*bytes))
}

/// The checksums by node, without those that a node has left behind on its return to 0.8.0.
fn checksums(catalog: &CatalogSnapshot) -> impl Iterator<Item = (&str, &[u8])> {
    let entries = catalog.entries(SPACE);
    entries.filter(|(node, _)| catalog.entry(FORMER_SPACE, node).is_none())
}

/// Whether the catalog has the checksums of a node's settings.
pub(crate) fn is_registered(catalog: &CatalogSnapshot, node: i32) -> bool {
    let value = catalog.entry(SPACE, &node.to_string());
    value.is_some_and(|value| value.is_empty() || site_version(value).is_some())
}

/// Whether all data nodes that are up have registered this node's mirrors, MQTT settings and
/// transforms. It reads the declared modules.
pub(crate) fn are_routes_shared(shard: &Shard) -> bool {
    if !shard.is_clustered() {
        return true;
    }
    let [mirrors, mqtt, transforms, ..] = shard.settings().shared_checksums();
    let own = [mirrors, mqtt, transforms].map(u32::to_be_bytes).concat();
    checksums(&shard.catalog()).all(|(node, value)| {
        let is_up = node
            .parse()
            .is_ok_and(|node| crate::peers::is_up(shard, node));
        !is_up || value.is_empty() || value.starts_with(&own)
    })
}

/// Whether all data nodes have registered a flush budget.
pub(crate) fn is_all_flash(catalog: &CatalogSnapshot) -> bool {
    catalog.nodes().keys().all(|node| {
        let entry = catalog.entry(FLASH_SPACE, &node.to_string());
        catalog.is_removed(*node) || catalog.is_witness(*node) || entry == Some(&[1])
    })
}

/// The host name of a node, if it has registered one.
pub(crate) fn host(shard: &Shard, catalog: &CatalogSnapshot, node: i32) -> Option<String> {
    if node == shard.node_id() {
        return Some(daemon_config::machine_name());
    }
    let host = catalog.entry(HOSTS_SPACE, &node.to_string())?;
    Some(String::from_utf8_lossy(host).into_owned())
}

/// Sets or removes this node's entries in these spaces; returns whether nothing had to change.
async fn store(shard: &Rc<Shard>, entries: [(&'static str, Option<&Vec<u8>>); 6]) -> bool {
    let (key, catalog) = (shard.node_id().to_string(), shard.catalog());
    let mut missing = Vec::from(entries.map(|(space, value)| (space, value.cloned())));
    missing.retain(|(space, value)| catalog.entry(space, &key) != value.as_deref());
    if missing.is_empty() {
        return true;
    }
    let stored = controller::change(shard, move |catalog, context| {
        let view = catalog.view();
        let layers = view.layers(context.node_id, &context.static_configs);
        let mut planner = context.planner(catalog, layers);
        let set = |(space, value)| planner.set_entry(space, &key, value).ok();
        (missing.iter().cloned().filter_map(set).collect(), ())
    });
    // The catalog shows whether it worked.
    let _outcome: Result<(), _> = stored.await;
    false
}

/// One sentence for each part of the settings in which the members differ.
pub(crate) fn differences(catalog: &CatalogSnapshot) -> impl Iterator<Item = String> {
    PARTS.into_iter().enumerate().filter_map(|(index, part)| {
        let mut by_checksum: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
        for (node, value) in checksums(catalog) {
            let is_member = node.parse().is_ok_and(|node| !catalog.is_removed(node));
            let checksum = value.chunks(size_of::<u32>()).nth(index);
            // A node that has yet to take the applied settings does so by itself.
            let is_current =
                site_version(value).unwrap_or(0) == catalog.entries_changed_at(SITE_SPACE);
            if let Some(checksum) = checksum.filter(|_| is_member && is_current) {
                let nodes = by_checksum.entry(checksum).or_default();
                nodes.push(format!("node {node}"));
            }
        }
        let mut groups: Vec<String> = by_checksum.values().map(|one| one.join(", ")).collect();
        groups.stable_sort();
        (groups.len() > 1).then(|| {
            let groups = groups.join(" against ");
            format!("the {part} settings differ ({groups}); give all nodes the same ones")
        })
    })
}

/// Whether another member has registered a listener that authenticates.
pub fn has_member_with_login(shard: &Shard) -> bool {
    let catalog = shard.catalog();
    let is_member = |node| node != shard.node_id() && !catalog.is_removed(node);
    let mut entries = catalog.entries(LOGINS_SPACE);
    entries.any(|(key, value)| key.parse().is_ok_and(is_member) && value == [1])
}

/// The listeners for clients that this node lacks, each with a member that has it.
pub(crate) fn missing_listeners(shard: &Shard) -> Vec<(String, i32)> {
    let catalog = shard.catalog();
    let registered = catalog.entries(LISTENERS_SPACE).filter_map(|(key, lines)| {
        let node = key.parse().ok()?;
        let (host, lines) = (
            catalog.entry(HOSTS_SPACE, key)?,
            std::str::from_utf8(lines).ok()?,
        );
        let has_clients = !catalog.is_removed(node) && !catalog.is_witness(node);
        has_clients.then_some(Registered { node, host, lines })
    });
    client_listeners::missing(shard.node_id(), &Vec::from_iter(registered))
}

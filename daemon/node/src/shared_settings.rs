//! Settings that must be the same on all nodes of a cluster, and which nodes differ.
//!
//! Each node registers checksums of its settings in the catalog, and its host name. A node that
//! differs keeps running, because a change reaches the nodes one after the other.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use kafka_lite::catalog::CatalogSnapshot;

use crate::controller;
use crate::shard::Shard;

/// The catalog's entries: the key is a node id in decimal, the value big-endian CRC-32C.
/// Further ones may be appended, so a value may lack the last ones.
/// Raise the number when one covers something else: during a rolling upgrade, each build
/// then compares only its own kind.
const SPACE: &str = "settings-2";

/// The host name of each node, under the same key.
const HOSTS_SPACE: &str = "hosts";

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

/// Stores this node's checksums and host name. A witness stores no records, so it may differ.
pub(crate) async fn register(shard: Rc<Shard>) {
    let host = store(
        Rc::clone(&shard),
        HOSTS_SPACE,
        config::machine_name().into_bytes(),
    );
    drop(monoio::spawn(host));
    if !shard.config().is_witness {
        let checksums = shard.config().shared_checksums();
        store(shard, SPACE, checksums.map(u32::to_be_bytes).concat()).await;
    }
}

/// The host name of a node, if it has registered one.
pub(crate) fn host(shard: &Shard, catalog: &CatalogSnapshot, node: i32) -> Option<String> {
    if node == shard.node_id() {
        return Some(config::machine_name());
    }
    let host = catalog.entry(HOSTS_SPACE, &node.to_string())?;
    Some(String::from_utf8_lossy(host).into_owned())
}

/// Sets this node's entry in a space, unless the catalog has it.
async fn store(shard: Rc<Shard>, space: &'static str, value: Vec<u8>) {
    let key = shard.node_id().to_string();
    while shard.catalog().entry(space, &key) != Some(&value) {
        let (key, value) = (key.clone(), value.clone());
        let stored = controller::change(&shard, move |catalog, context| {
            let view = catalog.view();
            let layers = view.layers(context.node_id, &context.static_configs);
            let mut planner = context.planner(catalog, layers);
            let command = planner.set_entry(space, &key, Some(value.clone()));
            (command.into_iter().collect(), ())
        });
        // The catalog shows whether it worked.
        let _outcome: Result<(), _> = stored.await;
        monoio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// One sentence for each part of the settings in which the members differ.
pub(crate) fn differences(catalog: &CatalogSnapshot) -> impl Iterator<Item = String> {
    PARTS.into_iter().enumerate().filter_map(|(index, part)| {
        let mut by_checksum: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
        for (node, value) in catalog.entries(SPACE) {
            let is_member = node.parse().is_ok_and(|node| !catalog.is_removed(node));
            let checksum = value.chunks(size_of::<u32>()).nth(index);
            if let Some(checksum) = checksum.filter(|_| is_member) {
                let nodes = by_checksum.entry(checksum).or_default();
                nodes.push(format!("node {node}"));
            }
        }
        let mut groups: Vec<String> = by_checksum.values().map(|one| one.join(", ")).collect();
        groups.sort();
        (groups.len() > 1).then(|| {
            let groups = groups.join(" against ");
            format!("the {part} settings differ ({groups}); give all nodes the same ones")
        })
    })
}

//! Rolling upgrades: which protocol version a cluster uses.
//!
//! The catalog holds the version that all members read. It rises only while all of them are up and
//! offer a newer one; what a node that is down will run next is unknown. From then on a node that
//! lacks the version gets no link and no admission. The exception is a member that is down and is
//! being replaced or removed: it would hold the version back for ever.

use kafka_lite::catalog::{CatalogSnapshot, Command};

use crate::link::{VERSIONS, Versions};

/// The protocol version that has moves, without which no node can be replaced or removed.
pub(super) const MOVES_VERSION: u16 = 2;

/// The versions that a node offers in its greeting. `limit` is `cluster.protocol.version`: it keeps
/// the cluster from going higher, and has no effect below what is agreed.
pub fn offered_versions(agreed: u16, limit: Option<u16>) -> Versions {
    let max = limit.map_or(VERSIONS.max, |limit| limit.max(agreed).min(VERSIONS.max));
    Versions {
        min: agreed.max(VERSIONS.min).min(max),
        max,
    }
}

/// The version to which the cluster may be raised now. `offered` gives the newest version of a
/// member, or `None` if it is down. `own` is the node that asks; it may not be registered yet.
pub fn next_protocol_version(
    catalog: &CatalogSnapshot,
    own: i32,
    offered: impl Fn(i32) -> Option<u16>,
) -> Option<u16> {
    let members = catalog.nodes().keys().copied().chain([own]);
    let common = members.map(offered).min().flatten()?;
    (common > catalog.protocol_version()).then_some(common)
}

/// The newest version that the cluster may use once the node at the address of `leaving` is gone.
/// While that node is up, its offer counts like any other.
pub(super) fn version_without(
    catalog: &CatalogSnapshot,
    leaving: i32,
    offered: impl Fn(i32) -> Option<u16>,
) -> u16 {
    let address = |node_id: i32| {
        let node = catalog.nodes().get(&node_id)?;
        Some((node.rpc_host.to_ascii_lowercase(), node.rpc_port))
    };
    let is_gone = |node_id| address(node_id) == address(leaving) && offered(node_id).is_none();
    let members = catalog.nodes().keys().copied().filter(|id| !is_gone(*id));
    let common = members.map(&offered).min().flatten();
    common.unwrap_or(0).max(catalog.protocol_version())
}

/// Raises the version ahead of the `commands` that replace or remove `leaving`, if they need that
/// and only that node holds it back.
pub fn raise_version_for_removal(
    catalog: &CatalogSnapshot,
    leaving: i32,
    offered: impl Fn(i32) -> Option<u16>,
    commands: &mut Vec<Command>,
) {
    let version = version_without(catalog, leaving, offered);
    if version > catalog.protocol_version() && !catalog.is_readable_by_all(commands) {
        commands.insert(0, Command::SetProtocolVersion { version });
    }
}

/// Why a starting node with these versions cannot be a member.
pub fn version_refusal(catalog: &CatalogSnapshot, visitor: Versions) -> Option<String> {
    let (agreed, Versions { min, max }) = (catalog.protocol_version(), visitor);
    (!(min..=max).contains(&agreed)).then(|| {
        format!(
            "the cluster uses protocol version {agreed}, and this release has {min} to {max}; \
             install the release that the other nodes run"
        )
    })
}

//! Rolling upgrades: which protocol version a cluster uses.
//!
//! The catalog holds the version that all members read. It rises only while all of them are up and
//! offer a newer one; what a node that is down will run next is unknown. From then on a node that
//! lacks the version gets no link and no admission.

use kafka_lite::catalog::{CatalogSnapshot, OLDEST_MEMBER_VERSION};

use crate::link::{VERSIONS, Versions};

/// The versions that a node offers in its greeting. `limit` is `cluster.protocol.version`: it keeps
/// the cluster from going higher, and has no effect below what every member has.
pub fn offered_versions(agreed: u16, limit: Option<u16>) -> Versions {
    let in_use = agreed.max(OLDEST_MEMBER_VERSION);
    let max = limit.map_or(VERSIONS.max, |limit| limit.max(in_use).min(VERSIONS.max));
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

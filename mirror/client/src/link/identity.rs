//! Whether a broker that was dialled belongs to the centre.
//!
//! What it is        a Metadata request for no topics on every new connection, before any other
//!                   request. An address that the centre advertises may lead elsewhere from here:
//!                   `localhost:9092` is the gateway itself.
//! Invariants        1. no broker with the gateway's own cluster id becomes ready.
//!                   2. all ready connections lead to one cluster.
//!                   3. only a bootstrap address can introduce another cluster as the centre.

use kafka_lite::api::ApiKey;
use kafka_lite::api::metadata::{MetadataRequest, MetadataResponse};
use mirror_policy::brokers::Address;
use mirror_policy::time::Now;
use mirror_policy::warnings::Kind;

use super::{Link, Purpose};
use crate::ConnectionId;

/// The cluster ids that a broker's is compared with.
#[derive(Debug, Default)]
pub struct Clusters {
    /// Of this gateway; empty if unknown.
    own: String,
    centre: Option<String>,
    /// The centre was replaced, and the owner of the link has not handled that yet.
    pub has_changed: bool,
}

impl Clusters {
    pub fn new(own: &str) -> Self {
        Self {
            own: own.to_owned(),
            ..Self::default()
        }
    }

    /// Stored progress names this cluster as the centre.
    pub fn expect(&mut self, cluster_id: &str) {
        if self.centre.is_none() && !cluster_id.is_empty() && cluster_id != self.own {
            self.centre = Some(cluster_id.to_owned());
        }
    }
}

impl<P> Link<P> {
    /// Asks a new connection for its cluster id.
    ///
    /// Errors: the broker cannot be asked.
    pub(super) fn ask_identity(&mut self, now: &Now, id: ConnectionId) -> Result<(), String> {
        let version = self.version(id, ApiKey::Metadata);
        let version = version.map_err(|_| "the broker does not support Metadata")?;
        let request = MetadataRequest {
            topics: Some(Vec::new()),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        self.put(now, id, version, &request, Purpose::Identity);
        Ok(())
    }

    /// Makes the connection ready if it leads to the centre.
    ///
    /// Errors: where it leads instead, and what to change.
    pub(super) fn handle_identity(
        &mut self,
        now: &Now,
        id: ConnectionId,
        response: &MetadataResponse<'_>,
    ) -> Result<(), String> {
        let Some(address) = self.connections.get(&id).map(|one| one.address.clone()) else {
            return Ok(());
        };
        self.check_rebootstrap(id, response)?;
        let found = response.cluster_id.as_deref().unwrap_or_default();
        let remedy = match self.bootstrap.contains(&address) {
            true => "correct mirror.bootstrap",
            false => "the centre advertises this address; correct its advertised.listeners",
        };
        if !found.is_empty() && found == self.clusters.own {
            return Err(format!(
                "the broker is this gateway itself (cluster id {found}): {remedy}"
            ));
        }
        let dial = self.dials.entry(address.clone()).or_default();
        let before = dial.cluster_id.replace(found.to_owned());
        // A stored address may have passed to another cluster before anything was forwarded.
        let stored_id = (self.is_stored(&address)).then(|| self.brokers.known.cluster_id.clone());
        let centre = self.clusters.centre.clone().or(stored_id);
        if let Some(centre) = centre.filter(|centre| centre != found) {
            if !self.is_replacement(&address, before.as_ref() == Some(&centre), found) {
                return Err(format!(
                    "the broker belongs to cluster {found}, not to the centre's {centre}: {remedy}"
                ));
            }
            let text = format!(
                "the centre's cluster id at {address} changed from {centre} to {found}; records \
                 that the old cluster acknowledged are not sent again, unless the mirror has used \
                 this one before"
            );
            self.warnings.warn(now, Kind::Cluster, &text);
            self.clusters.has_changed = true;
            self.metadata.mark_all_stale();
        }
        self.clusters.centre = Some(found.to_owned());
        if !self.defer_stored(now, id) {
            self.handle_ready(now, id);
        }
        Ok(())
    }

    /// Whether another cluster has taken the centre's place: nothing of the old one is connected,
    /// and a bootstrap address that led to it, or most bootstrap addresses, lead to the new one.
    fn is_replacement(&self, address: &Address, was_centre: bool, found: &str) -> bool {
        let dials = self.bootstrap.iter().filter_map(|one| self.dials.get(one));
        let agreeing = dials.filter(|dial| dial.cluster_id.as_deref() == Some(found));
        let is_majority = agreeing.count() * 2 > self.bootstrap.len();
        self.bootstrap.contains(address) && !self.is_up() && (was_centre || is_majority)
    }
}

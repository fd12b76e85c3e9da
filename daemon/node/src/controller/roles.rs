//! Catalog changes that follow from the state of the cluster: the protocol version, the role of the
//! second of two nodes, and a witness's report that it has dropped records.
//!
//! What it is not    the rules: those are in `cluster::control`.

use std::rc::Rc;
use std::time::Duration;

use cluster::control::{next_protocol_version, plan_roles};
use daemon_runtime::task;
use kafka_lite::catalog::{Catalog, CatalogSnapshot, Command, NodeRole};
use tracing::{info, warn};

use super::{Controller, PlanContext, change};
use crate::peers;
use crate::shard::Shard;

/// Time between two checks. A change is made when two in a row ask for it, so that a cluster that
/// is forming passes its second node without one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The catalog's entries, without a value, of the witnesses that have dropped records which a data
/// node lacks. The key is the node id in decimal.
const OVERFLOW_SPACE: &str = "witness.overflow";

/// The witnesses that have dropped records which one data node still lacks.
pub(crate) fn overflowed_witnesses(catalog: &CatalogSnapshot) -> impl Iterator<Item = i32> {
    let has_entry = |id: &i32| catalog.entry(OVERFLOW_SPACE, &id.to_string()).is_some();
    catalog.witnesses().filter(has_entry)
}

impl Controller {
    /// Makes the changes that are due, for ever.
    pub(super) async fn follow_cluster_state(self: Rc<Self>, shard: Rc<Shard>) {
        let (mut was_role_due, mut reported_overflows) = (false, 0);
        while !shard.is_stopping() {
            task::sleep(CHECK_INTERVAL).await;
            if self.partition.replica().leader().is_none() || self.is_recovering.get() {
                continue;
            }
            let leads = self.partition.leadership().is_some();
            if leads {
                self.raise_protocol_version(&shard).await;
            }
            if shard.config().is_witness {
                self.report_overflow(&shard, &mut reported_overflows).await;
            }
            was_role_due = self.assign_roles(&shard, leads, was_role_due).await;
        }
    }

    async fn raise_protocol_version(&self, shard: &Rc<Shard>) {
        let catalog = self.snapshot();
        let offered = |node| peers::offered_version(shard, node);
        let Some(version) = next_protocol_version(&catalog, shard.node_id(), offered) else {
            return;
        };
        let raised = change(shard, move |now, _context| {
            // A node that was admitted meanwhile may run an older release.
            let is_due =
                now.view().nodes() == catalog.nodes() && now.view().protocol_version() < version;
            let command = is_due.then_some(Command::SetProtocolVersion { version });
            (command.into_iter().collect(), is_due)
        });
        if raised.await == Ok(true) {
            info!(
                version,
                "raised the cluster's protocol version; older releases can no longer be members"
            );
        }
    }

    /// Returns whether a change of roles is due and not made.
    async fn assign_roles(&self, shard: &Rc<Shard>, leads: bool, was_due: bool) -> bool {
        let role = match shard.config().has_two_voters {
            true => NodeRole::Partner,
            false => NodeRole::Standby,
        };
        let plan = move |catalog: &Catalog, context: &PlanContext| {
            let configs = &context.static_configs;
            let plan = plan_roles(catalog, configs, context.node_id, leads, role);
            (plan.commands, plan.not_raised)
        };
        let is_due = !plan(&self.log.catalog(), &self.context).0.is_empty();
        if !is_due || !was_due {
            return is_due;
        }
        let Ok(not_raised) = change(shard, plan).await else {
            return true;
        };
        if let Some((node, role)) = self.snapshot().second_node() {
            info!(
                node,
                role = role.name(),
                "the cluster has two nodes and cannot fail over"
            );
        }
        if let Some((first, reason)) = not_raised.first() {
            let topics = not_raised.len();
            warn!(topics, first, reason, "some topics keep one replica");
        }
        false
    }

    /// Keeps this witness's entry true. It is in the catalog so that it outlasts a restart, after
    /// which the witness cannot tell what it has dropped.
    async fn report_overflow(&self, shard: &Rc<Shard>, reported: &mut u64) {
        let (groups, own) = (shard.state().groups(), shard.node_id());
        let has_entry = overflowed_witnesses(&self.snapshot()).any(|id| id == own);
        let count = groups.overflow_count();
        let needs_entry = (has_entry || count > *reported) && groups.may_lack_needed_records();
        let command = Command::SetEntry {
            space: OVERFLOW_SPACE.to_owned(),
            key: own.to_string(),
            value: needs_entry.then(Vec::new),
        };
        let plan = move |_: &Catalog, _: &PlanContext| (vec![command.clone()], ());
        if needs_entry == has_entry || change(shard, plan).await.is_ok() {
            *reported = count;
        }
    }
}

/// Why a data directory does not fit `cluster.witness`.
pub(super) fn role_mismatch(shard: &Shard, catalog: &CatalogSnapshot) -> Option<String> {
    let (node, directory) = (shard.node_id(), shard.config().data_dir.display());
    let (is, remedy) = match (catalog.is_witness(node), shard.config().is_witness) {
        (true, false) => ("a witness, which lacks most records", "with"),
        (false, true) if catalog.nodes().contains_key(&node) => ("a data node", "without"),
        (true, true) | (false, _) => return None,
    };
    Some(format!(
        "data directory {directory}: node {node} is {is}; start it {remedy} --witness, or on an \
         empty directory"
    ))
}

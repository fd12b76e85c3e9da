//! The part of the memory plan that is lent to transforms, and to mirrors and bridges that the
//! files did not have at the start.
//!
//! Requests, responses, partitions and MQTT connections each give the same fraction of their
//! budget. They are the large ones, and can shrink while the process runs.

use std::rc::Rc;
use std::time::Duration;

use config::Config;
use kafka_lite::catalog::{Command, NodeState};
pub use node_base::share::{CurrentShare, Share};
use runtime::task;

use super::{Protocol, Shard};
use crate::controller;

/// Pause between attempts while the controller has no quorum.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Shard {
    /// What the transforms of the process take from the other budgets.
    pub fn transform_bytes(&self) -> u64 {
        self.transform_bytes.get()
    }

    /// Takes `bytes` for the transforms of the process, in the place of what was taken before.
    pub fn set_transform_bytes(self: &Rc<Self>, bytes: u64) {
        if self.transform_bytes.replace(bytes) != bytes {
            self.update_share();
        }
    }

    /// Reduces this shard's budgets by the share; shard 0 also sets the limits of the process.
    pub(crate) fn update_share(self: &Rc<Self>) {
        let settings = self.settings();
        let share = Share::of(
            &self.budgets.plan,
            self.shard_count(),
            self.transform_bytes.get() + self.uplink_bytes(&settings),
        );
        if self.budgets.set_share(share, !settings.mirrors.is_empty()) && self.id() == 0 {
            self.process.transform_share.set(share);
            if self.is_clustered() {
                task::spawn(publish_replicas_max(Rc::clone(self)));
            }
        }
    }

    /// What the mirrors and bridges of `settings` need beyond the plan, in the whole process.
    fn uplink_bytes(&self, settings: &Config) -> u64 {
        let (plan, shards) = (&self.budgets.plan, u64::from(self.shard_count()));
        let mirrors = u64::from(!settings.mirrors.is_empty()) * plan.mirrors_need_bytes();
        let planned = plan.mirror_bytes * shards + self.config().mqtt_bridge_bytes();
        (mirrors * shards + settings.mqtt_bridge_bytes()).saturating_sub(planned)
    }

    /// Checks that the partitions and MQTT clients of this node fit beside the uplinks of
    /// `settings` and transforms that take `transform_bytes`.
    ///
    /// # Errors
    /// What does not fit.
    pub fn check_share(&self, settings: &Config, transform_bytes: u64) -> Result<(), String> {
        let (process, catalog) = (self.process(), self.catalog());
        let bytes = transform_bytes + self.uplink_bytes(settings);
        let share = Share::of(&self.budgets.plan, self.shard_count(), bytes);
        let adds_uplinks = self.uplink_bytes(settings) > self.uplink_bytes(&self.settings());
        let (users, remedy) = match (bytes > transform_bytes, adds_uplinks) {
            (false, _) => ("transforms", "or lower the transform's memory limit"),
            (true, false) => (
                "transforms and uplinks",
                "or lower the transform's memory limit",
            ),
            (true, true) => ("added mirrors, bridges and transforms", "and restart"),
        };
        let taken = format!(
            "the {users} would take {} MiB of `memory`",
            bytes.div_ceil(1 << 20)
        );
        if adds_uplinks && share.is_largest() {
            return Err(format!(
                "{taken}, which leaves too little; raise `memory` {remedy}"
            ));
        }
        let is_here = |topic, index| controller::home(self, topic, index).is_some();
        let partitions = catalog.topics().flat_map(|topic| {
            let indexes = (0..).take(topic.partitions.len());
            indexes.filter(move |index| is_here(topic, *index))
        });
        let partitions = u64::try_from(partitions.count()).unwrap_or(u64::MAX);
        let partitions_max = self.budgets.plan.partitions_max() * u64::from(self.shard_count());
        let mut uses = vec![("partitions", partitions, partitions_max)];
        if self.config().mqtt_connections_max.is_none() {
            let count = process.connection_count(Protocol::Mqtt);
            uses.push(("MQTT connections", count, process.mqtt_connections_max));
        }
        let current = process.transform_share.get();
        for (what, count, planned) in uses {
            let left = share.rest_of(planned);
            if count > left && left < current.rest_of(planned) {
                return Err(format!(
                    "{taken}, which leaves space for {left} {what}, but there are {count}; raise \
                     `memory` {remedy}"
                ));
            }
        }
        Ok(())
    }
}

/// Other nodes place replicas on this one, so the catalog must have its limit.
async fn publish_replicas_max(shard: Rc<Shard>) {
    let share = shard.process.transform_share.get();
    // A later share has its own task.
    while !shard.is_stopping() && shard.process.transform_share.get() == share {
        let changed = controller::change(&shard, |catalog, context| {
            let node_id = context.node_id;
            let replicas_max = u32::try_from(context.partitions_max).unwrap_or(u32::MAX);
            let known = catalog.view().node_state(node_id);
            let stale = known.filter(|state| state.replicas_max != replicas_max);
            let command = stale.map(|state| Command::SetNodeState {
                node_id,
                state: NodeState {
                    replicas_max,
                    ..state
                },
            });
            (Vec::from_iter(command), ())
        });
        if changed.await.is_ok() {
            return;
        }
        task::sleep(RETRY_INTERVAL).await;
    }
}

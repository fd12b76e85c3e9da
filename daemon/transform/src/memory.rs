//! How much of `memory` the transforms take from the other budgets.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use config::transform::pool_of;
use kafka_lite::catalog::{Command, NodeState};
use node::controller;
use node::shard::Shard;
use node::shard::share::Share;
use transform::Definition;

use super::modules::HOME_SHARD;
use super::running::Backoff;

/// The most that transforms can use, from each definition and the bytes of its compiled module.
pub(super) fn needed_bytes<'a>(
    shard: &Shard,
    transforms: impl Iterator<Item = (&'a Definition, usize)>,
) -> u64 {
    let shards = usize::from(shard.shard_count());
    let each = transforms.map(|(definition, code_bytes)| {
        let instance_bytes = definition.instance_bytes_max();
        code_bytes.saturating_add(instance_bytes.saturating_mul(shards))
    });
    let limit_bytes = pool_of(shard.process().memory_bytes).limit_bytes();
    let bytes = each.fold(0, usize::saturating_add).min(limit_bytes);
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// Checks that the partitions and MQTT clients of this node fit beside a share of `bytes`.
pub(super) fn check_fits(shard: &Shard, bytes: u64) -> Result<(), String> {
    let (share, process, catalog) = (Share::of(shard, bytes), shard.process(), shard.catalog());
    let is_here = |topic, index| controller::home(shard, topic, index).is_some();
    let partitions = catalog.topics().flat_map(|topic| {
        let indexes = (0..).take(topic.partitions.len());
        indexes.filter(move |index| is_here(topic, *index))
    });
    let partitions = u64::try_from(partitions.count()).unwrap_or(u64::MAX);
    let partitions_max = shard.budgets().plan.partitions_max() * u64::from(shard.shard_count());
    let mut uses = vec![("partitions", partitions, partitions_max)];
    if shard.config().mqtt_connections_max.is_none() {
        let counts = process.mqtt_connections.iter();
        let count = counts.map(|one| u64::from(one.load(Ordering::Relaxed)));
        uses.push((
            "MQTT connections",
            count.sum(),
            process.mqtt_connections_max,
        ));
    }
    let current = process.transform_share.get();
    for (what, count, planned) in uses {
        let left = share.rest_of(planned);
        if count > left && left < current.rest_of(planned) {
            return Err(format!(
                "the transforms would take {} MiB of `memory`, which leaves space for {left} \
                 {what}, but there are {count}; raise `memory` or lower the transform's memory limit",
                bytes.div_ceil(1 << 20),
            ));
        }
    }
    Ok(())
}

/// Takes `bytes` from the other budgets, in the place of what was taken before.
pub(super) fn take(shard: &Rc<Shard>, bytes: u64) {
    shard.set_transform_share(Share::of(shard, bytes));
    if shard.id() == HOME_SHARD && shard.is_clustered() {
        drop(monoio::spawn(publish_replicas_max(Rc::clone(shard))));
    }
}

/// Other nodes place replicas on this one, so the catalog must have its limit.
async fn publish_replicas_max(shard: Rc<Shard>) {
    let mut backoff = Backoff::new();
    loop {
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
        if changed.await.is_ok() || shard.is_stopping() {
            return;
        }
        backoff.wait().await;
    }
}

//! The NUMA nodes, where the shards of a running broker are, and whether its memory is locked.

use std::collections::BTreeMap;

use admin_api::process::{Layout, ShardPlacement};
use daemon_runtime::numa::{self, Node};
use health::Finding;
use health::text::count;

use super::super::broker::Snapshot;

const NAME: &str = "layout";

pub(super) fn examine(broker: Option<&Snapshot>) -> Vec<Finding> {
    let nodes = numa::nodes();
    // Earlier releases do not report it.
    let Some(layout) = broker.and_then(|broker| broker.process.as_ref()?.layout.as_ref()) else {
        return vec![machine(&nodes)];
    };
    let wants_lock = broker.and_then(|broker| broker.setting("memory.lock")) == Some("true");
    let mut checks = vec![shards(nodes.len(), layout)];
    checks.extend(wants_lock.then(|| memory_lock(layout.memory_locked)));
    checks
}

/// The topic whose partitions have recently limited the broker.
pub(super) fn bottleneck(broker: &Snapshot) -> Option<Finding> {
    let bottleneck = broker.process.as_ref()?.bottleneck.as_ref()?;
    Some(bottleneck.finding())
}

fn list<T: ToString>(numbers: impl IntoIterator<Item = T>) -> String {
    let numbers: Vec<String> = numbers.into_iter().map(|one| one.to_string()).collect();
    numbers.join(", ")
}

fn machine(nodes: &[Node]) -> Finding {
    let describe = |node: &Node| {
        let memory = if node.has_memory {
            ""
        } else {
            " and no memory"
        };
        let processors = count(node.processors.len() as u64, "CPU");
        format!("NUMA node {} has {processors}{memory}", node.id)
    };
    Finding::ok(NAME, list(nodes.iter().map(describe)))
}

/// The shards and their CPUs, node by node.
fn describe_places(shards: &[ShardPlacement]) -> Vec<String> {
    let mut by_node = BTreeMap::<_, Vec<(usize, Option<usize>)>>::new();
    for (id, shard) in shards.iter().enumerate() {
        let key = (shard.cpu.is_none(), shard.node);
        by_node.entry(key).or_default().push((id, shard.cpu));
    }
    let mut parts = Vec::new();
    for ((is_unpinned, node), shards) in by_node {
        let plural = if shards.len() == 1 { "" } else { "s" };
        let ids = list(shards.iter().map(|(id, _)| id));
        let cpus = list(shards.iter().filter_map(|(_, cpu)| *cpu));
        let node = node.map(|node| format!(" of node {node}"));
        parts.push(match is_unpinned {
            true => format!("shard{plural} {ids} on any CPU"),
            false => format!(
                "shard{plural} {ids} on CPU{plural} {cpus}{}",
                node.unwrap_or_default()
            ),
        });
    }
    parts
}

fn shards(node_count: usize, layout: &Layout) -> Finding {
    let shards = &layout.shards;
    let mut parts = vec![count(node_count as u64, "NUMA node")];
    parts.extend(describe_places(shards));
    parts.extend(layout.own_heaps.then(|| "a heap per shard".to_owned()));
    if let Some(reason) = &layout.unbound_reason {
        parts.push(format!("not bound to nodes ({reason})"));
    }
    parts.extend_from_slice(&layout.problems);
    let detail = parts.join("; ");
    if !layout.problems.is_empty() {
        return Finding::warning(NAME, detail)
            .advise("allow sched_setaffinity in the sandbox, and raise ulimit -v and ulimit -l");
    }
    if shards.iter().any(|shard| shard.remote_memory) {
        return Finding::warning(NAME, format!("{detail}; some use another node's memory"))
            .advise("add their nodes to cpuset.mems, or take those CPUs out of cpuset.cpus");
    }
    Finding::ok(NAME, detail)
}

fn memory_lock(is_locked: bool) -> Finding {
    const NAME: &str = "memory lock";
    match is_locked {
        true => Finding::ok(NAME, "nothing is swapped out"),
        false => Finding::warning(NAME, "the limit is too low, so data may be swapped out")
            .advise("set ulimit -l or LimitMEMLOCK to unlimited"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Status::{Ok, Warning};
    use super::{Layout, ShardPlacement, shards};
    use crate::command::tools::check;

    #[test]
    fn shards_are_listed_by_node_and_remote_memory_warns() {
        let shard = |cpu, node| ShardPlacement {
            cpu: Some(cpu),
            node: Some(node),
            remote_memory: false,
        };
        let mut layout = Layout {
            shards: vec![shard(0, 0), shard(4, 1), shard(1, 0)],
            ..Layout::default()
        };
        let check = shards(2, &layout);
        let expected = "shards 0, 2 on CPUs 0, 1 of node 0; shard 1 on CPU 4 of node 1";
        assert!(
            check::text(&check).contains(expected),
            "{}",
            check::text(&check)
        );
        assert_eq!(check.status, Ok);
        layout.shards[1].remote_memory = true;
        assert_eq!(shards(2, &layout).status, Warning);
        let refused = Layout {
            shards: vec![ShardPlacement::default()],
            problems: vec!["failed to pin".to_owned()],
            ..Layout::default()
        };
        assert_eq!(shards(1, &refused).status, Warning);
    }
}

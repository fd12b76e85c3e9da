//! The NUMA nodes, where the shards of a running broker are, and whether its memory is locked.

use std::collections::BTreeMap;

use health::Finding;
use health::bottleneck::Bottleneck;
use health::text::count;
use runtime::numa::{self, Node};
use serde_json::Value;

use super::super::broker::{Snapshot, items, text};

const NAME: &str = "layout";

pub(super) fn examine(broker: Option<&Snapshot>) -> Vec<Finding> {
    let nodes = numa::nodes();
    // Earlier releases do not report it.
    let reported = broker.and_then(|broker| broker.process.get("layout"));
    let Some(layout) = reported.filter(|layout| layout.is_object()) else {
        return vec![machine(&nodes)];
    };
    let wants_lock = broker.and_then(|broker| broker.setting("memory.lock")) == Some("true");
    let mut checks = vec![shards(nodes.len(), layout)];
    checks.extend(wants_lock.then(|| memory_lock(is_set(layout, "memory_locked"))));
    checks
}

/// The topic whose partitions have recently limited the broker.
pub(super) fn bottleneck(broker: &Snapshot) -> Option<Finding> {
    let reported = broker.process.get("bottleneck")?.clone();
    Some(
        serde_json::from_value::<Bottleneck>(reported)
            .ok()?
            .finding(),
    )
}

fn is_set(object: &Value, name: &str) -> bool {
    object.get(name).and_then(Value::as_bool) == Some(true)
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
fn describe_places(shards: &[Value]) -> Vec<String> {
    let mut by_node = BTreeMap::<_, Vec<(usize, Option<u64>)>>::new();
    for (id, shard) in shards.iter().enumerate() {
        let number = |name: &str| shard.get(name).and_then(Value::as_u64);
        let key = (number("cpu").is_none(), number("node"));
        by_node.entry(key).or_default().push((id, number("cpu")));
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

fn shards(node_count: usize, layout: &Value) -> Finding {
    let shards = items(layout, "shards");
    let mut parts = vec![count(node_count as u64, "NUMA node")];
    parts.extend(describe_places(shards));
    parts.extend(is_set(layout, "own_heaps").then(|| "a heap per shard".to_owned()));
    parts.extend(text(layout, "unbound_reason").map(|why| format!("not bound to nodes ({why})")));
    let problems = items(layout, "problems").iter().filter_map(Value::as_str);
    let problems: Vec<&str> = problems.collect();
    parts.extend(problems.iter().map(|problem| (*problem).to_owned()));
    let detail = parts.join("; ");
    if !problems.is_empty() {
        return Finding::warning(NAME, detail)
            .advise("allow sched_setaffinity in the sandbox, and raise ulimit -v and ulimit -l");
    }
    if shards.iter().any(|shard| is_set(shard, "remote_memory")) {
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
    use serde_json::json;

    use super::super::Status::{Ok, Warning};
    use super::shards;
    use crate::command::tools::check;

    #[test]
    fn shards_are_listed_by_node_and_remote_memory_warns() {
        let shard = |cpu: u64, node: u64| json!({"cpu": cpu, "node": node});
        let mut layout = json!({"shards": [shard(0, 0), shard(4, 1), shard(1, 0)]});
        let check = shards(2, &layout);
        let expected = "shards 0, 2 on CPUs 0, 1 of node 0; shard 1 on CPU 4 of node 1";
        assert!(
            check::text(&check).contains(expected),
            "{}",
            check::text(&check)
        );
        assert_eq!(check.status, Ok);
        layout["shards"][1]["remote_memory"] = true.into();
        assert_eq!(shards(2, &layout).status, Warning);
        let refused = json!({"shards": [{}], "problems": ["failed to pin"]});
        assert_eq!(shards(1, &refused).status, Warning);
    }
}

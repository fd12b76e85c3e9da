//! The machine's NUMA nodes, and the rule that places shards on them.

use std::fs;

use kafka_lite::order::StableSort;

use crate::sys::process::allowed_processors;

const NODES: &str = "/sys/devices/system/node";

/// A NUMA node as far as this process may use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The kernel's number.
    pub id: usize,
    /// Its processors that the affinity mask and `cpuset.cpus` allow.
    pub processors: Vec<usize>,
    /// Whether it has memory that `cpuset.mems` allows.
    pub has_memory: bool,
}

/// Where one shard runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The processor to which it is pinned.
    pub processor: Option<usize>,
    /// The node of that processor, on a machine with several.
    pub node: Option<usize>,
    /// The process may not use that node's memory, so the kernel takes the nearest that it may.
    pub has_remote_memory: bool,
}

/// The nodes of this machine. Without NUMA, or without `/sys`, there is one.
pub fn nodes() -> Vec<Node> {
    let (allowed, with_memory) = (allowed_processors(), allowed_memory_nodes());
    let node = |id| {
        let mut processors = read_list(&format!("{NODES}/node{id}/cpulist"));
        processors.retain(|processor| allowed.contains(processor));
        Node {
            id,
            processors,
            has_memory: with_memory.is_empty() || with_memory.contains(&id),
        }
    };
    let ids = read_list(&format!("{NODES}/online"));
    let nodes: Vec<Node> = ids.into_iter().map(node).collect();
    // A container may show other processors in `/sys` than those that it runs on.
    let known_count: usize = nodes.iter().map(|node| node.processors.len()).sum();
    match known_count == allowed.len() {
        true => nodes,
        false => vec![Node {
            id: 0,
            processors: allowed,
            has_memory: true,
        }],
    }
}

/// The memory of the nodes in `cpuset.mems`, in bytes, if that excludes any node.
pub fn allowed_memory_bytes() -> Option<u64> {
    let all = read_list(&format!("{NODES}/has_memory"));
    let allowed = (all.len() > 1).then(allowed_memory_nodes)?;
    let bytes_of = |id: &usize| {
        let text = fs::read_to_string(format!("{NODES}/node{id}/meminfo")).ok()?;
        let kibibytes = text.split_once("MemTotal:")?.1.split_whitespace().next()?;
        kibibytes.parse::<u64>().ok()?.checked_mul(1024)
    };
    let is_limited = !allowed.is_empty() && allowed.len() < all.len();
    is_limited.then(|| allowed.iter().map(bytes_of).sum::<Option<u64>>())?
}

/// Whether the process was started with a memory policy, as by `numactl --interleave`.
pub fn has_inherited_policy() -> bool {
    let maps = fs::read_to_string("/proc/self/numa_maps").unwrap_or_default();
    let policy = maps.split_whitespace().nth(1);
    policy.is_some_and(|policy| !["default", "local"].contains(&policy))
}

/// Gives each shard a processor, from one node after the other. Nodes whose memory the process may
/// not use come last. With more shards than processors the others are not pinned, unless there are
/// several nodes: there a shard that moved would leave its memory behind.
pub fn place_shards(nodes: &[Node], shard_count: usize) -> Vec<Place> {
    let is_numa = nodes.len() > 1;
    let mut ranked = Vec::new();
    for node in nodes {
        ranked.extend(node.processors.iter().enumerate().map(|(rank, processor)| {
            let place = Place {
                processor: Some(*processor),
                node: is_numa.then_some(node.id),
                has_remote_memory: !node.has_memory,
            };
            (rank, place)
        }));
    }
    ranked.stable_sort_by_key(|(rank, place)| (place.has_remote_memory, *rank));
    let places = ranked.iter().map(|(_, place)| *place).cycle();
    let pinned = places.take(if is_numa { shard_count } else { ranked.len() });
    let unpinned = std::iter::repeat(Place::default());
    pinned.chain(unpinned).take(shard_count).collect()
}

/// Empty if the kernel does not say.
fn allowed_memory_nodes() -> Vec<usize> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mut lines = status.lines();
    let list = lines.find_map(|line| line.strip_prefix("Mems_allowed_list:"));
    parse_list(list.unwrap_or_default())
}

fn read_list(path: &str) -> Vec<usize> {
    parse_list(&fs::read_to_string(path).unwrap_or_default())
}

/// Reads the kernel's list format, such as `0-3,8`.
fn parse_list(text: &str) -> Vec<usize> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<usize>().ok()?..=last.parse().ok()?)
    };
    text.trim().split(',').filter_map(range).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::{Node, parse_list, place_shards};

    /// `processor@node` of each shard, with `!` for remote memory.
    fn layout(nodes: &[(&str, bool)], shard_count: usize) -> String {
        let node = |(id, (list, has_memory)): (usize, &(&str, bool))| Node {
            id,
            processors: parse_list(list),
            has_memory: *has_memory,
        };
        let nodes: Vec<Node> = nodes.iter().enumerate().map(node).collect();
        let number = |one: Option<usize>| one.map_or_else(|| "-".to_owned(), |one| one.to_string());
        let places = place_shards(&nodes, shard_count).into_iter().map(|place| {
            let mark = if place.has_remote_memory { "!" } else { "" };
            format!("{}@{}{mark}", number(place.processor), number(place.node))
        });
        places.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn shards_alternate_between_nodes() {
        let sockets = [("0-3,8-11\n", true), ("4-7,12-15\n", true)];
        assert_eq!(layout(&sockets, 4), "0@0 4@1 1@0 5@1");
        assert_eq!(layout(&[("0", true), ("1", true)], 3), "0@0 1@1 0@0");
    }

    #[test]
    fn a_cpuset_decides_which_processors_and_nodes_are_used() {
        assert_eq!(layout(&[("1-3", true), ("6", true)], 4), "1@0 6@1 2@0 3@0");
        assert_eq!(layout(&[("\n", true), ("4-7", true)], 2), "4@1 5@1");
        assert_eq!(layout(&[("0-1", false), ("2-3", true)], 3), "2@1 3@1 0@0!");
    }

    #[test]
    fn one_node_has_no_placement_of_memory() {
        assert_eq!(layout(&[("2,5", true)], 3), "2@- 5@- -@-");
    }
}

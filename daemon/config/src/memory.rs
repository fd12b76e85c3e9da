//! How much memory there is, and how many shards fit.

use std::{fs, thread};

use rustix::process::{Resource, getrlimit};

use crate::limits::{MEMORY_BYTES_MIN, SHARDS_MAX, SMALL_MEMORY_BYTES};

/// Most memory taken without being asked, in bytes, unless a shard for each processor needs more.
const AUTOMATIC_BYTES_MAX: u64 = 4 << 30;

/// Least memory per shard when the number of shards is chosen, in bytes.
const SHARD_BYTES: u64 = 256 << 20;

/// Open files that each of those shards needs: its journal, its segments and some connections.
const SHARD_OPEN_FILES: u64 = 64;

/// The processors from which a machine counts as a server. A gateway shares its few with others.
pub const SERVER_PROCESSORS_MIN: usize = 8;

/// The limit when the operator names none: a quarter of the machine's memory (other programs live
/// on a gateway too), at most four fifths of the cgroup's limit (the kernel counts page cache
/// there), and above 4 GiB only what a shard for each processor needs.
pub fn automatic_memory_bytes() -> u64 {
    let machine = machine_memory_bytes().unwrap_or(AUTOMATIC_BYTES_MAX);
    let limits = [
        cgroup_limit_bytes(),
        daemon_runtime::numa::allowed_memory_bytes(),
    ];
    let cgroup = limits.into_iter().flatten().min().unwrap_or(u64::MAX);
    choose_memory(machine, cgroup, usable_processors())
}

/// Those that a container's CPU quota and the limit of open files allow.
fn usable_processors() -> u64 {
    let processors = thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let open_files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    processors.min(open_files.div_euclid(SHARD_OPEN_FILES))
}

/// The number of shards when the operator names none: one on a slow disk, where each flush
/// takes milliseconds and those of several journals would queue up behind each other.
pub fn automatic_shards(memory_bytes: u64, processors: usize, is_disk_slow: bool) -> u16 {
    if memory_bytes < SMALL_MEMORY_BYTES || is_disk_slow {
        return 1;
    }
    let fitting = memory_bytes.div_euclid(SHARD_BYTES);
    let processors = u64::try_from(processors).unwrap_or(1);
    let shards = fitting.min(processors).clamp(1, u64::from(SHARDS_MAX));
    u16::try_from(shards).unwrap_or(1)
}

/// What to tell the operator of a large server if the automatic memory is the reason that only
/// `shards` of its processors get an automatic shard.
pub fn unused_processors(memory_bytes: u64, shards: u16, processors: usize) -> Option<String> {
    let usable = automatic_shards(u64::MAX, processors, false);
    let is_limited = shards < usable && shards == automatic_shards(memory_bytes, processors, false);
    (is_limited && shards > 1 && processors >= SERVER_PROCESSORS_MIN).then(|| {
        format!(
            "memory = \"auto\" is enough for only {shards} of the {processors} cores; to use \
             {usable}, set memory to at least {} MiB",
            (u64::from(usable) * SHARD_BYTES) >> 20
        )
    })
}

fn choose_memory(machine: u64, cgroup: u64, processors: u64) -> u64 {
    let for_all_shards = processors.min(SHARDS_MAX.into()) * SHARD_BYTES;
    let quarter = machine.div_euclid(4);
    let four_fifths = cgroup.div_euclid(5).saturating_mul(4);
    quarter
        .min(four_fifths)
        .clamp(MEMORY_BYTES_MIN, AUTOMATIC_BYTES_MAX.max(for_all_shards))
}

/// `MemTotal` of /proc/meminfo.
fn machine_memory_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}

/// The smallest `memory.max` (version 2) from our cgroup up to the root, or the limit of version 1.
fn cgroup_limit_bytes() -> Option<u64> {
    let membership = fs::read_to_string("/proc/self/cgroup").ok()?;
    let mut limits = Vec::new();
    if let Some(path) = membership.lines().find_map(|line| line.strip_prefix("0::")) {
        let mut path = path.trim_end_matches('/').to_owned();
        loop {
            limits.extend(read_limit(&format!("/sys/fs/cgroup{path}/memory.max")));
            let Some((parent, _)) = path.rsplit_once('/') else {
                break;
            };
            path = parent.to_owned();
        }
    }
    limits.extend(read_limit("/sys/fs/cgroup/memory/memory.limit_in_bytes"));
    limits.into_iter().min()
}

/// A number; `max` and a missing file are no limit.
fn read_limit(path: &str) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::{automatic_memory_bytes, automatic_shards, choose_memory, machine_memory_bytes};

    #[test]
    fn the_automatic_limit_respects_machine_and_cgroup() {
        assert_eq!(choose_memory(1 << 30, u64::MAX, 4), 256 << 20);
        assert_eq!(choose_memory(64 << 30, u64::MAX, 4), 4 << 30);
        assert_eq!(choose_memory(64 << 30, 130_000_000, 4), 104_000_000);
        assert_eq!(choose_memory(100 << 20, u64::MAX, 4), 48 << 20);
        assert!(automatic_memory_bytes() >= 48 << 20);
        assert!(machine_memory_bytes().is_some());
    }

    #[test]
    fn a_server_gets_a_shard_for_each_processor_that_its_memory_allows() {
        for (machine, cgroup, processors, shards) in [
            (256 << 30, u64::MAX, 17, 17),
            (256 << 30, u64::MAX, 96, 96),
            (32 << 30, u64::MAX, 96, 32),
            (256 << 30, 10 << 30, 96, 32),
            (2048 << 30, u64::MAX, 384, 250),
        ] {
            let memory_bytes = choose_memory(machine, cgroup, processors as u64);
            assert_eq!(automatic_shards(memory_bytes, processors, false), shards);
            // As with the 16 shards of release 0.4.0, so the partitions of each still fit.
            assert_eq!(memory_bytes, u64::from(shards) * (256 << 20));
        }
    }

    #[test]
    fn a_server_is_told_how_much_memory_its_cores_need() {
        let note = super::unused_processors(4 << 30, 16, 32).unwrap();
        assert!(
            note.contains("16 of the 32") && note.ends_with("8192 MiB"),
            "{note}"
        );
        assert_eq!(automatic_shards(8192 << 20, 32, false), 32);
        // All cores are used; a slow disk is the reason; it is a gateway.
        for (memory_bytes, shards, processors) in
            [(4 << 30, 16, 16), (4 << 30, 1, 32), (600 << 20, 2, 4)]
        {
            assert_eq!(
                super::unused_processors(memory_bytes, shards, processors),
                None
            );
        }
    }

    #[test]
    fn little_memory_means_one_shard() {
        for (memory_bytes, processors, is_card, shards) in [
            (130_000_000, 8, false, 1),
            (4 << 30, 8, false, 8),
            (1 << 30, 8, false, 4),
            (4 << 30, 2, false, 2),
            (4 << 30, 8, true, 1),
        ] {
            assert_eq!(automatic_shards(memory_bytes, processors, is_card), shards);
        }
    }
}

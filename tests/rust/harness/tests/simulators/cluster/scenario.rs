//! What a seed decides before the run: size, limits, partitions and the kinds of faults.
//!
//! Each seed leaves some kinds of faults out. With all of them at once the cluster would seldom
//! get far enough for the rare ones to matter.

use std::time::Duration;

use cluster::{Members, Settings};
use replication::NodeId;
use storage_journal::options::{LogConfig, Options};
use storage_segments::log_key::LogKey;
use test_sim::random::Random;

use crate::cluster::faults::{FAULTS, Fault};

pub(crate) const SEGMENT_BYTES: u32 = 8 * 1024;
/// Batches of this size bypass the journal.
pub(crate) const DIRECT_BYTES: usize = 2 * 1024;
/// A floor timeout that outlasts every outage of a run.
const FLOOR_HOLDS_MS: usize = 600_000;
/// The partitions that producers write to. Some runs have one more, for the broker's own records.
pub(crate) const DATA_PARTITIONS: usize = 3;
/// The partition of a node that runs alone before the cluster is formed.
pub(crate) const GROWING_PARTITION: usize = 2;

#[derive(Debug)]
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) partitions: Vec<PartitionPlan>,
    pub(crate) faults: Vec<Fault>,
    /// Longest pause between two faults of one of the two tasks that cause them.
    pub(crate) fault_interval_ms: usize,
    pub(crate) latency_micros: usize,
    /// Payload that a link takes at once.
    pub(crate) frame_bytes: usize,
    pub(crate) moves_replicas: bool,
    /// The disks are flash in one of eight seeds: those with this remainder.
    pub(crate) flash_remainder: u64,
    /// Keys seldom repeat, so compaction thins batches but leaves no holes between them.
    pub(crate) has_many_keys: bool,
    pub(crate) producers_maximum: usize,
    pub(crate) on_corruption: storage_journal::options::OnCorruption,
    commits_in_flight: usize,
    append_buffer_bytes: usize,
    floor_timeout_ms: usize,
    preferred_leader_delay_ms: usize,
    copy_bytes_per_second: usize,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub(crate) struct PartitionPlan {
    pub(crate) founders: Vec<usize>,
    pub(crate) is_compacted: bool,
    /// Retention and DeleteRecords move its log start.
    pub(crate) is_trimmed: bool,
    announces_commit: bool,
    /// It may use the disk's reserve, and a witness keeps all of it.
    pub(crate) is_controller: bool,
}

impl PartitionPlan {
    pub(crate) fn controller(founder: usize) -> Self {
        Self {
            founders: vec![founder],
            is_compacted: false,
            is_trimmed: false,
            announces_commit: true,
            is_controller: true,
        }
    }
}

impl Scenario {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed, 10);
        let nodes = if random.happens(60) { 3 } else { 5 };
        let partitions = (0..DATA_PARTITIONS)
            .map(|number| {
                let replicas = match number {
                    GROWING_PARTITION => 1,
                    _ if random.happens(50) => nodes,
                    _ => 3,
                };
                let first = random.below(nodes);
                PartitionPlan {
                    founders: (0..replicas).map(|step| (first + step) % nodes).collect(),
                    is_compacted: number == 1 || number == GROWING_PARTITION && random.happens(70),
                    is_trimmed: number == 0 || random.happens(30),
                    announces_commit: random.happens(50),
                    is_controller: false,
                }
            })
            .collect();
        let mut faults = FAULTS.to_vec();
        faults.retain(|_| random.happens(60));
        faults.extend([Fault::Isolation, Fault::LeaderChase]);
        let mut one_of = |choices: &[usize]| choices[random.below(choices.len())];
        Self {
            seed,
            nodes,
            partitions,
            faults,
            fault_interval_ms: one_of(&[300, 1000, 2500]),
            latency_micros: one_of(&[150, 600, 10_000]),
            frame_bytes: one_of(&[300, 4096, 64 * 1024]),
            moves_replicas: one_of(&[0, 1]) == 1,
            flash_remainder: 7,
            has_many_keys: one_of(&[0, 0, 1]) == 1,
            producers_maximum: storage_segments::limits::PRODUCERS_GATEWAY,
            on_corruption: storage_journal::options::OnCorruption::Halt,
            commits_in_flight: one_of(&[1, 2]),
            append_buffer_bytes: one_of(&[16 * 1024, 64 * 1024]),
            floor_timeout_ms: one_of(&[200, 200, 1000, FLOOR_HOLDS_MS]),
            preferred_leader_delay_ms: one_of(&[2000, 300_000]),
            copy_bytes_per_second: one_of(&[100_000, 50_000_000]),
        }
    }

    /// Whether a follower can miss entries that its leader no longer sends.
    pub(crate) fn may_need_copies(&self, partition: usize) -> bool {
        self.floor_timeout_ms < FLOOR_HOLDS_MS
            || self.moves_replicas
            || partition == GROWING_PARTITION
            || self.partitions[partition].is_trimmed
    }

    pub(crate) fn storage_options(&self) -> Options {
        Options {
            ring_files: 4,
            ring_file_bytes: 32 * 1024,
            commit_bytes: 16 * 1024,
            is_flash: self.seed % 8 == self.flash_remainder,
            commits_in_flight: self.commits_in_flight,
            direct_bytes: DIRECT_BYTES,
            bulk_bytes: 16 * 1024,
            append_buffer_bytes: self.append_buffer_bytes,
            log_buffer_bytes: DIRECT_BYTES + 1024,
            segment_writers: 2,
            cache_bytes: 16 * 1024,
            open_files: 4,
            producers_maximum: self.producers_maximum,
            is_cluster_member: true,
            keeps_head: true,
            on_corruption: self.on_corruption,
            ..Options::gateway(0)
        }
    }

    /// The limits are small, so that copies and changes of the leader are frequent.
    pub(crate) fn cluster_settings(&self, node: usize, process_id: u64) -> Settings {
        Settings {
            seed: self.seed * 1000 + process_id,
            replica_lag_max: ms(1500),
            floor_timeout: ms(self.floor_timeout_ms as u64),
            preferred_leader_delay: ms(self.preferred_leader_delay_ms as u64),
            sweep_interval: ms(1000),
            side_entries_max: 4,
            copy_chunk_bytes: 4096,
            copy_bytes_per_second: self.copy_bytes_per_second as u64,
            ..Settings::new(node_id(node))
        }
    }

    pub(crate) fn group_options(&self, partition: usize, wanted: Members) -> cluster::GroupOptions {
        let plan = &self.partitions[partition];
        cluster::GroupOptions {
            founders: plan.founders.iter().copied().map(node_id).collect(),
            wanted,
            log_config: LogConfig {
                // It must be ignored. Only a group that has no other member may lose records.
                flush_messages: match self.moves_replicas || partition == GROWING_PARTITION {
                    true => 1,
                    false => 100,
                },
                uses_reserve: plan.is_controller,
                ..log_config()
            },
            announces_commit: plan.announces_commit,
            is_kept_whole: plan.is_controller,
        }
    }
}

pub(crate) fn log_config() -> LogConfig {
    LogConfig {
        segment_bytes: SEGMENT_BYTES,
        ..LogConfig::default()
    }
}

pub(crate) fn log_key(partition: usize) -> LogKey {
    LogKey {
        topic_id: [7; 16],
        partition: i32::try_from(partition).unwrap(),
    }
}

/// The simulator's node numbers are the node ids.
pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId(u32::try_from(node).unwrap())
}

pub(crate) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

//! The state and the logs of transforms, collected from every shard of every node that is up.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use kafka_lite::catalog::MQTT_SESSIONS_TOPIC;
use kafka_lite::order::{CollectByInsert, StableSort};
use kafka_lite::primitive::Uuid;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use storage_policy::readers::{Reader, ReaderKind};
use transform::{Definition, Deployment, LogLine, ModuleHash, Occurrences, Place, Processor};

use super::limits::{CALL_TIMEOUT, STATUS_PARTITIONS_MAX};
use super::mirrored::missing_mirror;
use super::running::Running;
use super::{PAUSED, TransformService, module_hash, registry};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct StatusCall {
    /// Only this transform.
    name: Option<String>,
    wants_logs: bool,
    /// The topic whose leaders are wanted.
    topic: Option<String>,
}

impl Call for StatusCall {
    const ID: u16 = 81;
    type Response = Vec<ShardStatus>;
}

#[derive(Debug, Serialize, Deserialize)]
struct ShardStatus {
    node: i32,
    shard: u16,
    /// Version of the catalog at the last change of a transform.
    version: u64,
    transforms: Vec<TransformStatus>,
    /// Each partition of that topic with a replica here, and the leader that the replica follows.
    leaders: Vec<(i32, i32)>,
}

/// One transform on one shard.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct TransformStatus {
    name: String,
    is_loaded: bool,
    pub(super) fault: Option<String>,
    pub(super) lag_records: u64,
    /// In the order of [`COUNTERS`].
    counters: [u64; 7],
    partitions: Vec<PartitionStatus>,
    log_id: u64,
    lines: Vec<LogLine>,
    /// Sent in the payload of the response, which nodes of protocol version 2 ignore.
    #[serde(skip)]
    occurrences: Occurrences,
}

const COUNTERS: [&str; 7] = [
    "read_records",
    "written_records",
    "rejected_records",
    "dead_letters",
    "skipped_records",
    "failures",
    "instance_memory_bytes",
];

#[derive(Debug, Serialize, Deserialize)]
struct PartitionStatus {
    partition: i32,
    offset: Option<i64>,
    lag_records: u64,
    fault: Option<String>,
}

/// Serves the calls of other nodes.
#[expect(
    clippy::expect_used,
    clippy::missing_panics_doc,
    reason = "it cannot fail"
)]
pub fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _from, call: StatusCall, _| async move {
        let shards = of_node(&shard, &call).await;
        let transforms = shards.iter().flat_map(|one| &one.transforms);
        let occurrences = Vec::from_iter(transforms.map(|one| &one.occurrences));
        let payload = serde_json::to_vec(&occurrences).expect("its maps have text keys");
        (shards, Bytes::from(payload))
    });
}

pub(super) fn of_transform(shard: &Shard, running: &Running) -> TransformStatus {
    let lanes = shard.service::<TransformService>().lanes.borrow();
    let reader = Reader::new(ReaderKind::Transform, running.name());
    let mut partitions: Vec<PartitionStatus> =
        super::led_partitions(shard, &running.definition().input_topic)
            .iter()
            .filter_map(|partition| {
                let state = partition
                    .readers()
                    .into_iter()
                    .find(|one| one.reader == reader && !one.is_orphaned)?;
                let state = Some(state).filter(|state| state.is_known);
                let lane =
                    lanes.get(&(reader.name.clone(), partition.topic_id(), partition.index()));
                Some(PartitionStatus {
                    partition: partition.index(),
                    offset: state.as_ref().map(|state| state.position),
                    lag_records: state.map_or(0, |state| partition.lag_records(&state)),
                    fault: lane.and_then(|lane| lane.fault.borrow().clone()),
                })
            })
            .collect();
    let lag_records = partitions.iter().map(|one| one.lag_records).sum();
    partitions.stable_sort_by_key(|one| one.fault.is_none());
    partitions.truncate(STATUS_PARTITIONS_MAX);
    let of_lane = || partitions.first().and_then(|first| first.fault.clone());
    let counted = running.with_processor(|one| (*one.counters(), one.memory_bytes()));
    let (counters, memory_bytes) = counted.unwrap_or_default();
    let own_lanes = lanes
        .iter()
        .filter(|((name, ..), _)| name == running.name());
    let state_bytes: usize = own_lanes.map(|(_, lane)| lane.state_bytes.get()).sum();
    TransformStatus {
        name: running.name().to_owned(),
        is_loaded: running.is_loaded(),
        // A witness has no mirrors.
        fault: missing_mirror(shard, running)
            .filter(|_| !shard.config().is_witness)
            .or_else(|| running.fault.borrow().clone())
            .or_else(of_lane),
        lag_records,
        counters: [
            counters.read_records,
            counters.written_records,
            counters.rejected_records,
            running.dead_letters.get(),
            running.skipped_records(shard),
            counters.failures.iter().sum(),
            u64::try_from(memory_bytes + state_bytes).unwrap_or(u64::MAX),
        ],
        partitions,
        log_id: running.log_id,
        lines: Vec::new(),
        occurrences: (running.with_processor(Processor::occurrences)).unwrap_or_default(),
    }
}

pub(super) fn version(shard: &Rc<Shard>) -> u64 {
    let service = shard.service::<TransformService>();
    service.refresh(shard);
    service.take_memory(shard);
    service.version.get()
}

fn of_shard(shard: &Rc<Shard>, call: &StatusCall) -> ShardStatus {
    let service = shard.service::<TransformService>();
    let version = version(shard);
    let is_wanted = |one: &&Rc<Running>| call.name.as_ref().is_none_or(|name| name == one.name());
    let describe = |running: &Rc<Running>| {
        let mut status = of_transform(shard, running);
        if call.wants_logs {
            running.with_processor(|one| status.lines.extend(one.log().lines().cloned()));
        }
        status
    };
    ShardStatus {
        node: shard.node_id(),
        shard: shard.id(),
        version,
        transforms: service
            .all()
            .iter()
            .filter(is_wanted)
            .map(describe)
            .collect(),
        leaders: (call.topic.as_ref()).map_or_else(Vec::new, |topic| leaders(shard, topic)),
    }
}

fn leaders(shard: &Shard, topic: &str) -> Vec<(i32, i32)> {
    let catalog = shard.catalog();
    let Some(topic) = catalog.topic(topic) else {
        return Vec::new();
    };
    let leader_of = |index| {
        let partition = shard
            .state()
            .partitions()
            .get(Uuid(topic.topic_id), index)?;
        Some((index, partition.leader()?.0.cast_signed()))
    };
    (0..)
        .take(topic.partitions.len())
        .filter_map(leader_of)
        .collect()
}

async fn of_node(shard: &Rc<Shard>, call: &StatusCall) -> Vec<ShardStatus> {
    let mut all = Vec::new();
    for target in 0..shard.shard_count() {
        let call = call.clone();
        all.push(
            shard
                .call(target, move |there| of_shard(there, &call))
                .await,
        );
    }
    all
}

/// The shards of all nodes that respond, and the nodes that are up and do not.
async fn of_cluster(shard: &Rc<Shard>, call: StatusCall) -> (Vec<ShardStatus>, Vec<i32>) {
    let (mut all, mut silent) = (of_node(shard, &call).await, Vec::new());
    let catalog = shard.catalog();
    let nodes = catalog.nodes().keys().copied();
    for node in nodes.filter(|node| *node != shard.node_id() && peers::is_up(shard, *node)) {
        match peers::call(shard, node, call.clone(), Bytes::new(), CALL_TIMEOUT).await {
            Ok((mut shards, payload)) => {
                let sent: Vec<Occurrences> = serde_json::from_slice(&payload).unwrap_or_default();
                let transforms = shards.iter_mut().flat_map(|one| &mut one.transforms);
                for (transform, occurrences) in transforms.zip(sent) {
                    transform.occurrences = occurrences;
                }
                all.extend(shards);
            }
            Err(_) => silent.push(node),
        }
    }
    (all, silent)
}

/// Checks that every node that is up has the latest change and the module of a transform.
pub(super) async fn check_applied(shard: &Rc<Shard>, name: &str) -> Result<(), String> {
    let (name, wanted) = (Some(name.to_owned()), version(shard));
    let call = StatusCall {
        name,
        ..StatusCall::default()
    };
    let (shards, silent) = of_cluster(shard, call).await;
    let is_lagging = |one: &&ShardStatus| {
        one.version < wanted || one.transforms.iter().any(|one| !one.is_loaded)
    };
    let lagging = shards.iter().filter(is_lagging).map(|one| one.node);
    match lagging.chain(silent).next() {
        Some(node) => Err(format!("node {node} has not applied the change yet")),
        None => Ok(()),
    }
}

/// Checks that the leader and a majority of the replicas of each input partition have the latest
/// change of a transform. Every later leader then learns of it: see [`super::takeover`].
pub(super) async fn check_replicas(
    shard: &Rc<Shard>,
    definition: &Definition,
) -> Result<(), String> {
    if !shard.is_clustered() || definition.on == Place::Topic {
        return Ok(());
    }
    check_topic(shard, &definition.name, &definition.input_topic).await?;
    if definition.on == Place::Ingest {
        // Its leader decides what MQTT retains, and the next one begins with a current catalog.
        check_topic(shard, &definition.name, MQTT_SESSIONS_TOPIC).await?;
    }
    Ok(())
}

async fn check_topic(shard: &Rc<Shard>, transform: &str, name: &str) -> Result<(), String> {
    let catalog = shard.catalog();
    let Some(topic) = catalog.topic(name) else {
        return Ok(());
    };
    let call = StatusCall {
        name: Some(transform.to_owned()),
        wants_logs: false,
        topic: Some(name.to_owned()),
    };
    let wanted = version(shard);
    let (shards, _silent) = of_cluster(shard, call).await;
    let mut current: BTreeSet<i32> = shards.iter().map(|one| one.node).collect_by_insert();
    for lagging in shards.iter().filter(|one| one.version < wanted) {
        current.remove(&lagging.node);
    }
    let mut counts: BTreeMap<i32, usize> = BTreeMap::new();
    for status in shards.iter().filter(|one| current.contains(&one.node)) {
        for (index, leader) in &status.leaders {
            *counts.entry(*index).or_default() += usize::from(current.contains(leader));
        }
    }
    for (index, partition) in (0..).zip(topic.partitions.iter()) {
        if 2 * counts.get(&index).copied().unwrap_or(0) <= partition.replicas.len() {
            return Err(format!(
                "the leader of partition {name}-{index} or a majority of its replicas is out of \
                 reach, and records could pass around the transform there"
            ));
        }
    }
    Ok(())
}

/// The response of `GET /transforms`.
pub async fn list(shard: &Rc<Shard>) -> Value {
    let (shards, silent) = of_cluster(shard, StatusCall::default()).await;
    let catalog = shard.catalog();
    let all = registry(&shard.settings().transforms, &catalog).all();
    let mut in_order = Vec::from_iter(all.values());
    in_order.stable_sort_by_key(|deployment| deployment.chain_order());
    let describe = |(name, deployment): (&String, &Deployment)| {
        let is_paused = catalog.entry(PAUSED, name).is_some();
        let definitions = in_order.iter().map(|member| &member.definition);
        let chain = definitions.filter(|member| member.shares_chain_with(&deployment.definition));
        let chain = Vec::from_iter(chain.map(|member| member.name.clone()));
        let hash = module_hash(&shard.settings().transforms, deployment);
        transform_json(deployment, hash, is_paused, &chain, &shards)
    };
    json!({"transforms": Vec::from_iter(all.iter().map(describe)), "silent_nodes": silent})
}

fn transform_json(
    deployment: &Deployment,
    hash: Option<ModuleHash>,
    is_paused: bool,
    chain: &[String],
    shards: &[ShardStatus],
) -> Value {
    let definition = &deployment.definition;
    let parts = shards.iter().filter_map(|shard| {
        let mut transforms = shard.transforms.iter();
        Some((
            shard.node,
            transforms.find(|one| one.name == definition.name)?,
        ))
    });
    let fault = parts.clone().find_map(|(_, part)| part.fault.as_ref());
    let state = match fault {
        _ if is_paused => "paused",
        Some(_) => "stalled",
        None if parts.clone().all(|(_, part)| part.is_loaded) => "running",
        None => "loading",
    };
    let mut partitions = Vec::from_iter(parts.clone().flat_map(|(node, part)| {
        part.partitions
            .iter()
            .map(move |partition| (node, partition))
    }));
    partitions.stable_sort_by_key(|(_, one)| one.partition);
    let lag_records: u64 = parts.clone().map(|(_, part)| part.lag_records).sum();
    let partitions = partitions.into_iter().map(|(node, one)| {
        json!({"partition": one.partition, "node": node, "offset": one.offset,
            "lag_records": one.lag_records, "fault": one.fault})
    });
    let mut occurrences = Occurrences::default();
    (parts.clone()).for_each(|(_, part)| occurrences.merge(&part.occurrences));
    let mut described = json!({
        "name": definition.name,
        "on": definition.on,
        "input_topic": definition.input_topic,
        "output_topics": definition.output_topics,
        "mirror": definition.mirror,
        "chain": chain,
        // Values may be secrets.
        "variables": Vec::from_iter(definition.variables.keys()),
        "memory_bytes": definition.memory_bytes,
        "timeout_ms": definition.timeout_ms,
        "declared": deployment.is_declared,
        "builtin": definition.builtin,
        "module_sha256": hash,
        "state": state,
        "fault": fault,
        "warnings": occurrences.warnings(),
        "birth_warning": occurrences.unresolved(),
        "lag_records": (partitions.len() > 0).then_some(lag_records),
        "partitions": Vec::from_iter(partitions),
    });
    for (index, name) in COUNTERS.into_iter().enumerate() {
        let counts = parts
            .clone()
            .filter_map(|(_, part)| part.counters.get(index));
        if let Some(fields) = described.as_object_mut() {
            fields.insert(name.to_owned(), counts.sum::<u64>().into());
        }
    }
    described
}

/// The response of `GET /transforms/NAME/logs`.
pub async fn logs(shard: &Rc<Shard>, name: String) -> Value {
    let call = StatusCall {
        name: Some(name),
        wants_logs: true,
        topic: None,
    };
    let (shards, silent) = of_cluster(shard, call).await;
    let mut lines = Vec::new();
    for shard in &shards {
        for part in &shard.transforms {
            lines.extend(part.lines.iter().map(|line| (shard, part.log_id, line)));
        }
    }
    lines.stable_sort_by_key(|(_, _, line)| line.time_ms);
    let lines = lines.into_iter().map(|(shard, log_id, line)| {
        json!({"time_ms": line.time_ms, "level": if line.is_error { "error" } else { "info" },
            "text": line.text, "node": shard.node, "shard": shard.shard,
            "log": format!("{log_id:016x}"), "number": line.number})
    });
    json!({"lines": Vec::from_iter(lines), "silent_nodes": silent})
}

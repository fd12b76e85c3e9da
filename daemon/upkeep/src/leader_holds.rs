//! What lets a node at `storage.bytes.max` treat the logs that it follows like those that it leads.
//!
//! It plans with the leaders' holds, and may then ask them to pass these. Otherwise it would delete
//! even the newest records of its own partitions, and then stop those of the other leaders.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use daemon_node_base::limits::{LOG_START_REQUEST_TIMEOUT, PEER_SHORTAGE_TIME};
use daemon_runtime::task;
use kafka_lite::primitive::Uuid;
use serde::{Deserialize, Serialize};
use storage_policy::room::Unmirrored;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;

use super::capacity::{self, Capacities};
use super::eviction;

/// The first offsets that a partition's readers hold.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct LeaderHolds {
    pub(super) firm: Option<i64>,
    pub(super) yielding: Option<i64>,
    /// `None` if the firm hold never gives way.
    pub(super) priority: Option<u8>,
}

/// Asks a node for the holds of the partitions that it leads, and for the bytes that it can store.
#[derive(Serialize, Deserialize)]
struct AskHolds;

impl Call for AskHolds {
    const ID: u16 = 210;
    type Response = (Vec<(LogKey, LeaderHolds)>, u64);
}

/// Asks the leaders for these log starts, although they pass holds.
#[derive(Clone, Serialize, Deserialize)]
struct PassHolds(Vec<(LogKey, i64)>);

impl Call for PassHolds {
    const ID: u16 = 211;
    type Response = ();
}

/// Names the logs that a node follows on a nearly full device, so that their orphans give way.
#[derive(Clone, Serialize, Deserialize)]
struct NearlyFull(Vec<LogKey>);

impl Call for NearlyFull {
    const ID: u16 = 217;
    type Response = ();
}

pub(super) fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _, request: NearlyFull, _| async move {
        for id in 0..shard.shard_count() {
            let NearlyFull(mut keys) = request.clone();
            shard.send(id, move |there| {
                let partitions = there.state().partitions();
                keys.retain(|key| partitions.get(Uuid(key.topic_id), key.partition).is_some());
                let reported = &super::room_orders(there).on_nearly_full_peers;
                reported.borrow_mut().extend(keys);
            });
        }
        ((), Bytes::new())
    });
    peers::serve(shard, |shard, _, _: AskHolds, _| async move {
        let mut all = Vec::new();
        for id in 0..shard.shard_count() {
            all.extend(shard.call(id, |there| of_shard(there)).await);
        }
        ((all, capacity::own_bytes(&shard).await), Bytes::new())
    });
    peers::serve(shard, |shard, _, request: PassHolds, _| async move {
        for id in 0..shard.shard_count() {
            let PassHolds(starts) = request.clone();
            shard.send(id, move |there| {
                for (key, offset) in starts {
                    there.state().log_start_requests.add(key, true, offset);
                }
            });
        }
        ((), Bytes::new())
    });
}

fn of_shard(shard: &Shard) -> Vec<(LogKey, LeaderHolds)> {
    let until = shard.clock().now() + PEER_SHORTAGE_TIME;
    shard.state().shortage.peer_short_until.set(until);
    let partitions = shard.state().partitions().all();
    let led = partitions
        .iter()
        .filter(|one| one.is_ready() && !one.awaits_positions());
    led.map(|partition| {
        let holds = LeaderHolds {
            firm: eviction::bounds(shard, partition).hold_from,
            yielding: partition.holds(shard).yielding_from(),
            priority: match daemon_node::deletion::holds::when_full(shard, partition) {
                Unmirrored::Goes { priority } => Some(priority),
                Unmirrored::Stays => None,
            },
        };
        (partition.local_log().key(), holds)
    })
    .collect()
}

/// The holds on the other nodes, as far as they respond. Release 0.2.0 does not.
pub(super) async fn ask(
    shard: &Rc<Shard>,
    capacities: &Capacities,
) -> BTreeMap<LogKey, LeaderHolds> {
    let mut all = BTreeMap::new();
    if shard.is_clustered() {
        for (node, response) in peers::call_others(shard, AskHolds, LOG_START_REQUEST_TIMEOUT).await
        {
            if let Ok(((holds, bytes), _)) = response {
                all.extend(holds);
                capacities.handle_report(shard.clock().now(), node, bytes);
            }
        }
    }
    all
}

/// Requests log starts beyond the holds. Each leader's own `when.full` still decides.
pub(super) fn pass(shard: &Rc<Shard>, starts: Vec<(LogKey, i64)>) {
    if !starts.is_empty() {
        let shard = Rc::clone(shard);
        task::spawn(async move {
            peers::call_others(&shard, PassHolds(starts), LOG_START_REQUEST_TIMEOUT).await;
        });
    }
}

/// Tells the leaders of this shard's logs that the device is nearly full.
pub(super) fn report_nearly_full(shard: &Rc<Shard>) {
    if shard.config().is_witness {
        return;
    }
    let partitions = shard.state().partitions().all();
    let followed = partitions
        .iter()
        .filter(|one| super::is_follower(one) && one.local_log().size_bytes() > 0);
    let keys = Vec::from_iter(followed.map(|one| one.local_log().key()));
    if !keys.is_empty() {
        let shard = Rc::clone(shard);
        task::spawn(async move {
            peers::call_others(&shard, NearlyFull(keys), LOG_START_REQUEST_TIMEOUT).await;
        });
    }
}

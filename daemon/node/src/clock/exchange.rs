//! Exchanges timelines between the nodes, so that each can correct what any of them has stamped.
//!
//! A merge relates two boot clocks, so a node merges only a prompt response to its own request.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use clock_timeline::Timeline;
use daemon_node_base::limits::{
    TIMELINE_EXCHANGE_INTERVAL, TIMELINE_EXCHANGE_TIMEOUT, TIMELINE_REFRESH_INTERVAL,
};
use daemon_runtime::task;
use kafka_lite::serialize::to_postcard;
use serde::{Deserialize, Serialize};
use storage_segments::disk::Clock;

use super::timeline::{await_delivery, update};
use crate::controller::CONTROLLER_SHARD;
use crate::peers::{self, Call, CallError};
use crate::shard::Shard;

/// The payload of the response is the receiver's timeline.
#[derive(Serialize, Deserialize)]
struct FetchTimeline;

impl Call for FetchTimeline {
    const ID: u16 = 197;
    type Response = ();
}

/// Has the receiver fetch the sender's timeline. The response says whether it has.
#[derive(Serialize, Deserialize)]
struct OfferTimeline;

impl Call for OfferTimeline {
    const ID: u16 = 198;
    type Response = bool;
}

/// Serves the other nodes, and starts the tasks of the timeline.
pub(crate) fn serve(shard: &Rc<Shard>) {
    peers::serve(shard, |shard, _from, FetchTimeline, _payload| async move {
        // A node that has no timeline yet sends no payload.
        let encoded = update(&shard, |own| to_postcard(own));
        ((), Bytes::from(encoded.unwrap_or_default()))
    });
    peers::serve(shard, |shard, from, OfferTimeline, _payload| async move {
        (fetch(&shard, from).await.is_ok(), Bytes::new())
    });
    if shard.id() == CONTROLLER_SHARD {
        task::spawn(await_delivery(Rc::clone(shard)));
        if shard.is_clustered() {
            task::spawn(keep_exchanging(Rc::clone(shard)));
        }
    }
}

/// Exchanges timelines with each node after each change. A node that starts does so itself.
async fn keep_exchanging(shard: Rc<Shard>) {
    let mut exchanged_in = BTreeMap::new();
    while !shard.is_stopping() {
        for node in peers::nodes_up(&shard) {
            let round = shard
                .clock()
                .now()
                .as_secs()
                .div_euclid(TIMELINE_REFRESH_INTERVAL.as_secs());
            let state = (shard.clock_generation(), round);
            if exchanged_in.get(&node) != Some(&state) && exchange(&shard, node).await {
                exchanged_in.insert(node, state);
            }
        }
        task::sleep(TIMELINE_EXCHANGE_INTERVAL).await;
    }
}

/// Gives the other nodes what this one knows about the time.
#[inline(never)]
pub fn share(shard: &Rc<Shard>) -> impl Future<Output = ()> {
    task::boxed(shard.call_async(CONTROLLER_SHARD, |first| async move {
        if first.is_clustered() {
            for node in peers::nodes_up(&first) {
                exchange(&first, node).await;
            }
        }
    }))
}

pub(super) fn spawn_all(shard: &Rc<Shard>) {
    for node in peers::nodes_up(shard) {
        let shard = Rc::clone(shard);
        task::spawn(async move {
            exchange(&shard, node).await;
        });
    }
}

/// Returns whether both nodes have merged what they can.
async fn exchange(shard: &Rc<Shard>, node: i32) -> bool {
    let timeout = 2 * TIMELINE_EXCHANGE_TIMEOUT;
    match peers::call(shard, node, OfferTimeline, Bytes::new(), timeout).await {
        Ok((has_fetched, _)) => fetch(shard, node).await.is_ok() && has_fetched,
        Err(CallError::NotSent | CallError::Unknown) => false,
    }
}

async fn fetch(shard: &Rc<Shard>, node: i32) -> Result<(), CallError> {
    let timeout = TIMELINE_EXCHANGE_TIMEOUT;
    let deadline = shard.clock().now() + timeout;
    let ((), payload) = peers::call(shard, node, FetchTimeline, Bytes::new(), timeout).await?;
    // A process that was frozen finds the response before its timer.
    if shard.clock().now() > deadline {
        return Err(CallError::Unknown);
    }
    let theirs: Timeline = postcard::from_bytes(&payload).map_err(|_| CallError::Unknown)?;
    update(shard, |own| own.merge(&theirs)).ok_or(CallError::Unknown)
}

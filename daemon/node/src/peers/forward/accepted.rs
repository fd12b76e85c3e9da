//! Returns a forwarded batch to its writer once it has passed its transform and its schema.
//!
//! This is for live MQTT subscribers. A report may be lost, or come after the result.

use std::rc::Rc;

use bytes::Bytes;
use cluster::forward::ChainPosition;
use daemon_node_base::ShardId;
use daemon_runtime::task;
use serde::{Deserialize, Serialize};

use super::leader::Sender;
use crate::peers::limits::FORWARD_TIMEOUT;
use crate::peers::{Call, call, serve};
use crate::shard::Shard;

/// Follows the batches of a call whose sender wants reports.
pub(super) const WANTS_REPORTS: &[u8] = &[1];

/// The chain, the call's number in it, and the batch's number in the call.
pub(super) type BatchKey = (u64, u64, usize);

/// The payload is the batch as it will be stored.
#[derive(Serialize, Deserialize)]
struct Accepted {
    shard: ShardId,
    batch: BatchKey,
}

impl Call for Accepted {
    const ID: u16 = 3;
    type Response = ();
}

pub(super) const fn key_of(position: ChainPosition, number: usize) -> BatchKey {
    (position.chain, position.number, number)
}

pub(super) fn register(shard: &Shard) {
    serve(shard, |shard, _from, report: Accepted, bytes| {
        receive(&shard, report, bytes);
        async { ((), Bytes::new()) }
    });
}

/// Sends a report from the partition's leader.
pub(super) fn report(shard: &Rc<Shard>, (node, writer): Sender, batch: BatchKey, bytes: Bytes) {
    let report = Accepted {
        shard: writer,
        batch,
    };
    if node == shard.node_id() {
        return receive(shard, report, bytes);
    }
    let shard = Rc::clone(shard);
    task::spawn(async move {
        // Without the report, subscribers read the batch from the log.
        let _lost = call(&shard, node, report, bytes, FORWARD_TIMEOUT).await;
    });
}

fn receive(shard: &Rc<Shard>, report: Accepted, bytes: Bytes) {
    if report.shard >= shard.shard_count() {
        return;
    }
    shard.send(report.shard, move |there| {
        let handler = there
            .peers()
            .forwards
            .unaccepted
            .borrow_mut()
            .remove(&report.batch);
        if let Some(handler) = handler {
            handler(&bytes);
        }
    });
}

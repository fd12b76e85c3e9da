//! The order in which nodes take applied settings that change MQTT rules and transforms together.
//!
//! Rules run on the MQTT home, and transforms on the leaders of the topics. A message that met the
//! old rules and the new transforms, or the reverse, could pass a redaction that both settings
//! have. The home holds its publishers from its preparation to its switch. So the other nodes
//! switch only when all have prepared, and the home when all others have switched.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use daemon_node::controller::CONTROLLER_SHARD;
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use daemon_node::site::POLL_INTERVAL;
use daemon_runtime::task;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::SiteService;

/// The longest wait for a node that is up. One that hangs is down much earlier.
const WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct ProgressCall;

impl Call for ProgressCall {
    const ID: u16 = 231;
    /// The catalog versions for which the node has prepared, and to which it has switched.
    type Response = (u64, u64);
}

pub(super) fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _from, ProgressCall, _| async move {
        let prepared = shard.call(CONTROLLER_SHARD, |zero| {
            zero.service::<SiteService>().prepared_version.get()
        });
        let switched = shard.process().site_source().catalog_version;
        ((prepared.await.max(switched), switched), Bytes::new())
    });
}

/// On shard 0: all shards have prepared for the settings of this catalog version.
pub fn set_prepared(shard: &Shard, version: u64) {
    shard.service::<SiteService>().prepared_version.set(version);
}

/// Waits until this node may switch to the settings of this catalog version.
#[inline(never)]
pub fn wait_for_others(shard: &Rc<Shard>, version: u64, is_home: bool) -> impl Future<Output = ()> {
    task::boxed(async move {
        let (deadline, catalog) = (Instant::now() + WAIT_MAX, shard.catalog());
        for node in catalog.nodes().keys().copied() {
            while node != shard.node_id() && !catalog.is_witness(node) && peers::is_up(shard, node)
            {
                let Some(left) = deadline.checked_duration_since(Instant::now()) else {
                    return warn!(
                        node,
                        "a node is late with the applied settings; going on without it"
                    );
                };
                let progress = peers::call(shard, node, ProgressCall, Bytes::new(), left).await;
                if let Ok(((prepared, switched), _)) = progress
                    && (switched >= version || !is_home && prepared >= version)
                {
                    break;
                }
                task::sleep(POLL_INTERVAL).await;
            }
        }
    })
}

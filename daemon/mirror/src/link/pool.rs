//! The pools in which the shards of a single node share each mirror's rate and monthly cap.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use daemon_config::mirror::MirrorConfig;
use daemon_node::shard::Shard;
use daemon_runtime::lock::lock;
use daemon_runtime::task;
use mirror::LinkPool;
use mirror_state::progress::{StateRequest, StateResponse, Usage};

use crate::base::limits::MIRROR_STATE_RETRY;
use crate::base::state;

/// By the name of the mirror. Locked only while mirrors start and stop.
static POOLS: Mutex<BTreeMap<String, Arc<LinkPool>>> = Mutex::new(BTreeMap::new());

/// The pool of a mirror, if it needs one. `own` is this shard's stored count. The first shard to
/// get here creates the pool, from counts that it has read before any shard could send.
pub(crate) async fn open(
    shard: &Rc<Shard>,
    config: &MirrorConfig,
    own: Usage,
) -> Option<Arc<LinkPool>> {
    let limits = (config.rate_bytes_per_second, config.month_bytes_max);
    if shard.is_clustered() || shard.shard_count() == 1 || limits == (None, None) {
        return None;
    }
    let request = StateRequest::Poll {
        mirror: config.name.clone(),
        is_active: false,
    };
    let others = loop {
        match state::request(shard, request.clone()).await {
            Some(StateResponse::Polled { share, .. }) => break share.others,
            Some(_) | None => task::sleep(MIRROR_STATE_RETRY).await,
        }
    };
    let create = || Arc::new(LinkPool::new(limits, &[own, others], shard.shard_count()));
    let mut pools = lock(&POOLS);
    Some(Arc::clone(
        pools.entry(config.name.clone()).or_insert_with(create),
    ))
}

/// Forgets the pool of a stopped mirror. All shards do so before any starts its successor.
pub(crate) fn close(mirror: &str) {
    lock(&POOLS).remove(mirror);
}

//! Stores the addresses of the centre's brokers in the mirror's state, which all nodes share.

use std::rc::Rc;

use daemon_config::mirror::MirrorConfig;
use daemon_node::shard::Shard;
use daemon_outbound::known_brokers;
use daemon_runtime::task;
use mirror_policy::brokers::KnownBrokers;
use mirror_state::progress::{StateKey, StateRequest, decode_brokers, encode_brokers};
use storage_journal::flush::Urgency;

use crate::base::limits::BROKERS_WRITE_RETRY;
use crate::base::state;

/// The stored brokers. The other clients of this process get them too, unless they have some.
pub(crate) async fn load(shard: &Rc<Shard>, config: &MirrorConfig) -> Option<KnownBrokers> {
    let key = StateKey::Brokers(config.name.clone()).encode();
    let value = state::stored(shard, StateRequest::Get(key)).await?;
    let brokers = decode_brokers(&value).ok()?;
    if known_brokers::get(config).is_none() {
        known_brokers::set(&config.name, &brokers);
    }
    Some(brokers)
}

/// Stores the brokers that a link has found, unless another link has found the same.
pub(crate) async fn store(shard: Rc<Shard>, config: MirrorConfig, brokers: KnownBrokers) {
    if !known_brokers::set(&config.name, &brokers) {
        return;
    }
    let key = StateKey::Brokers(config.name.clone()).encode();
    let record = (key, encode_brokers(&brokers));
    while known_brokers::get(&config).as_ref() == Some(&brokers)
        && !state::write_state_with(&shard, record.clone(), Urgency::PROGRESS).await
    {
        task::sleep(BROKERS_WRITE_RETRY).await;
    }
}

//! Lets a bridge that only has another name continue where it was. Its positions, dead letters and
//! default client id stay under its first name. The rule is `bridge::rename`.

use std::rc::Rc;
use std::sync::Arc;

use bridge::rename::{NewBridge, RemovedBridge};
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_node::readers::names::{Change, Table};
use daemon_node::shard::Shard;
use daemon_node::shard::control::Control;
use daemon_runtime::lock::lock;
use kafka_lite::order::CollectByInsert;
use mirror_state::MirrorNames;
use tracing::info;

use super::BridgeTask;
use super::history::{self, ROUTES, SESSIONS};
use super::state::{self, Holds, forwarding};

pub(super) fn names(shard: &Shard) -> MirrorNames {
    Table::Bridges.load(&shard.catalog())
}

/// The name under which a bridge's state is stored.
pub(super) fn stored_name(shard: &Shard, name: &str) -> String {
    names(shard).stored(name).to_owned()
}

impl BridgeTask {
    /// On the home, before the bridge connects or stores anything: decides whose state it uses.
    pub(super) async fn settle_name(&self, control: &Control) {
        let config = self.config.clone();
        let settled = control.run(self.shard, |shard| settle(shard, config));
        // It fails only when the process ends.
        if settled.await.is_ok() {
            self.update_client_id(control).await;
        }
    }

    /// Takes the default client id that belongs to its stored name.
    pub(super) async fn update_client_id(&self, control: &Control) {
        let name = self.config.name.clone();
        let asked = control.run(
            self.shard,
            |shard| async move { stored_name(&shard, &name) },
        );
        let Ok(stored_name) = asked.await else { return };
        let client_id = Arc::from(self.config.client_identifier_as(&stored_name));
        let previous = std::mem::replace(&mut *lock(&self.client_id), Arc::clone(&client_id));
        if previous != client_id {
            // The topic of its state contains the id.
            self.connected.send_modify(|_| {});
        }
    }
}

async fn settle(shard: Rc<Shard>, config: BridgeConfig) {
    let name = config.name.clone();
    let start: Change = Arc::new(move |names, all| names.handle_start(&name, all));
    Table::Bridges.change(&shard, start).await;
    // Another new bridge may take a candidate first.
    while let Some(old) = find_predecessor(&shard, &config).await {
        info!(bridge = %config.name, removed = %old, "continuing a removed bridge");
        let new = config.name.clone();
        let rename: Change = Arc::new(move |names, all| names.handle_rename(&old, &new, all));
        Table::Bridges.change(&shard, rename).await;
    }
    if names(&shard).contains(&config.name) {
        let (bridge, holds) = (config.name, Vec::new());
        state::announce(&shard, Holds { bridge, holds });
    }
}

/// The last name of the bridge to continue; `None` for a bridge with a state of its own.
async fn find_predecessor(shard: &Rc<Shard>, config: &BridgeConfig) -> Option<String> {
    let mut stored = Vec::new();
    for owner in 0..shard.shard_count() {
        stored.extend(shard.call_async(owner, stored_bridges).await);
    }
    let (names, configured) = (names(shard), Table::Bridges.configured(shard));
    let is_state_of = |bridge: &RemovedBridge, name: &str| names.stored(name) == bridge.stored_name;
    if stored
        .iter()
        .any(|bridge| is_state_of(bridge, &config.name))
    {
        return None;
    }
    stored.retain(|bridge| !configured.iter().any(|name| is_state_of(bridge, name)));
    let new = NewBridge {
        destination: history::destination(config),
        forwarded: config.forward.selection.filters.clone(),
        subscribed: Vec::from_iter(config.filters.iter().map(|source| source.filter.clone())),
    };
    let predecessor = &new.predecessor(&stored)?.stored_name;
    let last_name = names.current(predecessor);
    // A name that has moved on to another state no longer leads to this one.
    (names.stored(last_name) == predecessor).then(|| last_name.to_owned())
}

/// The bridges whose state this shard owns.
async fn stored_bridges(shard: Rc<Shard>) -> Vec<RemovedBridge> {
    daemon_mqtt_storage::state::sessions::wait_until_loaded(&shard).await;
    let all = forwarding(&shard).stored.borrow();
    let with_state = all.iter().filter(|(_, stored)| !stored.is_empty());
    let bridges = with_state.map(|(name, stored)| RemovedBridge {
        stored_name: name.clone(),
        routes: history::read(stored, ROUTES),
        sessions: history::read(stored, SESSIONS),
        cursors: history::cursors(stored)
            .map(|(key, cursor)| (history::partition_key(key), cursor.offset()))
            .collect_by_insert(),
    });
    bridges.collect()
}

//! Keeps the memory of the MQTT home across restarts and failovers. The rule is [`HomeRecord`]'s.

use std::rc::Rc;

use daemon_config::pool::Kind;
use daemon_config::pool::record::{Clients, HomeRecord, KEY, SPACE};
use daemon_runtime::task;
use storage_segments::disk::Clock;
use tracing::debug;

use crate::entries;
use crate::shard::Shard;

fn recorded(shard: &Shard) -> HomeRecord {
    let catalog = shard.catalog();
    let record = catalog.entry(SPACE, KEY).and_then(HomeRecord::decode);
    record.unwrap_or_default()
}

fn connections_max(shard: &Shard) -> u64 {
    shard.config().mqtt_connections_max.unwrap_or(u64::MAX)
}

/// Keeps what the last home has needed, if this node may become the next one.
pub(super) fn keep_recorded(shard: &Shard) {
    let may_be_home = shard.is_clustered() || shard.settings().serves_mqtt();
    if shard.config().is_witness || !may_be_home {
        return;
    }
    let record = recorded(shard);
    let mut ledger = shard.pool().ledger();
    let client_bytes = record.kept_client_bytes(connections_max(shard));
    ledger.keep(Kind::MqttClients, client_bytes);
    for (kind, bytes) in HomeRecord::STORED_KINDS
        .into_iter()
        .zip(record.stored_bytes)
    {
        ledger.keep(kind, bytes);
    }
}

/// To be called now and then on shard 0. A home that has loaded its objects records what they and
/// its clients need, and any other node keeps that much. `anonymous_bytes` is the price of the
/// connections that have not logged in.
pub fn record_mqtt_home(
    shard: &Rc<Shard>,
    is_loaded_home: bool,
    anonymous_bytes: u64,
) -> impl Future<Output = ()> {
    task::boxed(record(shard, is_loaded_home, anonymous_bytes))
}

async fn record(shard: &Rc<Shard>, is_loaded_home: bool, anonymous_bytes: u64) {
    if !is_loaded_home {
        return keep_recorded(shard);
    }
    let (record, clock) = (recorded(shard), shard.expiry_clock());
    let age_ms = clock.age_ms(record.connected_at_ms).unwrap_or(0);
    let recorded_bytes = record.kept_client_bytes(connections_max(shard));
    let (clients, next) = {
        let mut ledger = shard.pool().ledger();
        for kind in HomeRecord::STORED_KINDS {
            ledger.keep(kind, 0);
        }
        let clients = Clients {
            present_bytes: ledger.reconnect_bytes(anonymous_bytes),
            peak_bytes: ledger.remember_clients(anonymous_bytes).max(recorded_bytes),
            connections_max: connections_max(shard),
            uptime: shard.clock().now(),
        };
        let next = record.next(&ledger, clients, (shard.wall_clock_ms(), age_ms));
        (clients, next)
    };
    let lowered = next.filter(|next| next.client_bytes < recorded_bytes);
    let kept_bytes = lowered.map_or(clients.peak_bytes, |next| next.client_bytes);
    shard.pool().ledger().keep(Kind::MqttClients, kept_bytes);
    let Some(next) = next else { return };
    let update = Box::new(move |_: Option<&[u8]>| Some(next.encode()));
    if let Err(reason) = entries::update(shard, SPACE, KEY.to_owned(), update).await {
        debug!(reason, "failed to record the memory of MQTT; retrying");
    }
}

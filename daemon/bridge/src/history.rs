//! Loads and stores what a bridge remembers of its settings. The rules are `bridge::history`.

use std::rc::Rc;

use bridge::history::{self, Change, Destination, PartitionKey, RemoteSession, Routes};
use bridge::{StateRecord, StoredCursor};
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_config::value::LogEnd;
use daemon_mqtt_storage::log::rules;
use daemon_node::readers::names::Table;
use daemon_node::readers::start;
use daemon_node::shard::Shard;
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::Uuid;
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use serde::de::DeserializeOwned;
use storage_policy::readers::omitted::OmittedEnd;
use storage_policy::readers::{Reader, ReaderKind};

use super::sources::is_selected;
use super::state::{self, Stored, forwarding};

/// The keys of these records, among those of the cursors.
pub(super) const ROUTES: SourceKey = own_key(-1);
pub(super) const SESSIONS: SourceKey = own_key(-2);
pub(super) const ECHOES: SourceKey = own_key(-3);
pub(super) const LETTERS: SourceKey = own_key(-4);
pub(super) const REMOVED: SourceKey = own_key(-5);
/// A version of the MQTT rules. The bridge owes nothing of rules that had ended by then, unless it
/// has a cursor for them.
pub(super) const RULES_VERSION: SourceKey = own_key(-6);
/// The rules of desired state whose values the stored cursors account for.
pub(super) const DESIRED_RULES: SourceKey = own_key(-7);

/// By dead-letter topic: the letters of the bridge since its last retry.
pub(super) type LetterCounts = std::collections::BTreeMap<String, u64>;

const fn own_key(partition: i32) -> SourceKey {
    SourceKey {
        topic_id: Uuid([0; 16]),
        partition,
    }
}

pub(super) const fn partition_key(key: SourceKey) -> PartitionKey {
    (key.topic_id.0, key.partition)
}

/// A record that is missing or unreadable counts as empty.
pub(super) fn read<T: DeserializeOwned + Default>(stored: &Stored, key: SourceKey) -> T {
    stored
        .get(&key)
        .and_then(|value| history::decode(value))
        .unwrap_or_default()
}

/// The record that sets [`RULES_VERSION`] to the rules in force.
pub(super) fn current_rules(shard: &Shard) -> StateRecord {
    (
        RULES_VERSION,
        Some(history::encode(&rules::history(shard).version())),
    )
}

pub(super) fn destination(config: &BridgeConfig) -> Destination {
    Destination {
        address: config.address.to_string(),
        prefix: config.forward.selection.prefix.clone(),
    }
}

/// What `forward.start` has left out of a partition.
pub(super) fn omitted_end(
    catalog: &CatalogSnapshot,
    config: &BridgeConfig,
    key: SourceKey,
) -> Option<OmittedEnd> {
    let names = Table::Bridges.load(catalog);
    let reader = Reader::new(ReaderKind::Bridge, names.first(&config.name));
    start::omitted_end(catalog, &reader, state::log_key(key))
}

/// The readable cursors, without those of retries.
pub(super) fn cursors(stored: &Stored) -> impl Iterator<Item = (SourceKey, StoredCursor)> {
    let keys = stored.keys().filter(|key| key.partition >= 0);
    keys.filter_map(|key| Some((*key, StoredCursor::find(stored, *key)?.ok()?)))
}

/// The client identifiers under which any bridge, of any name, has subscribed at this one's broker,
/// and those of this bridge anywhere: a new address may lead to the same broker.
pub(super) async fn former_clients(shard: &Rc<Shard>, config: &BridgeConfig) -> Vec<String> {
    let mut clients = Vec::new();
    for owner in 0..shard.shard_count() {
        let name = super::rename::stored_name(shard, &config.name);
        let address = config.address.to_string();
        let found = shard.call_async(owner, |there| async move {
            daemon_mqtt_storage::state::sessions::wait_until_loaded(&there).await;
            let mut found = Vec::new();
            for (bridge, stored) in forwarding(&there).stored.borrow().iter() {
                let sessions = read::<Vec<RemoteSession>>(stored, SESSIONS).into_iter();
                found.extend(
                    sessions
                        .filter(|one| *bridge == name || one.address == address)
                        .map(|one| one.client_id),
                );
            }
            found
        });
        clients.extend(found.await);
    }
    clients
}

/// The state of a bridge that forwards, with its cursors moved as its present settings require.
pub(super) struct Adopted {
    pub(super) stored: Stored,
    /// What a change of the settings does to the forwarded history.
    pub(super) notice: Option<String>,
    /// The destination gets topics that it did not get at the last start.
    pub(super) has_new_topics: bool,
}

/// Loads the state of a bridge that forwards.
pub(super) async fn adopt(
    shard: &Rc<Shard>,
    config: &BridgeConfig,
    now: Now,
) -> Result<Adopted, String> {
    let reader = Reader::new(ReaderKind::Bridge, &config.name);
    if config.forward_start == LogEnd::Latest && !start::is_stored(&shard.catalog(), &reader) {
        return Err("its start is not stored yet".to_owned());
    }
    let load = || state::load(Rc::clone(shard), config.name.clone());
    let (stored, selection) = (load().await?, &config.forward.selection);
    let before: Routes = read(&stored, ROUTES);
    let offsets = cursors(&stored).map(|(key, one)| (partition_key(key), one.offset()));
    let mut routes = before.clone();
    let change = routes.adopt(
        &destination(config),
        &selection.filters,
        &offsets.collect_by_insert(),
    );
    // A restore numbers the versions anew.
    let has_version = stored.contains_key(&RULES_VERSION)
        && read::<u64>(&stored, RULES_VERSION) <= rules::history(shard).version();
    if !has_version || routes.has_filter_beyond(&before) {
        state::save(
            Rc::clone(shard),
            config.name.clone(),
            vec![current_rules(shard)],
        )
        .await?;
    }
    if routes == before {
        return Ok(Adopted {
            stored: load().await?,
            notice: None,
            has_new_topics: false,
        });
    }
    let (mut records, mut count) = (Vec::new(), 0);
    for (key, mut cursor) in cursors(&stored) {
        let catalog = shard.catalog();
        let topic = catalog.topic_by_id(&key.topic_id.0);
        if let Some(offset) = change.rewinds.get(&partition_key(key))
            && topic.is_some_and(|one| is_selected(shard, &change.returned, &one.name))
        {
            let omitted_end = omitted_end(&catalog, config, key).map_or(0, |end| end.offset);
            let offset = omitted_end.min(cursor.offset()).max(*offset);
            count += cursor.sent_end() - offset;
            cursor.rewind(offset);
            records.extend(cursor.records(&now, key));
        }
    }
    state::save(Rc::clone(shard), config.name.clone(), records).await?;
    super::removed::update(shard, config, &before, now).await?;
    // Last, so that a crash before it only repeats messages.
    let records = vec![(ROUTES, Some(history::encode(&routes)))];
    state::save(Rc::clone(shard), config.name.clone(), records).await?;
    Ok(Adopted {
        stored: load().await?,
        notice: notice(config, &change, count),
        has_new_topics: before == Routes::default() || !change.added.is_empty(),
    })
}

fn notice(config: &BridgeConfig, change: &Change, records: i64) -> Option<String> {
    let BridgeConfig { name, address, .. } = config;
    let place = format!(
        "{address} with prefix {:?}",
        config.forward.selection.prefix
    );
    let added = (!change.added.is_empty()).then(|| {
        format!(
            "{place} gets {} without the records that were forwarded earlier; `sluice mqtt replay \
             {name}` sends those",
            change.added.join(", ")
        )
    });
    let returned = (records > 0).then(|| {
        format!(
            "{place} gets {} again from where that stopped, {records} records back",
            change.returned.join(", ")
        )
    });
    added
        .into_iter()
        .chain(returned)
        .reduce(|first, second| format!("{first}; {second}"))
}

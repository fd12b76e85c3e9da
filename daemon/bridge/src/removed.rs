//! Holds the messages of removed `forward` filters in topics that the bridge still reads.
//!
//! Its cursors pass those messages, so copies of them stay behind under the name `NAME.removed`.
//! No settings select that reader: it is an orphan until the filters return or it is forgotten.

use std::rc::Rc;

use bridge::Hold;
use bridge::history::{Routes, encode};
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_node::shard::Shard;
use mirror_policy::time::Now;

use super::history::{REMOVED, cursors, read};
use super::rename::stored_name;
use super::sources::is_selected;
use super::state::{self, Holds, Stored, log_key};

/// To be called when the cursors have gone back for the new settings, and before these are stored.
pub(super) async fn update(
    shard: &Rc<Shard>,
    config: &BridgeConfig,
    before: &Routes,
    now: Now,
) -> Result<(), String> {
    let (name, filters) = (
        format!("{}.removed", stored_name(shard, &config.name)),
        &config.forward.selection.filters,
    );
    let load = |name: &String| state::load(Rc::clone(shard), name.clone());
    let (own, orphan) = (load(&config.name).await?, load(&name).await?);
    // `sluice mqtt forget` deletes only the cursors.
    let held: Vec<String> = match cursors(&orphan).next() {
        Some(_) => read(&orphan, REMOVED),
        None => Vec::new(),
    };
    let removed = before.removed_filters(&held, filters);
    if removed == held
        || shard
            .settings()
            .mqtt_bridges
            .iter()
            .any(|one| one.name == name)
    {
        return Ok(());
    }
    let mut records = vec![(REMOVED, Some(encode(&removed)))];
    let catalog = shard.catalog();
    for (key, cursor) in cursors(&own) {
        let topic = catalog.topic_by_id(&key.topic_id.0);
        let selects = |filters: &[String]| {
            !filters.is_empty() && topic.is_some_and(|one| is_selected(shard, filters, &one.name))
        };
        let [_, copy] = cursor.records(&now, key);
        match (selects(&removed), orphan.contains_key(&key)) {
            (true, false) if selects(filters) => records.push(copy),
            (false, true) => records.push((key, None)),
            _ => {}
        }
    }
    announce(shard, &config.name, &own);
    state::save(Rc::clone(shard), name.clone(), records).await?;
    announce(shard, &name, &load(&name).await?);
    state::announce(
        shard,
        Holds {
            bridge: name,
            holds: Vec::new(),
        },
    );
    Ok(())
}

fn announce(shard: &Rc<Shard>, bridge: &str, stored: &Stored) {
    let holds = Vec::from_iter(cursors(stored).map(|(key, cursor)| {
        (
            log_key(key),
            Hold {
                hold_from: cursor.offset(),
                keep_from: 0,
            },
        )
    }));
    for part in holds.chunks(crate::limits::MQTT_FORWARD_CURSORS_AT_ONCE) {
        state::announce(
            shard,
            Holds {
                bridge: bridge.to_owned(),
                holds: part.to_vec(),
            },
        );
    }
}

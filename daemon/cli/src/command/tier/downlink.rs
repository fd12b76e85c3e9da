//! Where the downlinks of a restored site continue.
//!
//! A downlink fetches again what its local log has lost. After a restore that would be every old
//! command, so the cursors are rewritten to match the restored logs.

use std::collections::BTreeMap;

use kafka_lite::catalog::{CatalogSnapshot, MIRROR_TOPIC};
use mirror_state::progress::{Cursor, StateKey};
use serde_json::json;
use storage_segments::log_key::LogKey;
use tier::TierError;
use tier::restore::Restored;

use crate::command::output::Table;

const TITLES: [&str; 6] = [
    "MIRROR",
    "CENTRE-TOPIC",
    "PARTITION",
    "RESUMES-AT",
    "DELIVERED-AGAIN",
    "REASON",
];

/// Rewrites the cursors, and returns what each will fetch.
pub(super) fn continue_downlinks(
    restored: &mut Restored,
    catalog: &CatalogSnapshot,
) -> Result<Table, TierError> {
    let logs = restored
        .logs
        .iter()
        .map(|log| (log.key, (log.local_start(), log.consumed_end)));
    let (logs, mut table) = (BTreeMap::from_iter(logs), Table::new(&TITLES).fitted(3));
    for log in restored
        .logs
        .iter_mut()
        .filter(|log| log.topic == MIRROR_TOPIC)
    {
        log.rewrite(|record| {
            let StateKey::Downlink(mirror, topic, partition) =
                StateKey::decode(record.key?).ok()?
            else {
                return None;
            };
            let mut cursor = Cursor::decode(record.value?)
                .ok()
                .filter(|one| one.next_offset >= 0)?;
            let topic_id = cursor.local_topic_id.0;
            let (end, consumed_end) = *logs.get(&LogKey {
                topic_id,
                partition,
            })?;
            let policy = catalog
                .topic_by_id(&topic_id)?
                .configs
                .get("cleanup.policy");
            let lost = |from: i64| cursor.local_offset.saturating_sub(from.max(end)).max(0);
            let (count, back, reason) = match policy.is_some_and(|one| one.contains("compact")) {
                true => (lost(0), cursor.next_offset, "the topic is compacted"),
                false => {
                    let count = consumed_end.map_or(0, lost);
                    (count, count, "no consumer group had committed them")
                }
            };
            cursor.local_offset = cursor.local_offset.min(end);
            if count > 0 {
                cursor.next_offset = (cursor.next_offset - back).max(0);
                (cursor.anchor, cursor.centre_epoch, cursor.gap) = (None, None, None);
            }
            table.push(vec![
                json!(mirror),
                json!(topic),
                json!(partition),
                json!(cursor.next_offset),
                json!(count),
                json!((count > 0).then_some(reason)),
            ]);
            Some(cursor.encode().into())
        })?;
    }
    Ok(table)
}

//! Compares commands with the readings whose headers they have, to find an inherited `mqtt.topic`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use mirror::SourceKey;
use mqtt::commands::inherited::{INHERITED, Publication};
use mqtt::mapping::OutgoingRule;
use node::leader_call::Answered;
use node::leader_read::{ReadQuery, read_at_leader, serve_reads};
use node::partition::Partition;
use node::peers::Call;
use node::shard::Shard;
use serde::{Deserialize, Serialize};
use storage::LogKey;

use super::batch::{Command, visit};
use crate::base::limits::{MIRROR_CALL_TIMEOUT, MIRROR_STATE_READ_BYTES};
use crate::forward::runner::Runner;
use crate::link::connection::Host;

/// Asks for the messages at these offsets. Those that are not on the leader's disk are left out.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Publications(BTreeSet<i64>);

impl Call for Publications {
    const ID: u16 = 77;
    type Response = BTreeMap<i64, Publication>;
}

impl ReadQuery for Publications {
    /// Short, because commands wait, and the publish rule can decide without the readings.
    const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
    const RESPONSE_TIMEOUT: Duration = MIRROR_CALL_TIMEOUT;

    async fn respond(self, _shard: &Rc<Shard>, partition: &Rc<Partition>) -> Answered<Self> {
        let mut found = BTreeMap::new();
        let wanted_end = self.0.last().map_or(0, |last| last.saturating_add(1));
        let end = wanted_end.min(partition.last_stable_offset());
        let mut next = partition.first_offset();
        while let Some(&offset) = self.0.range(next..).next().filter(|offset| **offset < end) {
            let read = partition.try_read_stable(offset..end, MIRROR_STATE_READ_BYTES);
            let pieces = read.await.ok().flatten().unwrap_or_default();
            let visited = visit(&pieces, &mut |record| {
                if self.0.contains(&record.offset)
                    && let Some(publication) = Publication::of(record)
                {
                    found.insert(record.offset, publication);
                }
                Ok(())
            });
            next = visited.ok().flatten().unwrap_or(0).max(offset + 1);
        }
        (found, Vec::new())
    }
}

pub(super) fn serve(shard: &Shard) {
    serve_reads::<Publications>(shard);
}

/// Adds [`INHERITED`] to the commands for which there is evidence.
pub(super) async fn mark_inherited(
    uplink: &Runner,
    rule: &OutgoingRule,
    (centre_topic, local_topic): (&str, &str),
    commands: &mut [Command],
) {
    if commands.iter().all(|command| command.reading.is_none()) {
        return;
    }
    let own_site = uplink.config().site_name();
    let stored = read_stored(uplink.shard(), commands).await;
    for command in commands {
        let Some(reading) = &command.reading else {
            continue;
        };
        let original = stored.get(&(reading.source, reading.offset));
        let is_inherited = if original.is_some() || reading.site == own_site {
            reading
                .publication
                .is_inherited_from(original, rule, local_topic)
        } else if centre_topic.starts_with(&format!("{}.", reading.site)) {
            // The other site's mirror writes to this topic, so the record is the message itself.
            false
        } else {
            continue;
        };
        let value: &[u8] = if is_inherited { b"true" } else { b"false" };
        command.added_headers.push((INHERITED, value));
    }
}

/// The readings that this site still stores, by partition and offset.
async fn read_stored(
    shard: &Rc<Shard>,
    commands: &[Command],
) -> BTreeMap<(SourceKey, i64), Publication> {
    let mut queries: BTreeMap<SourceKey, Publications> = BTreeMap::new();
    for reading in commands.iter().flat_map(|command| &command.reading) {
        if shard
            .catalog()
            .topic_by_id(&reading.source.topic_id.0)
            .is_some()
        {
            queries
                .entry(reading.source)
                .or_default()
                .0
                .insert(reading.offset);
        }
    }
    let mut stored = BTreeMap::new();
    for (source, query) in queries {
        let key = LogKey {
            topic_id: source.topic_id.0,
            partition: source.partition,
        };
        let (found, _) = read_at_leader(shard, key, query).await.unwrap_or_default();
        for (offset, publication) in found {
            stored.insert((source, offset), publication);
        }
    }
    stored
}

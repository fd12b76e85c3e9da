//! What the centre may lack although a comparison of the two logs cannot show it.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use storage_policy::losses::{RecipientKind, Report};

use super::session::unexpected_response;
use crate::command::admin_client::AdminOptions;
use crate::command::client::CommandError;
use crate::command::output::Table;

/// The listed losses of a mirror and the topics that it has ceased to select, of one topic or all.
pub(super) fn table(
    admin: &AdminOptions,
    mirror: &str,
    only: Option<&str>,
) -> Result<Table, CommandError> {
    let listed: Report =
        serde_json::from_value(admin.ask_json("/losses")?).map_err(|_| unexpected_response())?;
    let mut lost: BTreeMap<Option<String>, u64> = BTreeMap::new();
    for row in listed.losses {
        let is_own = row.reader_kind == RecipientKind::Mirror && row.reader == mirror;
        if is_own && (only.is_none() || only == row.topic.as_deref()) {
            let sum = lost.entry(row.topic).or_default();
            *sum = sum.saturating_add(row.records);
        }
    }
    let mut table = Table::new(&["TOPIC", "RECORDS", "REASON", "MEANING"]);
    for (topic, records) in lost {
        let meaning = "listed as lost for this mirror; see `sluice losses`";
        table.push(vec![
            json!(topic),
            json!(records),
            json!("lost"),
            json!(meaning),
        ]);
    }
    let response = admin.ask_json("/readers")?;
    let readers = response
        .get("readers")
        .and_then(Value::as_array)
        .ok_or_else(unexpected_response)?;
    let is_own = |one: &&Value| {
        (one.get("kind"), one.get("name")) == (Some(&json!("mirror")), Some(&json!(mirror)))
    };
    let orphaned = readers
        .iter()
        .filter(is_own)
        .filter_map(|one| one.get("orphaned_topics")?.as_array());
    for topic in orphaned
        .flatten()
        .filter(|topic| only.is_none() || only == topic.as_str())
    {
        let meaning = "no longer among the mirror's topics; see `sluice status`";
        table.push(vec![
            json!(topic),
            json!(null),
            json!("orphaned"),
            json!(meaning),
        ]);
    }
    Ok(table)
}

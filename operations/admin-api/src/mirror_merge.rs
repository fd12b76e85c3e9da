//! Combines the mirror reports of the nodes of a cluster. They stay JSON, so that the fields of a
//! newer release pass through.

use std::collections::BTreeMap;

use serde_json::Value;

/// States of the link, the worst first.
const LINK_STATES: [&str; 6] = ["down", "connecting", "waiting", "paused", "up", "idle"];

/// In the report of a cluster's node: the month's bytes of all nodes, as far as they are stored.
pub const STORED_MONTH_BYTES: &str = "stored_month_bytes";

/// The list of the private topics that a mirror leaves out. Each node has the whole list.
const LEFT_OUT: &str = "left_out";

/// One object for each mirror, from the reports by node id.
pub fn merge_nodes(nodes: Vec<(i32, Vec<Value>)>) -> Vec<Value> {
    let mut by_name: BTreeMap<String, Value> = BTreeMap::new();
    for (node, mirrors) in nodes {
        for mut mirror in mirrors {
            for path in ["/lanes", "/downlink/lanes"] {
                let lanes = mirror.pointer_mut(path).and_then(Value::as_array_mut);
                for lane in lanes.into_iter().flatten().filter_map(Value::as_object_mut) {
                    lane.insert("node".to_owned(), node.into());
                }
            }
            let name = mirror
                .get("name")
                .and_then(Value::as_str)
                .unwrap_or_default();
            merge("", by_name.entry(name.to_owned()).or_default(), mirror);
        }
    }
    by_name.values_mut().for_each(count_absent_nodes);
    by_name.into_values().collect()
}

/// The nodes that report know their own bytes exactly, and only the stored ones cover the others.
fn count_absent_nodes(mirror: &mut Value) {
    let fields = mirror.as_object_mut();
    let stored = fields.and_then(|fields| fields.remove(STORED_MONTH_BYTES));
    if let Some((bytes, stored)) = mirror.get_mut("month_bytes").zip(stored)
        && stored.as_u64() > bytes.as_u64()
    {
        *bytes = stored;
    }
}

/// Counts add up, lists join, times take the larger value, and the worst link speaks for all.
fn merge(field: &str, total: &mut Value, part: Value) {
    match (total, part) {
        (total @ Value::Null, part) => *total = part,
        (Value::Object(total), Value::Object(part)) => {
            for (field, value) in part {
                merge(&field, total.entry(&field).or_insert(Value::Null), value);
            }
        }
        (Value::Array(_), Value::Array(_)) if field == LEFT_OUT => {}
        (Value::Array(total), Value::Array(part)) => total.extend(part),
        (Value::Number(total), Value::Number(part)) => {
            let (one, other) = (total.as_u64().unwrap_or(0), part.as_u64().unwrap_or(0));
            *total = match field.ends_with("_seconds") || field == STORED_MONTH_BYTES {
                true => one.max(other).into(),
                false => one.saturating_add(other).into(),
            };
        }
        (Value::String(total), Value::String(part))
            if field == "link" && rank(&part) < rank(total) =>
        {
            *total = part;
        }
        _ => {}
    }
}

/// The index of a state of the link, from the worst to the best.
pub fn rank(link: &str) -> Option<usize> {
    LINK_STATES.iter().position(|one| *one == link)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::merge_nodes;

    #[test]
    fn the_reports_of_nodes_become_one() {
        let report = |link, fault, lag, age| {
            vec![json!({
                "name": "m", "link": link, "link_fault": fault, "lag_records": lag,
                "oldest_unmirrored_age_seconds": age, "lanes": [{ "cursor": lag }],
            })]
        };
        let nodes = vec![
            (1, report("up", None, 2, 9)),
            (2, report("down", Some("timeout"), 3, 4)),
            (3, report("idle", None, 0, 0)),
        ];
        let lanes = [(1, 2), (2, 3), (3, 0)].map(|(node, at)| json!({"node": node, "cursor": at}));
        let expected = json!({
            "name": "m", "link": "down", "link_fault": "timeout", "lag_records": 5,
            "oldest_unmirrored_age_seconds": 9, "lanes": lanes,
        });
        assert_eq!(merge_nodes(nodes), [expected]);
    }
}

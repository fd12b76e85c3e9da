//! The forms of the record browser: the search, and the test record.

use maud::{Html, html};

use super::records::PATH;
use super::time_field;
use crate::display::as_text;
use crate::query::{Query, link};
use crate::search::Row;

/// The parameters that say where in the log the selected records are.
const POSITION: [&str; 2] = ["seen", "before"];

/// The hidden field with the selection for which the form's position holds.
const POSITION_OF: &str = "position_of";

fn selection(query: &Query) -> String {
    ["partition", "key", "mqtt"]
        .map(|name| query.text(name))
        .join("/")
}

/// Keeps the position that a submitted search has only if it still selects the same records.
pub fn drop_stale_position(query: &mut Query) {
    let previous = query.get(POSITION_OF);
    if previous.is_some_and(|previous| previous != selection(query)) {
        query.remove(&POSITION);
    }
    query.remove(&[POSITION_OF]);
}

/// Above a plot the form is folded, because it would fill the screen of a phone.
pub(super) fn search(query: &Query) -> Html {
    let form = unfolded_search(query);
    match query.get("field") {
        Some(_) => html! { details { summary { "Change the search" } (form) } },
        None => form,
    }
}

/// A plot keeps its range when another key or field is chosen.
pub(super) fn unfolded_search(query: &Query) -> Html {
    const RANGE: [&str; 3] = ["range", "start", "end"];
    let is_set = |name: &&str| query.get(name).is_some();
    let has_range = query.get("field").is_some() && RANGE.iter().any(is_set);
    html! {
        form.fields.search role="search" action=(PATH) autocomplete="off" {
            input type="hidden" name="topic" value=(query.text("topic"));
            @if POSITION.iter().any(is_set) {
                @for name in POSITION { input type="hidden" name=(name) value=(query.text(name)); }
                input type="hidden" name=(POSITION_OF) value=(selection(query));
            }
            (partition_field(query))
            @if has_range {
                @for name in RANGE { input type="hidden" name=(name) value=(query.text(name)); }
            } @else {
                label { "From offset"
                    input type="number" min="0" name="offset" value=(query.text("offset")) placeholder="newest";
                }
                (time_field("From time", "time", query.time_ms("time").ok().flatten()))
            }
            label { "Key contains" input name="key" value=(query.text("key")); }
            (mqtt_field(query))
            label { "Plot field" input name="field" value=(query.text("field")); }
            label { "Show as"
                select name="format" {
                    @for (value, name) in [("", "Auto"), ("json", "JSON"), ("text", "Text"), ("hex", "Hex")] {
                        option value=(value) selected[query.text("format") == value] { (name) }
                    }
                }
            }
            button.primary { "Search" }
        }
    }
}

pub(super) fn partition_field(query: &Query) -> Html {
    html! {
        label { "Partition"
            input type="number" min="0" name="partition" value=(query.text("partition")) placeholder="all";
        }
    }
}

/// Only for a visitor who comes from the tree of MQTT topics.
pub(super) fn mqtt_field(query: &Query) -> Html {
    html! {
        @if let Some(topic) = query.get("mqtt") {
            label.wide { "MQTT topic" input name="mqtt" value=(topic); }
        }
    }
}

/// The form starts with what the search selects, so that the page shows the new record. `first` is
/// the first row that it has found, with its partition.
pub(super) fn produce(query: &Query, first: Option<&(i32, Row)>) -> Html {
    let first = first.filter(|_| query.get("mqtt").is_some() || query.get("key").is_some());
    let partition = match first {
        Some((partition, _)) => partition.to_string(),
        None => query.get("partition").unwrap_or("0").to_owned(),
    };
    let key = first.and_then(|(_, row)| row.key.as_ref());
    let key = key.filter(|key| !key.is_partial()).and_then(as_text);
    let target = ["topic", "mqtt"].map(|name| (name, query.text(name)));
    html! {
        details {
            summary { "Produce a test record" }
            form.fields method="post" action=(link("/ui/actions/produce", &target)) {
                label { "To partition" input type="number" min="0" name="partition" value=(partition); }
                label { "Key" input name="key" value=(key.unwrap_or_else(|| query.text("key"))); }
                label.full { "Value" textarea name="value" rows="2" {} }
                button.primary { "Produce" }
            }
            @if query.get("mqtt").is_some() {
                p.note { "The record gets this sensor's MQTT topic, so its readers take it for a reading." }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Query, drop_stale_position};

    #[test]
    fn a_position_is_kept_for_another_field_and_not_for_another_sensor() {
        for (changed, expected) in [
            ("mqtt=a&field=x", "/?seen=0-7&before=9&mqtt=a&field=x"),
            ("mqtt=b", "/?mqtt=b"),
            ("mqtt=a&partition=1", "/?mqtt=a&partition=1"),
        ] {
            let submitted = format!("seen=0-7&before=9&position_of=//a&{changed}");
            let mut query = Query::parse(submitted.as_bytes());
            drop_stale_position(&mut query);
            assert_eq!(query.link("/", &[]), expected);
        }
    }
}

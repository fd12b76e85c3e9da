//! Mirrors, their partitions and their dead letters.

use kafka_lite::order::StableSort;
use maud::{Html, html};
use serde_json::Value;

use super::topics::TopicRow;
use super::{Context, Fields, REFRESH_SECONDS, badge, cell, empty, figure, table};
use crate::display::shortened;
use crate::limits::ROWS_MAX;
use crate::units::{age, bytes};

/// The page. Each mirror is as in `GET /mirrors`, with its `month.bytes.max`, and with
/// the address of its `centre` if the user may see that.
#[must_use]
pub fn render(
    context: &Context,
    mirrors: &[(Value, Option<u64>)],
    dead_letters: &[TopicRow],
) -> String {
    let content = html! {
        div.heading { h1 { "Mirrors" } }
        div #mirrors data-live {
            @if mirrors.is_empty() {
                (empty("No mirror is configured", &html! {
                    "A " code { "[[mirror]]" } " table in the configuration forwards topics to a central cluster."
                }))
            }
            @for (status, cap) in mirrors { (mirror(context, status, *cap, dead_letters)) }
            @if !dead_letters.is_empty() {
                h2 { "Dead letters" }
                (table(&["Topic", "#Records", "Last arrival"], &html! {
                    @for topic in dead_letters {
                        @let newest = topic.extents.iter().filter_map(|one| one.newest_ms).max();
                        tr {
                            td.name { (context.topic_link(&topic.name)) }
                            (cell(Some(topic.offsets())))
                            td { @if let Some(time_ms) = newest { (age(context.now_ms, time_ms)) } }
                        }
                    }
                }))
                p.note {
                    "A retry sends a mirror's own again and leaves them in these topics. "
                    "Those with the header " code { "_bridge" } " belong to an MQTT bridge."
                 }
            }
        }
    };
    context.page("Mirrors", "Mirrors", REFRESH_SECONDS, &content)
}

fn mirror(context: &Context, status: &Value, cap: Option<u64>, dead_letters: &[TopicRow]) -> Html {
    let has_dead_letters = match dead_letters {
        // The user may lack the right to see their topics.
        [] => status.number("dead_letters") > Some(0),
        topics => topics.iter().any(|topic| topic.offsets() > 0),
    };
    let name = [("name", status.text("name"))];
    let last = match status
        .get("last_success_time_seconds")
        .and_then(Value::as_i64)
    {
        Some(seconds @ 1..) => format!(
            "the last {}",
            age(context.now_ms, seconds.saturating_mul(1000))
        ),
        Some(_) => "none since the start".to_owned(),
        None => "the last is unknown".to_owned(),
    };
    let cap = cap.map_or_else(
        || "no monthly cap".to_owned(),
        |cap| format!("of {}", bytes(cap as f64)),
    );
    html! {
        section.card {
            div.heading {
                h2 { (status.text("name")) " " (badge(status.text("link"))) }
                div.actions {
                    @if status.text("link") == "paused" {
                        (context.action("Resume", "resume-mirror", &name))
                    } @else {
                        (context.action("Pause", "pause-mirror", &name))
                    }
                    @if has_dead_letters { (context.action("Retry dead letters", "retry-mirror", &name)) }
                }
            }
            @if !status.text("centre").is_empty() { p.note.address { "Centre: " (status.text("centre")) } }
            (fault(context, status))
            @if let Some(seconds) = status.number("next_attempt_seconds") {
                p.note.sentence { (health::text::next_attempt(seconds)) "." }
            }
            dl.figures {
                (figure("Lag", &status.count("lag_records"), &status.bytes("lag_bytes")))
                (figure("Delivered", &status.count("records"), &last))
                (figure("This month", &status.bytes("month_bytes"), &cap))
                (figure("Dead letters", &status.count("dead_letters"), "refused by the centre"))
                (figure("Missing", &status.count("missing_records"), "deleted before delivery"))
            }
            (lanes(context, status, "target_topic", "At the centre"))
            @if let Some(downlink) = status.get("downlink") {
                h3 { "Downlink " (badge(downlink.text("link"))) }
                (fault(context, downlink))
                (lanes(context, downlink, "local_topic", "Here"))
            }
        }
    }
}

fn fault(context: &Context, status: &Value) -> Html {
    let fault = Some(status.text("link_fault")).filter(|fault| !fault.is_empty());
    html! {
        @if let Some(fault) = fault.filter(|_| status.text("link") != "up") {
            p.banner.warning { (context.prose(&shortened(fault))) }
        }
    }
}

/// Those with a fault first, then by lag.
fn lanes(context: &Context, status: &Value, other_topic: &str, title: &str) -> Html {
    let mut lanes = Vec::from_iter(status.items("lanes"));
    lanes.stable_sort_by_key(|lane| {
        let lag = std::cmp::Reverse(lane.number("lag_records"));
        (
            lane.text("fault").is_empty(),
            lag,
            lane.text("topic"),
            lane.number("partition"),
        )
    });
    html! {
        @if !lanes.is_empty() {
            (table(&["Topic", "#Partition", "#Lag", title, "Fault"], &html! {
                @for lane in lanes.iter().take(ROWS_MAX) {
                    tr {
                        td.name { (shortened(lane.text("topic"))) }
                        (lane.cell("partition")) (lane.cell("lag_records"))
                        td.name { (shortened(lane.text(other_topic))) }
                        td.name { (context.prose(&shortened(lane.text("fault")))) }
                    }
                }
            }))
        }
        @if lanes.len() >= ROWS_MAX { p.note { "The " (ROWS_MAX) " partitions with faults or the most lag." } }
    }
}

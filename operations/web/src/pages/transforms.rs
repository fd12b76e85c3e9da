//! Transforms and their logs.

use maud::{Html, html};
use serde_json::Value;

use super::{Context, Fields, REFRESH_SECONDS, badge, empty, figure, local_time, table};
use crate::display::shortened;
use crate::limits::ROWS_MAX;
use crate::query::link;
use crate::units::{FULL_TIME, records_noun};

/// The list, from the JSON of `GET /transforms`.
#[must_use]
pub fn list(context: &Context, status: &Value) -> String {
    let content = html! {
        div.heading { h1 { "Transforms" } }
        div #transforms data-live {
            @if status.items("transforms").is_empty() {
                (empty("No transforms", &html! {
                    code { "sluice transform deploy --builtin" } " redacts, filters or thins records without a compiler."
                }))
            }
            @for one in status.items("transforms") { (transform(context, one)) }
        }
    };
    context.page("Transforms", "Transforms", REFRESH_SECONDS, &content)
}

fn transform(context: &Context, status: &Value) -> Html {
    let name = [("name", status.text("name"))];
    html! {
        section.card {
            div.heading {
                h2 { (status.text("name")) " " (badge(status.text("state"))) }
                div.actions {
                    @if context.may_read(status.text("input_topic")) {
                        a.button href=(link("/ui/logs", &name)) { "Logs" }
                    }
                    @if status.text("state") == "paused" {
                        (context.action("Resume", "resume-transform", &name))
                    } @else {
                        (context.action("Pause", "pause-transform", &name))
                    }
                }
            }
            p {
                span.note { "On " (status.text("on")) ": " } (context.topic_link(status.text("input_topic")))
                @for (index, output) in status.items("output_topics").iter().filter_map(Value::as_str).enumerate() {
                    @if index == 0 { " → " } @else { ", " }
                    (context.topic_link(output))
                }
            }
            @if !status.text("module_sha256").is_empty() {
                p.note { "Module " code { (status.text("module_sha256")) } }
            }
            @if !status.text("fault").is_empty() {
                p.banner.warning { (shortened(status.text("fault"))) }
            }
            dl.figures {
                (figure("Read", &status.count("read_records"), records_noun(status.number("read_records"))))
                (figure("Written", &status.count("written_records"), records_noun(status.number("written_records"))))
                (figure("Lag", &status.count("lag_records"), records_noun(status.number("lag_records"))))
                (figure("Dead letters", &status.count("dead_letters"), &format!("{} failures", status.count("failures"))))
                (figure("Memory", &status.bytes("instance_memory_bytes"), "of its instances"))
            }
        }
    }
}

/// The newest lines of a transform, from the JSON of `GET /transforms/NAME/logs`.
#[must_use]
pub fn logs(context: &Context, logs: &Value) -> String {
    let (name, lines) = (context.query.text("name"), logs.items("lines"));
    let rows = html! {
        @for line in lines.iter().rev().take(ROWS_MAX) {
            tr {
                td.time {
                    @if let Some(time_ms) = line.get("time_ms").and_then(Value::as_i64) {
                        (local_time(time_ms, FULL_TIME))
                    } @else { "unknown" }
                }
                td { (line.text("level")) }
                td { (super::or_unknown(line.number("node"))) }
                td.value { pre { (shortened(line.text("text"))) } }
            }
        }
    };
    let content = html! {
        div.heading { h1 { "Logs of " (name) } }
        div #logs data-live {
            @if lines.is_empty() {
                (empty("Nothing is logged", &html! { "What the module prints appears here." }))
            } @else {
                div.records { (table(&["Time", "Level", "Node", "Line"], &rows)) }
            }
            @if lines.len() > ROWS_MAX {
                p.note { "The newest " (ROWS_MAX) " lines; " code { "sluice transform logs" } " has all." }
            }
        }
    };
    context.page("Transforms", name, REFRESH_SECONDS, &content)
}

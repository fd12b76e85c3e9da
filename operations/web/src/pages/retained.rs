//! The list of retained messages, and the page of one.

use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::{Context, empty, local_time, mqtt_topics, records, table};
use crate::display::{shortened, show};
use crate::query::link;
use crate::search::Excerpt;
use crate::units::{FULL_TIME, age, bytes};

const PATH: &str = "/ui/mqtt/retained";

/// A retained message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Retained {
    /// Its MQTT topic.
    pub topic: String,
    /// Its offset in `__mqtt_retained`.
    pub offset: i64,
    /// When it was published, and its payload; `None` if it has not been read.
    pub content: Option<(i64, Excerpt)>,
}

pub(super) fn list(
    context: &Context,
    messages: &[Retained],
    may_delete: &dyn Fn(&str) -> bool,
) -> Html {
    if messages.is_empty() {
        return empty(
            "No retained messages",
            &html! { "None is stored, or none matches the filter." },
        );
    }
    let rows = html! {
        @for message in messages {
            @let open = html! { a href=(link(PATH, &[("name", &message.topic)])) { "Open" } };
            tr {
                td.name { (shortened(&message.topic)) }
                @if let Some((time_ms, payload)) = &message.content {
                    td { (age(context.now_ms, *time_ms)) }
                    td.value {
                        pre { (show(payload, "")) }
                        @if payload.is_partial() {
                            small { "part of " (bytes(payload.length as f64)) " · " (open) }
                        }
                    }
                } @else {
                    td {}
                    td { (open) }
                }
                td.number {
                    @if context.may_act && may_delete(&message.topic) {
                        (delete_button(&message.topic))
                    }
                }
            }
        }
    };
    table(&["Topic", "Published", "Payload", ""], &rows)
}

fn delete_button(topic: &str) -> Html {
    let label = format!("Delete the retained message of {}", shortened(topic));
    html! {
        form.action method="post" action=(link("/ui/actions/delete-retained", &[("name", topic)]))
            data-confirm={ (label) "? Its subscribers get an empty message." } {
            button title=(label) { "Delete" }
        }
    }
}

/// The page of the retained message of the MQTT topic in the parameter `name`.
#[must_use]
pub fn single(context: &Context, published_ms: i64, payload: &Excerpt) -> String {
    let topic = context.query.text("name");
    let content = html! {
        (mqtt_topics::heading(context, ""))
        h2 { (shortened(topic)) }
        p { "Retained since " (local_time(published_ms, FULL_TIME)) }
        div.card { (records::excerpt(Some(payload), "json")) }
    };
    context.page("MQTT", topic, 0, &content)
}

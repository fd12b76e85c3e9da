//! MQTT clients, bridges and retained topics.

use kafka_lite::order::StableSort;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Context, Fields, REFRESH_SECONDS, badge, empty, figure, mqtt_topics, table};
use crate::display::{shortened, show};
use crate::limits::ROWS_MAX;
use crate::mqtt_tree::OfflineClients;
use crate::search::Excerpt;
use crate::units::{age, bytes, count, duration};

/// A retained message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Retained {
    /// Its MQTT topic.
    pub topic: String,
    /// Its offset in `__mqtt_retained`.
    pub offset: i64,
    /// When it was published, and its payload; `None` if it is not in memory.
    pub content: Option<(i64, Excerpt)>,
}

/// The page. `status` is the JSON of `GET /mqtt`. `retained` has the messages and the topic after
/// which the next page starts, or why there are none to show.
#[must_use]
pub fn render(
    context: &Context,
    status: &Value,
    retained: &Result<(Vec<Retained>, Option<String>), String>,
) -> String {
    let published = ["publishes_qos_0", "publishes_qos_1", "publishes_qos_2"];
    let published: u64 = published.iter().map(|name| status.number(name)).sum();
    let lost = format!(
        "{} dropped, {} refused",
        status.count("publishes_dropped"),
        status.count("publishes_refused")
    );
    let content = html! {
        (mqtt_topics::heading("/ui/mqtt"))
        div #clients data-live {
            dl.figures.cards {
                (figure("Clients", &status.count("connections"), &format!("{} logins refused", status.count("logins_refused"))))
                (figure("Published", &count(published), &lost))
                (figure("Delivered", &status.count("deliveries"), "since the start"))
                (figure("Sessions", &status.count("sessions"), "persistent"))
                (figure("Retained", &status.count("retained_messages"), "topics"))
            }
            h2 { "Clients" }
            (clients(status))
            (mqtt_topics::offline(&OfflineClients::of_status(status)))
            (bridges(status.items("bridges")))
        }
        div.heading {
            h2 { "Retained topics" }
            @if !context.is_open { (context.filter("MQTT topic filter", "plant/+/temperature")) }
        }
        div #retained data-live {
            @match retained {
                Err(reason) => p.banner.warning { (shortened(reason)) },
                Ok((messages, next)) => {
                    (messages_table(context, messages))
                    (context.pager("/ui/mqtt", next.as_deref()))
                }
            }
        }
    };
    context.page("MQTT", "MQTT", REFRESH_SECONDS, &content)
}

fn clients(status: &Value) -> Markup {
    let mut clients = Vec::from_iter(status.items("clients"));
    if clients.is_empty() {
        return empty(
            "No client is connected",
            &html! { "Sensors that connect only to publish may not be seen here." },
        );
    }
    clients.stable_sort_by_key(|client| client.text("client_id"));
    html! {
        (table(&["Client id", "User", "Address", "Version", "Connected", "#Subscriptions", "#Unacknowledged"], &html! {
            @for client in clients.iter().take(ROWS_MAX) {
                tr {
                    td.name { (shortened(client.text("client_id"))) }
                    td { (shortened(client.text("user"))) }
                    td { (client.text("address")) }
                    td { (client.text("version")) }
                    td { (duration(client.number("connected_seconds") as f64)) }
                    (client.cell("subscriptions")) (client.cell("unacknowledged"))
                }
            }
        }))
        @if clients.len() > ROWS_MAX {
            p.note { (ROWS_MAX) " of " (status.count("connections")) "; " code { "sluice mqtt status" } " lists more." }
        }
    }
}

fn bridges(bridges: &[Value]) -> Markup {
    html! {
        @if !bridges.is_empty() {
            h2 { "Bridges" }
            (table(&["Bridge", "State", "Address", "#Stored", "Last error"], &html! {
                @for bridge in bridges {
                    tr {
                        td { (bridge.text("name")) }
                        td { (badge(bridge.text("state"))) }
                        td { (bridge.text("address")) }
                        (bridge.cell("stored"))
                        td.name { (shortened(bridge.text("error"))) }
                    }
                }
            }))
        }
    }
}

fn messages_table(context: &Context, messages: &[Retained]) -> Markup {
    if messages.is_empty() {
        return empty(
            "No retained messages",
            &html! { "None is stored, or none matches the filter." },
        );
    }
    table(
        &["Topic", "Published", "Payload"],
        &html! {
            @for message in messages {
                tr {
                    td.name { (shortened(&message.topic)) }
                    @if let Some((time_ms, payload)) = &message.content {
                        td { (age(context.now_ms, *time_ms)) }
                        td.value {
                            pre { (show(payload, "")) }
                            @if payload.is_partial() { small { "part of " (bytes(payload.length as f64)) } }
                        }
                    } @else {
                        td {}
                        td { a href={ "/ui/record?topic=__mqtt_retained&partition=0&offset=" (message.offset) } { "Open" } }
                    }
                }
            }
        },
    )
}

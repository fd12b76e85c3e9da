//! MQTT clients, bridges and retained topics.

use maud::{Html, html};
use serde_json::Value;

use super::access::{REFUSED_PATH, RefusedLogin, refused_table};
use super::clients::{self, ClientList};
use super::retained::{self, Retained};
use super::{Context, Fields, REFRESH_SECONDS, badge, figure, mqtt_topics, table};
use crate::display::shortened;
use crate::mqtt_tree::OfflineClients;
use crate::query::link;
use crate::units::count;

/// Refused logins on this page. The page Access has the others.
const REFUSED_ROWS_MAX: usize = 5;

/// The page. `status` is the JSON of `GET /mqtt`. `retained` has the messages and the topic after
/// which the next page starts, or why there are none to show. `may_delete` says whether the user
/// may write to an MQTT topic.
#[must_use]
pub fn render(
    context: &Context,
    status: &Value,
    (connected, offline): &(ClientList, OfflineClients),
    refused: &[RefusedLogin],
    retained: &Result<(Vec<Retained>, Option<String>), String>,
    may_delete: &dyn Fn(&str) -> bool,
) -> String {
    let published = ["publishes_qos_0", "publishes_qos_1", "publishes_qos_2"];
    let published: Option<u64> = published.iter().map(|name| status.number(name)).sum();
    let lost = format!(
        "{} dropped, {} refused",
        status.count("publishes_dropped"),
        status.count("publishes_refused")
    );
    // The list also has failed handshakes and other protocols, which the counter lacks.
    let logins = match status.number("logins_refused") {
        Some(number @ 1..) if refused.is_empty() => format!("refused logins: {}", count(number)),
        Some(_) | None => "connected".to_owned(),
    };
    let content = html! {
        (mqtt_topics::heading(context, "/ui/mqtt"))
        div #figures data-live {
            dl.figures.cards {
                (figure("Clients", &status.count("connections"), &logins))
                (figure("Published", &super::or_unknown(published.map(count)), &lost))
                (figure("Delivered", &status.count("deliveries"), "since the start"))
                (figure("Sessions", &status.count("sessions"), "persistent"))
                (figure("Retained", &status.count("retained_messages"), "topics"))
            }
        }
        (clients::search_form(&context.query))
        div #clients data-live {
            @if !refused.is_empty() {
                div.heading {
                    h2 { "Refused logins" }
                    a href=(link(REFUSED_PATH, &[("filter", context.query.text("client"))])) { "Show all" }
                }
                (refused_table(context, refused.get(..REFUSED_ROWS_MAX).unwrap_or(refused)))
            }
            (clients::connected(&context.query, connected))
            (clients::offline(offline))
            (bridges(context, status.items("bridges")))
        }
        div.heading {
            h2 { "Retained topics" }
            @if !context.is_open { (context.filter("MQTT topic filter", "plant/+/temperature")) }
        }
        div #retained data-live {
            @match retained {
                Err(reason) => p.banner.warning { (shortened(reason)) },
                Ok((messages, next)) => {
                    (retained::list(context, messages, may_delete))
                    (context.pager("/ui/mqtt", next.as_deref()))
                }
            }
        }
    };
    context.page("MQTT", "MQTT", REFRESH_SECONDS, &content)
}

fn bridges(context: &Context, bridges: &[Value]) -> Html {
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
                        td.name { (context.prose(&shortened(bridge.text("error")))) }
                    }
                }
            }))
        }
    }
}

//! The lists of MQTT clients, and the page of one client.

use std::cmp::{Ordering, Reverse};

use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::access::{RefusedLogin, refused_table};
use super::{Context, REFRESH_SECONDS, badge, empty, figure, local_time, mqtt_topics, table};
use crate::display::shortened;
use crate::limits::{CLIENT_ROWS_MAX, ROWS_MAX};
use crate::mqtt_tree::{OfflineClient, OfflineClients, age_text, page_path};
use crate::natural_order;
use crate::query::{Query, TextSearch, link};
use crate::units::{SECONDS_TIME, count, duration};

const LIST_PATH: &str = "/ui/mqtt";
const PATH: &str = "/ui/mqtt/client";

/// The records that wait in the log for a subscriber.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Backlog {
    /// Records in the ranges that match its filters. A range may include other records.
    pub matched: i64,
    /// Records that have not been compared with its filters yet.
    pub unscanned: i64,
}

/// A connected client. The names of the fields are those of `GET /mqtt`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientRow {
    /// Its id.
    pub client_id: String,
    /// Its user name.
    pub user: Option<String>,
    /// Where it connects from.
    pub address: String,
    /// Its MQTT version.
    pub version: String,
    /// The age of its connection.
    pub connected_seconds: u64,
    /// The number of its subscriptions.
    pub subscriptions: u64,
    /// Messages that were sent to it and are not acknowledged.
    pub unacknowledged: u64,
    /// `None` if an older release has listed the client.
    pub backlog: Option<Backlog>,
}

/// Which connected clients are listed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientSearch {
    /// It is looked for in the client id, the user name and the address.
    pub text: TextSearch,
    after: String,
    is_backlog_first: bool,
}

/// The first clients that a search has found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClientList {
    rows: Vec<ClientRow>,
    left_out: usize,
}

/// One client id, whether it is connected or not.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Details {
    /// `None` unless it is connected.
    pub connection: Option<ClientRow>,
    /// Whether it is offline and has a stored session.
    pub has_offline_session: bool,
    /// `None` if it is unknown.
    pub backlog: Option<Backlog>,
    /// The number of all its subscriptions.
    pub subscription_count: u64,
    /// The filter and the QoS of the subscriptions on one page.
    pub subscriptions: Vec<(String, u8)>,
}

impl ClientSearch {
    /// The search that the parameters `client`, `after_client` and `order` describe.
    #[must_use]
    pub fn of(query: &Query) -> Self {
        Self {
            text: TextSearch::new(query.text("client")),
            after: query.text("after_client").to_owned(),
            is_backlog_first: query.text("order") == "backlog",
        }
    }

    fn compare(&self, left: &ClientRow, right: &ClientRow) -> Ordering {
        let rank = |row: &ClientRow| {
            let backlog = row.backlog.unwrap_or_default();
            let waiting = (backlog.matched + backlog.unscanned, row.unacknowledged);
            Reverse(self.is_backlog_first.then_some(waiting))
        };
        let by_rank = rank(left).cmp(&rank(right));
        by_rank.then_with(|| natural_order::compare(&left.client_id, &right.client_id))
    }
}

impl ClientList {
    /// Adds a client if the search finds it. Only one page of rows is kept.
    pub fn add(&mut self, search: &ClientSearch, row: ClientRow) {
        let user = row.user.as_deref().unwrap_or_default();
        let texts = [row.client_id.as_str(), user, row.address.as_str()];
        if natural_order::compare(&row.client_id, &search.after).is_le()
            || !search.text.finds(&texts)
        {
            return;
        }
        let is_before = |known: &ClientRow| search.compare(known, &row).is_le();
        let position = self.rows.partition_point(is_before);
        self.rows.insert(position, row);
        self.left_out += self.rows.len().saturating_sub(CLIENT_ROWS_MAX);
        self.rows.truncate(CLIENT_ROWS_MAX);
    }

    /// Adds the result of the same search on another shard.
    pub fn merge(&mut self, search: &ClientSearch, other: Self) {
        self.left_out += other.left_out;
        for row in other.rows {
            self.add(search, row);
        }
    }
}

/// A client id that links to its page.
pub(super) fn client_link(client_id: &str) -> Html {
    html! {
        @if !client_id.is_empty() {
            a href=(link(PATH, &[("id", client_id)])) { (shortened(client_id)) }
        }
    }
}

/// The search field, and the choice of the order.
pub(super) fn search_form(query: &Query) -> Html {
    let order = query.text("order");
    html! {
        div.heading {
            form.fields role="search" autocomplete="off" {
                input type="hidden" name="order" value=(order);
                input type="search" name="client" value=(query.text("client"))
                    aria-label="Client id, user or address" placeholder="Client id, user or address";
                button { "Search" }
            }
            nav.tabs aria-label="Order" {
                @for (value, name) in [("", "By id"), ("backlog", "Largest backlog")] {
                    a href=(query.link(LIST_PATH, &[("order", value), ("after_client", "")]))
                        aria-current=[(value == order).then_some("page")] { (name) }
                }
            }
        }
    }
}

fn backlog_text(backlog: Option<Backlog>) -> (String, Option<String>) {
    let matched = backlog.map_or_else(|| "–".to_owned(), |backlog| count(backlog.matched));
    let unscanned = backlog.map(|backlog| backlog.unscanned);
    let more = unscanned.filter(|records| *records > 0);
    (
        matched,
        more.map(|records| format!("and up to {} more", count(records))),
    )
}

pub(super) fn connected(query: &Query, list: &ClientList) -> Html {
    const TITLES: [&str; 7] = [
        "Client id",
        "User",
        "Address",
        "Connected",
        "#Subscriptions",
        "#Backlog",
        "#Unacknowledged",
    ];
    let rows = html! {
        @for client in &list.rows {
            @let (backlog, more) = backlog_text(client.backlog);
            tr {
                td.name { (client_link(&client.client_id)) }
                td.name { (shortened(client.user.as_deref().unwrap_or_default())) }
                td { (client.address) }
                td { (duration(client.connected_seconds as f64)) }
                td.number { (count(client.subscriptions)) }
                td.number { (backlog) @if let Some(more) = more { small { (more) } } }
                td.number { (count(client.unacknowledged)) }
            }
        }
    };
    let has_next = list.left_out > 0 && query.text("order") != "backlog";
    let page = |after: &str| query.link(LIST_PATH, &[("after_client", after)]);
    html! {
        h2 { "Connected clients" }
        @if !list.rows.is_empty() {
            (table(&TITLES, &rows))
        } @else if query.get("client").is_some() {
            p.note { "No connected client matches the search." }
        } @else {
            (empty("No client is connected", &html! { "Sensors that connect only to publish may not be seen here." }))
        }
        p.pager {
            @if list.left_out > 0 { span.note { (count(list.left_out as u64)) " more" } }
            @if query.get("after_client").is_some() { a href=(page("")) { "First clients" } }
            @if let Some(last) = list.rows.last().filter(|_| has_next) {
                a href=(page(&last.client_id)) { "Next clients" }
            }
        }
    }
}

pub(super) fn offline(offline: &OfflineClients) -> Html {
    html! {
        @if !offline.clients.is_empty() {
            h2 { "Offline clients" }
            (table(&["Client id", "User", "Address", "Left", "Offline for", "Reason"], &html! {
                @for client in &offline.clients {
                    tr {
                        td.name { (client_link(&client.client_id)) }
                        td.name { (shortened(client.user.as_deref().unwrap_or_default())) }
                        td { (client.address) }
                        td.time { (local_time(client.left_at_ms, SECONDS_TIME)) }
                        td { (age_text(client.age_ms)) }
                        td.name { (client.reason) }
                    }
                }
            }))
        }
        @for notice in offline.notices() { p.note { (notice) } }
    }
}

/// The page of one client. `first` is the number of subscriptions on earlier pages, and
/// `details` has only those that the user may see.
#[must_use]
pub fn render(
    context: &Context,
    (details, first): (&Details, u64),
    departure: Option<&OfflineClient>,
    refused: &[RefusedLogin],
) -> String {
    let client_id = context.query.text("id");
    let is_connected = details.connection.is_some();
    let content = html! {
        (mqtt_topics::heading(context, ""))
        div #client data-live {
            div.heading {
                h2 { (shortened(client_id)) " " (badge(if is_connected { "connected" } else { "offline" })) }
                @if is_connected {
                    (context.action("Disconnect", "disconnect-client", &[("name", client_id)]))
                }
            }
            dl.figures.cards.texts { (figures(details, departure)) }
            @if !refused.is_empty() { h2 { "Refused logins" } (refused_table(context, refused)) }
            h2 { "Subscriptions" }
            (subscriptions(context, details, first))
        }
    };
    context.page("MQTT", client_id, REFRESH_SECONDS, &content)
}

fn figures(details: &Details, departure: Option<&OfflineClient>) -> Html {
    let identity = |user: Option<&str>, address: &str| {
        figure(
            "User",
            &shortened(user.unwrap_or("–")),
            &format!("from {address}"),
        )
    };
    let (backlog, more) = backlog_text(details.backlog);
    let remark = more.as_deref().unwrap_or("unsent records, at most");
    html! {
        @if let Some(client) = &details.connection {
            (figure("Connected for", &duration(client.connected_seconds as f64), &format!("with MQTT {}", client.version)))
            (identity(client.user.as_deref(), &client.address))
            (figure("Unacknowledged", &count(client.unacknowledged), "messages sent to it"))
        } @else if let Some(client) = departure {
            (figure("Offline for", &age_text(client.age_ms), &client.reason))
            (identity(client.user.as_deref(), &client.address))
        } @else {
            (figure("Last connection", "unknown", "the gateway has no record of it"))
        }
        @if details.connection.is_some() || details.has_offline_session {
            (figure("Backlog", &backlog, remark))
        } @else {
            (figure("Session", "none", "no messages are kept for this client"))
        }
    }
}

fn subscriptions(context: &Context, details: &Details, first: u64) -> Html {
    let remaining = details.subscription_count.saturating_sub(first);
    let on_page = remaining.min(ROWS_MAX as u64);
    let hidden = on_page.saturating_sub(details.subscriptions.len() as u64);
    let next = (remaining > on_page).then(|| (first + on_page).to_string());
    html! {
        @if !details.subscriptions.is_empty() {
            (table(&["Filter", "#QoS"], &html! {
                @for (filter, qos) in &details.subscriptions {
                    tr {
                        td.name {
                            @if filter.starts_with('$') { (shortened(filter)) }
                            @else { a href=(page_path(filter)) { (shortened(filter)) } }
                        }
                        td.number { (qos) }
                    }
                }
            }))
        }
        @if details.subscription_count == 0 { p.note { "This client has no subscriptions." } }
        @if hidden > 0 { p.note { "Subscriptions to topics that you may not read here: " (hidden) "." } }
        (context.pager(PATH, next.as_deref()))
    }
}

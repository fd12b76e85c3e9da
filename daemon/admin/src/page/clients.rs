//! MQTT clients on the page. The home node of MQTT answers for the whole site.

use std::rc::Rc;

use axum::http::StatusCode;
use daemon_mqtt::clients;
use daemon_mqtt::home;
use daemon_mqtt::status::ClientStatus;
use daemon_node::shard::Shard;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use web::limits::{CLIENT_ROWS_MAX, ROWS_MAX};
use web::mqtt_tree::OfflineClients;
use web::pages;
use web::pages::clients::{Backlog, ClientList, ClientRow, ClientSearch, Details};

use super::logins::{self, RefusedLogins};
use super::questions::{Asker, Question};
use super::{Refusal, Visit, invalid, not_found};
use crate::mqtt_topics::{address_text, departure, offline_clients};

impl Question for ClientSearch {
    const ID: u16 = 148;
    type Answer = ClientList;

    async fn answer(self, shard: &Rc<Shard>) -> ClientList {
        let mut all = ClientList::default();
        for id in 0..shard.shard_count() {
            let search = self.clone();
            let part = shard.call_async(id, move |there| async move {
                let mut part = ClientList::default();
                let mut add = |status: ClientStatus, backlog: clients::Backlog| {
                    part.add(&search, row(status, Some(backlog)));
                };
                clients::visit_connected(&there, &mut add).await;
                part
            });
            all.merge(&self, part.await);
        }
        all
    }
}

/// One client, with one page of its subscriptions.
#[derive(Serialize, Deserialize)]
pub(super) struct Describe {
    client_id: String,
    first_subscription: u32,
}

impl Question for Describe {
    const ID: u16 = 149;
    type Answer = Details;

    async fn answer(self, shard: &Rc<Shard>) -> Details {
        let found = clients::describe(shard, self.client_id.into()).await;
        let subscription_count = found.subscriptions.len() as u64;
        let subscriptions = found.subscriptions.into_iter();
        let page = subscriptions
            .skip(self.first_subscription as usize)
            .take(ROWS_MAX);
        Details {
            connection: found.status.map(|status| row(status, found.backlog)),
            has_offline_session: found.has_offline_session,
            backlog: found.backlog.map(shown_backlog),
            subscription_count,
            subscriptions: Vec::from_iter(page.map(|entry| (entry.filter, entry.qos))),
        }
    }
}

/// Closes the connection of this client id. The answer says whether there was one.
#[derive(Serialize, Deserialize)]
pub(super) struct Disconnect(String);

impl Question for Disconnect {
    const ID: u16 = 157;
    type Answer = bool;

    async fn answer(self, shard: &Rc<Shard>) -> bool {
        clients::disconnect(shard, self.0.into()).await
    }
}

const fn shown_backlog(backlog: clients::Backlog) -> Backlog {
    Backlog {
        matched: backlog.matched,
        unscanned: backlog.unscanned,
    }
}

fn row(status: ClientStatus, backlog: Option<clients::Backlog>) -> ClientRow {
    ClientRow {
        client_id: status.client_id,
        user: status.user,
        address: status.address.parse().map_or(status.address, address_text),
        version: status.version.to_owned(),
        connected_seconds: status.connected_seconds,
        subscriptions: status.subscriptions as u64,
        unacknowledged: status.unacknowledged as u64,
        backlog: backlog.map(shown_backlog),
    }
}

/// `None` if the home does not respond.
pub(super) async fn ask_home<Q: Question>(asker: Rc<Asker>, question: Q) -> Option<Q::Answer> {
    let node = home::node(&asker.shard).unwrap_or_else(|| asker.shard.node_id());
    asker.ask(node, question).await
}

pub(super) fn silent_home() -> Refusal {
    let reason = "The node that serves MQTT did not respond.";
    (StatusCode::SERVICE_UNAVAILABLE, reason.to_owned())
}

/// The connected and the offline clients that the search finds. `status` is that of `GET /mqtt`.
pub(super) async fn search(
    visit: &mut Visit,
    status: &Value,
) -> Result<(ClientList, OfflineClients), Refusal> {
    let search = ClientSearch::of(&visit.context.query);
    let question = search.clone();
    let found = visit.gather(move |asker| async move {
        let offline = offline_clients(&asker.shard, question.text.clone(), CLIENT_ROWS_MAX).await;
        (ask_home(asker, question).await, offline)
    });
    let (connected, offline) = found.await?;
    let connected = connected.unwrap_or_else(|| {
        // The status has the first clients.
        let mut list = ClientList::default();
        let listed = status.get("clients").and_then(Value::as_array);
        let rows = listed.into_iter().flatten().map(ClientRow::deserialize);
        rows.flatten().for_each(|client| list.add(&search, client));
        list
    });
    Ok((connected, offline))
}

pub(super) async fn client(visit: &mut Visit) -> Result<String, Refusal> {
    let query = &visit.context.query;
    let client_id = query.text("id").to_owned();
    if client_id.is_empty() {
        return Err(not_found("MQTT client", &client_id));
    }
    let first: u32 = query.number("after").map_err(invalid)?.unwrap_or(0);
    let question = Describe {
        client_id: client_id.clone(),
        first_subscription: first,
    };
    let found = visit.gather(move |asker| async move {
        let left = departure(&asker.shard, &question.client_id).await;
        (ask_home(asker, question).await, left)
    });
    let (details, left) = found.await?;
    let mut details = details.ok_or_else(silent_home)?;
    let refused = logins::find_refused(visit, RefusedLogins::OfClient(client_id)).await?;
    // A filter names topics, which the tree shows only to those who may read them.
    let (access, is_open) = (visit.caller.access(), visit.context.is_open);
    (details.subscriptions)
        .retain(|(filter, _)| !is_open && access.allows_subscription("", filter));
    let (context, page) = (&visit.context, (&details, u64::from(first)));
    Ok(pages::clients::render(
        context,
        page,
        left.as_ref(),
        &refused,
    ))
}

/// Closes a client's connection, and returns whether it had one. The guard has checked the right to
/// alter the cluster.
pub(super) async fn disconnect(visit: &mut Visit, client_id: &str) -> Result<bool, Refusal> {
    let question = Disconnect(client_id.to_owned());
    let answer = visit.gather(move |asker| ask_home(asker, question)).await?;
    answer.ok_or_else(silent_home)
}

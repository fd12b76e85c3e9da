//! `GET /site` and `/site/routes`; `POST /site/apply`, `/site/rollback` and `/site/accept`

use std::rc::Rc;
use std::sync::Arc;

use admin_api::site::{ApplyRequest, ChangeReport, Export, Outcome, RollbackRequest};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Extension, RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use daemon_config::site::TEXT_BYTES_MAX;
use daemon_node::readers;
use daemon_node::shard::Shard;
use daemon_node::site::Refusal;
use daemon_node::site::routes::{accept, for_owner};
use daemon_site::apply::{self, Action};
use daemon_site::ledger::Ticket;
use health::text::printable;
use routes::Route;
use security::access::Resource;
use security::acl::Operation;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use storage_policy::readers::Report;

use super::Admin;
use super::access::Caller;
use super::mirrors::{axum_json, failed};

/// JSON may need six bytes for each one of the text.
const BODY_BYTES_MAX: usize = 7 * TEXT_BYTES_MAX;

/// Each error repeats the name of the file.
const NAME_CHARACTERS_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AcceptRequest {
    topic: Option<String>,
}

pub(super) fn routes() -> Router<Arc<Admin>> {
    Router::new()
        .route("/site", get(export))
        .route("/site/apply", post(apply))
        .route("/site/rollback", post(rollback))
        .route("/site/routes", get(list_routes))
        .route("/site/accept", post(accept_gaps))
}

async fn list_routes(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Response {
    if let Err(denial) = caller.require(Operation::DescribeConfigs, Resource::CLUSTER) {
        return denial.into_response();
    }
    let query = query.unwrap_or_default();
    let mut pairs = form_urlencoded::parse(query.as_bytes());
    let name = pairs.find(|(key, value)| key == "name" && !value.is_empty());
    let routes = match admin.control.ask(0, |shard| for_owner(shard)).await {
        Ok(Ok(routes)) => routes,
        Ok(Err(refusal)) => return refuse(refusal),
        Err(no_answer) => return failed(&no_answer),
    };
    let (listed, omitted) = match routes.describe(name.as_ref().map(|(_, name)| &**name)) {
        Ok(described) => described,
        Err(reason) => return refuse(Refusal::Invalid(reason)),
    };
    let mut lines = Vec::from_iter(listed.iter().flat_map(Route::lines));
    if omitted > 0 {
        lines.push(format!(
            "{omitted} more topics are not shown; ask for them by name"
        ));
    }
    axum_json(&json!({ "routes": listed, "omitted_topics": omitted, "lines": lines }))
}

async fn accept_gaps(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Caller>,
    body: Body,
) -> Response {
    let request: AcceptRequest = match read(body).await {
        Ok(request) => request,
        Err(refusal) => return refuse(refusal),
    };
    let accepting = |shard| async move { accept(&shard, request.topic).await };
    match admin.control.run(0, accepting).await {
        Ok(Ok(accepted)) => {
            caller.detail.get_or_init(|| accepted.join("; "));
            axum_json(&json!({ "accepted": accepted }))
        }
        Ok(Err(refusal)) => refuse(refusal),
        Err(no_answer) => failed(&no_answer),
    }
}

async fn export(State(admin): State<Arc<Admin>>, Extension(caller): Extension<Caller>) -> Response {
    if let Err(denial) = caller.require(Operation::DescribeConfigs, Resource::CLUSTER) {
        return denial.into_response();
    }
    let export = |shard| async move { apply::export(&shard).await };
    match admin.control.run(0, export).await {
        Ok(Ok(text)) => axum_json(&json!(Export { text })),
        Ok(Err(refusal)) => refuse(refusal),
        Err(no_answer) => failed(&no_answer),
    }
}

async fn apply(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Caller>,
    order: Option<Extension<Ticket>>,
    body: Body,
) -> Response {
    let request: ApplyRequest = match read(body).await {
        Ok(request) => request,
        Err(refusal) => return refuse(refusal),
    };
    // That is what a failed `sluice site export > FILE` leaves.
    if request.text.trim().is_empty() && !request.force {
        let reason = "the file is empty; to remove all site settings, add --force";
        return refuse(Refusal::Invalid(reason.to_owned()));
    }
    let name = printable(request.file.as_deref().unwrap_or("site.toml"));
    let text = match order {
        Some(_) => daemon_config::former_keys::with_current_names(&request.text),
        None => request.text,
    };
    let action = Action::Apply {
        name: name.chars().take(NAME_CHARACTERS_MAX).collect(),
        text,
        is_forced: request.force,
    };
    let order = order.map(|Extension(ticket)| ticket);
    change(&admin, &caller, action, request.dry_run, order).await
}

async fn rollback(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Caller>,
    body: Body,
) -> Response {
    let request: RollbackRequest = match read(body).await {
        Ok(request) => request,
        Err(refusal) => return refuse(refusal),
    };
    let action = match request.to_files {
        true => Action::UseFiles,
        false => Action::Rollback,
    };
    change(&admin, &caller, action, request.dry_run, None).await
}

async fn read<T: DeserializeOwned>(body: Body) -> Result<T, Refusal> {
    let invalid = |cause: String| Refusal::Invalid(format!("invalid request: {cause}"));
    let bytes = to_bytes(body, BODY_BYTES_MAX).await;
    let bytes = bytes.map_err(|error| invalid(error.to_string()))?;
    let json: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
    serde_json::from_slice(json).map_err(|error| invalid(error.to_string()))
}

async fn change(
    admin: &Admin,
    caller: &Caller,
    action: Action,
    is_dry: bool,
    order: Option<Ticket>,
) -> Response {
    let advice = match order {
        Some(_) => "the site tries again until it gets a newer order",
        None => "to apply the settings anyway, add --force",
    };
    let forced = match action {
        Action::Apply {
            is_forced: true, ..
        } => ", forced",
        Action::Apply { .. } | Action::Rollback | Action::UseFiles => "",
    };
    // The change goes on if the client leaves.
    let changed = admin.control.run(0, move |shard: Rc<Shard>| async move {
        let waiting = readers::of_cluster(&shard).await;
        let outcome = apply::change(&shard, action, is_dry, order).await;
        outcome.map(|outcome| (outcome, waiting))
    });
    let (mut outcome, waiting) = match changed.await {
        Ok(Ok(result)) => result,
        Ok(Err(refusal)) => return refuse(refusal),
        Err(no_answer) => return failed(&no_answer),
    };
    let state = match (outcome.committed, outcome.revision) {
        (false, _) if is_dry => "dry run".to_owned(),
        (false, _) => "not applied".to_owned(),
        (true, Some(revision)) => format!("revision {revision}"),
        (true, None) => "the nodes' files".to_owned(),
    };
    let changes = Vec::from_iter(outcome.changes.iter().map(|row| row.change.to_string()));
    (caller.detail).get_or_init(|| format!("{state}{forced}: {}", changes.join(", ")));
    if !is_dry && !outcome.failed_uplinks.is_empty() {
        return refuse(Refusal::Unavailable(format!(
            "{}; nothing was changed; {advice}",
            outcome.failed_uplinks.join("; ")
        )));
    }
    add_backlogs(&mut outcome, &waiting);
    axum_json(&json!(outcome))
}

/// Adds to each change the records that waited for its reader before it.
fn add_backlogs(outcome: &mut Outcome, waiting: &Report) {
    for ChangeReport {
        change,
        waiting_records,
    } in &mut outcome.changes
    {
        let found = waiting
            .readers
            .iter()
            .find(|one| one.reader.kind.name() == change.kind && *one.reader.name == *change.name);
        *waiting_records = found.map(|one| one.lag.records);
    }
}

/// Marks the response to settings that name a module which the site lacks. It is not sent.
#[derive(Clone, Copy)]
pub(super) struct ModuleMissing;

fn refuse(refusal: Refusal) -> Response {
    let (status, mark, reason) = match refusal {
        Refusal::Invalid(reason) => (StatusCode::BAD_REQUEST, None, reason),
        Refusal::Unavailable(reason) => (StatusCode::SERVICE_UNAVAILABLE, None, reason),
        Refusal::ModuleMissing(reason) => (
            StatusCode::SERVICE_UNAVAILABLE,
            Some(Extension(ModuleMissing)),
            reason,
        ),
    };
    (status, mark, reason + "\n").into_response()
}

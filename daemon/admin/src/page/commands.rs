//! The JSON routes that do what the MQTT buttons of the page do. The guard has checked the right to
//! alter the cluster, and audits the query.

use std::sync::Arc;

use admin_api::mqtt::{ClientDisconnected, DELETE_RETAINED_PATH, DISCONNECT_PATH, RetainedDeleted};
use axum::Router;
use axum::extract::{Extension, State};
use axum::http::Uri;
use axum::response::Response;
use axum::routing::post;
use serde_json::json;

use super::{Admin, Caller, Refusal, Site, Visit, clients, invalid, retained};
use crate::mirrors::axum_json;

pub(crate) fn routes() -> Router<Arc<Admin>> {
    Router::new()
        .route(DISCONNECT_PATH, post(disconnect))
        .route(DELETE_RETAINED_PATH, post(delete_retained))
}

fn name(visit: &Visit) -> Result<String, Refusal> {
    let name = visit.context.query.get("name").map(str::to_owned);
    name.ok_or_else(|| invalid("the parameter `name` is missing\n".to_owned()))
}

async fn disconnect(
    State(admin): State<Arc<Admin>>,
    Extension(site): Extension<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Response, Refusal> {
    let mut visit = Visit::new(admin, &site, caller, &uri);
    let client_id = name(&visit)?;
    let was_connected = clients::disconnect(&mut visit, &client_id).await?;
    let response = ClientDisconnected {
        client_id,
        was_connected,
    };
    Ok(axum_json(&json!(response)))
}

async fn delete_retained(
    State(admin): State<Arc<Admin>>,
    Extension(site): Extension<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Response, Refusal> {
    let mut visit = Visit::new(admin, &site, caller, &uri);
    let topic = name(&visit)?;
    retained::delete(&mut visit, &topic).await?;
    Ok(axum_json(&json!(RetainedDeleted { topic })))
}

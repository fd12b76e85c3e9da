//! Transforms over admin HTTP.
//!
//! The body of a deployment is one line of JSON, a line feed, and the module.

use std::rc::Rc;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use node::shard::Shard;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use transform::limits::MODULE_BYTES_MAX;

use super::Admin;
use super::mirrors::{axum_json, failed};
use crate::transform_service::manage::{self, DeployRequest, HOME_SHARD, Refusal};
use crate::transform_service::status;

/// Size of the line of JSON: the variables may need six bytes for each of theirs.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// Held during a deployment, so that one upload is in memory at a time.
static DEPLOYING: Mutex<()> = Mutex::const_new(());

/// `GET /transforms`
pub(super) async fn list(State(admin): State<Arc<Admin>>) -> Response {
    on_home_shard(&admin, async |shard| Ok(status::list(&shard).await)).await
}

/// `GET /transforms/NAME/logs`
pub(super) async fn logs(State(admin): State<Arc<Admin>>, Path(name): Path<String>) -> Response {
    on_home_shard(&admin, async move |shard| {
        manage::find(&shard, &name)?;
        Ok(status::logs(&shard, name).await)
    })
    .await
}

/// `POST /transforms`
pub(super) async fn deploy(State(admin): State<Arc<Admin>>, body: Body) -> Response {
    let deploying = DEPLOYING.lock().await;
    let invalid = |reason: String| respond(Err(Refusal::Invalid(reason)));
    let mut body = match to_bytes(body, HEAD_BYTES_MAX + MODULE_BYTES_MAX).await {
        Ok(body) => body,
        Err(error) => return invalid(format!("failed to read the module: {error}")),
    };
    let mut head = body.iter().take(HEAD_BYTES_MAX);
    let Some(line_end) = head.position(|byte| *byte == b'\n') else {
        return invalid("expected a line of JSON, then the module".to_owned());
    };
    let module = body.split_off(line_end + 1);
    let request: DeployRequest = match serde_json::from_slice(&body) {
        Ok(request) => request,
        Err(error) => return invalid(format!("invalid request: {error}")),
    };
    on_home_shard(&admin, async move |shard| {
        // The deployment goes on if the client leaves.
        let _deploying = deploying;
        let deployed = manage::deploy(&shard, request, module).await?;
        Ok(json!({"replaced": deployed.is_replacement, "notices": deployed.notices}))
    })
    .await
}

/// `POST /transforms/NAME/pause`
pub(super) async fn pause(State(admin): State<Arc<Admin>>, Path(name): Path<String>) -> Response {
    set_paused(&admin, name, true).await
}

/// `POST /transforms/NAME/resume`
pub(super) async fn resume(State(admin): State<Arc<Admin>>, Path(name): Path<String>) -> Response {
    set_paused(&admin, name, false).await
}

/// `POST /transforms/NAME/delete`
pub(super) async fn delete(State(admin): State<Arc<Admin>>, Path(name): Path<String>) -> Response {
    on_home_shard(&admin, async move |shard| {
        manage::delete(&shard, name).await?;
        Ok(json!({}))
    })
    .await
}

async fn set_paused(admin: &Admin, name: String, is_paused: bool) -> Response {
    on_home_shard(admin, async move |shard| {
        manage::set_paused(&shard, name, is_paused).await?;
        Ok(json!({}))
    })
    .await
}

async fn on_home_shard(
    admin: &Admin,
    task: impl AsyncFnOnce(Rc<Shard>) -> Result<Value, Refusal> + Send + 'static,
) -> Response {
    let result = admin.control.call(HOME_SHARD, |shard, answer| {
        let shard = Rc::clone(shard);
        drop(monoio::spawn(async move {
            // The client may have left.
            drop(answer.send(task(shard).await));
        }));
    });
    result.await.map_or_else(|error| failed(&error), respond)
}

fn respond(result: Result<Value, Refusal>) -> Response {
    let (status, reason) = match result {
        Ok(value) => return axum_json(&value),
        Err(Refusal::Invalid(reason)) => (StatusCode::BAD_REQUEST, reason),
        Err(Refusal::NotFound(reason)) => (StatusCode::NOT_FOUND, reason),
        Err(Refusal::Unavailable(reason)) => (StatusCode::SERVICE_UNAVAILABLE, reason),
    };
    (status, reason + "\n").into_response()
}

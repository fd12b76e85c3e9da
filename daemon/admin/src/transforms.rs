//! Transforms over admin HTTP.
//!
//! The body of a deployment is one line of JSON, a line feed, and the module.

use std::rc::Rc;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use daemon_transform::manage::{self, DeployRequest, HOME_SHARD, Refusal};
use daemon_transform::status;
use security::access::Resource;
use security::acl::Operation;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use transform::Definition;
use transform::limits::MODULE_BYTES_MAX;

use super::Admin;
use super::access::Caller;
use super::mirrors::{axum_json, failed};
use super::page::Site;

/// Size of the line of JSON: the variables may need six bytes for each of theirs.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// Held during a deployment, so that one upload is in memory at a time.
static DEPLOYING: Mutex<()> = Mutex::const_new(());

/// `GET /transforms`
pub(super) async fn list(State(admin): State<Arc<Admin>>) -> Response {
    on_home_shard(&admin, async |shard| Ok(status::list(&shard).await)).await
}

/// `GET /transforms/NAME/logs`. A module may log the records that it reads.
pub(super) async fn logs(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Caller>,
    Extension(site): Extension<Arc<Site>>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Response {
    if let Err(refusal) = site.allow_contents(&caller, &headers) {
        return refusal.into_response();
    }
    let wanted = name.clone();
    let found = admin
        .control
        .ask(HOME_SHARD, move |shard| manage::find(shard, &wanted));
    let input = match found.await {
        Ok(Ok(deployment)) => deployment.definition.input_topic,
        Ok(Err(refusal)) => return respond(Err(refusal)),
        Err(error) => return failed(&error),
    };
    if let Err(denial) = caller.require(Operation::Read, Resource::topic(&input)) {
        return denial.into_response();
    }
    on_home_shard(&admin, async move |shard| {
        Ok(status::logs(&shard, name).await)
    })
    .await
}

/// `POST /transforms`
pub(super) async fn deploy(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Caller>,
    body: Body,
) -> Response {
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
    let outputs = request.definition.output_topics.clone();
    let missing = admin.control.ask(HOME_SHARD, move |shard| {
        let is_missing = |name: &String| shard.catalog().topic(name).is_none();
        outputs
            .into_iter()
            .filter(is_missing)
            .collect::<Vec<String>>()
    });
    let missing = match missing.await {
        Ok(missing) => missing,
        Err(error) => return failed(&error),
    };
    if let Err(denial) = authorize(&caller, &request.definition, &missing) {
        return denial.into_response();
    }
    on_home_shard(&admin, async move |shard| {
        // The deployment goes on if the client leaves.
        let _deploying = deploying;
        let deployed = manage::deploy(&shard, request, module).await?;
        Ok(json!({"replaced": deployed.is_replacement, "notices": deployed.notices}))
    })
    .await
}

/// A transform may do only what the one who deploys it may. It creates the `missing` topics.
fn authorize(
    caller: &Caller,
    definition: &Definition,
    missing: &[String],
) -> Result<(), (StatusCode, String)> {
    let (name, input) = (&definition.name, &definition.input_topic);
    let (place, outputs) = (definition.on.name(), definition.writable_topics());
    caller
        .detail
        .get_or_init(|| format!("{name} on {place}: {input} -> {}", outputs.join(", ")));
    caller.require(Operation::Read, Resource::topic(input))?;
    let (dead_letters, births) = (definition.dead_letter_topic(), definition.births_topic());
    for topic in outputs.iter().chain([&dead_letters]).chain(&births) {
        caller.require(Operation::Write, Resource::topic(topic))?;
    }
    missing
        .iter()
        .try_for_each(|topic| caller.require(Operation::Create, Resource::topic(topic)))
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
        let notices = manage::delete(&shard, name).await?;
        Ok(json!({ "notices": notices }))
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
        task::spawn(async move {
            // The client may have left.
            drop(answer.send(task(shard).await));
        });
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

//! What one node asks another, or itself, about site settings. The control thread responds.

use std::rc::Rc;
use std::sync::OnceLock;
use std::time::Duration;

use admin_api::site::Change;
use bytes::Bytes;
use daemon_config::remote_cause::{BUSY, NO_MAJORITY, STARTING, STOPPING};
use daemon_node::controller;
use daemon_node::peers::{self, Call, CallError};
use daemon_node::shard::Shard;
use daemon_node::site::POLL_INTERVAL;
use daemon_runtime::task;
use kafka_lite::serialize::to_postcard;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};

/// Requests that wait for the control thread.
const QUEUED_MAX: usize = 16;

static QUEUE: OnceLock<mpsc::Sender<Queued>> = OnceLock::new();

/// A request, and where to send its result.
pub type Queued = (Request, oneshot::Sender<Result<Response, String>>);

/// Settings that are to come into force.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Proposal {
    /// A user's file.
    File {
        /// For messages.
        name: String,
        /// Its contents.
        text: String,
    },
    /// A revision from the catalog with its text.
    Stored(u64, String),
    /// The node's own files.
    OwnFiles,
}

/// The node first puts in force what has been committed before the request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Nothing else.
    Follow,
    /// Its settings as text.
    Export,
    /// Whether it can use a proposal, and whether to try the changed uplinks.
    Check(Proposal, bool),
}

/// A request leaves empty what it does not ask for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Response {
    /// The export, or the text to store.
    pub text: String,
    /// What the proposal changes on this node.
    pub changes: Vec<Change>,
    /// What the user may not expect.
    pub warnings: Vec<String>,
    /// The uplinks that did not work, with the cause.
    pub failed_uplinks: Vec<String>,
    /// The checksum of the site settings in the node's own files.
    pub own_checksum: [u8; 4],
    /// How the proposal changes the routes. It is not sent to another node, which knows its own.
    #[serde(skip)]
    pub routes: Vec<String>,
}

/// The request and its result are the payloads.
#[derive(Serialize, Deserialize)]
struct SiteCall;

impl Call for SiteCall {
    const ID: u16 = 230;
    type Response = ();
}

/// The requests for this node; `None` after the first call.
pub fn queue() -> Option<mpsc::Receiver<Queued>> {
    let (sender, receiver) = mpsc::channel(QUEUED_MAX);
    QUEUE.set(sender).ok().map(|()| receiver)
}

pub(crate) fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _from, SiteCall, payload| async move {
        let result = match postcard::from_bytes(&payload) {
            Ok(request) => respond(&shard, request).await,
            Err(_) => Err("it does not know the request; upgrade it".to_owned()),
        };
        let payload = to_postcard(&result);
        ((), Bytes::from(payload))
    });
}

async fn respond(shard: &Rc<Shard>, request: Request) -> Result<Response, String> {
    // What is in force can be read without a majority.
    if !matches!(request, Request::Export) && controller::catch_up(shard).await.is_err() {
        return Err(NO_MAJORITY.to_owned());
    }
    let (sender, mut receiver) = oneshot::channel();
    let queue = QUEUE.get().ok_or(STARTING)?;
    let sent = queue.try_send((request, sender));
    sent.map_err(|_| BUSY)?;
    // Another thread cannot wake a task of a shard.
    loop {
        task::sleep(POLL_INTERVAL).await;
        match receiver.try_recv() {
            Ok(result) => return result,
            Err(TryRecvError::Closed) => return Err(STOPPING.to_owned()),
            Err(TryRecvError::Empty) => {}
        }
    }
}

/// Asks these nodes at once. The outer error means that a node gave no response.
pub(super) async fn ask(
    shard: &Rc<Shard>,
    nodes: &[i32],
    request: &Request,
    timeout: Duration,
) -> Vec<(i32, Result<Result<Response, String>, CallError>)> {
    let start = |node: &i32| {
        let asked = ask_one(Rc::clone(shard), *node, request.clone(), timeout);
        (*node, task::spawn_joinable(asked))
    };
    let mut results = Vec::new();
    for (node, task) in Vec::from_iter(nodes.iter().map(start)) {
        results.push((node, task.await));
    }
    results
}

async fn ask_one(
    shard: Rc<Shard>,
    node: i32,
    request: Request,
    timeout: Duration,
) -> Result<Result<Response, String>, CallError> {
    if node == shard.node_id() {
        let result = task::timeout(timeout, respond(&shard, request)).await;
        return result.map_err(|_elapsed| CallError::Unknown);
    }
    let payload = to_postcard(&request);
    let ((), payload) = peers::call(&shard, node, SiteCall, payload.into(), timeout).await?;
    postcard::from_bytes(&payload).map_err(|_| CallError::Unknown)
}

//! Calls from a shard to another node, and the handlers that serve them.
//!
//! Invariants        1. the calls of one shard to one node reach their handlers in order.
//!                   2. [`CallError::NotSent`] is returned only if the call has no effect.
//!                   3. a request is held by its caller, so a slow or dead node costs no memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use cluster::link::{
    CallId, FrameLimits, PREFIX_BYTES, RequestHeader, ResponseHeader, decode, decode_first,
    encode_frame,
};
use daemon_runtime::notify::Step;
use daemon_runtime::task;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tracing::warn;

use super::link::Encoded;
use crate::shard::Shard;

/// A request that one node can send to another.
pub trait Call: Serialize + DeserializeOwned + Send + 'static {
    /// Selects the handler. It is part of the protocol: see docs/formats/cluster-links.md.
    const ID: u16;
    /// What the handler returns.
    type Response: Serialize + DeserializeOwned + Send;
}

/// Why a call has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CallError {
    /// The request had no effect: the node is down, or does not serve the call yet.
    #[error("the node is not reachable")]
    NotSent,
    /// The request may have had its effect, or may still have it.
    #[error("the node did not respond")]
    Unknown,
}

type Task<T> = Pin<Box<dyn Future<Output = T>>>;

/// Takes the sender, the call's id, the encoded request and the payload; `None` if it cannot
/// decode the request. The task returns `None` if it cannot encode the response.
type Handler = dyn Fn(Rc<Shard>, i32, CallId, &[u8], Bytes) -> Option<Task<Option<Encoded>>>;

type VisitHandler = dyn Fn(Rc<Shard>, Vec<u8>) -> Task<Vec<u8>>;

/// The handlers of one shard, and its calls that wait for a response.
#[derive(Default)]
pub(super) struct Calls {
    handlers: RefCell<BTreeMap<u16, Rc<Handler>>>,
    pub(super) visits: RefCell<Option<Rc<VisitHandler>>>,
    pending: RefCell<BTreeMap<u64, Rc<PendingCall>>>,
    next_number: Cell<u64>,
}

/// A call that waits for its response.
pub(super) struct PendingCall {
    node: i32,
    /// Taken by the link when it starts to write, or by the caller when it gives up.
    pub(super) request: Cell<Option<Encoded>>,
    /// Header and payload.
    response: Cell<Option<(Bytes, Bytes)>>,
    ended: Step,
}

/// Withdraws a call when its future ends or is dropped.
struct Registration<'a> {
    calls: &'a Calls,
    number: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        if let Some(pending) = self.calls.pending.borrow_mut().remove(&self.number) {
            pending.request.set(None);
        }
    }
}

/// Calls `node`, which may be this one. The request is queued when the future is first polled.
/// The handler runs on any shard of that node, but always on the same for one calling shard.
///
/// # Errors
/// [`CallError`]: at once if the node is down or goes down, otherwise after `timeout`.
pub async fn call<C: Call>(
    shard: &Rc<Shard>,
    node: i32,
    request: C,
    payload: Bytes,
    timeout: Duration,
) -> Result<(C::Response, Bytes), CallError> {
    exchange(shard, node, request, payload, timeout)
        .await?
        .ok_or(CallError::NotSent)
}

/// `None` if the node has not served the call.
async fn exchange<C: Call>(
    shard: &Rc<Shard>,
    node: i32,
    request: C,
    payload: Bytes,
    timeout: Duration,
) -> Result<Option<(C::Response, Bytes)>, CallError> {
    let call = next_call(shard);
    let header = (RequestHeader { call, kind: C::ID }, request);
    let request = encode(C::ID, &header, payload).ok_or(CallError::NotSent)?;
    drop(header);
    let Some((body, payload)) = exchange_bytes(shard, node, call.number, request, timeout).await?
    else {
        return Ok(None);
    };
    let response = decode(&body).map_err(|_| CallError::Unknown)?;
    Ok(Some((response, payload)))
}

/// The half of [`exchange`] that all calls share. Returns the encoded response and its payload.
#[inline(never)]
fn exchange_bytes(
    shard: &Rc<Shard>,
    node: i32,
    number: u64,
    request: Encoded,
    timeout: Duration,
) -> impl Future<Output = Result<Option<(Bytes, Bytes)>, CallError>> {
    task::outlined(async move {
        let calls = &shard.peers().calls;
        let pending = Rc::new(PendingCall {
            node,
            request: Cell::new(None),
            response: Cell::new(None),
            ended: Step::default(),
        });
        calls
            .pending
            .borrow_mut()
            .insert(number, Rc::clone(&pending));
        let _registration = Registration { calls, number };
        if node == shard.node_id() {
            call_self(shard, request);
        } else {
            let outbound = shard.peers().outbound(node).ok_or(CallError::NotSent)?;
            pending.request.set(Some(request));
            outbound.requests.push(Rc::clone(&pending));
        }
        let _elapsed: Result<(), _> = task::timeout(timeout, pending.ended.taken()).await;
        let Some((mut head, payload)) = pending.response.take() else {
            return Err(match pending.request.take() {
                Some(_unsent) => CallError::NotSent,
                None => CallError::Unknown,
            });
        };
        let (header, body) =
            decode_first::<ResponseHeader>(&head).map_err(|_| CallError::Unknown)?;
        let header_bytes = head.len() - body.len();
        head.advance(header_bytes);
        Ok(header.is_served.then_some((head, payload)))
    })
}

/// Calls all other members at once, and returns the outcome for each node id.
pub async fn call_others<C: Call>(
    shard: &Rc<Shard>,
    request: C,
    timeout: Duration,
) -> Vec<(i32, Result<(C::Response, Bytes), CallError>)> {
    let calls = call_each(shard, timeout, &|call| {
        let header = RequestHeader { call, kind: C::ID };
        encode(C::ID, &(header, &request), Bytes::new())
    });
    let mut outcomes = Vec::new();
    for (node, called) in calls {
        let outcome = called.await.and_then(|(body, payload)| {
            Ok((decode(&body).map_err(|_| CallError::Unknown)?, payload))
        });
        outcomes.push((node, outcome));
    }
    outcomes
}

type Calling = task::JoinHandle<Result<(Bytes, Bytes), CallError>>;

/// The half of [`call_others`] that all calls share.
fn call_each(
    shard: &Rc<Shard>,
    timeout: Duration,
    encode: &dyn Fn(CallId) -> Option<Encoded>,
) -> Vec<(i32, Calling)> {
    let catalog = shard.catalog();
    let is_other = |node: &i32| *node != shard.node_id() && !catalog.is_removed(*node);
    let nodes = catalog.nodes().keys().copied().filter(is_other);
    let start = |node| {
        let (call, shard) = (next_call(shard), Rc::clone(shard));
        let request = encode(call).ok_or(CallError::NotSent);
        let calling = task::spawn_joinable(async move {
            let response = exchange_bytes(&shard, node, call.number, request?, timeout).await?;
            response.ok_or(CallError::NotSent)
        });
        (node, calling)
    };
    nodes.filter(|_| shard.is_clustered()).map(start).collect()
}

fn next_call(shard: &Shard) -> CallId {
    let next = &shard.peers().calls.next_number;
    CallId {
        shard: shard.id(),
        number: next.replace(next.get() + 1),
    }
}

fn call_self(shard: &Rc<Shard>, request: Encoded) {
    let (shard, node) = (Rc::clone(shard), shard.node_id());
    let header = request.head.get(PREFIX_BYTES..).unwrap_or_default();
    let Ok((header, body)) = decode_first::<RequestHeader>(header) else {
        return;
    };
    let served = dispatch(&shard, node, header, body, request.payload);
    task::spawn(async move {
        if let Some(Encoded { head, payload }) = served.await {
            let response = (Bytes::from(head).slice(PREFIX_BYTES..), payload);
            let calls = &shard.peers().calls;
            calls.handle_response(node, header.call.number, response);
        }
    });
}

/// Serves calls of one type on this shard; to be called on every shard. The handler gets the
/// shard, the calling node, the request and its payload.
pub fn serve<C, H, F>(shard: &Shard, handler: H)
where
    C: Call,
    H: Fn(Rc<Shard>, i32, C, Bytes) -> F + 'static,
    F: Future<Output = (C::Response, Bytes)> + 'static,
{
    serve_if(shard, move |shard, from, request: C, payload| {
        let served = handler(shard, from, request, payload);
        async move { Some(served.await) }
    });
}

/// As [`serve`], for a handler that may decline a call before it has had any effect. The caller
/// then gets [`CallError::NotSent`].
pub(crate) fn serve_if<C, H, F>(shard: &Shard, handler: H)
where
    C: Call,
    H: Fn(Rc<Shard>, i32, C, Bytes) -> F + 'static,
    F: Future<Output = Option<(C::Response, Bytes)>> + 'static,
{
    let erased: Rc<Handler> = Rc::new(move |shard, from, call, body: &[u8], payload| {
        let served = handler(shard, from, decode(body).ok()?, payload);
        let task: Task<Option<Encoded>> = Box::pin(async move {
            let Some((response, payload)) = served.await else {
                return decline(C::ID, call);
            };
            let is_served = true;
            encode(
                C::ID,
                &(ResponseHeader { call, is_served }, response),
                payload,
            )
        });
        Some(task)
    });
    register(shard, C::ID, erased);
}

fn register(shard: &Shard, kind: u16, handler: Rc<Handler>) {
    let handlers = &shard.peers().calls.handlers;
    let replaced = handlers.borrow_mut().insert(kind, handler);
    debug_assert!(replaced.is_none(), "call id {kind} is used twice");
}

/// Answers the visits of nodes that need not be members; to be called on shard 0.
pub fn serve_visits<H, F>(shard: &Shard, handler: H)
where
    H: Fn(Rc<Shard>, Vec<u8>) -> F + 'static,
    F: Future<Output = Vec<u8>> + 'static,
{
    let erased: Rc<VisitHandler> =
        Rc::new(move |shard, request| -> Task<Vec<u8>> { Box::pin(handler(shard, request)) });
    shard.peers().calls.visits.replace(Some(erased));
}

/// Passes a request to its handler; the task returns the response.
pub(super) fn dispatch(
    shard: &Rc<Shard>,
    from: i32,
    header: RequestHeader,
    body: &[u8],
    payload: Bytes,
) -> Task<Option<Encoded>> {
    let RequestHeader { call, kind } = header;
    let handler = shard.peers().calls.handlers.borrow().get(&kind).cloned();
    let served = handler.and_then(|handler| handler(Rc::clone(shard), from, call, body, payload));
    served.unwrap_or_else(|| Box::pin(std::future::ready(decline(kind, call))))
}

/// The response to a call that was not served.
fn decline(kind: u16, call: CallId) -> Option<Encoded> {
    let is_served = false;
    encode(kind, &ResponseHeader { call, is_served }, Bytes::new())
}

/// `None` for a frame that the other node would close the link for.
fn encode(kind: u16, header: &impl Serialize, payload: Bytes) -> Option<Encoded> {
    let mut head = Vec::new();
    let size = encode_frame(&mut head, header, payload.len());
    let checked = size.and_then(|size| FrameLimits::lane(usize::MAX).check(size));
    let logged = checked.inspect_err(|error| log_encode_error(kind, error));
    logged.ok().map(|_| Encoded { head, payload })
}

#[cold]
fn log_encode_error(kind: u16, error: &dyn std::fmt::Display) {
    warn!(kind, %error, "failed to encode a call");
}

impl Calls {
    /// Ends a call of this shard with a header and a payload, if its caller still waits.
    pub(super) fn handle_response(&self, from: i32, number: u64, response: (Bytes, Bytes)) {
        let pending = self.pending.borrow().get(&number).cloned();
        if let Some(pending) = pending.filter(|pending| pending.node == from) {
            pending.response.set(Some(response));
            pending.ended.take();
        }
    }

    /// Ends all calls to a node whose links have failed.
    pub(super) fn fail_all(&self, node: i32) {
        let pending = self.pending.borrow();
        for call in pending.values().filter(|call| call.node == node) {
            call.ended.take();
        }
    }
}

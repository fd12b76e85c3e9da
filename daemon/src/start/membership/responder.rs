//! Serves the RPC port until the shards do: responds to visits, and notes the members that call.
//!
//! A living cluster keeps connecting to the addresses of its members. That is how a wiped node
//! learns of it when none of its seeds is left.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use cluster::control::{NODES_MAX, Visit, VisitResponse};
use cluster::link::NodeCard;
use daemon_config::HostPort;
use daemon_node::peers::Endpoint;
use tracing::debug;

use super::visitor::STATUS_TIMEOUT;
use crate::start::not_started::{NotStarted, failure};

/// Interval at which the RPC listener is checked for visitors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// Threads that serve visitors. The endpoint evicts connections well below this number, so it only
/// bounds those whose eviction has not ended them yet.
const VISITORS_MAX: usize = 64;

/// The RPC addresses of the first members that have contacted this process.
#[derive(Clone, Default)]
pub(super) struct Callers(Arc<Mutex<Vec<HostPort>>>);

impl Callers {
    pub(super) fn addresses(&self) -> Vec<HostPort> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.clone()
    }

    fn add(&self, card: NodeCard) {
        let NodeCard { host, port, .. } = card;
        let address = HostPort { host, port };
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() < NODES_MAX && !known.contains(&address) {
            known.push(address);
        }
    }
}

/// Responds to every visit with this node's status until it is dropped.
pub(super) struct Responder {
    is_done: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<()>>,
}

/// What the thread of each visitor needs.
struct Reception {
    endpoint: Arc<Endpoint>,
    status: Vec<u8>,
    callers: Callers,
}

impl Responder {
    pub(super) fn start(
        endpoint: &Arc<Endpoint>,
        status: &VisitResponse,
        callers: &Callers,
    ) -> Result<Self, NotStarted> {
        let listener = endpoint.listener();
        listener
            .set_nonblocking(true)
            .map_err(failure("rpc.listen"))?;
        let is_done = Arc::new(AtomicBool::new(false));
        let done = Arc::clone(&is_done);
        let reception = Arc::new(Reception {
            endpoint: Arc::clone(endpoint),
            status: status.encode(),
            callers: callers.clone(),
        });
        let thread = thread::Builder::new()
            .name("visits".to_owned())
            .spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    // Each visitor's thread holds one reference.
                    if Arc::strong_count(&reception) > VISITORS_MAX || !accept_one(&reception) {
                        thread::sleep(ACCEPT_PAUSE);
                    }
                }
                if let Err(error) = reception.endpoint.listener().set_nonblocking(false) {
                    debug!(%error, "failed to restore the RPC listener");
                }
            });
        let thread = Some(thread.map_err(failure("rpc.listen"))?);
        Ok(Self { is_done, thread })
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(thread::JoinHandle::join));
    }
}

impl Reception {
    fn respond(&self, request: &[u8]) -> Vec<u8> {
        if let Some(visitor) = Visit::claimant_of(request) {
            if visitor.card.process_id == self.endpoint.process_id() {
                return VisitResponse::Unavailable("it is this node".to_owned()).encode();
            }
            self.callers.add(visitor.card);
        }
        self.status.clone()
    }
}

/// Serves one waiting visitor on a thread; `false` if there was none.
fn accept_one(reception: &Arc<Reception>) -> bool {
    let stream = match reception.endpoint.listener().accept() {
        Ok((stream, _address)) => stream,
        Err(error) => return error.kind() == ErrorKind::ConnectionAborted,
    };
    let reception = Arc::clone(reception);
    let spawned = thread::Builder::new().spawn(move || {
        let (endpoint, respond) = (&reception.endpoint, |bytes: &[u8]| reception.respond(bytes));
        match endpoint.answer_visit(stream, STATUS_TIMEOUT, respond) {
            Ok(Some(card)) => reception.callers.add(card),
            Ok(None) => {}
            Err(error) => debug!(%error, "a visit failed"),
        }
    });
    spawned.is_ok()
}

//! The four links on which a shard sends to one node, and the pumps that feed them.
//!
//! Invariants        1. the groups see the node as up exactly while all four links work.
//!                   2. a pump takes more only after its last write, so a slow node holds one
//!                      write's worth of memory.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::rc::Rc;

use cluster::link::{ControlMessage, Lane, Refusal};
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::backoff::Backoff;
use storage_segments::log_key::LogKey;
use tracing::debug;

use super::calls::PendingCall;
use super::dial::{DialError, dial};
use super::limits::{
    ANNOUNCEMENTS_PER_WRITE_MAX, REDIAL_PAUSE_MAX, REDIAL_PAUSE_MIN, WRITE_BYTES_MAX,
};
use super::link::{FrameWriter, Link};
use super::session::{self, Queue, Session};
use super::{raft_id, until};
use crate::shard::Shard;

/// What waits for the working links of a shard to one node.
#[derive(Default)]
pub(super) struct Outbound {
    pub(super) requests: Queue<Rc<PendingCall>>,
    /// Partitions whose leadership on this shard has changed since the node was told.
    unannounced: RefCell<BTreeSet<LogKey>>,
    has_unannounced: Notify,
}

impl Outbound {
    pub(super) fn announce(&self, key: LogKey) {
        self.unannounced.borrow_mut().insert(key);
        self.has_unannounced.notify();
    }
}

/// Keeps the links to a node open until its session ends.
pub(super) async fn run(shard: Rc<Shard>, session: Rc<Session>) {
    let node = session.card.node;
    let connected = async {
        let mut backoff = Backoff::default();
        loop {
            match connect(&shard, &session).await {
                Ok(links) => {
                    let Err(error) = pump_all(&shard, &session, links).await;
                    debug!(node, %error, "a link to a node ended");
                    session.disconnect(&shard);
                    backoff.reset();
                }
                Err(error) => {
                    debug!(node, %error, "failed to open the links to a node");
                }
            }
            task::sleep(backoff.fail_without_jitter(REDIAL_PAUSE_MIN, REDIAL_PAUSE_MAX)).await;
        }
    };
    let _closed: Option<Infallible> = until(&session.closed, Box::pin(connected)).await;
}

async fn connect(shard: &Shard, session: &Session) -> Result<Box<[Link; 4]>, DialError> {
    let address = session::address(&session.card);
    let open = async |lane| {
        let endpoint = shard.process().endpoint.as_ref();
        let endpoint = endpoint.ok_or(DialError::Refused(Refusal::Down))?;
        let (link, card) = dial(shard, endpoint, &address, lane).await?;
        match card.is_same_process(&session.card) {
            true => Ok(link),
            false => Err(DialError::Refused(Refusal::Down)),
        }
    };
    Ok(Box::new([
        open(Lane::Control).await?,
        open(Lane::Data).await?,
        open(Lane::Requests).await?,
        open(Lane::Responses).await?,
    ]))
}

/// Runs until one of the links fails.
async fn pump_all(
    shard: &Shard,
    session: &Session,
    mut links: Box<[Link; 4]>,
) -> io::Result<Infallible> {
    let node = session.card.node;
    let outbound = Rc::new(Outbound::default());
    for key in shard.peers().claims.keys() {
        outbound.announce(key);
    }
    session.outbound.replace(Some(Rc::clone(&outbound)));
    shard.state().groups().handle_peer_up(raft_id(node));
    let [control, data, requests, responses] = &mut *links;
    let ended = async {
        task::select! {
            error = control.reader.ended() => error,
            error = data.reader.ended() => error,
            error = requests.reader.ended() => error,
            error = responses.reader.ended() => error,
        }
    };
    task::select! {
        biased;
        result = pump_control(shard, node, &outbound, &mut control.writer) => result,
        result = pump_responses(session, &mut responses.writer) => result,
        result = pump_requests(&outbound, &mut requests.writer) => result,
        result = pump_data(shard, node, &mut data.writer) => result,
        error = ended => Err(error),
    }
}

async fn pump_control(
    shard: &Shard,
    node: i32,
    outbound: &Outbound,
    writer: &mut FrameWriter,
) -> io::Result<Infallible> {
    loop {
        let headers = task::select! {
            biased;
            headers = shard.state().groups().next_control(raft_id(node)) => headers,
            () = outbound.has_unannounced.wait() => Vec::new(),
        };
        for header in headers {
            writer.push(&ControlMessage::Group(header), Vec::new())?;
        }
        for _ in 0..ANNOUNCEMENTS_PER_WRITE_MAX {
            let Some(key) = outbound.unannounced.borrow_mut().pop_first() else {
                break;
            };
            let announcement = shard.peers().claims.announcement(key);
            writer.push(&ControlMessage::Leader(announcement), Vec::new())?;
        }
        if !outbound.unannounced.borrow().is_empty() {
            outbound.has_unannounced.notify();
        }
        writer.flush().await?;
    }
}

async fn pump_data(shard: &Shard, node: i32, writer: &mut FrameWriter) -> io::Result<Infallible> {
    let all_bytes = usize::try_from(shard.budgets().plan.peer_send_bytes()).unwrap_or(usize::MAX);
    loop {
        let share = all_bytes.checked_div(shard.peers().sessions.borrow().len());
        let bytes_max = share.unwrap_or(all_bytes).min(WRITE_BYTES_MAX);
        let groups = shard.state().groups();
        for frame in groups.next_data(raft_id(node), bytes_max).await {
            writer.push(&frame.header, frame.payload)?;
        }
        if writer.flush().await? > bytes_max >> 1 {
            // A backlog in memory and a fast receiver would never let this task wait.
            shard.yield_now().await;
        }
    }
}

async fn pump_requests(outbound: &Outbound, writer: &mut FrameWriter) -> io::Result<Infallible> {
    loop {
        outbound.requests.filled().await;
        let mut bytes = 0;
        while bytes < WRITE_BYTES_MAX
            && let Some(call) = outbound.requests.try_pop()
        {
            // A caller that has given up has taken its request back.
            if let Some(request) = call.request.take() {
                bytes += request.head.len() + request.payload.len();
                writer.push_encoded(request);
            }
        }
        writer.flush().await?;
    }
}

async fn pump_responses(session: &Session, writer: &mut FrameWriter) -> io::Result<Infallible> {
    loop {
        session.responses.filled().await;
        let mut reservations = Vec::new();
        while let Some((response, reservation)) = session.responses.try_pop() {
            writer.push_encoded(response);
            reservations.push(reservation);
        }
        writer.flush().await?;
    }
}

//! One connection: hyper's state machine, its deadlines and its end.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::poll_fn;
use std::os::fd::RawFd;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Instant;

use daemon_access::Session;
use daemon_access::ticket::ConnectionTicket;
use daemon_node::cadence::WriteCadence;
use daemon_node::shard::{ConnectionId, Protocol, Shard};
use daemon_runtime::stream::Stream;
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use http_api::Refusal;
use hyper::server::conn::http1;
use hyper::service::service_fn;

use crate::limits::{
    HEAD_BYTES_MAX, HEAD_TIMEOUT, IDLE_TIMEOUT, REQUEST, UNREAD_RESPONSE, WRITE_TIMEOUT,
};
use crate::transport::{Phase, Progress, Transport};
use crate::{HttpService, dispatch, response};

/// What the requests of a connection share.
pub(crate) struct Connection {
    pub(crate) shard: Rc<Shard>,
    pub(crate) id: ConnectionId,
    pub(crate) protocol: Protocol,
    /// It is replaced when a proxy sends the credentials of another user.
    pub(crate) session: RefCell<Rc<Session>>,
    /// The hash of the `Authorization` header with which that session has logged in.
    pub(crate) credentials: Cell<Option<[u8; 32]>>,
    /// The current request has passed the guard and the login.
    pub(crate) is_admitted: Cell<bool>,
    pub(crate) progress: Rc<Progress>,
    pub(crate) cadence: WriteCadence,
    /// `None` once the socket may be closed.
    descriptor: Cell<Option<RawFd>>,
}

/// Serves a connection that has passed the entrance, in a task of its own.
pub fn spawn(
    shard: Rc<Shard>,
    stream: Stream,
    session: Session,
    id: ConnectionId,
    ticket: ConnectionTicket,
) {
    let connection = Rc::new(Connection {
        shard,
        id,
        protocol: ticket.protocol,
        session: RefCell::new(Rc::new(session)),
        credentials: Cell::default(),
        is_admitted: Cell::default(),
        progress: Progress::new(),
        cadence: WriteCadence::default(),
        descriptor: Cell::new(Some(stream.descriptor())),
    });
    task::spawn(async move {
        let connections = &connection.service().connections;
        connections.borrow_mut().insert(id, Rc::clone(&connection));
        serve(&connection, stream).await;
        connections.borrow_mut().remove(&id);
        drop(ticket);
    });
}

async fn serve(connection: &Rc<Connection>, stream: Stream) {
    let (shard, progress) = (&connection.shard, &connection.progress);
    let service = service_fn(|request| {
        progress.phase.set(Phase::Serving);
        let connection = Rc::clone(connection);
        Box::pin(async move { Ok::<_, Infallible>(dispatch::handle(&connection, request).await) })
    });
    let transport = Transport::new(Rc::clone(shard), stream, Rc::clone(progress));
    // With `half_close`, the end of the input does not cancel a request that has arrived whole.
    let mut http = http1::Builder::new()
        .half_close(true)
        .header_read_timeout(None)
        .max_buf_size(HEAD_BYTES_MAX)
        .writev(true)
        .serve_connection(transport, service);
    let (mut timer, mut stop) = (Timer(None), Some(pin!(shard.stop_begun())));
    let mut is_first_poll = true;
    let ended = poll_fn(|context| {
        // The first poll registers this task, whose waker does not change.
        let may_stop = std::mem::take(&mut is_first_poll) || shard.is_stopping();
        if may_stop
            && stop
                .take_if(|stop| stop.as_mut().poll(context).is_ready())
                .is_some()
        {
            Pin::new(&mut http).graceful_shutdown();
        }
        if let Poll::Ready(result) = Pin::new(&mut http).poll(context) {
            return Poll::Ready(Some(result));
        }
        timer
            .poll_until(connection.deadline(), context)
            .map(|()| None)
    });
    let ended = ended.await;
    let is_orderly = ended.is_some() && !shard.is_stopping();
    let last = connection.last_response(ended);
    let mut transport = http.into_parts().io;
    connection.descriptor.set(None);
    transport
        .finish(&last, is_orderly || !last.is_empty())
        .await;
}

impl Connection {
    pub(crate) fn service(&self) -> &HttpService {
        self.shard.service::<HttpService>()
    }

    pub(crate) fn session(&self) -> Rc<Session> {
        Rc::clone(&self.session.borrow())
    }

    /// Ends the reads and writes of the connection, which then winds up.
    pub(crate) fn close(&self) {
        self.descriptor
            .get()
            .into_iter()
            .for_each(socket::shut_down);
    }

    /// Whether a reader should stop waiting: its client sends no more, or the broker stops.
    pub(crate) fn is_ending(&self) -> bool {
        let descriptor = self.descriptor.get();
        self.shard.is_stopping() || descriptor.is_none_or(|one| socket::peer_end(one).is_some())
    }

    /// When the client has been too slow; `None` while a handler is at work.
    fn deadline(&self) -> Option<Instant> {
        let (since, timeout) = match (self.progress.blocked_since.get(), self.progress.phase.get())
        {
            (Some(since), _) => (since, WRITE_TIMEOUT),
            (None, _) if self.progress.is_paused() => return None,
            (None, Phase::Head(since)) => (since, HEAD_TIMEOUT),
            (None, Phase::Idle(since)) => return Some(since + IDLE_TIMEOUT),
            (None, Phase::Serving | Phase::Flushing) => return None,
        };
        Some(since + timeout / self.shard.config().timeout_divisor())
    }

    /// Reports why the connection ends, and returns the response for a request that has reached no
    /// handler. `ended` is `None` after the deadline.
    fn last_response(&self, ended: Option<hyper::Result<()>>) -> Vec<u8> {
        let (progress, peer) = (&self.progress, self.session().peer);
        if let Some(descriptor) = self.descriptor.get()
            && ended.is_none()
            && progress.blocked_since.get().is_some()
        {
            UNREAD_RESPONSE.reached(format_args!("client {peer}"));
            socket::drop_unsent_at_close(descriptor);
            return Vec::new();
        }
        let is_in_head = matches!(progress.phase.get(), Phase::Head(_)) && progress.has_input.get();
        let refusal = match ended {
            None if is_in_head => {
                Refusal::new(408, format!("the headers took more than {HEAD_TIMEOUT:?}"))
            }
            Some(Err(error)) if progress.is_head_refused.get() && error.is_parse_too_large() => {
                Refusal::new(
                    431,
                    format!("URL and headers may have {HEAD_BYTES_MAX} bytes and 100 lines"),
                )
            }
            Some(Err(error))
                if is_in_head && (error.is_parse() || error.is_incomplete_message()) =>
            {
                Refusal::malformed(format!("not a complete HTTP/1 request: {error}"))
            }
            None | Some(_) => return Vec::new(),
        };
        REQUEST.reached(format_args!("client {peer}: {}", refusal.message));
        self.service().counters.count_response(refusal.status);
        response::encode_last(&refusal)
    }
}

/// A timer for a deadline that mostly moves later. It is only set again when it has fired.
struct Timer(Option<(Instant, Pin<Box<task::Sleep>>)>);

impl Timer {
    fn poll_until(
        &mut self,
        deadline: Option<Instant>,
        context: &mut std::task::Context<'_>,
    ) -> Poll<()> {
        let Some(deadline) = deadline else {
            return Poll::Pending;
        };
        loop {
            self.0.take_if(|(set_to, _)| *set_to > deadline);
            let new = || (deadline, Box::pin(task::sleep_until(deadline)));
            let (set_to, sleep) = self.0.get_or_insert_with(new);
            std::task::ready!(sleep.as_mut().poll(context));
            if *set_to == deadline {
                return Poll::Ready(());
            }
            self.0 = None;
        }
    }
}

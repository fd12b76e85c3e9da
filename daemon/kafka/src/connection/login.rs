//! The SASL exchange of a connection, before it is served.
//!
//! Invariants        1. nothing beyond the last frame of the exchange is read.
//!                   2. one small frame is held at a time, and the whole exchange has a deadline.

use std::rc::Rc;

use daemon_access::Session;
use daemon_access::limits::LOGIN_TIMEOUT;
use daemon_node::shard::Shard;
use daemon_runtime::stream::Stream;
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use kafka_lite::frame::LENGTH_PREFIX_BYTES;
use security::kafka::login::{Login, Step};
use security::limits::LOGIN_FRAME_BYTES_MAX;

/// Whether the client has logged in. Otherwise the socket is shut down.
pub(super) async fn log_in(shard: &Rc<Shard>, stream: &mut Stream, session: &Session) -> bool {
    let timeout = LOGIN_TIMEOUT / shard.config().timeout_divisor();
    let nonce = uuid::Uuid::new_v4().simple().to_string();
    let mut login = Login::new(session.listener.config.has_tls(), nonce);
    let exchanged = session.unless_evicted(exchange(shard, stream, session, &mut login));
    let outcome = task::timeout(timeout, exchanged).await;
    let outcome = outcome.map(Option::flatten);
    let outcome = outcome.unwrap_or_else(|_| Some(Step::violation("timeout during the login")));
    let (response, is_accepted) = match outcome {
        Some(Step::Accept(response, user)) => {
            session.accept(shard, &user, login.mechanism());
            (response, true)
        }
        Some(Step::Reject {
            response,
            user,
            reason,
        }) => {
            session
                .reject(shard, user.as_deref(), login.mechanism(), reason)
                .await;
            (response, false)
        }
        Some(Step::Continue(_) | Step::Verify { .. }) | None => (Vec::new(), false),
    };
    let sent = task::timeout(timeout, stream.writer.write_all(response.into())).await;
    let is_open = is_accepted && matches!(sent, Ok(Ok(())));
    if !is_open {
        socket::shut_down(stream.descriptor());
    }
    is_open
}

/// Runs until the client is accepted or rejected; `None` if it leaves.
async fn exchange(
    shard: &Rc<Shard>,
    stream: &mut Stream,
    session: &Session,
    login: &mut Login,
) -> Option<Step> {
    loop {
        let prefix = stream
            .reader
            .read_exact(vec![0; LENGTH_PREFIX_BYTES], drop)
            .await
            .ok()?;
        let length = usize::try_from(u32::from_be_bytes(prefix.try_into().ok()?)).ok()?;
        if length > LOGIN_FRAME_BYTES_MAX {
            return Some(Step::violation(
                "frame too large before the login; is the client using TLS?",
            ));
        }
        let frame = stream.reader.read_exact(vec![0; length], drop).await.ok()?;
        let step = login.handle_frame(&shard.catalog(), &frame);
        match step {
            Step::Continue(response) => {
                // The last of these is the SCRAM challenge.
                session.use_catalog(shard.catalog());
                stream.writer.write_all(response.into()).await.ok()?;
            }
            Step::Verify { user, password } => {
                let is_right = session.verify_password(shard, &user, password).await;
                return Some(login.handle_verified(user, is_right));
            }
            Step::Accept(..) | Step::Reject { .. } => return Some(step),
        }
    }
}

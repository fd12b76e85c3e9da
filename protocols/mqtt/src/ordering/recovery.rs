//! Finds out what became of messages whose outcome is unknown, as after a crash or a failover.
//!
//! Invariants:
//! 1. A search follows a fence and reads up to it, so a message that it misses never arrives.
//! 2. A session resumes only when all its intents are settled, within one term of the home.

use kafka_lite::error_code::ErrorCode;

use super::home::Role;
use super::{Host, Searched};
use crate::session::Intent;
use crate::store::{Change, Outcome, Resumed, SessionStore};

/// Searches the log for the message of an intent, and retains it if that was still to be done.
pub(super) async fn recover(host: &impl Host, intent: &Intent) -> Result<Outcome, ErrorCode> {
    if !host.has_partition(intent.name) {
        return Ok(Outcome::Absent);
    }
    let fenced_end = match host.role() {
        _ if planted!(SearchesWithoutFence) => Some(0),
        Role::Single => Some(0),
        Role::Away => None,
        Role::Loaded(term) | Role::Serving(term) => host.fence(intent.name, term).await,
    };
    let fenced_end = fenced_end.ok_or(ErrorCode::LeaderNotAvailable)?;
    match host.search(intent).await? {
        Searched::Found(found) => host.restore_retained(found).await.map(|()| Outcome::Stored),
        Searched::NotBelow(end) if end >= fenced_end => Ok(Outcome::Absent),
        Searched::NotBelow(_) => Err(ErrorCode::LeaderNotAvailable),
    }
}

/// Settles a client's intents, calls `open` and commits its change. CONNACK may follow. It runs on
/// the shard that owns the session, while the connection holds the client identifier. The commit is
/// not awaited if the session [is stored](Resumed::is_stored) already.
///
/// # Errors
/// That of `open`; a log cannot be read or written; or the home has changed.
pub async fn open_session(
    host: &impl Host,
    (client_id, clean_start): (&str, bool),
    open: impl FnOnce(&mut SessionStore) -> Result<(Resumed, Change), ErrorCode>,
) -> Result<Resumed, ErrorCode> {
    let (store, term) = (host.sessions(), host.role().term());
    let check_term = || match host.role().is_loaded() && host.role().term() == term {
        true => Ok(()),
        false => Err(ErrorCode::NotLeaderOrFollower),
    };
    if !clean_start && !planted!(ResumesUnsettled) {
        let unsettled = store.borrow().unsettled(client_id);
        for (packet_id, intent) in unsettled {
            let outcome = recover(host, &intent).await?;
            check_term()?;
            let change = store
                .borrow_mut()
                .settle(client_id, (packet_id, intent), outcome);
            host.commit(change).await?;
        }
        check_term()?;
        debug_assert!(
            store.borrow().unsettled(client_id).is_empty(),
            "the previous connection has ended"
        );
    }
    check_term()?;
    let (resumed, mut change) = open(&mut store.borrow_mut())?;
    if resumed.is_stored {
        // The empty change that is left still confirms the home of a cluster.
        host.commit_in_background(std::mem::take(&mut change));
    }
    host.commit(change).await?;
    Ok(resumed)
}

//! Storing and publishing wills, around the table [`Wills`].
//!
//! Invariants:
//! 1. CONNACK follows the commit of the client's previous will, if that was due, and of the record
//!    of its new one.
//! 2. A majority confirms the home before each append. A home that is cut off loses its relayed
//!    clients, which may be connected to its successor.
//! 3. After an unknown outcome the log is searched, as for QoS 2, before another append.

use std::sync::Arc;

use kafka_lite::error_code::ErrorCode;

use super::home::Role;
use super::recovery::recover;
use super::{Appended, Host, Publication, complete, new_intent};
use crate::limits::WILL_PATIENCE_MS;
use crate::session::Intent;
use crate::store::{Attempt, Outcome, Wills};
use crate::will::LastWill;

/// The shard that owns a client identifier and its will.
pub trait WillHost {
    /// The monotonic time.
    fn now_ms(&self) -> u64;
    /// Changes the table, and wakes those that wait for it.
    fn update_wills<T>(&self, change: impl FnOnce(&mut Wills) -> T) -> T;
    /// Waits until the table meets a condition.
    async fn until_wills(&self, condition: impl Fn(&Wills) -> bool);
    /// Deletes the loaded will that this one replaces under another identifier, on any shard. If it
    /// is not certain which one that is, they are published first, or given up after `patience_ms`.
    async fn cancel_renamed(&self, will: Arc<LastWill>, patience_ms: u64);
    /// Waits until a search may run, which it does until the result is dropped.
    async fn search_permit(&self) -> impl Sized;
}

/// A will that is due, with its partition. Its refusal says whether another attempt may succeed.
pub trait WillPublication: Publication<Refusal = Attempt> {
    /// Takes its place among the retained messages, if it has the flag.
    async fn admit(&mut self);
}

/// A client that has sent CONNECT and holds its identifier.
pub struct Connecting<'a> {
    /// Its identifier.
    pub client_id: &'a Arc<str>,
    /// The name that it has proved.
    pub user: Option<&'a str>,
    /// The Session Present flag.
    pub resumes_session: bool,
    /// Its new will.
    pub will: Option<Arc<LastWill>>,
    /// The form of that will for the log.
    pub stored: Option<Arc<LastWill>>,
}

/// Replaces a client's previous will with its new one. CONNACK may follow.
///
/// # Errors
/// The new will holds, but only in memory.
pub async fn replace(
    host: &impl Host,
    owner: &impl WillHost,
    client: Connecting<'_>,
) -> Result<(), ErrorCode> {
    let Connecting {
        client_id,
        user,
        resumes_session,
        will,
        stored,
    } = client;
    let now_ms = owner.now_ms();
    let patience_ms = u64::from(host.role() != Role::Single) * WILL_PATIENCE_MS;
    let deadline_ms = now_ms + patience_ms;
    owner.update_wills(|table| {
        table.handle_return((client_id, user), resumes_session, now_ms, deadline_ms);
    });
    owner.until_wills(|table| !table.is_due(client_id)).await;
    if !host.role().is_loaded() {
        return Ok(());
    }
    let (may_be_renamed, change) = owner.update_wills(|table| {
        let may_be_renamed = table.may_be_renamed(client_id, owner.now_ms());
        (
            may_be_renamed,
            table.handle_connected(client_id, will, stored.clone()),
        )
    });
    if change.records.is_empty() {
        return Ok(());
    }
    let written = host.commit(change);
    if let Some(stored) = stored.filter(|_| may_be_renamed) {
        owner.cancel_renamed(stored, patience_ms).await;
    }
    match written.await {
        Err(code) if host.role().is_loaded() => {
            owner.update_wills(|table| table.handle_write_failed(client_id));
            Err(code)
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Publishes a will, unless the `unsettled` attempt has done so. `route` checks its user's rights
/// and finds its partition.
pub async fn attempt<P: WillPublication>(
    host: &impl Host,
    owner: &impl WillHost,
    unsettled: Option<Intent>,
    route: impl AsyncFnOnce() -> Result<P, Attempt>,
) -> Attempt {
    if let Some(intent) = unsettled
        .as_ref()
        .filter(|_| !planted!(WillRepeatedBlindly))
    {
        let _permit = owner.search_permit().await;
        match Box::pin(recover(host, intent)).await {
            Ok(Outcome::Stored) => return Attempt::Finished,
            Ok(Outcome::Absent) => {}
            Ok(Outcome::Unknown) | Err(_) => return Attempt::Failed(unsettled),
        }
    }
    let mut publication = match route().await {
        Ok(publication) => publication,
        Err(attempt) => return attempt,
    };
    let Some(intent) = new_intent(host, publication.partition()).await else {
        return Attempt::Failed(None);
    };
    if !planted!(WillWithoutConfirmation) && !host.confirm().await {
        return Attempt::Failed(None);
    }
    publication.admit().await;
    publication.append(intent.delivery);
    match complete(&mut publication).await {
        Appended::At(_) => Attempt::Finished,
        Appended::Refused(attempt) => attempt,
        Appended::Unknown => Attempt::Failed(Some(intent)),
    }
}

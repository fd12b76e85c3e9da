//! The order of writes behind MQTT's guarantees: QoS 2, wills, and the failover of the home.
//!
//! Each procedure is an `async fn` over traits that supply logs, time and randomness. The daemon
//! implements them with shards, and the cluster's simulator with its faulty nodes.
//!
//! Reading order: [`exact`], [`recovery`], [`wills`], [`closing`], [`home`].
#![expect(async_fn_in_trait, reason = "these futures stay on one thread")]

pub mod closing;
pub mod exact;
pub mod home;
pub mod recovery;
mod turns;
pub mod wills;

use std::cell::RefCell;

use kafka_lite::error_code::ErrorCode;
use mqtt_mapping::partition::PartitionName;

use self::home::Role;
pub use self::turns::{Turn, Turns};
use crate::session::Intent;
use crate::store::{Change, SessionStore};

/// The logs and the sessions, as one shard reaches them.
pub trait Host {
    /// A message that a search has found.
    type Found;

    /// What this shard knows of its node's role.
    fn role(&self) -> Role;
    /// A value that no other message has.
    fn new_delivery(&self) -> [u8; 16];
    /// False if the partition was deleted.
    fn has_partition(&self, name: PartitionName) -> bool;
    /// An offset at or below that of any later append; `None` if the partition cannot be read.
    async fn end_offset(&self, name: PartitionName) -> Option<i64>;
    /// Commits the fence of the home of `term`, and returns the high watermark. Every append of
    /// earlier homes, and every one whose outcome was unknown, is below it or is never committed.
    async fn fence(&self, name: PartitionName, term: u32) -> Option<i64>;
    /// Searches the committed records for the message of an intent.
    ///
    /// # Errors
    /// The log cannot be read.
    async fn search(&self, intent: &Intent) -> Result<Searched<Self::Found>, ErrorCode>;
    /// Retains a message that was found, if that is still to be done.
    ///
    /// # Errors
    /// A log cannot be read or written.
    async fn restore_retained(&self, found: Self::Found) -> Result<(), ErrorCode>;
    /// Whether a majority confirms that this node was still the home at the call.
    async fn confirm(&self) -> bool;
    /// The sessions that this shard owns.
    fn sessions(&self) -> &RefCell<SessionStore>;
    /// Appends a change at the call, and resolves at its commit. Without records it confirms.
    fn commit(&self, change: Change) -> impl Future<Output = Result<(), ErrorCode>>;
    /// Appends a change at the call. Nothing waits for it, so it may share a later flush.
    fn commit_in_background(&self, change: Change);
}

/// The result of a search.
pub enum Searched<F> {
    /// The message is committed.
    Found(F),
    /// It is not below this high watermark, which may be that of a replaced leader.
    NotBelow(i64),
}

/// One message with its partition, on its way into the log.
pub trait Publication {
    /// What the caller needs to know of a message that was not stored.
    type Refusal;

    /// Where it goes.
    fn partition(&self) -> PartitionName;
    /// Starts the append, with this delivery id in its record.
    fn append(&mut self, delivery: [u8; 16]);
    /// Waits for the result of the append.
    async fn appended(&mut self) -> Appended<Self::Refusal>;
    /// Retains the committed message if it has the flag. False if that has failed.
    async fn retain(&mut self, offset: i64) -> bool;
}

/// The result of a message's append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended<R> {
    /// It is committed at this offset.
    At(i64),
    /// It is not in the log and never will be.
    Refused(R),
    /// It may be committed, now or later.
    Unknown,
}

/// What [`recovery::recover`] needs to find a message that is appended after this call.
async fn new_intent(host: &impl Host, name: PartitionName) -> Option<Intent> {
    Some(Intent {
        name,
        offset: host.end_offset(name).await?,
        delivery: host.new_delivery(),
    })
}

/// Waits for an append, and retains its message.
async fn complete<P: Publication>(publication: &mut P) -> Appended<P::Refusal> {
    let appended = publication.appended().await;
    // The search that follows an unknown outcome finds the message and retains it.
    if let Appended::At(offset) = appended
        && !publication.retain(offset).await
    {
        return Appended::Unknown;
    }
    appended
}

//! A change on any member: catch up, plan, and have the leader append the commands. If another
//! change came first, plan again.

use std::time::Duration;

use bytes::Bytes;
use kafka_lite::catalog::{Catalog, Command};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use storage_segments::disk::Clock;

use super::{CatalogLog, ControllerNode, Request, Response};
use crate::host::Host;

/// Time that a change of the catalog waits for a controller with a quorum: enough for an election.
/// Then it fails with a retriable error.
pub const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for the leader to commit a change. A leader without a majority steps down long before, so
/// this only bounds the wait for a slow disk.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause before a leader is asked again: short against an election.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

impl<H: Host> CatalogLog<H> {
    /// Plans a change on the latest catalog, and returns its commands when the node has acted on
    /// them. `plan` runs again if another change comes first, as long as the change `is_wanted`.
    /// `submitted_at` is when it was asked for.
    ///
    /// # Errors
    /// After REQUEST_TIMED_OUT the change may still be committed; after any other code it never is.
    pub async fn commit(
        &self,
        node: &impl ControllerNode,
        submitted_at: Duration,
        plan: impl Fn(&Catalog) -> Vec<Command>,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Vec<Command>, ErrorCode> {
        // Time does not run out while other changes are being committed.
        let deadline = || submitted_at.max(self.applied_at.get()) + QUORUM_TIMEOUT;
        let time_left = || deadline().saturating_sub(self.clock.now());
        loop {
            self.catch_up(node, time_left()).await?;
            // While a later change is applied, the catalog is ahead of this offset; the leader then
            // refuses the offset.
            let offset = self.applied.get();
            let commands = plan(&self.catalog());
            if commands.is_empty() {
                // The response must not tell of a change that the node has not acted on.
                let end = self.replica.high_watermark();
                self.wait_until_applied(end, time_left()).await;
                return Ok(commands);
            }
            if !self.catalog().view().is_readable_by_all(&commands) {
                return Err(ErrorCode::UnsupportedVersion);
            }
            let batch = encode_change(node.wall_clock_ms(), &commands)?;
            if self.forward(node, offset, batch).await? {
                return Ok(commands);
            }
            if time_left().is_zero() || !is_wanted() {
                return Err(ErrorCode::NotController);
            }
        }
    }

    /// Waits until the node has acted on everything that was committed before the call.
    ///
    /// # Errors
    /// NOT_CONTROLLER if no leader has confirmed its commit within `timeout`.
    pub async fn catch_up(
        &self,
        node: &impl ControllerNode,
        timeout: Duration,
    ) -> Result<(), ErrorCode> {
        let deadline = self.clock.now() + timeout;
        loop {
            let asked = self.call_leader(node, Request::Commit, Bytes::new(), QUORUM_TIMEOUT);
            if let Response::Committed { end_offset } = asked.await {
                let is_applied = self.wait_until_applied(end_offset, QUORUM_TIMEOUT).await;
                return is_applied.then_some(()).ok_or(ErrorCode::NotController);
            }
            if self.clock.now() >= deadline {
                return Err(ErrorCode::NotController);
            }
            self.clock.sleep(RETRY_PAUSE).await;
        }
    }

    /// Has the leader commit a batch that was planned at `offset`, and applies it. `false` if
    /// nothing was appended and the change must be planned again.
    async fn forward(
        &self,
        node: &impl ControllerNode,
        offset: i64,
        batch: Bytes,
    ) -> Result<bool, ErrorCode> {
        let request = Request::Append { offset };
        match self.call_leader(node, request, batch, COMMIT_TIMEOUT).await {
            Response::Committed { end_offset } => {
                let is_applied = self.wait_until_applied(end_offset, COMMIT_TIMEOUT).await;
                is_applied.then_some(true).ok_or(ErrorCode::RequestTimedOut)
            }
            Response::Retry => {
                self.clock.sleep(RETRY_PAUSE).await;
                Ok(false)
            }
            Response::Refused(code) => Err(ErrorCode::from_code(code)),
            Response::Unknown | Response::Term(_) => Err(ErrorCode::RequestTimedOut),
        }
    }

    async fn call_leader(
        &self,
        node: &impl ControllerNode,
        request: Request,
        batch: Bytes,
        timeout: Duration,
    ) -> Response {
        match self.replica.leader() {
            Some(leader) => node.call(leader, request, batch, timeout).await,
            None => Response::Retry,
        }
    }
}

/// The batch in which the commands of one change become durable together.
///
/// # Errors
/// They are too large for one.
pub fn encode_change(now_ms: i64, commands: &[Command]) -> Result<Bytes, ErrorCode> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for command in commands {
        let value = command.encode().map_err(|_| ErrorCode::InvalidRequest)?;
        builder
            .append(now_ms, None, Some(&value), &[])
            .map_err(|_| ErrorCode::RecordListTooLarge)?;
    }
    let batch = builder.finish();
    batch
        .map(Into::into)
        .map_err(|_| ErrorCode::RecordListTooLarge)
}

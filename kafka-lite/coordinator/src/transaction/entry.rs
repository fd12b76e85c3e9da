//! One transactional id in memory: its records in flight, its waiting requests and its timer.

use std::collections::VecDeque;
use std::sync::Arc;

use super::Options;
use super::limits::{
    APPEND_RETRY_MS, APPENDS_IN_FLIGHT_MAX, COMPLETION_DELAY_MS, MARKER_LINGER_MAX_MS,
    MARKER_WAIT_MS,
};
use super::request::{Event, MarkerOrder, Output, Reply, Request, Token, TransactionError};
use super::state::{Decision, Status, Transaction};
use crate::group::Now;

/// The map's and the allocator's bytes for an entry.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// What the entries of a coordinator share.
pub(super) struct Context {
    pub(super) options: Options,
    pub(super) now: Now,
    pub(super) outputs: VecDeque<Output>,
    pub(super) spare_producer_id: Option<i64>,
    pub(super) memory_bytes: usize,
    pub(super) waiting_count: usize,
}

/// A request without a response yet.
enum Waiting {
    /// For the commit of a version.
    Commit(u64, Result<Reply, TransactionError>),
    /// For the markers of the decision, until this monotonic time.
    Markers(u64, Box<Request>),
}

/// The state of an id runs ahead of the log. No response or marker shows it before its commit.
pub(super) struct Entry {
    pub(super) id: Arc<str>,
    pub(super) stored: Transaction,
    /// The newest change.
    pub(super) version: u64,
    /// The newest version that was given to the log.
    pub(super) appended_version: u64,
    committed_version: u64,
    /// The version that set the producer's id and epoch.
    pub(super) epoch_version: u64,
    /// The version of a decision whose markers wait for its commit.
    pub(super) unsent_decision: Option<u64>,
    /// Until when the markers of the last decision may wait for the next transaction; monotonic.
    pub(super) linger_until_ms: u64,
    /// The last transaction began in that time, so the next one is expected to.
    pub(super) is_pipelined: bool,
    /// Offset of the last committed record.
    pub(super) offset: i64,
    pub(super) appends_in_flight: u8,
    /// When to write the state although no request has changed it; monotonic.
    write_at_ms: Option<u64>,
    /// When the transaction began, or was loaded; monotonic.
    pub(super) started_ms: u64,
    /// When the state was last changed, or loaded; monotonic.
    pub(super) changed_ms: u64,
    /// The connection that began the open transaction, or 0.
    pub(super) connection: u64,
    waiting: Vec<(Token, Waiting)>,
}

impl Context {
    pub(super) fn report(&mut self, id: &Arc<str>, event: Event) {
        self.outputs.push_back(Output::Event(Arc::clone(id), event));
    }

    pub(super) fn reply(
        &mut self,
        token: Token,
        result: Result<Reply, TransactionError>,
        is_from_memory: bool,
    ) {
        let is_final = result.err().is_none_or(|error| !error.is_retriable());
        self.outputs.push_back(Output::Reply {
            token,
            result,
            needs_confirmation: is_from_memory && is_final,
        });
    }
}

impl Entry {
    /// An entry whose state is committed at `offset`.
    pub(super) fn new(id: Arc<str>, stored: Transaction, offset: i64, context: &Context) -> Self {
        let version = 0;
        Self {
            id,
            unsent_decision: stored.decision.is_some().then_some(version),
            stored,
            version,
            appended_version: version,
            committed_version: version,
            epoch_version: version,
            linger_until_ms: 0,
            is_pipelined: false,
            offset,
            appends_in_flight: 0,
            write_at_ms: None,
            started_ms: context.now.monotonic_ms,
            changed_ms: context.now.monotonic_ms,
            connection: 0,
            waiting: Vec::new(),
        }
    }

    pub(super) fn handle_request(&mut self, context: &mut Context, token: Token, request: Request) {
        let deadline_ms = context.now.monotonic_ms + MARKER_WAIT_MS;
        self.send_markers(context);
        self.serve(context, token, request, deadline_ms);
    }

    fn serve(&mut self, context: &mut Context, token: Token, request: Request, deadline_ms: u64) {
        let waiting = match self.apply(context, &request).transpose() {
            None => Waiting::Markers(deadline_ms, Box::new(request)),
            Some(early @ Ok(Reply::Verified(verified))) if !verified.is_registered => {
                return context.reply(token, early, false);
            }
            Some(Err(error)) if error.is_retriable() => {
                return context.reply(token, Err(error), false);
            }
            Some(result) if self.version == self.committed_version => {
                return context.reply(token, result, true);
            }
            Some(result) => Waiting::Commit(self.version, result),
        };
        self.waiting.push((token, waiting));
    }

    pub(super) const fn mark_changed(&mut self, context: &Context) {
        self.stored.update_timestamp_ms = context.now.timestamp_ms;
        self.changed_ms = context.now.monotonic_ms;
        self.request_write();
    }

    const fn request_write(&mut self) {
        self.version += 1;
        self.write_at_ms = None;
    }

    pub(super) fn handle_appended(
        &mut self,
        context: &mut Context,
        version: u64,
        offset: Option<i64>,
    ) {
        self.appends_in_flight -= 1;
        let Some(offset) = offset else {
            return self.handle_append_failure(context, version);
        };
        let (now_ms, was_ready) = (context.now.monotonic_ms, self.markers_at_ms().is_some());
        (self.committed_version, self.offset) = (version, offset);
        if !was_ready && self.markers_at_ms().is_some() {
            self.linger_until_ms = now_ms + (now_ms - self.changed_ms).min(MARKER_LINGER_MAX_MS);
        }
        for (token, waiting) in std::mem::take(&mut self.waiting) {
            match waiting {
                Waiting::Commit(awaited, result) if awaited <= version => {
                    context.reply(token, result, false);
                }
                Waiting::Commit(..) | Waiting::Markers(..) => self.waiting.push((token, waiting)),
            }
        }
        // A flush for the markers alone would delay the next transaction's first batches.
        let expects_next = self.is_pipelined && self.stored.status != Status::Ongoing;
        if !(expects_next && self.waiting.is_empty() && now_ms < self.linger_until_ms) {
            self.send_markers(context);
        }
    }

    /// When the markers of a committed decision are ordered at the latest.
    fn markers_at_ms(&self) -> Option<u64> {
        let is_ready = (self.unsent_decision).is_some_and(|one| one <= self.committed_version);
        is_ready.then_some(self.linger_until_ms)
    }

    /// The record may still be committed, so the state stays and is written again.
    fn handle_append_failure(&mut self, context: &mut Context, version: u64) {
        if version != self.version {
            return;
        }
        self.write_at_ms = Some(context.now.monotonic_ms + APPEND_RETRY_MS);
        let is_commit = |one: &mut (Token, Waiting)| matches!(one.1, Waiting::Commit(..));
        for (token, _) in self.waiting.extract_if(.., is_commit) {
            context.reply(token, Err(TransactionError::Unavailable), false);
        }
    }

    /// Orders the markers of a decision that is committed.
    pub(super) fn send_markers(&mut self, context: &mut Context) {
        let committed = self.committed_version;
        if let Some(decision) = &self.stored.decision
            && (self.unsent_decision.take_if(|one| *one <= committed)).is_some()
        {
            context.outputs.push_back(Output::Markers {
                id: Arc::clone(&self.id),
                order: self.order(context, decision),
                partitions: decision.partitions.keys(),
            });
        }
    }

    pub(super) const fn order(&self, context: &Context, decision: &Decision) -> MarkerOrder {
        MarkerOrder {
            producer: decision.producer,
            is_commit: decision.is_commit,
            raises_epoch: decision.raises_epoch,
            coordinator_epoch: context.options.coordinator_epoch,
            decision_offset: self.offset,
        }
    }

    pub(super) fn handle_markers_written(&mut self, context: &mut Context) {
        self.stored.decision = None;
        if self.stored.status != Status::Ongoing && self.write_at_ms.is_none() {
            self.write_at_ms = Some(context.now.monotonic_ms + COMPLETION_DELAY_MS);
        }
        for (token, waiting) in std::mem::take(&mut self.waiting) {
            match waiting {
                Waiting::Markers(deadline_ms, request) => {
                    self.serve(context, token, *request, deadline_ms);
                }
                Waiting::Commit(..) => self.waiting.push((token, waiting)),
            }
        }
    }

    pub(super) fn handle_timeout(&mut self, context: &mut Context) {
        let now_ms = context.now.monotonic_ms;
        let is_late =
            |one: &mut (Token, Waiting)| one.1.deadline_ms().is_some_and(|at| at <= now_ms);
        for (token, late) in Vec::from_iter(self.waiting.extract_if(.., is_late)) {
            // The old producer is fenced now, although the new one has to wait for the markers.
            if let Waiting::Markers(_, request) = late
                && let Request::Init { current, .. } = *request
                && self.stored.status == Status::Ongoing
            {
                self.abort(context, Event::Aborted);
                self.stored.previous = current;
            }
            context.reply(token, Err(TransactionError::Concurrent), false);
        }
        if self.markers_at_ms().is_some_and(|at| at <= now_ms) {
            self.send_markers(context);
        }
        if self.abort_at_ms().is_some_and(|at| at <= now_ms) {
            self.abort(context, Event::TimedOut);
        }
        if self.write_at_ms.is_some_and(|at| at <= now_ms) {
            self.request_write();
        }
    }

    fn abort_at_ms(&self) -> Option<u64> {
        let may_abort = self.stored.status == Status::Ongoing;
        may_abort.then(|| self.started_ms + u64::from(self.stored.timeout_ms.unsigned_abs()))
    }

    /// When [`Self::handle_timeout`] has something to do.
    pub(super) fn due_ms(&self) -> Option<u64> {
        let request = self.waiting.iter().find_map(|one| one.1.deadline_ms());
        let times = [
            request,
            self.markers_at_ms(),
            self.abort_at_ms(),
            self.write_at_ms,
        ];
        times.into_iter().flatten().min()
    }

    pub(super) const fn wants_append(&self) -> bool {
        self.appended_version < self.version && self.appends_in_flight < APPENDS_IN_FLIGHT_MAX
    }

    pub(super) const fn is_epoch_committed(&self) -> bool {
        self.epoch_version <= self.committed_version
    }

    /// Whether the id can be dropped without leaving anything unfinished.
    pub(super) fn is_idle(&self) -> bool {
        self.stored.is_finished()
            && self.version == self.committed_version
            && self.appends_in_flight == 0
    }

    pub(super) const fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + ENTRY_OVERHEAD_BYTES + self.id.len() + self.stored.heap_bytes()
    }
}

impl Waiting {
    const fn deadline_ms(&self) -> Option<u64> {
        match self {
            Self::Commit(..) => None,
            Self::Markers(deadline_ms, _) => Some(*deadline_ms),
        }
    }
}

//! A replica without its host's types, so that state logs and coordinators are compiled once and
//! bring no copy of the engine into the crates that use them.

use std::fmt::Debug;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::producer::{Grant, Marker, OpenTransaction};
use storage::{AppendError, ReadError};
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;

use crate::host::{Host, Leadership, Refusal};
use crate::replica::{CommittedMarker, GrantTicket, MarkerAppend, Replica};

pub(super) type Task<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// What state logs, coordinators and the verifier need from a [`Replica`].
pub trait StateReplica: Debug {
    /// The partition.
    fn key(&self) -> LogKey;
    /// The name of its topic.
    fn name(&self) -> String;
    /// First offset of the log.
    fn log_start_offset(&self) -> i64;
    /// The offset that the next record gets.
    fn log_end_offset(&self) -> i64;
    /// The offsets that damage has taken.
    fn lost_ranges(&self) -> Vec<Range<i64>>;
    /// Reads at least one batch.
    fn read(
        &self,
        offsets: Range<i64>,
        bytes_max: usize,
    ) -> Task<'_, Result<Vec<Bytes>, ReadError>>;
    /// See [`storage::PartitionLog::check_extent`].
    fn check_extent(&self, offset: i64) -> Task<'_, Result<(), ReadError>>;
    /// A producer's open transaction.
    fn open_transaction(&self, producer_id: i64) -> Option<OpenTransaction>;
    /// All open transactions.
    fn open_transactions(&self) -> Vec<OpenTransaction>;
    /// Whether another replica could lead.
    fn has_other_voters(&self) -> bool;
    /// See [`Replica::has_peers`].
    fn has_peers(&self) -> bool;
    /// See [`Replica::term`].
    fn term(&self) -> u32;
    /// See [`Replica::leadership`].
    fn leadership(&self) -> Option<Leadership>;
    /// See [`Replica::is_serving`].
    fn is_serving(&self, leadership: Leadership) -> bool;
    /// See [`Replica::confirm_leadership`].
    fn confirm(self: Rc<Self>, leadership: Leadership) -> Task<'static, Result<(), Refusal>>;
    /// See [`Replica::hand_over`].
    fn hand_over(&self) -> bool;
    /// See [`Replica::failure`].
    fn failure(&self) -> Option<AppendError>;
    /// See [`Replica::begin_grant`].
    ///
    /// # Errors
    /// As there.
    fn begin_grant(&self, producer_id: i64, epoch: i16) -> Result<Option<GrantTicket>, Refusal>;
    /// See [`Replica::finish_grant`].
    fn finish_grant(&self, ticket: GrantTicket, grant: Grant) -> bool;
    /// See [`Replica::cancel_grant`].
    fn cancel_grant(&self, ticket: GrantTicket);
    /// See [`Replica::append_marker`].
    ///
    /// # Errors
    /// As there.
    fn append_marker(&self, marker: &Marker, now_ms: i64) -> Result<MarkerAppend, Refusal>;
    /// See [`Replica::set_marker_listener`].
    fn set_marker_listener(&self, listener: Rc<dyn Fn(CommittedMarker)>);
    /// The host's monotonic clock.
    fn now(&self) -> Duration;
    /// Waits at least `pause`.
    fn sleep(&self, pause: Duration) -> Task<'_, ()>;
    /// See [`Host::spawn`].
    fn spawn(&self, task: Task<'static, ()>);
}

impl<H: Host> StateReplica for Replica<H> {
    fn name(&self) -> String {
        self.log().name().to_owned()
    }

    fn key(&self) -> LogKey {
        self.log().key()
    }

    fn log_start_offset(&self) -> i64 {
        self.log().log_start_offset()
    }

    fn log_end_offset(&self) -> i64 {
        self.log().log_end_offset()
    }

    fn lost_ranges(&self) -> Vec<Range<i64>> {
        self.log().lost_ranges()
    }

    fn read(
        &self,
        offsets: Range<i64>,
        bytes_max: usize,
    ) -> Task<'_, Result<Vec<Bytes>, ReadError>> {
        Box::pin(self.log().read(offsets.start, offsets.end, bytes_max, true))
    }

    fn check_extent(&self, offset: i64) -> Task<'_, Result<(), ReadError>> {
        Box::pin(self.log().check_extent(offset))
    }

    fn open_transaction(&self, producer_id: i64) -> Option<OpenTransaction> {
        self.log().open_transaction(producer_id)
    }

    fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.log().open_transactions()
    }

    fn has_other_voters(&self) -> bool {
        self.with_raft(|raft| !raft.voters().set.is_sole_voter(raft.node()))
    }

    fn has_peers(&self) -> bool {
        Self::has_peers(self)
    }

    fn term(&self) -> u32 {
        Self::term(self)
    }

    fn leadership(&self) -> Option<Leadership> {
        Self::leadership(self)
    }

    fn is_serving(&self, leadership: Leadership) -> bool {
        Self::is_serving(self, leadership)
    }

    fn confirm(self: Rc<Self>, leadership: Leadership) -> Task<'static, Result<(), Refusal>> {
        Box::pin(self.confirm_leadership(leadership))
    }

    fn hand_over(&self) -> bool {
        Self::hand_over(self)
    }

    fn failure(&self) -> Option<AppendError> {
        Self::failure(self)
    }

    fn begin_grant(&self, producer_id: i64, epoch: i16) -> Result<Option<GrantTicket>, Refusal> {
        Self::begin_grant(self, producer_id, epoch)
    }

    fn finish_grant(&self, ticket: GrantTicket, grant: Grant) -> bool {
        Self::finish_grant(self, ticket, grant)
    }

    fn cancel_grant(&self, ticket: GrantTicket) {
        Self::cancel_grant(self, ticket);
    }

    fn append_marker(&self, marker: &Marker, now_ms: i64) -> Result<MarkerAppend, Refusal> {
        Self::append_marker(self, marker, now_ms)
    }

    fn set_marker_listener(&self, listener: Rc<dyn Fn(CommittedMarker)>) {
        Self::set_marker_listener(self, listener);
    }

    fn now(&self) -> Duration {
        self.shared().now()
    }

    fn sleep(&self, pause: Duration) -> Task<'_, ()> {
        Box::pin(self.shared().clock.sleep(pause))
    }

    fn spawn(&self, task: Task<'static, ()>) {
        self.shared().host.spawn(task);
    }
}

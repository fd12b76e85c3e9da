//! Transactions on the leader: grants, markers and stable reads.
//!
//! A transactional batch is appended only while its producer holds a *grant*: the coordinator's
//! word that this partition will get a marker. The marker revokes it, also while the coordinator's
//! response is on its way. Otherwise a late batch would open a transaction that nobody ends.
//!
//! Grants are in memory and belong to one leadership.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use kafka_lite::producer::{Grant, Marker, ProducerFault, without_aborted};
use kafka_lite::record_batch::BatchHeader;
use replication::planted;
use storage::{AppendError, ReadError, join_parts};

use super::Replica;
use crate::groups::limits::GRANTS_MAX;
use crate::host::{Host, Refusal};

/// What a leadership knows about transactions beyond its log.
#[derive(Default)]
pub(super) struct Grants {
    /// By producer id: the epoch and its grant.
    granted: BTreeMap<i64, (i16, Grant)>,
    requests: Vec<Weak<Request>>,
    listener: Option<Rc<dyn Fn(CommittedMarker)>>,
}

#[derive(Debug)]
struct Request {
    term: u32,
    producer_id: i64,
    epoch: i16,
    /// The highest decision among the producer's markers since the request began.
    decision_offset: Cell<i64>,
}

/// A request for a grant that is in flight. Dropping it cancels the request.
#[derive(Debug)]
pub struct GrantTicket(Rc<Request>);

/// What became of a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkerAppend {
    /// The transaction has ended here once this index is committed.
    pub last_index: u64,
    /// False if it had ended before.
    pub is_written: bool,
}

/// A marker of this leadership that is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedMarker {
    /// Whose transaction it ends.
    pub producer_id: i64,
    /// Commit, not abort.
    pub is_commit: bool,
    /// Its offset.
    pub offset: i64,
}

impl<H: Host> Replica<H> {
    /// Begins a request for a grant; call it before the coordinator is asked. `None` if the
    /// producer has one for this epoch.
    ///
    /// # Errors
    /// The replica does not lead, or cannot take another transaction now.
    pub fn begin_grant(
        &self,
        producer_id: i64,
        epoch: i16,
    ) -> Result<Option<GrantTicket>, Refusal> {
        let leadership = self.check_leadership(None)?;
        if self.grant_of(producer_id).is_some_and(|one| one.0 == epoch) {
            return Ok(None);
        }
        if self.log.open_transaction(producer_id).is_none() && !self.log.has_room_for_transaction()
        {
            return Err(Refusal::Producer(ProducerFault::TooManyTransactions));
        }
        let request = Rc::new(Request {
            term: leadership.term,
            producer_id,
            epoch,
            decision_offset: Cell::new(i64::MIN),
        });
        self.with_grants(|grants| {
            grants.requests.retain(|one| one.strong_count() > 0);
            grants.requests.push(Rc::downgrade(&request));
        });
        Ok(Some(GrantTicket(request)))
    }

    /// Installs the coordinator's grant. False if the leadership or the transaction has ended since
    /// the request began.
    pub fn finish_grant(&self, ticket: GrantTicket, grant: Grant) -> bool {
        let GrantTicket(request) = ticket;
        let is_revoked = request.decision_offset.get() > grant.offset;
        let term = self.leadership.get().map(|leadership| leadership.term);
        if term != Some(request.term) || is_revoked && !planted!(GrantSurvivesMarker) {
            return false;
        }
        self.with_grants(|grants| {
            if grants.granted.len() >= GRANTS_MAX {
                (grants.granted).retain(|id, _| self.log.open_transaction(*id).is_some());
            }
            let new = (request.epoch, grant);
            let held = grants.granted.entry(request.producer_id).or_insert(new);
            if (held.0, held.1.offset) < (new.0, grant.offset) {
                *held = new;
            }
        });
        true
    }

    /// Ends a request that the coordinator has refused.
    pub fn cancel_grant(&self, ticket: GrantTicket) {
        drop(ticket);
        self.with_grants(|grants| grants.requests.retain(|one| one.strong_count() > 0));
    }

    /// Checks a transactional batch that is no duplicate, at the moment of its append.
    pub(super) fn check_grant(
        &self,
        header: &BatchHeader,
        is_client: bool,
    ) -> Result<(), ProducerFault> {
        let (producer_id, epoch) = (header.producer_id, header.producer_epoch);
        let grant = match self.grant_of(producer_id) {
            Some((granted, grant)) if granted == epoch => grant,
            Some((current, _)) if current > epoch => {
                return Err(ProducerFault::InvalidProducerEpoch {
                    producer_id,
                    got: epoch,
                    current,
                });
            }
            Some(_) | None => return Err(ProducerFault::NoGrant { producer_id, epoch }),
        };
        let got = header.base_sequence;
        let is_known = || self.log.with_producers(|table| table.contains(producer_id));
        if got < 0 && is_client || got > 0 && grant.is_v2 && !is_known() {
            return Err(ProducerFault::OutOfOrderSequence {
                producer_id,
                got,
                last: -1,
            });
        }
        Ok(())
    }

    /// Ends a transaction in this partition, unless it has ended already. Call [`Self::wait`] next.
    /// `now_ms` is the wall clock. A marker may use the reserve of a full disk.
    ///
    /// # Errors
    /// Nothing was stored or sent.
    pub fn append_marker(&self, marker: &Marker, now_ms: i64) -> Result<MarkerAppend, Refusal> {
        self.check_leadership(marker.term.filter(|_| !planted!(StaleMarkerAccepted)))?;
        let grant = self.grant_of(marker.producer_id).map(|(_, grant)| grant);
        let grant = grant.filter(|_| !planted!(StaleMarkerAccepted));
        let checked = (self.log).with_producers(|table| table.check_marker(marker, grant));
        let Some(control) = checked.map_err(Refusal::Producer)? else {
            self.revoke_grants(marker);
            // The marker that has ended it may not be committed yet.
            return Ok(MarkerAppend {
                last_index: self.log.next_index() - 1,
                is_written: false,
            });
        };
        let batch = control.to_batch(marker.producer_id, marker.epoch, now_ms);
        if !self.log.has_room_in_reserve(batch.len()) {
            return Err(Refusal::Log(AppendError::NoRoom));
        }
        let appended = self.append(batch.into())?;
        self.revoke_grants(marker);
        let committed = CommittedMarker {
            producer_id: marker.producer_id,
            is_commit: control.is_commit,
            offset: appended.base_offset,
        };
        self.wait_for_marker(appended.last_index, committed);
        Ok(MarkerAppend {
            last_index: appended.last_index,
            is_written: true,
        })
    }

    fn revoke_grants(&self, marker: &Marker) {
        let decision = marker.decision_offset.unwrap_or(i64::MAX);
        let is_revoked = |(_, grant): &(i16, Grant)| marker.revokes(*grant);
        self.with_grants(|grants| {
            let granted = grants.granted.get(&marker.producer_id);
            if granted.is_some_and(is_revoked) && !planted!(GrantSurvivesMarker) {
                grants.granted.remove(&marker.producer_id);
            }
            let requests = grants.requests.iter().filter_map(Weak::upgrade);
            for request in requests.filter(|one| one.producer_id == marker.producer_id) {
                request.decision_offset.update(|seen| seen.max(decision));
            }
        });
    }

    /// Has `listener` called for each marker of this leadership, at its commit, in the order of the
    /// log and before the marker's own waiter.
    pub fn set_marker_listener(&self, listener: Rc<dyn Fn(CommittedMarker)>) {
        if self.leadership.get().is_some() {
            self.with_grants(|grants| grants.listener = Some(listener));
        }
    }

    pub(super) fn handle_marker_committed(&self, marker: CommittedMarker) {
        if let Some(listener) = self.with_grants(|grants| grants.listener.clone()) {
            listener(marker);
        }
    }

    /// Tells the log which markers no truncation and no crash can take back.
    pub(super) fn release_markers(&self) {
        if self.log.has_transactions() {
            let is_follower = self.leadership.get().is_none();
            self.log
                .release_markers(match planted!(TruncatedMarkerNotUndone) && is_follower {
                    true => self.log.log_end_offset(),
                    false => self.durable_end(),
                });
        }
    }

    fn grant_of(&self, producer_id: i64) -> Option<(i16, Grant)> {
        let grants = self.grants.borrow();
        grants.as_ref()?.granted.get(&producer_id).copied()
    }

    fn with_grants<T>(&self, change: impl FnOnce(&mut Grants) -> T) -> T {
        change(self.grants.borrow_mut().get_or_insert_default())
    }

    /// First offset of the oldest transaction without a committed marker, or else the high
    /// watermark.
    pub fn last_stable_offset(&self) -> i64 {
        let high_watermark = self.high_watermark();
        if planted!(StableBeforeMarkerCommits) {
            let end = self.log.log_end_offset();
            return self.log.last_stable_offset(end).min(high_watermark);
        }
        self.log.last_stable_offset(high_watermark)
    }

    /// Reads the batches of `offsets` below the last stable offset, about `bytes_max` of them and
    /// at least one. Markers and aborted batches come without their records.
    ///
    /// # Errors
    /// Those of [`storage::PartitionLog::read`].
    pub async fn read_stable(
        &self,
        offsets: Range<i64>,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        let end = offsets.end.min(self.last_stable_offset());
        let pieces = join_parts(self.log.read(offsets.start, end, bytes_max, true).await?);
        let aborted = self.log.aborted_in(&pieces).await?;
        Ok(without_aborted(pieces, &aborted))
    }
}

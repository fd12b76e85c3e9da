//! Appends one batch to a partition, on the shard that owns it.
//!
//! Every batch except a transaction marker arrives here through [`crate::append`], with an
//! [`AppendRequest`] and an *observer*, which gets the result under its index, `place`.
//!
//! 1. `Partition::append` refuses the batch unless this replica leads. On flash, small batches of
//!    MQTT and HTTP clients may first be joined into one (`join.rs`).
//! 2. `append_in_turn` queues the batch (`queue.rs`) if others wait, if it needs the compute
//!    thread, or if the log has no *room*, which means disk space and buffer memory for it. On a
//!    full disk, it may refuse the batch instead.
//! 3. `append_now` checks the CRC, the topic's rules and the producer's sequence. A duplicate gets
//!    its original offset, and is not appended.
//! 4. `append_checked` gives it to Raft. The observer gets the offset after the commit.
//!
//! # Invariants
//!
//! 1. From step 2 on, batches keep their order. While one waits, all later ones wait too.
//! 2. Raft gets a batch only when the log can take it, so both always agree on the next index.

use std::cell::Cell;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use cluster::{Admission, Conditions, Refusal};
use daemon_node_base::append::{
    AppendFault, AppendObserver, AppendRequest, AppendResult, AppendedBatch, Author,
};
use daemon_runtime::promise::promise;
use daemon_runtime::task;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{
    AppendRules, BatchSummary, ProduceFault, RecordWalk, TimestampBounds, TimestampType,
    set_clock_tag, set_max_timestamp,
};
use kafka_lite::wall_clock::{ClockTag, UNCONFIRMED_LAG_MAX_MS};
use storage::AppendError;
use storage_segments::disk::Clock;

use super::Partition;
use super::codec::Prepared;
use super::observe::CommitWaiter;
use super::queue::QueuedAppend;
use crate::append::Callback;
use crate::refusals;

/// What is to be done with a checked batch.
enum Checked {
    /// To be stored as these bytes.
    Append(Bytes, BatchSummary),
    /// In the log already: the answer waits until this index is committed.
    Duplicate(AppendedBatch, u64),
}

impl Partition {
    /// Appends a batch; `observer` hears at `place` what became of it, now or later.
    pub(crate) fn append(
        self: &Rc<Self>,
        request: AppendRequest,
        observer: Rc<dyn AppendObserver>,
        place: usize,
    ) {
        if let Err(refusal) = self.replica.check_leadership(request.term) {
            return observer.handle_append(place, Err(AppendFault::of_refusal(&refusal)));
        }
        let append = QueuedAppend {
            stored_bytes: request.batch.len(),
            request,
            observer,
            place,
        };
        if let Some(append) = self.join(append) {
            self.append_in_turn(append);
        }
    }

    /// Whether a batch has to wait in the queue.
    pub(super) fn must_queue(&self, batch: &Bytes) -> bool {
        !self.queue.borrow().is_empty() || !self.log().has_room(batch.len()) && !batch.is_empty()
    }

    /// Appends a batch as it is, after those in the queue.
    pub(super) fn append_in_turn(self: &Rc<Self>, append: QueuedAppend) {
        let must_wait = self.must_queue(&append.request.batch);
        if must_wait && self.is_refused(&append.request) {
            // Whoever waits for the broker's own records, or with MQTT, hears of it at once.
            refusals::DISK_SPACE.reached(format_args!("partition {self:?}"));
            let fault = AppendFault::of_log(&AppendError::DiskFull);
            append.observer.handle_append(append.place, Err(fault));
        } else if must_wait || self.needs_compute_thread(&append.request) {
            self.enqueue(append);
        } else if let Some(resized) = self.append_now(append, None) {
            self.enqueue(resized);
        }
    }

    /// Refuses all batches that carry a lower fence, under later leaders too. When this returns,
    /// those that were accepted before are committed.
    ///
    /// # Errors
    /// This replica does not lead, or stopped leading before the fence was committed.
    #[inline(never)]
    pub fn raise_fence(&self, fence: u64) -> impl Future<Output = Result<(), AppendFault>> {
        task::outlined(async move {
            let raised = self.replica.raise_fence(fence);
            let index = raised.map_err(|refusal| AppendFault::of_refusal(&refusal))?;
            let (fulfil, committed) = promise();
            let then = move |result: AppendResult| fulfil.fulfil(result.map(drop));
            let waiter = CommitWaiter {
                appended: AppendedBatch {
                    base_offset: self.log().log_end_offset(),
                    log_append_time_ms: None,
                    log_start_offset: self.first_offset(),
                },
                observer: Rc::new(Callback(Cell::new(Some(then)))),
                place: 0,
            };
            self.replica.wait(index, 1, waiter);
            committed.await
        })
    }

    /// Whether a batch that finds no room is not to wait for some.
    fn is_refused(&self, request: &AppendRequest) -> bool {
        let is_message = request.author.gives_up_on_full_disk();
        request.author != Author::Retainer && self.log().is_reserve_spent(request.batch.len())
            || is_message && self.stays_full()
    }

    /// Lets the last few batches before a stop use the reserve of a full disk.
    #[inline(never)]
    pub fn open_reserve_for_stop(&self) {
        self.log().expect_term_start();
    }

    /// Whether the disk has been full for so long that messages no longer wait for space here.
    #[inline(never)]
    pub fn stays_full(&self) -> bool {
        let full_since = self.replica.engine().full_since();
        full_since.is_some() && full_since == self.stays_full.get()
    }

    /// Checks and appends; the log has space for `stored_bytes`. Returns the append, with its real
    /// size, if the topic's codec makes the batch one for which there is no space yet.
    #[must_use]
    pub(super) fn append_now(
        &self,
        append: QueuedAppend,
        prepared: Option<Result<Prepared, ProduceFault>>,
    ) -> Option<QueuedAppend> {
        self.stays_full.set(None);
        let prepared = prepared.unwrap_or_else(|| self.preparation(&append.request).run());
        let mut checked = self.check(&append.request, prepared);
        // Last, so that a cause which persists is reported and not retried.
        if checked.is_ok() && append.request.is_aborted() {
            checked = Err(AppendFault::with_message(
                ErrorCode::NotLeaderOrFollower,
                "an earlier batch was refused and must be sent again first",
            ));
        }
        match checked {
            Err(fault) => append.observer.handle_append(append.place, Err(fault)),
            Ok(Checked::Duplicate(appended, last_index)) => {
                self.answer_when_committed(last_index, appended, append);
            }
            // The rewritten bytes are dropped and made again later, so that a queue of small
            // batches that expand a thousandfold holds no more than what the clients sent.
            Ok(Checked::Append(bytes, _))
                if bytes.len() != append.stored_bytes && !self.log().has_room(bytes.len()) =>
            {
                return Some(QueuedAppend {
                    stored_bytes: bytes.len(),
                    ..append
                });
            }
            Ok(Checked::Append(bytes, summary)) => self.append_checked(bytes, &summary, append),
        }
        None
    }

    /// Whether a batch is below the log's fence, or is from a writer whose successor has already
    /// written under this leadership.
    fn is_fenced(&self, fence: u64) -> bool {
        let (epoch, writer_term) = (self.leader_epoch(), fence >> u32::BITS);
        let newest = self.newest_writer.get().max((epoch, writer_term));
        self.newest_writer.set(newest);
        newest != (epoch, writer_term) || self.replica.is_fenced(fence)
    }

    fn check(
        &self,
        request: &AppendRequest,
        prepared: Result<Prepared, ProduceFault>,
    ) -> Result<Checked, AppendFault> {
        if request.fence.is_some_and(|fence| self.is_fenced(fence)) {
            return Err(AppendFault::code(ErrorCode::NotLeaderOrFollower));
        }
        let Prepared {
            summary,
            stored,
            has_own_clock,
        } = prepared.map_err(|fault| self.refuse_batch(&fault))?;
        let conditions = Conditions {
            term: request.term,
            copies: self.copies(request),
            is_client: !matches!(request.author, Author::Broker | Author::HttpClient),
        };
        match self.replica.admit(&summary.header, conditions) {
            Ok(Admission::New) if self.overtakes_refused_batch(&summary) => {
                Err(AppendFault::with_message(
                    ErrorCode::OutOfOrderSequenceNumber,
                    "an earlier batch of this producer was refused and must be sent again first",
                ))
            }
            Ok(Admission::New) => {
                let (bytes, summary) = stored.map_err(|fault| self.refuse_batch(&fault))?;
                let tag = || Some(self.shard.upgrade()?.clock_tag());
                let tag = (summary.needs_append_time || has_own_clock)
                    .then(tag)
                    .flatten();
                Ok(Checked::Append(
                    stamped(bytes, &summary, request.now_ms, tag)?,
                    summary,
                ))
            }
            Ok(Admission::Duplicate {
                base_offset,
                log_append_time,
                last_index,
            }) => {
                let appended = AppendedBatch {
                    base_offset,
                    log_append_time_ms: log_append_time,
                    log_start_offset: self.first_offset(),
                };
                Ok(Checked::Duplicate(appended, last_index))
            }
            Err(Refusal::ReservedProducerId) => Err(self.refuse_batch(&ProduceFault::Header {
                reason: "producer ids from 2^61 are reserved; get an id with InitProducerId",
            })),
            Err(refusal) => Err(AppendFault::of_refusal(&refusal)),
        }
    }

    pub(crate) fn knows_producer(&self, id: i64) -> bool {
        self.log().with_producers(|table| table.contains(id))
    }

    fn overtakes_refused_batch(&self, summary: &BatchSummary) -> bool {
        let unknown = summary
            .header
            .producer()
            .filter(|one| !self.knows_producer(one.id));
        unknown
            .zip(self.shard.upgrade())
            .is_some_and(|(producer, shard)| {
                let batches = shard.state().first_batches.borrow();
                batches.overtakes(shard.clock().now(), self.log().key(), producer)
            })
    }

    /// On how many replicas the batch must be, beside a majority.
    fn copies(&self, request: &AppendRequest) -> usize {
        match request.acks_all {
            true => usize::try_from(self.config.borrow().min_insync_replicas).unwrap_or(1),
            false => 1,
        }
    }

    pub(crate) fn refuse_batch(&self, fault: &ProduceFault) -> AppendFault {
        refusals::report_batch(self, fault);
        AppendFault::of_batch(fault)
    }

    pub(super) fn rules(&self, request: &AppendRequest) -> AppendRules {
        let config = self.config.borrow();
        // While the nodes' clocks disagree, a producer may agree with any of them.
        let margin_ms = (self.shard.upgrade()).map_or(0, |shard| shard.clock_uncertainty_ms());
        // A site cannot know that its clocks have resumed from a saved time.
        let lag_ms = match config.is_timestamp_after_max_set {
            true => margin_ms,
            false => UNCONFIRMED_LAG_MAX_MS.max(margin_ms),
        };
        AppendRules {
            api_version: request.api_version,
            max_message_bytes: usize::try_from(config.max_message_bytes).unwrap_or(0),
            timestamp_type: config.message_timestamp_type,
            timestamp_bounds: TimestampBounds {
                now_ms: request.now_ms,
                before_max_ms: config
                    .message_timestamp_before_max_ms
                    .saturating_add(margin_ms),
                after_max_ms: config.message_timestamp_after_max_ms.saturating_add(lag_ms),
            },
            is_compacted: config.cleanup_policy.is_compact,
            // A header tells the first and the largest timestamp and not the smallest.
            record_walk: match config.message_timestamp_before_max_ms {
                i64::MAX => RecordWalk::HeaderOnly,
                _ if config.message_timestamp_type == TimestampType::LogAppendTime => {
                    RecordWalk::HeaderOnly
                }
                _ => RecordWalk::Always,
            },
            decompress_limits: self.decompress_limits,
            allows_gaps: request.has_gaps,
        }
    }

    fn append_checked(&self, bytes: Bytes, summary: &BatchSummary, append: QueuedAppend) {
        match self.replica.append_with(bytes, append.request.urgency) {
            Ok(entry) => {
                self.last_append_ms.set(append.request.now_ms);
                self.traffic.count_produced(&summary.header);
                if let Some(shard) = self.shard.upgrade() {
                    crate::bottleneck::handle_append(
                        &shard,
                        self.topic_id().0,
                        summary.header.size_bytes,
                    );
                    // A retained message is written a second time, to an internal topic.
                    if append.request.author != Author::Broker
                        && !kafka_lite::catalog::is_internal(self.topic())
                    {
                        shard.intake.count(&summary.header);
                        crate::cadence::count_bytes(
                            &shard,
                            self.topic(),
                            summary.header.size_bytes,
                        );
                    }
                }
                let append_time = summary.needs_append_time.then_some(append.request.now_ms);
                let appended = AppendedBatch {
                    base_offset: entry.base_offset,
                    log_append_time_ms: append_time,
                    log_start_offset: self.first_offset(),
                };
                self.answer_when_committed(entry.last_index, appended, append);
            }
            Err(refusal) => {
                let fault = AppendFault::of_refusal(&refusal);
                append.observer.handle_append(append.place, Err(fault));
            }
        }
    }

    fn answer_when_committed(
        &self,
        last_index: u64,
        appended: AppendedBatch,
        append: QueuedAppend,
    ) {
        let copies = self.copies(&append.request);
        let waiter = CommitWaiter {
            appended,
            observer: append.observer,
            place: append.place,
        };
        self.replica.wait(last_index, copies, waiter);
    }
}

/// The bytes to store: as they came, or a copy with the broker's time or the tag of its clock.
fn stamped(
    batch: Bytes,
    summary: &BatchSummary,
    now_ms: i64,
    tag: Option<ClockTag>,
) -> Result<Bytes, AppendFault> {
    if !summary.needs_timestamp_patch() && tag.is_none() {
        return Ok(batch);
    }
    let mut bytes = BytesMut::from(batch.as_ref());
    let tagged = tag.map_or(Ok(()), |tag| set_clock_tag(&mut bytes, tag));
    let patched = tagged.and_then(|()| match summary.needs_timestamp_patch() {
        true => summary.patch_timestamps(&mut bytes, now_ms),
        // This computes the CRC anew.
        false => set_max_timestamp(&mut bytes, summary.header.max_timestamp),
    });
    let refused = |_| AppendFault::code(ErrorCode::CorruptMessage);
    patched.map_err(refused).map(|()| bytes.freeze())
}

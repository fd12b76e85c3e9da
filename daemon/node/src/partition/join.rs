//! While a commit waits, the readings of MQTT and HTTP clients form one batch for each partition.
//!
//! Each batch has passed its transform and its schema, and is checked before it joins. So the
//! joined batch can only fail for a cause that concerns the whole partition.
//!
//! A batch names the clock that has stamped its records, and each node stamps its own HTTP
//! requests. So a partition has an open batch for each clock tag.
//!
//! Invariants:
//! 1. Batches keep their order. Only those of HTTP clients, which wait for each result, may change
//!    places with other open batches.
//! 2. A partition has an open batch only while its queue is empty.
//! 3. Every open batch is announced to the journal, which collects it before the next commit.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;

use bytes::Bytes;
use cluster::JoinedBatch;
use daemon_node_base::append::{
    AppendFault, AppendObserver, AppendRequest, AppendResult, AppendedBatch, Author,
};
use daemon_node_base::limits::{JOINED_BATCH_BYTES, JOINED_STATE_BATCH_BYTES};
use daemon_runtime::task;
use kafka_lite::catalog::is_internal;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{AppendRules, BatchView, RecordWalk, TimestampType, check_produced};
use storage_journal::flush::Urgency;
use storage_journal::journal::Collector;
use storage_segments::log_key::LogKey;

use super::Partition;
use super::queue::QueuedAppend;
use crate::shard::Shard;
use crate::shared_settings;

/// The open batches of one shard.
#[derive(Default)]
pub(crate) struct OpenBatches {
    /// By partition and clock tag.
    batches: RefCell<BTreeMap<(LogKey, u8), OpenBatch>>,
    /// A version of the catalog, and whether all its data nodes are on flash.
    is_all_flash: Cell<Option<(u64, bool)>>,
}

struct OpenBatch {
    partition: Rc<Partition>,
    joined: JoinedBatch,
    /// Without its bytes.
    request: AppendRequest,
    members: Vec<Member>,
    /// It has a member that later batches must not overtake.
    is_ordered: bool,
    announced_records: u32,
    announced_bytes: usize,
}

/// A batch within a joined one.
struct Member {
    observer: Rc<dyn AppendObserver>,
    place: usize,
    offset_delta: i32,
}

/// Gives each member its part of the result.
struct Members(Vec<Member>);

impl AppendObserver for Members {
    fn handle_append(&self, _place: usize, result: AppendResult) {
        for member in &self.0 {
            let own = result.clone().map(|appended| AppendedBatch {
                base_offset: appended.base_offset + i64::from(member.offset_delta),
                ..appended
            });
            member.observer.handle_append(member.place, own);
        }
    }
}

/// Lets the shard's journal collect the open batches.
pub(crate) fn start(shard: &Rc<Shard>) {
    let (engine, weak) = (shard.state().engine(), Rc::downgrade(shard));
    engine.set_collector(Collector(Rc::new(move |deadline| {
        if let Some(shard) = weak.upgrade() {
            // A refusal may lead to further appends, so each batch stays listed until its turn.
            let next = || shard.state().open_batches.batches.borrow_mut().pop_first();
            while let Some((_, open)) = next() {
                open.append(deadline);
            }
            crate::peers::send_deferred(&shard, deadline);
        }
    })));
    if shard.is_clustered() && shard.process().is_on_flash {
        task::spawn(engine.clone().run_collector());
    }
}

/// Whether an append would wait for its commit anyway. Followers with faster disks would not.
fn commit_may_wait(shard: &Shard, urgency: Urgency) -> bool {
    let is_all_flash = || {
        let (known, catalog) = (&shard.state().open_batches.is_all_flash, shard.catalog());
        let current = known.get().filter(|known| known.0 == catalog.version());
        let is_all = current.map_or_else(|| shared_settings::is_all_flash(&catalog), |it| it.1);
        known.set(Some((catalog.version(), is_all)));
        is_all
    };
    shard.state().engine().takes_announcement(urgency) && (!shard.is_clustered() || is_all_flash())
}

fn keys_of(partition: LogKey) -> RangeInclusive<(LogKey, u8)> {
    (partition, 0)..=(partition, u8::MAX)
}

impl OpenBatch {
    /// Whether a refusal of either would also be right for the other.
    fn matches(&self, request: &AppendRequest) -> bool {
        let own = &self.request;
        own.author.gives_up_on_full_disk() == request.author.gives_up_on_full_disk()
            && own.acks_all == request.acks_all
            && own
                .fence
                .zip(request.fence)
                .is_none_or(|(own, other)| own == other)
    }

    fn append(self, deadline: Option<Urgency>) {
        let (members, urgency) = (Rc::new(Members(self.members)), self.request.urgency);
        let leadership = self.partition.replica.check_leadership(self.request.term);
        let batch =
            (leadership.map_err(|refusal| AppendFault::of_refusal(&refusal))).and_then(|_| {
                let too_large = |_| AppendFault::code(ErrorCode::RecordListTooLarge);
                self.joined.finish().map_err(too_large)
            });
        match batch {
            Ok(batch) => self.partition.append_in_turn(QueuedAppend {
                stored_bytes: batch.len(),
                request: AppendRequest {
                    batch: batch.into(),
                    urgency: deadline.map_or(urgency, |deadline| deadline.max(urgency)),
                    ..self.request
                },
                observer: members,
                place: 0,
            }),
            Err(fault) => members.handle_append(0, Err(fault)),
        }
    }
}

impl Partition {
    /// Adds a batch to the open one, or opens one with it. If that is not possible, it returns the
    /// append, and no batch is open any more.
    pub(super) fn join(self: &Rc<Self>, append: QueuedAppend) -> Option<QueuedAppend> {
        let (request, key) = (&append.request, self.log().key());
        let Some(shard) = self.shard.upgrade() else {
            return Some(append);
        };
        let batches = &shard.state().open_batches.batches;
        let view = self.joinable(&shard, &append);
        let is_ordered = request.author != Author::HttpClient;
        let conflicts = |(&(_, tag), open): (&(LogKey, u8), &OpenBatch)| match view {
            Some(view) if view.header().clock_tag().0 == tag => {
                !open.matches(request) || !open.joined.accepts(view.header())
            }
            Some(_) => is_ordered && open.is_ordered,
            None => true,
        };
        if batches.borrow().range(keys_of(key)).any(conflicts) {
            self.append_open_batches();
            // They may have had to queue.
            return self.join(append);
        }
        let Some(view) = view else {
            return Some(append);
        };
        let (mut batches, tag) = (batches.borrow_mut(), view.header().clock_tag());
        let open = batches.entry((key, tag.0)).or_insert_with(|| OpenBatch {
            partition: Rc::clone(self),
            joined: JoinedBatch::new(tag, self.joined_bytes_max()),
            request: AppendRequest {
                batch: Bytes::new(),
                term: self.leadership().map(|leadership| leadership.term),
                sequence: None,
                ..request.clone()
            },
            members: Vec::new(),
            is_ordered,
            announced_records: 0,
            announced_bytes: 0,
        });
        let (records, bytes) = (
            view.header().records_count.unsigned_abs(),
            view.bytes().len(),
        );
        shard
            .state()
            .engine()
            .announce(records, bytes, request.urgency);
        open.is_ordered |= is_ordered;
        open.announced_records += records;
        open.announced_bytes += bytes;
        open.request.urgency = open.request.urgency.max(request.urgency);
        open.request.fence = open.request.fence.or(request.fence);
        open.members.push(Member {
            offset_delta: open.joined.add(&view),
            observer: append.observer,
            place: append.place,
        });
        None
    }

    /// Whether this writer's batches may wait for others until the next commit.
    pub(crate) fn joins(&self, shard: &Shard, author: Author, urgency: Urgency) -> bool {
        let config = self.config.borrow();
        !matches!(author, Author::Producer | Author::Broker)
            // The append time is one for a whole batch.
            && config.message_timestamp_type == TimestampType::CreateTime
            && (config.is_durable_before_acknowledge() || is_internal(&self.topic))
            && commit_may_wait(shard, urgency)
    }

    /// The batch of an append that may wait in a joined one, and that this partition would accept.
    fn joinable<'a>(&self, shard: &Shard, append: &'a QueuedAppend) -> Option<BatchView<'a>> {
        let request = &append.request;
        if !self.joins(shard, request.author, request.urgency) {
            return None;
        }
        let view = BatchView::new(&request.batch).ok()?;
        let mut rules = AppendRules {
            record_walk: RecordWalk::Always,
            ..self.rules(request)
        };
        // The joined batch is checked again, with the time of its first member.
        let key = (self.log().key(), view.header().clock_tag().0);
        if let Some(open) = shard.state().open_batches.batches.borrow().get(&key) {
            rules.timestamp_bounds.now_ms = open.request.now_ms;
        }
        let is_joinable = JoinedBatch::is_joinable(view.header())
            && request.batch.len() <= self.joined_bytes_max() >> 1
            && self.is_ready()
            && !self.must_queue(&request.batch)
            && !request.is_aborted()
            && check_produced(&request.batch, &rules).is_ok();
        is_joinable.then_some(view)
    }

    /// Half of the topic's limits leaves space for larger deltas, and for a codec that expands.
    fn joined_bytes_max(&self) -> usize {
        let config = self.config.borrow();
        let limit = usize::try_from(config.max_message_bytes.min(config.segment_bytes) >> 1);
        limit
            .unwrap_or(usize::MAX)
            .min(match is_internal(&self.topic) {
                true => JOINED_STATE_BATCH_BYTES,
                false => JOINED_BATCH_BYTES,
            })
    }

    /// Appends its open batches now.
    pub(super) fn append_open_batches(&self) {
        let Some(shard) = self.shard.upgrade() else {
            return;
        };
        let next = || {
            let mut batches = shard.state().open_batches.batches.borrow_mut();
            let key = *batches.range(keys_of(self.log().key())).next()?.0;
            batches.remove(&key)
        };
        while let Some(open) = next() {
            let engine = shard.state().engine();
            let deadline = engine.withdraw(open.announced_records, open.announced_bytes);
            open.append(deadline);
        }
    }
}

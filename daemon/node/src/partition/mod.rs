//! A partition on its shard: its replica, and the clients and services that wait for it.
//!
//! What it is        topic settings, the checks of a produced batch, the queue of appends that wait
//!                   for space, and the readers to wake. It exists on followers too.
//! What it is not    replication or storage: that is [`cluster::Replica`].
//! Reading order     [`Partition::append`], then `leadership`, then [`set`].

mod append;
mod changes;
mod codec;
mod engine;
pub(crate) mod join;
mod leadership;
mod local_log;
mod log_config;
mod observe;
mod queue;
mod read;
mod search;
pub mod set;
mod tiered;
mod transactions;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use backpressure::memory_budget::MemoryBudget;
use cluster::{DeleteError, Event, Leadership, Observer};
use daemon_node_base::append::AppendFault;
use daemon_runtime::io::clock::ShardClock;
use daemon_runtime::io::disk::FileDisk;
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::DecompressLimits;
use kafka_lite::topic_config::TopicConfig;
use storage::{AppendError, ChangeError};
use storage_policy::losses::Cause;

pub use self::changes::changed_since;
pub use self::local_log::{CompactionPermit, LocalLog};
pub(crate) use self::log_config::log_config;
pub(crate) use self::observe::ShardHost;
use self::queue::WaitingAppend;
pub use self::read::{DownloadPause, Isolation, Records};
pub use self::search::SearchError;
pub use self::tiered::{RemoteRead, remote_log};
use crate::readers::PartitionReaders;
use crate::repair;
use crate::shard::Shard;
use crate::traffic::TopicTraffic;

/// The log engine of this process.
pub(crate) type LogEngine = storage::Engine<FileDisk, ShardClock>;
/// A log of this process.
pub(crate) type Log = storage::PartitionLog<FileDisk, ShardClock>;
/// The replicas of one shard of this process.
pub(crate) type Groups = cluster::Groups<ShardHost>;
/// A replica of this process.
pub(crate) type Replica = cluster::Replica<ShardHost>;

/// One partition; lives on its owner shard.
pub struct Partition {
    shard: Weak<Shard>,
    topic: Arc<str>,
    replica: Rc<Replica>,
    config: RefCell<Arc<TopicConfig>>,
    decompress_limits: DecompressLimits,
    readers: RefCell<Vec<Weak<ReadSignal>>>,
    /// Its place in the shard's list of changes; 0 if it has none.
    change_number: Cell<u64>,
    pub(crate) registered: PartitionReaders,
    queue: RefCell<VecDeque<WaitingAppend>>,
    /// The wall clock at the last append as the leader, or 0.
    last_append_ms: Cell<i64>,
    traffic: Rc<TopicTraffic>,
    /// A generation of the loss list, and the offset after this partition's last loss in it.
    pub(crate) lost_end: Cell<(u64, i64)>,
    /// It has had a leader since it was opened.
    pub(crate) had_leader: Cell<bool>,
    /// The routes know it as a partition that has never had a record.
    is_empty: Cell<bool>,
    /// A task serves the queue.
    is_draining: Cell<bool>,
    /// Since when the disk was full when messages had waited in vain: the next ones do not wait for
    /// the same shortage.
    stays_full: Cell<Option<Duration>>,
    /// A leader epoch, and the highest term of a fenced writer whose batch has come in it.
    newest_writer: Cell<(i32, u64)>,
    /// Of the batches that a transform or a downlink copies into it.
    pub copy_cadence: crate::cadence::PumpCadence,
    waiting_appends: Rc<MemoryBudget>,
    /// The shard's catalog has the partition, so services may hear of it.
    is_attached: Cell<bool>,
    /// The leadership that services were last told of.
    served: Cell<Option<Leadership>>,
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}-{}", self.topic, self.index())
    }
}

impl Observer for Partition {
    fn hold_from(&self) -> Option<i64> {
        crate::deletion::holds::compaction_end(&*self.shard.upgrade()?, self)
    }

    fn may_return_to(&self, node: replication::NodeId) -> bool {
        self.shard.upgrade().is_none_or(|shard| {
            let mut services = shard.services();
            services.all(|one| one.may_return_leadership(&shard, self, node.0.cast_signed()))
        })
    }

    fn is_compacted(&self) -> bool {
        self.config().cleanup_policy.is_compact
    }

    fn request_batches(
        &self,
        node: replication::NodeId,
        request: cluster::BatchRequest,
    ) -> std::pin::Pin<
        Box<dyn Future<Output = Result<storage_segments::segment::Holding, cluster::NoResponse>>>,
    > {
        let (shard, key) = (self.shard.clone(), self.log().key());
        Box::pin(repair::request_batches(
            shard,
            node.0.cast_signed(),
            (key, request),
        ))
    }

    fn handle_event(&self, event: Event) {
        if self.is_empty.get() && self.log().log_end_offset() > 0 {
            self.set_empty(false);
        }
        if !self.had_leader.get() {
            self.had_leader.set(self.replica.leader().is_some());
        }
        match event {
            Event::Readable => {}
            Event::LeadershipGained(_) => self.handle_leadership_changed(),
            Event::LeadershipLost(_) => {
                self.refuse_queue_unless_leader();
                self.handle_leadership_changed();
            }
            Event::Failed(_) => {
                self.refuse_queue_unless_leader();
                if let Some(shard) = self.shard.upgrade() {
                    repair::handle_failed(&shard, self);
                }
            }
            Event::Repaired | Event::Patched => {
                if let Some(shard) = self.shard.upgrade() {
                    repair::handle_repaired(&shard, self, event == Event::Repaired);
                }
            }
            Event::SuspicionChanged => {
                if let Some(shard) = self.shard.upgrade() {
                    crate::suspects::handle_changed(&shard, self);
                }
                return;
            }
            Event::StatusChanged => return self.announce(),
            Event::Installed => return,
            Event::LogStartRequested(offset) => {
                if let Some(shard) = self.shard.upgrade() {
                    let requests = &shard.state().log_start_requests;
                    requests.add(self.log().key(), false, offset);
                }
                return;
            }
        }
        self.wake_readers();
    }
}

impl Partition {
    pub(crate) fn new(
        shard: &Rc<Shard>,
        replica: Rc<Replica>,
        config: Arc<TopicConfig>,
    ) -> Rc<Self> {
        let partition = Rc::new(Self {
            shard: Rc::downgrade(shard),
            topic: replica.log().name().into(),
            traffic: shard.traffic.open(replica.log().key().topic_id),
            replica,
            config: RefCell::new(config),
            decompress_limits: DecompressLimits {
                output_bytes_max: shard.budgets().plan.decompressed_bytes_max(),
            },
            readers: RefCell::default(),
            change_number: Cell::new(0),
            registered: PartitionReaders::default(),
            queue: RefCell::default(),
            last_append_ms: Cell::new(0),
            lost_end: Cell::default(),
            had_leader: Cell::new(false),
            is_empty: Cell::new(false),
            is_draining: Cell::new(false),
            stays_full: Cell::new(None),
            newest_writer: Cell::new((0, 0)),
            copy_cadence: crate::cadence::PumpCadence::default(),
            waiting_appends: Rc::clone(&shard.budgets().waiting_appends),
            is_attached: Cell::new(false),
            served: Cell::new(None),
        });
        let observer: Weak<Self> = Rc::downgrade(&partition);
        partition.replica.set_observer(observer);
        partition.set_empty(partition.log().log_end_offset() == 0);
        if let Some(term) = partition
            .log()
            .with_side_table(storage_journal::side_table::SideTable::last_term)
        {
            crate::peers::handle_stored_term(shard, partition.log().key(), term);
        }
        partition.announce();
        repair::handle_failed(shard, &partition);
        partition
    }

    fn set_empty(&self, is_empty: bool) {
        if self.is_empty.replace(is_empty) != is_empty
            && let Some(shard) = self.shard.upgrade()
        {
            crate::site::routes::note_partition(&shard, self.log().key(), is_empty);
        }
    }

    /// The topic is gone: nobody waits for it any longer.
    fn handle_closed(&self) {
        self.set_empty(false);
        if let Some(shard) = self.shard.upgrade() {
            repair::forget(&shard, self);
        }
        self.refuse_queue_unless_leader();
        self.wake_readers();
    }

    /// Tells all nodes whether this replica leads, and which replicas are in sync.
    fn announce(&self) {
        if let Some(shard) = self.shard.upgrade().filter(|shard| shard.is_clustered()) {
            crate::peers::announce(&shard, self.log().key(), self.replica.status());
        }
    }

    fn refuse_queue_unless_leader(&self) {
        if let Err(refusal) = self.replica.check_leadership(None) {
            // They are refused for the same reason.
            self.append_open_batches();
            self.refuse_queue(&AppendFault::of_refusal(&refusal));
        }
    }

    /// Frees the memory that a burst of appends has left.
    pub(crate) fn shrink_queues(&self) {
        self.replica.shrink_queues();
    }

    /// Tells `signal` whenever there is something new to read or the start of the log has moved,
    /// until it is dropped.
    pub fn watch(&self, signal: &Rc<ReadSignal>) {
        let mut readers = self.readers.borrow_mut();
        if readers.len() == readers.capacity() {
            readers.retain(|reader| reader.strong_count() > 0);
        }
        readers.push(Rc::downgrade(signal));
    }

    /// Moves the start of the log to `offset` (inclusive) for retention. An offset at or below the
    /// present start changes nothing, and neither does a call on a follower.
    ///
    /// # Errors
    /// The new start could not be made durable.
    #[inline(never)]
    pub fn set_log_start_offset(
        &self,
        offset: i64,
    ) -> impl Future<Output = Result<(), ChangeError>> {
        task::boxed(async move {
            // Only a lack of space passes the readers' holds.
            self.record_local_deletion(offset, Cause::DiskFull).await;
            self.replica.set_log_start(offset).await
        })
    }

    /// Deletes the records below `offset`, so that no later leader serves them either.
    ///
    /// # Errors
    /// A retriable code; the records may still be deleted.
    #[inline(never)]
    pub fn delete_records(&self, offset: i64) -> impl Future<Output = Result<(), ErrorCode>> {
        task::boxed(async move {
            self.record_deletion(self.first_offset()..offset, Cause::Trim)
                .await;
            let deleted = async {
                self.delete_remote_records(offset).await?;
                self.replica.delete_records(offset).await?;
                // Tiering may have been turned on meanwhile.
                Ok(self.delete_remote_records(offset).await?)
            };
            deleted.await.map_err(|error| match error {
                DeleteError::Refused(refusal) => AppendFault::of_refusal(&refusal).error,
                DeleteError::Log(error) => {
                    tracing::warn!(partition = ?self, start = offset, %error, "failed to delete records");
                    ErrorCode::KafkaStorageError
                }
            })
        })
    }

    /// Signals all who [watch](Self::watch) it.
    pub fn wake_readers(&self) {
        let readers = std::mem::take(&mut *self.readers.borrow_mut());
        for reader in readers.iter().filter_map(Weak::upgrade) {
            reader.signal();
        }
        if let Some(shard) = self.shard.upgrade().filter(|_| !self.is_deleted()) {
            shard.state().partitions().changes.note(self);
        }
    }

    /// When this process last appended to it as the leader, in ms since 1970.
    pub fn last_append_ms(&self) -> Option<i64> {
        Some(self.last_append_ms.get()).filter(|time_ms| *time_ms != 0)
    }

    pub(crate) fn shard(&self) -> Option<Rc<Shard>> {
        self.shard.upgrade()
    }

    /// Topic name.
    pub fn topic(&self) -> &Arc<str> {
        &self.topic
    }

    /// Topic id (KIP-516).
    pub fn topic_id(&self) -> Uuid {
        Uuid(self.log().key().topic_id)
    }

    /// Partition number.
    pub fn index(&self) -> i32 {
        self.log().key().partition
    }

    /// The replica on this node.
    pub(crate) fn replica(&self) -> &Rc<Replica> {
        &self.replica
    }

    /// The log.
    pub(crate) fn log(&self) -> &Log {
        self.replica.log()
    }

    /// First offset that is not known to be committed (exclusive end).
    pub fn high_watermark(&self) -> i64 {
        self.replica.high_watermark()
    }

    /// The leader epoch: Raft's term.
    pub fn leader_epoch(&self) -> i32 {
        i32::try_from(self.replica.term()).unwrap_or(i32::MAX)
    }

    /// The topic's configuration.
    pub fn config(&self) -> Arc<TopicConfig> {
        Arc::clone(&self.config.borrow())
    }

    /// Takes a new configuration; it holds from the next append on.
    pub(crate) fn set_config(&self, config: Arc<TopicConfig>) {
        self.replica
            .set_log_config(log_config(&self.topic, &config));
        let first_offset = self.first_offset();
        *self.config.borrow_mut() = config;
        // Tiering is turned off, which gives up the evicted records.
        if self.first_offset() > first_offset {
            self.wake_readers();
        }
    }

    /// Why the partition accepts nothing, if so.
    pub fn failure(&self) -> Option<AppendError> {
        self.replica.failure()
    }

    /// Whether the topic was deleted.
    pub fn is_deleted(&self) -> bool {
        self.replica.is_closed()
    }

    /// Checks the leader epoch that a client believes in (KIP-320).
    ///
    /// # Errors
    /// FENCED_LEADER_EPOCH for an older epoch, UNKNOWN_LEADER_EPOCH for a newer one.
    pub fn check_leader_epoch(&self, believed: Option<i32>) -> Result<(), ErrorCode> {
        match believed {
            None => Ok(()),
            Some(epoch) if epoch < self.leader_epoch() => Err(ErrorCode::FencedLeaderEpoch),
            Some(epoch) if epoch > self.leader_epoch() => Err(ErrorCode::UnknownLeaderEpoch),
            Some(_) => Ok(()),
        }
    }
}

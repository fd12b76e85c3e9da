//! The readers of partitions: mirrors, forwarding bridges, uploads and transforms.
//!
//! Each service stores its positions in its own state topic, with what else it needs to continue.
//! Every partition [loads](load) them, whether or not the settings name the service. Holds and
//! [lag](report) follow from these positions and the log, by the rules of
//! [`storage_policy::readers`].

mod forget;
mod load;
pub mod names;
mod report;
pub mod start;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use kafka_lite::catalog::{AUDIT_TOPIC, METADATA_TOPIC, is_internal};
use storage_policy::readers::{
    Backlog, Holds, LocalHold, Position, Positions, Reader, ReaderKind, ReaderState, Report, Role,
    Selection, StoredPosition,
};
use storage_policy::room::Unmirrored;
use storage_segments::log_key::LogKey;

pub use self::forget::{ForgetError, forget};
pub use self::load::{announce, refresh, reload};
pub(crate) use self::report::collect;
pub use self::report::{of_cluster, of_node, of_shard, sample};
use crate::partition::{Partition, remote_log};
use crate::shard::Shard;
use crate::shard::long_work::Coalesced;
use crate::shard::service::Service;

/// Work on a state topic; the error is a sentence for the operator.
pub type StoreTask<T> = Pin<Box<dyn Future<Output = Result<T, String>>>>;

/// The settings and the stored positions of one kind of reader.
pub trait PositionStore {
    /// The kind.
    fn kind(&self) -> ReaderKind;

    /// The topic whose partition 0 stores the positions.
    fn state_topic(&self) -> &'static str;

    /// The readers that this node's settings give a topic.
    fn selected(&self, shard: &Shard, topic: &str) -> Vec<Selection>;

    /// Whether the settings of a reader exclude a topic on purpose. Its position there stays
    /// stored, but is no orphan and holds nothing.
    fn excludes(&self, _shard: &Shard, _name: &str, _topic: &str) -> bool {
        false
    }

    /// On the leader of the state topic: all positions in these partitions, which are sorted.
    fn load(&self, shard: Rc<Shard>, keys: Vec<LogKey>) -> StoreTask<Vec<StoredPosition>>;

    /// On the leader of the state topic: durably ends a reader's positions in a topic.
    fn forget(&self, shard: Rc<Shard>, stored_name: String, topic_id: [u8; 16]) -> StoreTask<()>;

    /// The position of a reader that runs on this shard, and moves too often to report each step
    /// with [`Partition::set_position`].
    fn running(&self, _name: &str, _partition: &Partition) -> Option<Position> {
        None
    }

    /// Whether a selected reader copies every record that the log has, unchanged.
    fn copies_unchanged(&self, _shard: &Rc<Shard>, _name: &str, _partition: &Partition) -> bool {
        false
    }

    /// What the service needs of a partition apart from its readers.
    fn local_holds(&self, _shard: &Shard, _partition: &Partition) -> Vec<LocalHold> {
        Vec::new()
    }

    /// The first record that waits for an operator: a dead letter, or one that the centre has lost.
    fn first_awaiting_operator(&self, _shard: &Shard, _partition: &Partition) -> Option<i64> {
        None
    }

    /// On the leader of a partition: gives up such records of a reader, and returns their number.
    fn give_up(&self, _shard: Rc<Shard>, _reader: Reader, _led: Rc<Partition>) -> StoreTask<u64> {
        Box::pin(std::future::ready(Ok(0)))
    }

    /// The offset below which a reader has sent its dead letters in this partition again.
    fn retry_position(&self, _name: &str, _letters: &Partition) -> Option<i64> {
        None
    }

    /// The name under which a reader's positions are stored.
    fn stored_name(&self, name: &str) -> String {
        name.to_owned()
    }

    /// The inverse of [`Self::stored_name`]; `None` for a reader that was deleted by a command.
    fn reader(&self, stored_name: &str) -> Option<Reader> {
        Some(Reader::new(self.kind(), stored_name))
    }
}

/// What a shard keeps for the readers of all its partitions.
#[derive(Default)]
pub(crate) struct ShardReaders {
    /// Some partition may need a load.
    pub(crate) changed: Notify,
    /// All partitions do.
    is_outdated: Cell<bool>,
    /// Calls to the leaders of state topics that are under way.
    call_count: Cell<usize>,
    /// Since when the loads of a kind have failed.
    failing_since: RefCell<BTreeMap<ReaderKind, Duration>>,
    /// A task reads the timestamps of backlogs.
    is_reading: Cell<bool>,
    /// It has to make another round.
    is_read_due: Cell<bool>,
    /// One status request needs the report several times.
    report: Coalesced<Report>,
    measured: start::Measured,
}

/// What a partition keeps for its readers.
#[derive(Default)]
pub(crate) struct PartitionReaders {
    positions: RefCell<Positions>,
    backlogs: RefCell<Vec<(Reader, Backlog)>>,
}

/// Serves other nodes. It must precede `controller::serve`, or they take this node for an old one.
pub(crate) fn serve(shard: &Shard) {
    load::serve(shard);
    report::serve(shard);
    forget::serve(shard);
    start::serve(shard);
}

/// Starts to load positions, after the services have started.
pub(crate) fn start(shard: &Rc<Shard>) {
    start::measure_at_start(shard);
    task::spawn(load::run(Rc::clone(shard)));
}

pub(crate) fn stores(shard: &Shard) -> impl Iterator<Item = &dyn PositionStore> {
    shard.services().filter_map(Service::position_store)
}

/// The store of one kind of reader.
pub fn store_of(shard: &Shard, kind: ReaderKind) -> Option<&dyn PositionStore> {
    stores(shard).find(|store| store.kind() == kind)
}

impl Partition {
    /// All readers, with their latest positions.
    pub fn readers(&self) -> Vec<ReaderState> {
        let Some(shard) = self.shard().filter(|shard| self.may_have_readers(shard)) else {
            return Vec::new();
        };
        let selected = stores(&shard).flat_map(|store| store.selected(&shard, self.topic()));
        let running = |one: &Reader| store_of(&shard, one.kind)?.running(&one.name, self);
        let log = (self.role(), self.first_offset());
        let positions = self.registered.positions.borrow();
        let mut readers = positions.resolve(log, &Vec::from_iter(selected), running);
        readers.retain(|ReaderState { reader, .. }| {
            let store = store_of(&shard, reader.kind);
            !store.is_some_and(|store| store.excludes(&shard, &reader.name, self.topic()))
        });
        readers.extend(self.upload(&shard));
        readers
    }

    /// The position that a reader has last stored or reported.
    pub fn position(&self, reader: &Reader) -> Option<Position> {
        self.registered.positions.borrow().get(reader)
    }

    /// Takes the position that a reader has reached.
    pub fn set_position(&self, reader: &Reader, position: Position) {
        self.registered.positions.borrow_mut().set(reader, position);
    }

    /// Drops a position that is no longer stored.
    pub fn remove_position(&self, reader: &Reader) {
        self.registered.positions.borrow_mut().remove(reader);
    }

    /// The records that wait for a reader.
    pub fn lag_records(&self, state: &ReaderState) -> u64 {
        u64::try_from(self.last_stable_offset().saturating_sub(state.position)).unwrap_or(0)
    }

    /// Whether a load is under way that may add to [`Self::readers`], or move them.
    pub fn awaits_positions(&self) -> bool {
        self.shard().is_some_and(|shard| {
            stores(&shard).any(|store| {
                self.awaits_load(&shard, store) && !load::is_overdue(&shard, store.kind())
            })
        })
    }

    /// What must not be deleted.
    pub fn holds(&self, shard: &Shard) -> Holds {
        let is_disk_full = shard.state().engine().full_since().is_some();
        let mut holds = Holds::of(&self.readers(), is_disk_full);
        for store in stores(shard) {
            for hold in store.local_holds(shard, self) {
                holds.add_local(hold);
            }
            if let Some(first_offset) = store.first_awaiting_operator(shard, self) {
                holds.add_awaiting_operator(first_offset, self.has_own_retention(shard));
            }
            if self.awaits_load(shard, store) {
                holds.add_unloaded(self.first_offset(), load::is_overdue(shard, store.kind()));
            }
        }
        holds
    }

    /// Whether a mirror sends every record that the log has, unchanged.
    pub fn is_mirrored_unchanged(&self, shard: &Rc<Shard>) -> bool {
        let mut selected = self
            .readers()
            .into_iter()
            .filter(|state| !state.is_orphaned);
        selected.any(|ReaderState { reader, .. }| {
            store_of(shard, reader.kind)
                .is_some_and(|store| store.copies_unchanged(shard, &reader.name, self))
        })
    }

    /// Whether the topic itself limits the age or the size of its records.
    fn has_own_retention(&self, shard: &Shard) -> bool {
        let (catalog, config) = (shard.catalog(), self.config());
        let topic = catalog.topic(self.topic());
        let is_own = |key: &str| topic.is_some_and(|topic| topic.configs.contains_key(key));
        config.retention_ms.is_some() && is_own("retention.ms")
            || config.retention_bytes.is_some() && is_own("retention.bytes")
    }

    /// The upload's position is stored in the log itself.
    fn upload(&self, shard: &Shard) -> Option<ReaderState> {
        let (state, remote) = (self.tier_state()?, remote_log(shard));
        let uploaded =
            remote.map_or_else(|| state.end_offset(), |one| one.uploaded_end(self, &state));
        let stays = !shard.config().tier.drops_oldest;
        Some(ReaderState {
            reader: Reader::new(ReaderKind::Upload, ""),
            position: uploaded.max(self.first_offset()),
            is_known: self.decides_start(),
            is_orphaned: shard.config().tier.bucket.is_none(),
            hold_from: match remote.is_some_and(|remote| remote.is_fenced()) {
                true => state.log_start,
                false => state.end_offset(),
            },
            keep_from: i64::MAX,
            when_full: stays.then_some(Unmirrored::Stays),
        })
    }

    fn decides_start(&self) -> bool {
        self.is_ready() || !self.replica().has_peers()
    }

    fn role(&self) -> Role {
        match self.decides_start() {
            true => Role::Leader {
                term: self.replica().term(),
            },
            false => Role::Follower {
                floor: self.replica().floor_offset(),
            },
        }
    }

    fn may_have_readers(&self, shard: &Shard) -> bool {
        let topic: &str = self.topic();
        let is_state = is_internal(topic) && topic != AUDIT_TOPIC || topic == METADATA_TOPIC;
        !is_state && !shard.config().is_witness
    }

    fn awaits_load(&self, shard: &Shard, store: &dyn PositionStore) -> bool {
        !(self.registered.positions.borrow()).is_loaded(store.kind(), self.role())
            && self.may_have_readers(shard)
            && shard.catalog().topic(store.state_topic()).is_some()
    }
}

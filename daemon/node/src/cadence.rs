//! The urgency of a connection's or a service's writes, by the rules of [`storage_journal::flush`].
//!
//! A client may open a connection for each write. So the first write of a connection also counts
//! for its address, in a table that all shards share.

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use health::writers::{WriterKind, WriterName, Writers};
use storage_journal::flush::{Cadence, POSITION_DELAY, Pump, Urgency, Writer};
use storage_segments::disk::Clock;

use crate::shard::Shard;

/// The time of the first use, and a cadence for each hash of an address.
static ADDRESSES: Mutex<Option<(Instant, Vec<Cadence>)>> = Mutex::new(None);

thread_local! {
    /// The connections of this shard that may form a pool, for each hash of an address.
    static POOLS: RefCell<Vec<Cadence>> = RefCell::new(vec![Cadence::default(); 1 << u8::BITS]);
    static WRITERS: RefCell<Writers> = RefCell::default();
}

/// The writes of one connection. It does nothing where no replica can be on flash.
#[derive(Debug, Default)]
pub struct WriteCadence {
    writes: RefCell<Option<Box<Writes>>>,
    /// When an MQTT client sent a CONNECT that counts as a write.
    connect_at: Cell<Option<Duration>>,
    is_mqtt: Cell<bool>,
    is_held: Cell<bool>,
}

#[derive(Debug, Default)]
struct Writes {
    writer: Writer,
    address_hash: u8,
    first: Option<AddressWrite>,
    /// It has asked for a flush since its last acknowledgement.
    is_counted: bool,
}

fn with_pool<T>(hash: u8, change: impl FnOnce(&mut Cadence) -> T) -> Option<T> {
    POOLS.with_borrow_mut(|pools| pools.get_mut(usize::from(hash)).map(change))
}

/// Who has worn the flash through this shard since the last call.
pub fn take_writers() -> Writers {
    WRITERS.take()
}

/// A client has asked for a flush of its own.
pub fn count_flush(shard: &Shard, name: impl FnOnce() -> WriterName) {
    if shard.process().flash.is_some() {
        WRITERS.with_borrow_mut(|writers| writers.flushes.add(name(), 1));
    }
}

pub(crate) fn count_bytes(shard: &Shard, topic: &Arc<str>, bytes: usize) {
    if shard.process().flash.is_some() {
        let name = WriterName(WriterKind::Topic, Arc::clone(topic));
        WRITERS.with_borrow_mut(|writers| writers.bytes.add(name, bytes as u64));
    }
}

/// Counts as unanswered for the address with this hash until it is dropped.
#[derive(Debug)]
pub struct AddressWrite {
    hash: u8,
    is_answered_on_drop: bool,
}

/// Whether this node or, for all it knows, another replica has a flush budget.
pub fn may_have_budget(shard: &Shard) -> bool {
    shard.process().is_on_flash || shard.is_clustered()
}

/// How long a service with few new records may put off storing its position.
pub fn position_delay(shard: &Shard, usual: Duration) -> Duration {
    match shard.process().is_on_flash {
        true => POSITION_DELAY,
        false => usual,
    }
}

/// Has the services append the positions that they have put off.
pub fn store_positions(shard: &Shard) {
    if shard.process().is_on_flash {
        for service in shard.services() {
            service.store_positions();
        }
    }
}

impl WriteCadence {
    /// The urgency of what a client stores by connecting, as some devices do for each reading.
    /// Keep the second result until the client gets its response.
    pub fn begin_connect(
        &self,
        shard: &Shard,
        address: IpAddr,
        stores_session: bool,
    ) -> (Urgency, Option<AddressWrite>) {
        self.is_mqtt.set(true);
        // Its immediate response would make many sleeping sensors look like one fast client.
        if !stores_session && may_have_budget(shard) {
            return (Urgency::Lone, None);
        }
        self.connect_at.set(Some(shard.clock().now()));
        let (urgency, write) = may_have_budget(shard)
            .then(|| AddressWrite::begin(address, None))
            .unzip();
        (urgency.unwrap_or_default(), write)
    }

    /// A write of so many records has arrived. Call [`Self::end`] when it is answered.
    pub fn begin(
        &self,
        shard: &Shard,
        address: IpAddr,
        records: u32,
        name: &dyn Fn() -> WriterName,
    ) -> Urgency {
        if !may_have_budget(shard) {
            return Urgency::Prompt;
        }
        let mut writes = self.writes.borrow_mut();
        let writes = writes.get_or_insert_default();
        let mut urgency = Urgency::POSITION;
        let now = shard.clock().now();
        if writes.writer.cadence.is_new() {
            let connect_age = self.connect_at.get().map(|at| now.saturating_sub(at));
            if self.is_mqtt.get() {
                writes.writer.watch_window();
            }
            let (of_address, first) = AddressWrite::begin(address, connect_age);
            urgency = of_address;
            writes.address_hash = first.hash;
            writes.first = Some(first);
        }
        let own = with_pool(writes.address_hash, |pool| {
            writes.writer.handle_write(now, records, pool)
        });
        urgency = urgency.max(own.unwrap_or_default());
        if matches!(urgency, Urgency::Awaited | Urgency::Paced(_)) && !writes.is_counted {
            writes.is_counted = true;
            count_flush(shard, name);
        }
        self.is_held
            .set(shard.process().is_on_flash && urgency != Urgency::Awaited);
        urgency
    }

    /// Whether the response to the last write may wait for the flush budget. True once per write.
    pub fn take_held(&self) -> bool {
        self.is_held.take()
    }

    /// A write has arrived that gets no acknowledgement.
    pub fn one_way(&self, shard: &Shard) -> Urgency {
        if !may_have_budget(shard) {
            return Urgency::Prompt;
        }
        let mut writes = self.writes.borrow_mut();
        writes
            .get_or_insert_default()
            .writer
            .cadence
            .handle_one_way(shard.clock().now())
    }

    /// The urgency of a further step of a write that has not ended.
    pub fn step(&self) -> Urgency {
        let writes = self.writes.borrow();
        let Some(writes) = writes.as_ref() else {
            return Urgency::Prompt;
        };
        let urgency = writes.writer.step_urgency();
        self.is_held.set(urgency != Urgency::Awaited);
        urgency
    }

    /// So many writes have been acknowledged or refused.
    pub fn end(&self, shard: &Shard, count: usize) {
        if let Some(writes) = self.writes.borrow_mut().as_mut().filter(|_| count > 0) {
            let now = shard.clock().now();
            with_pool(writes.address_hash, |pool| {
                writes.writer.handle_answered(now, count, pool)
            });
            writes.is_counted = false;
            writes.first = None;
        }
    }
}

/// The writes of a service that stores one batch at a time.
#[derive(Debug, Default)]
pub struct PumpCadence(RefCell<Option<Box<Pump>>>);

impl PumpCadence {
    /// The urgency of its next batch. `size` may have any unit.
    pub fn next(&self, shard: &Shard, size: usize) -> Urgency {
        if !may_have_budget(shard) {
            return Urgency::Prompt;
        }
        let mut pump = self.0.borrow_mut();
        pump.get_or_insert_default()
            .handle_batch(shard.clock().now(), size)
    }
}

impl AddressWrite {
    fn begin(address: IpAddr, connect_age: Option<Duration>) -> (Urgency, Self) {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let [hash, ..] = hasher.hash_one(address).to_le_bytes();
        let urgency = with_address(hash, |cadence, now| match connect_age {
            Some(age) => cadence.handle_first_publish(now, age),
            None => cadence.handle_shared_write(now, 1),
        });
        let write = Self {
            hash,
            is_answered_on_drop: true,
        };
        (urgency.unwrap_or_default().max(Urgency::Lone), write)
    }

    /// Ends a CONNECT that has not waited for a commit. Only the response to its first publish
    /// counts, or many sleeping sensors would look like one fast client.
    pub fn leave_unanswered(mut self) {
        self.is_answered_on_drop = false;
    }
}

impl Drop for AddressWrite {
    fn drop(&mut self) {
        if self.is_answered_on_drop {
            with_address(self.hash, Cadence::handle_answered);
        }
    }
}

fn with_address<T>(hash: u8, change: impl FnOnce(&mut Cadence, Duration) -> T) -> Option<T> {
    let mut table = daemon_runtime::lock::lock(&ADDRESSES);
    let new = || (Instant::now(), vec![Cadence::default(); 1 << u8::BITS]);
    let (origin, cadences) = table.get_or_insert_with(new);
    Some(change(
        cadences.get_mut(usize::from(hash))?,
        origin.elapsed(),
    ))
}

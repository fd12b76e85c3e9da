//! The urgency of a connection's or a service's writes, by the rules of [`storage::flush`].
//!
//! A client may open a connection for each write. So the first write of a connection also counts
//! for its address, in a table that all shards share.

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use storage::Urgency;
use storage::disk::Clock;
use storage::flush::{Cadence, POSITION_DELAY, Pump, Reactions, Window};

use crate::shard::Shard;

/// The time of the first use, and a cadence for each hash of an address.
static ADDRESSES: Mutex<Option<(Instant, Vec<Cadence>)>> = Mutex::new(None);

thread_local! {
    /// All writes on this shard, for each hash of an address.
    static REACTIONS: RefCell<Vec<Reactions>> =
        RefCell::new(vec![Reactions::default(); 1 << u8::BITS]);
}

/// The writes of one connection. It does nothing where no replica can be on flash.
#[derive(Debug, Default)]
pub struct WriteCadence {
    writes: RefCell<Option<Box<Writes>>>,
    has_connect: Cell<bool>,
    is_held: Cell<bool>,
}

type Judge = fn(&mut Cadence, Duration) -> Urgency;

#[derive(Debug, Default)]
struct Writes {
    cadence: Cadence,
    window: Window,
    address_hash: u8,
    first: Option<AddressWrite>,
}

impl Writes {
    fn with_reactions<T>(&self, change: impl FnOnce(&mut Reactions) -> T) -> Option<T> {
        REACTIONS.with_borrow_mut(|all| all.get_mut(usize::from(self.address_hash)).map(change))
    }
}

/// Counts as unanswered for the address with this hash until it is dropped.
#[derive(Debug)]
pub struct AddressWrite(u8);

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
    pub fn begin_connect(&self, shard: &Shard, address: IpAddr) -> (Urgency, Option<AddressWrite>) {
        self.has_connect.set(true);
        let (urgency, write) = may_have_budget(shard)
            .then(|| AddressWrite::begin(address, Cadence::handle_write))
            .unzip();
        (urgency.unwrap_or_default(), write)
    }

    /// A write has arrived from `address`. Call [`Self::end`] when it is answered.
    pub fn begin(&self, shard: &Shard, address: IpAddr) -> Urgency {
        if !may_have_budget(shard) {
            return Urgency::Prompt;
        }
        let mut writes = self.writes.borrow_mut();
        let writes = writes.get_or_insert_default();
        let is_first = writes.cadence.is_new();
        let (now, is_pipelined) = (shard.clock().now(), writes.cadence.is_pipelined());
        let mut urgency = writes.cadence.handle_write(now);
        if is_first {
            let judge: Judge = match self.has_connect.get() {
                true => Cadence::handle_first_publish,
                false => Cadence::handle_write,
            };
            let (of_address, first) = AddressWrite::begin(address, judge);
            (urgency, writes.address_hash) = (of_address, first.0);
            writes.first = Some(first);
        }
        // Only for MQTT: a Kafka producer with a full window sends larger batches.
        if self.has_connect.get() {
            urgency = writes.window.handle_write(now, urgency);
        }
        let urgency = writes
            .with_reactions(|one| one.handle_write(now, urgency, is_pipelined))
            .unwrap_or(urgency);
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
            .cadence
            .handle_one_way(shard.clock().now())
    }

    /// A further step of an earlier write has arrived. Call [`Self::end`] when it is answered.
    pub fn resume(&self) -> Urgency {
        let mut writes = self.writes.borrow_mut();
        let Some(writes) = writes.as_mut() else {
            return Urgency::Prompt;
        };
        writes.window.handle_step(writes.cadence.handle_step())
    }

    /// So many writes have been acknowledged or refused.
    pub fn end(&self, shard: &Shard, count: usize) {
        if let Some(writes) = self.writes.borrow_mut().as_mut().filter(|_| count > 0) {
            let now = shard.clock().now();
            writes.cadence.handle_answered(now, count);
            writes.window.handle_answered(now, count);
            writes.with_reactions(|one| one.handle_answered(now));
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
    fn begin(address: IpAddr, judge: Judge) -> (Urgency, Self) {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let [hash, ..] = hasher.hash_one(address).to_le_bytes();
        let urgency = with_address(hash, judge).unwrap_or_default();
        (urgency.max(Urgency::Lone), Self(hash))
    }
}

impl Drop for AddressWrite {
    fn drop(&mut self) {
        with_address(self.0, |cadence, now| cadence.handle_answered(now, 1));
    }
}

fn with_address<T>(hash: u8, change: impl FnOnce(&mut Cadence, Duration) -> T) -> Option<T> {
    let mut table = runtime::lock::lock(&ADDRESSES);
    let new = || (Instant::now(), vec![Cadence::default(); 1 << u8::BITS]);
    let (origin, cadences) = table.get_or_insert_with(new);
    Some(change(
        cadences.get_mut(usize::from(hash))?,
        origin.elapsed(),
    ))
}

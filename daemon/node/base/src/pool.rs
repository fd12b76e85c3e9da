//! The pool of a process, which all threads share, and its metrics. The rules are [`Ledger`]'s.

use std::cell::Cell;
use std::fmt::{self, Display};
use std::sync::{Arc, Mutex, MutexGuard};

use daemon_config::pool::{Kind, Ledger};
use daemon_runtime::lock::lock;
use daemon_runtime::metrics::{self, Collector, Family};
use health::text::size;

/// The memory for everything that stays. No record takes its lock.
#[derive(Debug)]
pub struct Pool(Mutex<Ledger>);

/// The price of an object, which goes back to the pool when this is dropped.
#[derive(Debug)]
pub struct Charge {
    pool: Arc<Pool>,
    kind: Kind,
    bytes: Cell<u64>,
}

impl Pool {
    /// A pool of which nothing is used.
    pub fn new(bytes: u64) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Ledger::new(bytes))))
    }

    /// No [`Charge`] may change or be dropped while this is held.
    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.0)
    }

    /// See [`Ledger::free_bytes`].
    pub fn free_bytes(&self, kind: Kind) -> u64 {
        self.ledger().free_bytes(kind)
    }

    /// Reserves for a new object; `None` if it has to be refused.
    pub fn try_reserve(self: &Arc<Self>, kind: Kind, bytes: u64) -> Option<Charge> {
        let fits = self.ledger().try_reserve(kind, bytes);
        fits.then(|| self.charged(kind, bytes))
    }

    /// Charges for an object that cannot be refused.
    pub fn charge(self: &Arc<Self>, kind: Kind, bytes: u64) -> Charge {
        self.ledger().replace(kind, 0, bytes);
        self.charged(kind, bytes)
    }

    fn charged(self: &Arc<Self>, kind: Kind, bytes: u64) -> Charge {
        Charge {
            pool: Arc::clone(self),
            kind,
            bytes: Cell::new(bytes),
        }
    }

    /// The kind that has claimed most, with its bytes, unless that is too little to matter.
    fn largest_claim(&self) -> Option<(Kind, u64)> {
        let ledger = self.ledger();
        let kind = *ledger.largest_users().first()?;
        let bytes = ledger.claimed_bytes(kind);
        (bytes > ledger.pool_bytes() >> 5).then_some((kind, bytes))
    }

    /// The end of a refusal, such as "; the memory pool has 80.0 MB for MQTT sessions, its largest
    /// user". It takes the lock only when it is formatted.
    pub fn largest_user(&self) -> impl Display {
        fmt::from_fn(move |formatter| {
            let Some((kind, bytes)) = self.largest_claim() else {
                return Ok(());
            };
            let (bytes, name) = (size(bytes), kind.names().1);
            write!(
                formatter,
                "; the memory pool has {bytes} for {name}, its largest user"
            )
        })
    }

    /// What to do when the pool is full, as a sentence for a client.
    pub fn advice(&self) -> String {
        let Some((kind, bytes)) = self.largest_claim() else {
            return "Raise `memory`.".to_owned();
        };
        let (bytes, name, remedy) = (size(bytes), kind.names().1, kind.remedy());
        format!(
            "The memory pool has {bytes} for {name}, its largest user. Raise `memory`, or {remedy}."
        )
    }

    /// Adds its size, and what each kind has.
    pub fn collect(&self, collector: &mut Collector) {
        let ledger = self.ledger().clone();
        collector.number(&SIZE, &[], ledger.pool_bytes());
        collector.number(&FREE, &[], ledger.unclaimed_bytes());
        for kind in Kind::ALL {
            let labels = [("kind", kind.names().0)];
            collector.number(&USED, &labels, ledger.used_bytes(kind));
        }
    }
}

impl Charge {
    /// The price now.
    pub fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// The object has grown or shrunk.
    pub fn set(&self, bytes: u64) {
        let old_bytes = self.bytes.replace(bytes);
        if old_bytes != bytes {
            self.pool.ledger().replace(self.kind, old_bytes, bytes);
        }
    }

    /// Reserves more; false if that does not fit.
    pub fn try_add(&self, bytes: u64) -> bool {
        let fits = self.pool.ledger().try_reserve(self.kind, bytes);
        if fits {
            self.bytes.update(|held_bytes| held_bytes + bytes);
        }
        fits
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

static SIZE: Family = Family {
    name: "sluice_memory_pool_bytes",
    help: "Size of the pool for partitions, connections and everything else that stays.",
    kind: metrics::Kind::Gauge,
};
static FREE: Family = Family {
    name: "sluice_memory_pool_free_bytes",
    help: "Bytes of the pool that are neither used nor kept in reserve.",
    kind: metrics::Kind::Gauge,
};
static USED: Family = Family {
    name: "sluice_memory_pool_used_bytes",
    help: "Bytes of the pool that one kind of object uses.",
    kind: metrics::Kind::Gauge,
};

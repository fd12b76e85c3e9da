//! The cluster time of a node: shard 0 compares the clocks, and every shard reads the result.
//!
//! The rules are in `cluster::time`.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use cluster::time::{Agreement, ClusterTime, LocalTime, Nodes};
use kafka_lite::wall_clock::WALL_CLOCK_PLAUSIBLE_MS;
use storage_segments::disk::Clock;
use tracing::{info, warn};

use super::Endpoint;
use super::status::controller_voters;
use crate::shard::Shard;

/// Stands for no origin.
const UNKNOWN: i64 = i64::MIN;

/// Time between two log lines about the clocks, which may agree and disagree in turns.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The latest [`Agreement`], for all shards. Each field is valid by itself.
#[derive(Debug)]
pub(crate) struct SharedTime {
    origin_ms: AtomicI64,
    /// [`UNKNOWN`] while no majority agrees.
    agreed_origin_ms: AtomicI64,
    uncertainty_ms: AtomicU64,
    largest_lag_ms: AtomicI64,
}

impl Default for SharedTime {
    fn default() -> Self {
        Self {
            origin_ms: AtomicI64::new(UNKNOWN),
            agreed_origin_ms: AtomicI64::new(UNKNOWN),
            uncertainty_ms: AtomicU64::new(0),
            largest_lag_ms: AtomicI64::new(0),
        }
    }
}

impl SharedTime {
    /// The best known time, ms since 1970.
    pub(crate) fn now_ms(&self, now: LocalTime) -> i64 {
        follow(&self.origin_ms, now).unwrap_or(now.wall_ms)
    }

    /// The same, while a majority agrees on it.
    pub(crate) fn agreed_ms(&self, now: LocalTime) -> Option<i64> {
        follow(&self.agreed_origin_ms, now)
    }

    /// See [`Agreement::uncertainty_ms`].
    pub(crate) fn uncertainty_ms(&self) -> i64 {
        i64::try_from(self.uncertainty_ms.load(Ordering::Relaxed)).unwrap_or(i64::MAX)
    }

    /// The most by which the system clock has been slow since the start, unless it was unset. The
    /// dates of files may be too early by that much.
    pub(crate) fn largest_lag_ms(&self) -> i64 {
        self.largest_lag_ms.load(Ordering::Relaxed)
    }

    fn publish(&self, agreement: &Agreement, now: LocalTime) {
        let origin_ms = agreement.origin_ms;
        let agreed = agreement.is_agreed.then_some(origin_ms);
        self.origin_ms.store(origin_ms, Ordering::Relaxed);
        self.agreed_origin_ms
            .store(agreed.unwrap_or(UNKNOWN), Ordering::Relaxed);
        self.uncertainty_ms
            .store(agreement.uncertainty_ms, Ordering::Relaxed);
        if agreement.is_agreed && now.wall_ms >= WALL_CLOCK_PLAUSIBLE_MS {
            let lag_ms = now.follow(origin_ms).saturating_sub(now.wall_ms);
            self.largest_lag_ms.fetch_max(lag_ms, Ordering::Relaxed);
        }
    }
}

fn follow(origin_ms: &AtomicI64, now: LocalTime) -> Option<i64> {
    let origin_ms = origin_ms.load(Ordering::Relaxed);
    (origin_ms != UNKNOWN).then(|| now.follow(origin_ms))
}

/// The clocks of all nodes; used on shard 0 only.
#[derive(Default)]
pub(super) struct Clocks {
    time: RefCell<ClusterTime>,
    agreement: RefCell<Agreement>,
    /// Whether the time was agreed, and the skewed nodes, at the last log line about a problem.
    logged: RefCell<Option<(bool, Vec<i32>)>>,
    next_log_at: Cell<Duration>,
}

impl Clocks {
    pub(super) fn agreement(&self) -> Agreement {
        self.agreement.borrow().clone()
    }

    /// Notes the clock in a beat of a node that is up.
    pub(super) fn handle_beat(&self, shard: &Shard, node: i32, wall_ms: i64) {
        let now = shard.clock().now();
        self.time.borrow_mut().handle_beat(node, wall_ms, now);
    }

    /// Compares the clocks and publishes the result.
    pub(super) fn evaluate(&self, shard: &Shard, endpoint: &Endpoint) {
        let mut members = Vec::new();
        if let Some(catalog) = shard.state().try_catalog() {
            let known = catalog.nodes().keys().copied();
            members.extend(known.filter(|node| !catalog.is_removed(*node)));
        }
        let nodes = Nodes {
            own: shard.node_id(),
            voters: &controller_voters(shard),
            members: &members,
            up: &shard.peers().watch.nodes_up(),
        };
        let now = shard.local_time();
        let agreement = self.time.borrow_mut().evaluate(nodes, now);
        endpoint.time.publish(&agreement, now);
        if agreement.is_agreed {
            crate::clock::handle_agreement(shard);
        } else {
            crate::clock::handle_no_agreement(shard);
        }
        self.log_change(&agreement, now.monotonic);
        self.agreement.replace(agreement);
    }

    fn log_change(&self, agreement: &Agreement, now: Duration) {
        let state =
            (!agreement.skewed.is_empty()).then(|| (agreement.is_agreed, agreement.skewed.clone()));
        let is_undecided = state.is_none() && !agreement.is_agreed;
        if is_undecided || now < self.next_log_at.get() || state == *self.logged.borrow() {
            return;
        }
        self.logged.replace(state);
        self.next_log_at.set(now + LOG_INTERVAL);
        match agreement.problem() {
            Some(problem) => warn!("{problem}"),
            None => info!("the clocks of the nodes agree again"),
        }
    }
}

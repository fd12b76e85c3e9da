//! Checks that the centre keeps the records that it has acknowledged.
//!
//! `receipts.rs` notices a centre that has lost records, and `idle_checks.rs` decides when idle
//! lanes look for that. `expiry_checks.rs` notices records that expire on arrival, and `targets.rs`
//! settings that would delete records later. Only these files see the fields of [`Checks`].

use std::time::Duration;

use mirror_client::ConnectionId;
use mirror_policy::time::Now;

use self::expiry_checks::ExpiryChecks;
use self::idle_checks::IdleChecks;
pub use self::targets::TargetProblem;
use self::targets::Targets;
use crate::lane::Lane;
use crate::options::Options;
use crate::tail::ScanBudget;

mod expiry_checks;
mod idle_checks;
mod receipts;
mod targets;

/// The timers of the checks, and the budgets that bound their bytes.
#[derive(Debug)]
pub(super) struct Checks {
    idle: IdleChecks,
    scan_budget: ScanBudget,
    expiry: ExpiryChecks,
    targets: Targets,
}

impl Checks {
    pub(super) fn new(now: &Now, options: &Options) -> Self {
        Self {
            idle: IdleChecks::new(now, options.month_bytes_max),
            scan_budget: ScanBudget::new(options.month_bytes_max),
            expiry: ExpiryChecks::default(),
            targets: Targets::new(now, options),
        }
    }

    /// Has the idle lanes check their receipts now, whatever the budget.
    pub(super) fn begin_round(&mut self, now: &Now) {
        self.idle.open(now);
    }

    /// Whether idle lanes are checking their receipts. No other check opens a connection.
    pub(super) const fn is_in_round(&self) -> bool {
        self.idle.is_open()
    }

    /// Counts bytes of logins, metadata or TLS, if a round has caused them.
    pub(super) fn charge_overhead(&mut self, now: &Now, bytes: u64) {
        self.idle.charge(now, bytes);
    }

    /// The centre has acknowledged a batch of this size, which pays for further checks.
    pub(super) fn handle_forwarded(&mut self, bytes: u64) {
        self.idle.handle_forwarded(bytes);
        self.scan_budget.handle_forwarded(bytes);
    }

    /// See [`ScanBudget::allows`]. The checks of tails and of receipts share that budget.
    pub(super) fn allows_scan(&self, target: u64, spent_bytes: u64, has_batches: bool) -> bool {
        self.scan_budget.allows(target, spent_bytes, has_batches)
    }

    /// A scan has fetched this many bytes of other producers.
    pub(super) fn charge_scan(&mut self, target: u64, bytes: u64) {
        self.scan_budget.handle_fetched(target, bytes);
    }

    /// A connection has responded, so a read of settings may follow on it.
    pub(super) fn handle_response(&mut self, connection: ConnectionId) {
        self.targets.connection = Some(connection);
    }

    pub(super) fn handle_settings_lost(&mut self, now: &Now) {
        self.targets.handle_lost(now);
    }

    pub(super) fn handle_log_start_lost(&mut self) {
        self.expiry.is_sent = false;
    }

    pub(super) fn handle_lane_added(&mut self, now: &Now, lane: &Lane) {
        self.expiry.resume(now, lane);
    }

    pub(super) fn handle_lane_removed(&mut self, lane: &Lane) {
        self.targets.remove(&lane.target_topic);
    }

    /// When the next check for expired records is due.
    pub(super) fn expiry_timeout(&self) -> Option<Duration> {
        self.expiry.poll_timeout()
    }
}

//! The mirror against a simulated centre, link and disk. One seed is one run.
//!
//! What it is        a gateway in virtual time (`world`), the cluster that it forwards to
//!                   (`centre`), and rooms of tests over both, each by what it asks.
//! Judged by         what stands at the centre: every record once, per source partition in order.
//! Reading order     `world/scene.rs`, `delivery`; then the others in any order.

#![expect(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a simulation that does not hold together fails, and says its seed"
)]

mod append_time;
mod backlog;
mod brokers;
mod centre;
mod centre_limits;
mod changes;
mod copy_search;
mod cost;
mod damage;
mod delivery;
mod expiry;
mod hosted;
mod identity;
mod invariants;
mod limits;
mod link;
mod loss;
mod mapping;
mod origin;
mod oversize;
mod past;
mod random;
mod reads;
mod receipts;
mod refusal;
mod replay;
mod replay_of_lost;
mod replication;
mod retention;
mod scan;
mod schemas;
mod target;
mod target_settings;
mod verification;
mod world;

/// The seeds of one test: `fixed`, or five times as many new ones.
fn seeds(fixed: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let new_count = 5 * (fixed.end - fixed.start);
    test_seeds::choose("MIRROR_SEEDS", fixed, new_count)
}

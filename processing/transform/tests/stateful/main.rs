//! The built-ins `summary` and `alarm`, on a simulated partition with its leaders.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod alarm;
mod checkpoints;
mod simulation;
mod summary;
mod world;

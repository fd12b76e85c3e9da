//! The built-ins `summary` and `alarm`, on a simulated partition with its leaders.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod alarm;
mod backlogs;
mod checkpoints;
mod restores;
mod simulation;
mod summary;
mod world;

//! The sandbox and its rules, with small modules in the text format and a simulated clock.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod builtins;
mod chains;
mod definitions;
mod delivery;
mod failures;
mod in_place;
mod modules;
mod rig;

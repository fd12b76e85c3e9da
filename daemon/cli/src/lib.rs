//! The commands of `sluice` that are clients of a broker, except those for a fleet.
//!
//! It knows nothing of a running broker's inside. The package `sluice` joins these commands and the
//! others into one command line.

pub mod command;
pub mod service_status;

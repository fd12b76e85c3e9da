//! The command line of `sluice`: argument parsing, and every command that is a client of a broker.
//!
//! It knows nothing of a running broker's inside. `start` and `config check` are parsed here and
//! run by the package `sluice`.

pub mod command;

pub use kafka_client as client;

//! The HTTP API for records: routes, body formats, idempotency keys and responses.
//!
//! What it is        functions from the parts of a request to record batches, and from results and
//!                   stored batches to JSON.
//! What it is not    HTTP's framing, logins or the log: those are in `daemon/http`.
//! Invariants        1. a request is parsed whole before any of it is stored.
//!                   2. keys and values are stored as they were sent.
//! Source            Confluent's REST Proxy v2 and v3, Pandaproxy, InfluxDB's line protocol.
//! Reading order     [`route`], [`spool`], [`parts`], [`body`], [`idempotency`], [`outcome`],
//!                   [`render`].

#![forbid(unsafe_code)]

pub mod batches;
pub mod body;
pub mod credentials;
pub mod idempotency;
mod influx;
pub mod influx_api;
mod json;
pub mod limits;
mod list;
pub mod outcome;
pub mod parts;
pub mod query;
mod refusal;
pub mod render;
pub mod route;
pub mod spool;
#[cfg(test)]
mod tests;
mod window;

pub use refusal::Refusal;

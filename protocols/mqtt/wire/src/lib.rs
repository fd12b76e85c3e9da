//! The MQTT wire format: packets of MQTT 3.1, 3.1.1 and 5, topic filters, and WebSocket frames.
//!
//! This crate knows nothing of Kafka or of sessions. [`framing`] finds a packet in the bytes of a
//! connection, and the crate `mqtt-proto` decodes it into a [`packet`]. A PUBLISH is instead
//! borrowed from the read buffer ([`view`]). [`encode`] writes the server's packets.
//!
//! Invariant: nothing is allocated by a length that was not checked against a limit.
//!
//! Source: MQTT 3.1.1 and MQTT 5.0 (OASIS); numbers in brackets are their statements.
#![forbid(unsafe_code)]

pub mod encode;
pub mod filter;
pub mod filter_index;
pub mod filter_set;
pub mod framing;
pub mod keep_alive;
pub mod limits;
pub mod message;
pub mod packet;
pub mod reason;
#[cfg(any(test, feature = "testing"))]
#[allow(
    missing_docs,
    clippy::indexing_slicing,
    clippy::missing_panics_doc,
    clippy::unwrap_used,
    reason = "only tests use it"
)]
pub mod testing;
pub mod tls_records;
mod unused_flags;
pub mod view;
pub mod websocket;

//! MQTT as rules: what a server of MQTT 3.1, 3.1.1 and 5 has to do, over a Kafka log.
//!
//! What it is        framing, the state of a connection and of a session, topic filters, the
//!                   mapping from MQTT topics to Kafka topics, and the form of a message as a
//!                   Kafka record.
//! What it is not    sockets, clocks, logs, threads: bytes and `now` come in, bytes and orders go
//!                   out. The packets themselves are decoded by the crate `mqtt-proto`.
//! Invariants        1. a PUBACK or PUBREC leaves only after `handle_published` said that the
//!                      message is committed.
//!                   2. nothing is allocated by a length that was not checked against a limit.
//! Source            MQTT 3.1.1 and MQTT 5.0 (OASIS); numbers in brackets are its statements.
//! Reading order     [`framing`], [`packet`], [`connection`], then [`filter`], [`mapping`],
//!                   [`record`]; [`store`], [`outbound`] and [`retained`] for state that lasts;
//!                   [`routing`] for which subscriber gets which record; [`ordering`] for the order
//!                   of writes.
#![forbid(unsafe_code)]

/// Whether a test has planted the named bug.
#[cfg(feature = "planted-bugs")]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::is_planted($crate::planted::Bug::$bug)
    };
}

/// Whether a test has planted the named bug: never, in a build without the feature `planted-bugs`.
#[cfg(not(feature = "planted-bugs"))]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

pub mod activity;
pub mod commands;
pub mod connection;
pub mod deadlines;
pub mod encode;
pub mod filter;
pub mod filter_set;
pub mod forward;
pub mod framing;
pub mod gaps;
pub mod history;
pub mod inbound;
pub mod limits;
pub mod live;
pub mod mapping;
pub mod message;
pub mod ordering;
pub mod outbound;
pub mod packed;
pub mod packet;
pub mod password;
#[cfg(feature = "planted-bugs")]
pub mod planted;
pub mod reason;
pub mod record;
pub mod renaming;
pub mod retained;
pub mod routing;
pub mod session;
pub mod share;
#[cfg(test)]
mod simulation;
pub mod store;
pub mod subscriptions;
pub mod sys;
pub mod view;
pub mod websocket;
pub mod will;

//! The rules of an MQTT broker (3.1, 3.1.1 and 5) over a Kafka log, without I/O.
//!
//! Bytes and `now` come in, and bytes and outputs go out. Packets and filters are in `mqtt-wire`,
//! and the rules for messages as records in `mqtt-mapping`.
//!
//! Start at [`connection`]. [`store`], [`outbound`] and [`retained`] hold the state that lasts.
//! [`routing`] decides which subscriber gets which record, and [`live`] what it gets before the
//! commit. [`ordering`] holds the order of writes, as `async fn`s over traits that the daemon and
//! the cluster's simulator both implement:
//!
//! * `exact`, for QoS 2 in a persistent session: commit an *intent* to `__mqtt_sessions`, append
//!   the message, PUBREC; delete the intent, PUBCOMP.
//! * `recovery`, after an unknown outcome: commit a *fence* against late appends, search the log
//!   from the intent's offset, CONNACK.
//! * `wills`: search for an earlier attempt, confirm the home, append.
//! * `closing`: finish QoS 2 steps, return the intents, store the session, wait for the last
//!   messages, start the will, free the client identifier.
//! * `home`: wait for the last term's connections, drop its state, load, give all shards the term,
//!   admit clients.
//!
//! Invariants:
//! 1. A PUBACK or PUBREC leaves only after `handle_published` has reported the commit.
//! 2. Nothing is allocated by a length that was not checked against a limit.
//!
//! Source: MQTT 3.1.1 and MQTT 5.0 (OASIS); numbers in brackets are their statements.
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

pub mod connection;
pub mod deadlines;
pub mod gaps;
pub mod inbound;
pub mod lazy;
pub mod limits;
pub mod live;
pub mod ordering;
pub mod outbound;
pub mod password;
#[cfg(feature = "planted-bugs")]
pub mod planted;
pub mod retained;
pub mod routing;
pub mod session;
pub mod share;
#[cfg(test)]
mod simulation;
pub mod socket_queue;
pub mod spares;
pub mod store;
pub mod subscriptions;
pub mod sys;
pub mod will;
pub mod window_size;

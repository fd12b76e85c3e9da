//! Admission of connections that have not authenticated, on every listener.
//!
//! What it is        two bounds with one rule: when all is taken, the address that holds the most
//!                   loses a connection. A connection holds one of the [`Places`] from its
//!                   accept, and one of the scarcer [`Slots`] while its login takes memory and CPU.
//! Invariants        1. addresses count by [`origin`](crate::penalty::origin).
//!                   2. the caller numbers the connections, and a lower id is an older one.

mod places;
mod slots;

pub use self::places::Places;
pub use self::slots::{Decision, Slots};

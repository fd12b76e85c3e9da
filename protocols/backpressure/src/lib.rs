//! Bounds the memory of what clients have sent, so that TCP slows them down instead.
//!
//! A client's bytes wait in three places, and each has its rule:
//!
//! 1. In the socket's [`receive_queue`], whose size is a share of the unused memory.
//! 2. In the connection's buffers, including those of TLS. That is its [`input`].
//! 3. As a request or a message, with a reservation from a [`memory_budget`].
//!
//! Invariant: whoever has memory of step 3 never waits for memory of step 2. The two steps have
//! separate budgets, so they cannot deadlock.
//!
//! Source: docs/internals/decisions/backpressure.md.

#![forbid(unsafe_code)]

pub mod input;
pub mod limits;
pub mod memory_budget;
pub mod receive_queue;
pub mod tls_record;

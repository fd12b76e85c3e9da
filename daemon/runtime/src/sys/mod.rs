//! The only unsafe code of the workspace: what neither monoio, rustix nor the standard library
//! offers.
//!
//! What it is        small safe functions around system calls and around the unsafe traits of
//!                   monoio's buffers and of the global allocator.
//! What it is not    a place for logic: each function is a call and its error.
//! Invariants        1. nothing outside this folder says `unsafe`.
//!                   2. every unsafe block says why it is sound.
#![allow(
    unsafe_code,
    reason = "the one folder where it is allowed; checked by the tidy test"
)]

pub mod allocator;
pub mod buffer;
pub mod cached_system;
pub mod clock;
#[cfg(all(target_arch = "x86_64", any(test, target_env = "musl"), not(miri)))]
mod copy;
#[cfg(feature = "count-allocations")]
pub mod counting_allocator;
pub(crate) mod credentials;
pub mod file;
pub mod memory;
pub mod process;
pub mod receive_queue;
pub mod socket;
pub mod tcp_status;

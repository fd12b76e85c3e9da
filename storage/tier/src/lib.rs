//! Tiered storage: objects, uploads, claims and S3 requests. No I/O, no clock.
//!
//! A partition's history is a chain of immutable objects. Each footer indexes all earlier objects,
//! so one reference, the [`State`] in the partition's Raft log, names the whole history.
//!
//! Invariants        1. no key is written twice with different bytes.
//!                   2. local records are evicted only below the end of a committed [`State`],
//!                      unless followers are too full to commit it. They are read back first.
//!                   3. an object is deleted only if it ends at or below a committed log start that
//!                      a newer object has published.
//!                   4. states are committed and objects deleted only after the site's claim was
//!                      verified.
//!                   5. readers skip an object's records only after [`loss`] has confirmed it.
//! Layout            docs/formats/tier.md.
//! Reading order     [`key`], [`footer`], [`reader`], [`uploader`], [`claim`].

#![forbid(unsafe_code)]

pub mod backup;
pub mod branch;
pub mod cache;
pub mod challenge;
pub mod check;
pub mod claim;
pub mod deadline;
mod deletion;
mod expiry;
pub mod extent;
pub mod footer;
pub mod history;
pub mod key;
pub mod limits;
pub mod locate;
pub mod loss;
mod object;
mod planted;
pub mod reader;
pub mod restore;
mod retry;
pub mod s3;
pub mod silence;
mod state;
pub mod store;
pub mod sweep;
pub mod uploader;
mod verifier;

#[cfg(test)]
mod simulation;

pub use self::state::State;
pub use self::store::{Store, TierError};

//! The rules of an uplink that need no connection and no stored state: its limits, how fast it
//! sends, how long it pauses, which node runs it and which topics it leaves out.
//!
//! The crate `mirror` re-exports every module.
#![forbid(unsafe_code)]

pub mod handover;
pub mod limits;
pub mod nat;
pub mod pace;
pub mod private_topics;
pub mod rate;
pub mod refusal;
pub mod time;

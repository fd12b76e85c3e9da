//! The rules of an uplink that need no connection and no stored state: its limits, how fast it
//! sends, how long it pauses, which node runs it and which topics it leaves out.
//!
//! The crate `mirror` re-exports what its users need.
#![forbid(unsafe_code)]

pub mod expiry;
pub mod fault;
pub mod handover;
pub mod interruptions;
pub mod limits;
pub mod nat;
pub mod pace;
pub mod private_topics;
pub mod rate;
pub mod refusal;
pub mod refused_times;
pub mod sequence;
pub mod target_codec;
pub mod time;

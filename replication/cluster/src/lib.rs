//! The rules of a cluster: everything between Raft, the log engine and the network that needs no
//! socket or thread, so that the simulator runs the same code as the broker.
#![forbid(unsafe_code)]

pub mod leaders;
pub mod link;
pub mod liveness;

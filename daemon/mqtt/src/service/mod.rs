//! Connects the other folders with each other, with the node, and with the operator.

pub mod activity;
pub mod bridging;
pub mod clients;
pub mod home;
pub mod relay;
pub mod status;

//! What all other folders use: limits, counters, and the condition of the node.

pub mod limits;
pub mod metrics;
pub(crate) mod notices;
pub mod refusals;
pub(crate) mod turn;

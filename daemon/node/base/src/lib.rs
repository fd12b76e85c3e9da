//! The parts of a node that know no shard and no partition: limits, budgets, the admission of
//! connections, and the types of an append.

pub mod admission;
pub mod append;
pub mod budgets;
pub mod limit_events;
pub mod limits;
mod pace;
pub mod pool;

pub use pace::Pace;

/// Number of a shard, from 0.
pub type ShardId = u16;

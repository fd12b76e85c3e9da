//! The connections to the centre's brokers, and what they need to log in.

pub(crate) mod brokers;
pub(crate) mod connection;
pub(crate) mod inbox;
pub(crate) mod lookup;
pub(crate) mod pool;
mod token;
pub(crate) mod transport;

//! When the link may be used, and for how many bytes.

pub(super) mod centre_limits;
pub(super) mod refused;
mod replica_watch;
mod usage;

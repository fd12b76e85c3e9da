//! Commands: Kafka records that reach MQTT subscribers, and must be neither late nor repeated.
//!
//! See `docs/features/devices/device-commands.md`, and `docs/internals/decisions/downlink.md` for
//! the reasons.

pub(crate) mod expiry;
pub mod history;
pub mod inherited;
pub mod restore;
#[cfg(test)]
mod tests;

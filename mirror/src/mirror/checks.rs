//! Checks that the centre keeps the records that it has acknowledged.

pub(super) mod expiry_checks;
pub(super) mod idle_checks;
mod receipts;
pub(super) mod targets;

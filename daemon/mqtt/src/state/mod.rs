//! The stored state of the broker: sessions and retained messages.

pub(crate) mod host;
pub(crate) mod retained;
pub(crate) mod sessions;

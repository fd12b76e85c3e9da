//! The requests that a mirror makes for other components, over its own link.

pub(super) mod copy_search;
pub(super) mod group;
pub(super) mod heartbeat;
pub(super) mod verification;

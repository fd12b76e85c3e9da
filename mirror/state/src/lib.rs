//! What a mirror and a downlink store, and in which bytes.
//!
//! * [`progress`] has the records of the topic `__sluice_mirror`: cursors, intents and receipts.
//! * [`origin`] has the headers that say where a forwarded record comes from.
//! * [`dead_letter`] has the headers of a record that was refused for good.
//! * [`schemas`] has the mappings from local schema ids to those of the centre.
//!
//! `docs/formats/mirror-state.md` has the layouts. This crate does not decide when to write, and
//! knows no connection.
#![forbid(unsafe_code)]

pub mod dead_letter;
mod names;
mod naming;
pub mod origin;
pub mod progress;
pub mod schemas;
mod source;
mod timestamps;

pub use names::MirrorNames;
pub use naming::SiteSpelling;
pub use source::SourceKey;
pub use timestamps::{SlowPeriod, Timestamps};

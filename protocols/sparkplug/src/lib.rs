//! Sparkplug B payloads as JSON, for the built-in transform and the web page.
//!
//! What it is        a decoder for this one Protobuf message, which writes JSON as it reads.
//! What it is not    a Sparkplug host: it checks no sequence numbers and sends no commands.
//! Invariants        1. nesting and output are bounded, and no allocation trusts a length.
//!                   2. no error quotes the payload.
//! Source            Eclipse Sparkplug 3.0, chapters 4 and 6. Members are named as in Eclipse Tahu.
//! Reading order     [`Topic`], [`to_json`], [`Birth`].

#![forbid(unsafe_code)]

mod birth;
mod json;
mod limits;
mod payload;
#[cfg(test)]
mod tests;
mod topic;
mod value;
mod wire;

pub use birth::Birth;
pub use payload::{Decoded, to_json, whole_fields};
pub use topic::Topic;

/// Why a payload has no JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It is not the Protobuf of a Sparkplug B payload.
    #[error("the value is not a Sparkplug B payload: {0}")]
    Malformed(&'static str),
    /// Its templates or properties are nested too deeply.
    #[error(
        "the Sparkplug payload is nested more than {} levels deep",
        limits::DEPTH_MAX
    )]
    TooDeep,
    /// Its JSON would be larger than this.
    #[error("the JSON of the Sparkplug payload exceeds {0} bytes")]
    TooLarge(usize),
}

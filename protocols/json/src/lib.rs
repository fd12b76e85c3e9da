//! The JSON parser and the paths that the built-in transforms and the MQTT rules share.

#![forbid(unsafe_code)]
#![expect(
    clippy::missing_errors_doc,
    reason = "each error is a JsonError, or says what is wrong with a path"
)]

pub mod limits;
pub mod members;
mod path;
pub mod reader;

pub use self::path::{Path, field_text, find_fields};

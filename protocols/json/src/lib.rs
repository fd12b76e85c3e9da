//! The JSON parser that MQTT rules, built-in transforms, HTTP ingest, plots and exports share, and
//! the paths of the first two.

#![forbid(unsafe_code)]
#![expect(
    clippy::missing_errors_doc,
    reason = "each error is a JsonError, or says what is wrong with a path"
)]

pub mod limits;
pub mod members;
mod numbers;
mod path;
pub mod presence;
pub mod reader;

pub use self::numbers::{Number, for_each_number};
pub use self::path::{Path, field_text, find_fields};

//! The schema registry: Confluent's REST API over an index that is stored in `_schemas`.
//!
//! What it is        [`Route`] parses a request, and [`Index::handle`] turns it into a response and
//!                   the records that must be committed first. [`Parsed`] is one schema with its
//!                   references: it checks compatibility, and decodes and validates records.
//! What it is not    it does no I/O and reads no clock. References resolve only in the index.
//! Invariants        1. the index changes only by [`Index::apply`], so it equals a replay of the
//!                   topic. 2. an id names one definition. 3. the index reaches the libraries
//!                   only through a [`parser::Parser`].
//! Reading order     [`definition`], [`record`], [`index`], [`route`], `query`, `change`,
//!                   `formats`.
#![forbid(unsafe_code)]

mod change;
pub mod definition;
mod download;
mod error;
#[cfg(feature = "parsers")]
mod formats;
#[cfg(not(feature = "parsers"))]
#[path = "formats/absent.rs"]
mod formats;
pub mod index;
mod json_text;
pub mod limits;
pub mod naming;
pub mod parser;
mod query;
pub mod record;
mod register;
mod requirement;
pub mod route;
#[cfg(feature = "parsers")]
#[cfg(test)]
mod tests;
mod upload;

pub use definition::{
    Bundle, Definition, Dependency, Format, Level, Mode, Reference, split_prefix,
};
pub use download::Download;
pub use error::Error;
pub use formats::Parsed;
pub use index::{Context, Index, Outcome};
pub use record::Record;
pub use requirement::Requirement;
pub use route::{Permission, Route};
pub use upload::{Provenance, Registries, is_registered_as, upload};

/// Whether this build has the parsers, which the Cargo feature `schemas` of the broker selects.
pub const IS_BUILT: bool = cfg!(feature = "parsers");

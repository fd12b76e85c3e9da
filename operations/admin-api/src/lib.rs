//! The JSON bodies of the admin API, which the broker and the commands share. No I/O.
//!
//! A missing field is an error, so that a command never takes a foreign response for an empty one.
//! Only fields that an older release lacks are optional. The bodies of `GET /status` and
//! `GET /losses` are `health::Report` and `storage_policy::losses::Report`.

#![forbid(unsafe_code)]

pub mod bridges;
pub mod log;
pub mod mirror_merge;
pub mod mirror_request;
pub mod mirror_status;
pub mod mirrors;
pub mod moves;
pub mod mqtt;
pub mod process;
pub mod readers;
pub mod site;

/// The JSON text of a body.
///
/// # Panics
/// If the type has a map whose keys JSON cannot represent.
#[must_use]
#[expect(clippy::expect_used, reason = "that is a mistake in the program")]
pub fn to_json(body: &impl serde::Serialize) -> String {
    serde_json::to_string(body).expect("JSON can represent the type")
}

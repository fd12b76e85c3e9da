//! Status records, and what they tell the centre about each gateway. No I/O, no clock.
//!
//! A gateway puts its [`findings`] into the record. At the centre, a [`Gateway`] is the last record
//! of one node. Any site can write any record, so the centre bounds every text again.
//!
//! The layout is in docs/formats/fleet-status.md.

#![forbid(unsafe_code)]

mod diagnosis;
pub mod findings;
mod gateway;
pub mod limits;
mod settings;
#[cfg(test)]
mod tests;

pub use self::gateway::{Gateway, State, decode_key};
pub use self::settings::{Settings, order_date};

/// A time in UTC to the minute, or its number if it is outside the calendar.
#[must_use]
pub fn time_text(time_ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(time_ms) {
        Ok(time) => time.strftime("%Y-%m-%d %H:%M").to_string(),
        Err(_) => time_ms.to_string(),
    }
}

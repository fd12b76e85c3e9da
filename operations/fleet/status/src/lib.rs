//! Status records, and what they tell the centre about each gateway. No I/O, no clock.
//!
//! A gateway puts its [`findings`] into the record. At the centre, a [`Gateway`] is the last record
//! of one node. Any site can write any record, so the centre bounds every text again. With a
//! site's [`OrderLog`] it learns what became of the newest order, and an [`Observation`] says for
//! which times it can know anything.
//!
//! The layout is in docs/formats/fleet-status.md.

#![forbid(unsafe_code)]

mod diagnosis;
pub mod findings;
mod gateway;
pub mod limits;
mod newest_order;
mod observation;
mod order_log;
mod search;
mod settings;
mod shell;
#[cfg(test)]
mod tests;

pub use self::gateway::{Gateway, State, decode_key};
pub use self::newest_order::{NewestOrder, OrderState, judge_orders};
pub use self::observation::Observation;
pub use self::order_log::OrderLog;
pub use self::search::{Search, Searched};
pub use self::settings::{Settings, order_date};
pub use self::shell::Invocation;

/// A time in UTC to the minute, or its number if it is outside the calendar.
#[must_use]
pub fn time_text(time_ms: i64) -> String {
    format_time(time_ms, "%Y-%m-%d %H:%M")
}

fn format_time(time_ms: i64, pattern: &str) -> String {
    match jiff::Timestamp::from_millisecond(time_ms) {
        Ok(time) => time.strftime(pattern).to_string(),
        Err(_) => time_ms.to_string(),
    }
}

//! Where each record of a site goes, and in what form.
//!
//! A [`Site`] holds everything that decides this: rules, transforms, destinations and topics. A
//! [`Baseline`] holds what must be remembered of earlier sites. [`Routes::new`] combines the two.
//! Every change is judged by comparing the routes before and after it, in [`Routes::check`].
//!
//! Invariants        1. a destination gets a redacted field only if its key `unredacted` names the
//!                   topic, or if it cannot apply the redaction and got the topic before that.
//!                   2. a change that [`Routes::check`] accepts holds back no further topic.
//! Reading order     `site`, `protection`, `applied`, `gap`, `baseline`, `check`, `describe`.
//! Source            docs/features/transforms/routes.md.
#![forbid(unsafe_code)]

/// Whether a test has planted the named bug.
#[cfg(test)]
macro_rules! planted {
    ($bug:ident) => {
        $crate::tests::PLANTED.get() == Some($crate::tests::Bug::$bug)
    };
}

/// Whether a test has planted the named bug: never, outside the tests of this crate.
#[cfg(not(test))]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

mod applied;
mod baseline;
mod check;
mod describe;
mod early;
mod gap;
mod keys;
mod limits;
mod protection;
mod read_redaction;
mod site;
#[cfg(test)]
mod tests;

pub use self::baseline::{Baseline, SPACE};
pub use self::check::{Cause, Review, Routes, Warning};
pub use self::describe::Route;
pub use self::read_redaction::ReadRedaction;
pub use self::site::{Destination, Settings, Site, Subscription, TransformList, Uplink};

//! The variables of `summary`, and the times that follow from them.

use std::collections::BTreeMap;
use std::time::Duration;

use json_fields::members::Members;

use super::fields::{self, Layout};
use crate::builtin::variables::{Variables, delay_ms, duration_ms};
use crate::builtin::{BARE_VALUE, Builtin};

/// `GRACE` if it is not set, unless that is more than half an interval.
const GRACE_DEFAULT_MS: i64 = 1000;

#[derive(Debug)]
pub(crate) struct Settings {
    /// What the rest was read from.
    pub(super) variables: BTreeMap<String, String>,
    pub(super) interval_ms: i64,
    grace_ms: i64,
    pub(crate) members: Members,
    pub(super) layout: Layout,
}

impl Settings {
    pub(crate) fn new(all: &BTreeMap<String, String>) -> Result<Self, String> {
        let variables = Variables::new(all, Builtin::Summary.variables())?;
        let interval_ms = variables.required("INTERVAL", "10s", duration_ms)?;
        let grace_max_ms = interval_ms.div_euclid(2);
        let grace_ms = variables.if_set("GRACE", |text| match delay_ms(text)? {
            ms if ms <= grace_max_ms => Ok(ms),
            _ => Err(format!("expected at most half of INTERVAL, got `{text}`")),
        })?;
        let members = variables.optional("FIELDS", BARE_VALUE, fields::parse)?;
        Ok(Self {
            variables: all.clone(),
            interval_ms,
            grace_ms: grace_ms.unwrap_or_else(|| GRACE_DEFAULT_MS.min(grace_max_ms)),
            layout: Layout::new(interval_ms, members.paths()),
            members,
        })
    }

    /// The start of the interval that has this time.
    pub(super) fn interval_start(&self, time_ms: i64) -> i64 {
        time_ms.saturating_sub(time_ms.rem_euclid(self.interval_ms))
    }

    /// Whether readings of the previous interval are still awaited at this time.
    pub(super) fn is_in_grace(&self, time_ms: i64) -> bool {
        time_ms.rem_euclid(self.interval_ms) < self.grace_ms
    }

    /// The time until a grace period next ends.
    pub(super) fn until_next_close(&self, now_ms: i64) -> Duration {
        let shifted_ms = now_ms.saturating_sub(self.grace_ms);
        let left_ms = self.interval_ms - shifted_ms.rem_euclid(self.interval_ms);
        Duration::from_millis(left_ms.unsigned_abs())
    }
}

//! Shorter timeouts for tests that would otherwise wait out the real ones.
//!
//! The divisor is an environment variable and not a configuration key, because operators have no
//! use for it. A timeout takes part by dividing itself by [`Config::timeout_divisor`].

use std::num::NonZeroU32;

use super::{Config, ConfigError, Position, place};

/// The variable that holds the divisor.
pub const DIVISOR_VARIABLE: &str = "SLUICE_TEST_TIMEOUT_DIVISOR";

/// The largest divisor; it leaves the shortest of the affected timeouts at half a second.
const DIVISOR_MAX: u32 = 10;

/// The divisor among the variables, if it is set.
pub(super) fn divisor(variables: &[(String, String)]) -> Result<Option<NonZeroU32>, ConfigError> {
    let Some((_, text)) = variables.iter().find(|(name, _)| name == DIVISOR_VARIABLE) else {
        return Ok(None);
    };
    match text.parse::<NonZeroU32>() {
        Ok(divisor) if divisor.get() <= DIVISOR_MAX => Ok(Some(divisor)),
        _ => Err(
            Position::text(place::variable(DIVISOR_VARIABLE)).error(format!(
                "a number from 1 to {DIVISOR_MAX} is expected, not `{text}`"
            )),
        ),
    }
}

impl Config {
    /// What long timeouts are divided by: 1 outside tests.
    pub fn timeout_divisor(&self) -> u32 {
        self.test_timeout_divisor.map_or(1, NonZeroU32::get)
    }
}

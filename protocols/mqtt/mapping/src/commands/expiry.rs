//! The option `expiry=` of a publish rule, and the age of a message.

use kafka_lite::duration::parse_plain_ms;
use kafka_lite::wall_clock::ExpiryClock;

use crate::record::{Provenance, StoredMessage};

/// How far a producer's timestamp may be ahead of the clock that it follows.
const AHEAD_MS_MAX: i64 = 2000;

/// The units of an expiry.
const UNITS: [&str; 5] = ["s", "m", "min", "h", "d"];

/// Reads a time such as `30s`. MQTT counts an expiry in whole seconds, with 32 bits.
pub(crate) fn parse_seconds(text: &str) -> Option<u32> {
    u32::try_from(parse_plain_ms(text, &UNITS)?.div_euclid(1000)).ok()
}

/// The shorter of two expiries, where `None` is unlimited.
pub(crate) fn shorter(first: Option<u32>, second: Option<u32>) -> Option<u32> {
    first.into_iter().chain(second).min()
}

/// `None` for a command from the centre while the time is unknown.
pub(crate) fn age_ms(clock: &dyn ExpiryClock, stored: &StoredMessage) -> Option<i64> {
    let timestamp_ms = stored.timestamp_ms;
    let age_at = |now_ms: i64| now_ms.saturating_sub(timestamp_ms);
    // What was stored before the clock was set has all its time.
    let by_own_clock = || clock.message_age_ms(timestamp_ms).unwrap_or(0);
    match stored.provenance {
        Provenance::Remote {
            has_rule_expiry: true,
        } if timestamp_ms < 0 => Some(i64::MAX),
        Provenance::Remote {
            has_rule_expiry: true,
        } => clock.remote_now_ms().map(age_at),
        Provenance::Local if stored.client_id.is_some() => Some(by_own_clock()),
        Provenance::Local => Some(local_age_ms(clock, timestamp_ms).unwrap_or_else(by_own_clock)),
        Provenance::Remote { .. } | Provenance::Repeated | Provenance::Desired => {
            let true_age_ms = clock
                .confirmed_now_ms()
                .and_then(|now_ms| now_ms.age_ms(timestamp_ms));
            Some(true_age_ms.unwrap_or_else(by_own_clock))
        }
    }
}

/// A producer at the site has either the true time or the gateway's. Its command gets the lower of
/// the ages that are possible. `None` if the true time is unknown, or neither fits.
fn local_age_ms(clock: &dyn ExpiryClock, timestamp_ms: i64) -> Option<i64> {
    let now_ms = clock.confirmed_now_ms()?;
    let by_own_clock = match clock.before_boot_ms(timestamp_ms) {
        Some(true_ms) => now_ms.saturating_sub(true_ms),
        None => clock.message_age_ms(timestamp_ms)?,
    };
    // An age is never negative, so the own clock gives 0 for a time that it has not reached.
    let is_ahead = by_own_clock == 0 && timestamp_ms > clock.now_ms().saturating_add(AHEAD_MS_MAX);
    let ages = [
        now_ms.age_ms(timestamp_ms),
        (!is_ahead).then_some(by_own_clock),
    ];
    ages.into_iter()
        .flatten()
        .filter(|age_ms| *age_ms >= -AHEAD_MS_MAX)
        .min()
}

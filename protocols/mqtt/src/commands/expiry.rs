//! The option `expiry=` of a publish rule, and the age of a command that another machine stamped.

use kafka_lite::wall_clock::ExpiryClock;

/// How far a timestamp may be ahead of an unconfirmed clock without proving that clock wrong.
const AHEAD_MS_MAX: i64 = 60_000;

/// What a power cut of unknown length adds to the age of a command. One with a longer expiry may
/// arrive late rather than be dropped at each boot.
const POWER_CUT_MS: i64 = 86_400_000;

/// The units of an expiry, in seconds.
const UNITS: [(&str, u32); 5] = [("s", 1), ("m", 60), ("min", 60), ("h", 3600), ("d", 86_400)];

/// Reads a time such as `30s`. MQTT counts an expiry in whole seconds, with 32 bits.
pub(crate) fn parse_seconds(text: &str) -> Option<u32> {
    let unit_start = text.find(|character: char| !character.is_ascii_digit())?;
    let (digits, unit) = text.split_at(unit_start);
    let (_, unit_seconds) = UNITS.iter().find(|(name, _)| *name == unit)?;
    let seconds = digits.parse::<u32>().ok()?.checked_mul(*unit_seconds)?;
    (seconds > 0).then_some(seconds)
}

/// The shorter of two expiries, where `None` is unlimited.
pub(crate) fn shorter(first: Option<u32>, second: Option<u32>) -> Option<u32> {
    first.into_iter().chain(second).min()
}

/// The age of a record from the centre; `None` if the local clock is too slow to tell it.
pub(crate) fn remote_age_ms(clock: &dyn ExpiryClock, timestamp_ms: i64) -> Option<i64> {
    if let Some(now_ms) = clock.confirmed_now_ms() {
        return Some(now_ms.saturating_sub(timestamp_ms));
    }
    let age_ms = clock.now_ms().saturating_sub(timestamp_ms);
    if clock.precedes_boot(timestamp_ms) {
        return Some(age_ms.saturating_add(POWER_CUT_MS));
    }
    (age_ms >= -AHEAD_MS_MAX).then_some(age_ms)
}

//! The thresholds of the checks.

use std::time::Duration;

/// Time without a further refusal after which its warning ends.
pub(crate) const REFUSAL_WARNING_TIME: Duration = Duration::from_secs(300);

/// The same if nothing was lost. Until [`REFUSAL_WARNING_TIME`] it is then shown as past.
pub(crate) const REFUSAL_END_TIME: Duration = Duration::from_secs(30);

/// Time without a further loss after which its warning ends.
pub(crate) const LOSS_WARNING_TIME: Duration = Duration::from_secs(86_400);

/// Refusals of a kind that any stranger can cause, from which on they are a warning.
pub(crate) const REPEATED_REFUSALS_MIN: u64 = 3;

/// Age of the oldest unmirrored record that is a warning, unless windows hold it back.
pub(crate) const LAG_WARNING_SECONDS: u64 = 3600;

/// Records without a field that has never occurred, that are a warning.
pub(crate) const FIELD_MISSES_MIN: u64 = 100;

/// Messages in another spelling since a filter's last match, that are a warning.
pub(crate) const MISSPELT_MESSAGES_MIN: u64 = 100;

/// Refused MQTT filters that one shard remembers; the oldest make way.
pub(crate) const REFUSED_FILTERS_MAX: usize = 16;

/// Time for which it remembers them.
pub(crate) const REFUSED_FILTER_TIME: Duration = Duration::from_secs(86_400);

/// Moves of readings that get a finding each.
pub(crate) const MOVE_FINDINGS_MAX: usize = 32;

/// Sampled keys in the wrong partition that show another partitioner.
pub(crate) const FOREIGN_KEYS_MIN: u64 = 3;

/// They must also be at least one in this many.
pub(crate) const FOREIGN_KEYS_ONE_IN: u64 = 20;

/// Seconds for which a quantity must have grown before that is extrapolated.
pub(crate) const TREND_SECONDS_MIN: f64 = 120.0;

/// What runs out within this time at the rate of the last day is a warning.
pub(crate) const OUTLOOK_SECONDS: f64 = 3.0 * 86_400.0;

/// What runs out within this time at the rate of the last hour is a warning.
pub(crate) const SURGE_OUTLOOK_SECONDS: f64 = 12.0 * 3600.0;

/// Days before its expiry from which a certificate is a warning.
pub(crate) const CERTIFICATE_WARNING_DAYS: u64 = 30;

/// Failed logins that are a warning however quickly they came.
pub(crate) const LOGIN_FLOOD_MIN: u64 = 20;

/// Failed logins that are a warning once they have gone on for [`LASTING_TIME`].
pub(crate) const LASTING_LOGINS_MIN: u64 = 8;

/// Causes of refused logins that get a finding each. The web page lists all.
pub(crate) const LOGIN_CAUSES_MAX: usize = 5;

/// Clients that such a finding names; it counts the others.
pub(crate) const LOGIN_CLIENTS_MAX: usize = 3;

/// Refusals that go on for this long are no side effect of an operation. Idle samples are a minute
/// apart, so one burst can seem to last that long.
pub(crate) const LASTING_TIME: Duration = Duration::from_secs(90);

/// Longest period of a client whose refusals count as one standing condition.
pub(crate) const REFUSAL_PERIOD_MAX: Duration = Duration::from_secs(2 * 3600);

/// Takeovers of one MQTT client id in a row that are a warning.
pub(crate) const TAKEOVERS_MIN: u64 = 10;

/// Longest pause within such a row if the address stays the same. A sensor that sleeps without a
/// DISCONNECT takes its own connection over, but less often.
pub(crate) const TAKEOVER_PAUSE_MAX: Duration = Duration::from_secs(20);

/// Client ids whose takeovers one shard follows; further ones wait for a place.
pub(crate) const TAKEOVER_IDS_MAX: usize = 64;

/// MQTT clients with dropped messages that one shard remembers; the oldest make way.
pub(crate) const DROPPING_CLIENTS_MAX: usize = 64;

/// Characters of a client id that are kept.
pub(crate) const CLIENT_ID_CHARS_MAX: usize = 128;

/// Years of flash life below which the wear is a warning. It is well under the ten years that a
/// card should last, because the model may be off by a factor of three.
pub(crate) const WEAR_WARNING_YEARS: u64 = 3;

/// The same where a change to the producers would avoid the wear.
pub(crate) const AVOIDABLE_WEAR_YEARS: u64 = 10;

/// eMMC's `life_time` that is a warning: 80 % used, which leaves time for a visit.
pub(crate) const LIFE_TIME_WARNING: u8 = 9;

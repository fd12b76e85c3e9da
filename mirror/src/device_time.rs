//! What a mirror or a bridge sends for a timestamp that a rule has taken from a device's payload.
//!
//! Source            docs/features/readings/time.md.

use kafka_lite::wall_clock::{
    Arrival, ClockTag, Correction, Corrections, DEVICE_AHEAD_MAX_MS, DEVICE_AHEAD_UNMARKED_MS,
};

/// The arrival of such a record, as far as it is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorrectedArrival {
    /// The best known time, ms since 1970.
    pub time_ms: i64,
    /// What that is based on.
    pub correction: Correction,
}

impl CorrectedArrival {
    /// The batch of a device's time has no tag, so any period of the clock may have shown it.
    #[must_use]
    pub fn new(arrival: Arrival, corrections: &Corrections) -> Self {
        let correction = match arrival {
            Arrival::Local(stored_ms) => corrections.find(ClockTag::UNKNOWN_PERIOD, stored_ms),
            Arrival::Forwarded(_) => Correction::None,
        };
        Self {
            time_ms: correction.apply(arrival.ms()),
            correction,
        }
    }

    /// Its time, if there is evidence for it.
    #[must_use]
    pub fn confirmed_ms(self) -> Option<i64> {
        (!self.correction.is_marked()).then_some(self.time_ms)
    }

    /// The time to send for the device's, and whether it is marked. `None` if neither the arrival
    /// nor the present time is confirmed.
    #[must_use]
    pub fn judge(self, device_ms: i64, confirmed_now_ms: Option<i64>) -> Option<(i64, bool)> {
        let reference_ms = self.confirmed_ms().or(confirmed_now_ms)?;
        let ahead_ms = device_ms.saturating_sub(reference_ms);
        let time_ms = if ahead_ms > DEVICE_AHEAD_MAX_MS {
            reference_ms
        } else {
            device_ms
        };
        Some((time_ms, ahead_ms > DEVICE_AHEAD_UNMARKED_MS))
    }

    /// What the centre counts ages from, beside this timestamp. An estimate that precedes the
    /// reading is more likely that of a slow clock, and would expire a fresh message.
    pub(crate) fn for_centre_ms(self, timestamp_ms: i64) -> Option<i64> {
        self.confirmed_ms()
            .or_else(|| (self.time_ms >= timestamp_ms).then_some(self.time_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::{CorrectedArrival, Correction};

    const MINUTE_MS: i64 = 60_000;

    #[test]
    fn a_time_is_compared_with_its_confirmed_arrival_or_else_with_the_confirmed_present() {
        let minutes = |count: i64| 1_800_000_000_000 + count * MINUTE_MS;
        for (correction, now, device, expected) in [
            (Correction::None, None, -90_000, Some((-90_000, false))),
            (Correction::None, None, 20, Some((20, false))),
            (Correction::None, Some(500), 21, Some((21, true))),
            (Correction::Shift(7), None, 60, Some((60, true))),
            (Correction::Shift(7), Some(500), 61, Some((0, true))),
            (Correction::Unverified, Some(500), 520, Some((520, false))),
            (Correction::Estimate(7), Some(500), 530, Some((530, true))),
            (Correction::Pending(0), Some(500), 561, Some((500, true))),
            (Correction::Pending(0), None, 90_000, None),
        ] {
            let time_ms = minutes(0);
            let arrival = CorrectedArrival {
                time_ms,
                correction,
            };
            let expected = expected.map(|(count, is_marked)| (minutes(count), is_marked));
            assert_eq!(
                arrival.judge(minutes(device), now.map(minutes)),
                expected,
                "{device}"
            );
        }
    }
}

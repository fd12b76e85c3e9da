//! Tells a sensor's present readings from its backlog, if they have the sensor's own time.
//!
//! An old time alone proves nothing, because the sensor's clock may be wrong. So a reading is
//! compared with the *delay* of the sensor's earlier ones, which is the arrival minus the time.
//!
//! Invariants        1. it depends on the records alone. 2. readings whose delay stays the same, or
//!                   rises, are current again after [`ALARM_CLOCK_WAIT_MS`].
//! Layout            `docs/formats/transforms.md`.

use kafka_lite::record_batch::Record;
use kafka_lite::wall_clock::Arrival;

use crate::limits::{ALARM_CLOCK_WAIT_MS, ALARM_DRIFT_DIVISOR, ALARM_LATE_MS};
use crate::state::take;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timeliness {
    Current,
    /// It is the sensor's newest reading, but has been waiting somewhere.
    Late,
    /// A newer reading has arrived before it.
    Outdated,
}

/// The time of a reading by the sensor's clock, and how much later it arrived by the gateway's.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    time_ms: i64,
    delay_ms: i64,
}

impl Stamp {
    /// `None` unless the broker has taken the record's timestamp from its payload.
    pub(super) fn of(record: &Record<'_>) -> Option<Self> {
        Some(Self {
            time_ms: record.timestamp,
            delay_ms: Arrival::of(record)?.ms().saturating_sub(record.timestamp),
        })
    }

    const fn arrival_ms(self) -> i64 {
        self.time_ms.saturating_add(self.delay_ms)
    }

    /// Whether one clock can have given both times as the readings were sent. A backlog either
    /// catches up or runs backwards.
    const fn may_follow(self, earlier: Self) -> bool {
        self.time_ms >= earlier.time_ms
            && self.delay_ms >= earlier.delay_ms.saturating_sub(ALARM_LATE_MS)
    }

    fn encode(self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.time_ms.to_be_bytes());
        bytes.extend_from_slice(&self.delay_ms.to_be_bytes());
    }

    fn decode(rest: &mut &[u8]) -> Option<Self> {
        Some(Self {
            time_ms: i64::from_be_bytes(take(rest)?),
            delay_ms: i64::from_be_bytes(take(rest)?),
        })
    }
}

/// What is known about the clock of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeviceClock {
    /// The time of the newest reading, and the delay of the last current one.
    usual: Stamp,
    /// While no reading is current, the first of those that may show a clock that was set back.
    pub(super) suspect: Option<Stamp>,
}

impl DeviceClock {
    /// Assumes that the clock of an unknown sensor is right.
    pub(super) const fn new(first: Stamp) -> Self {
        Self {
            usual: Stamp {
                delay_ms: 0,
                ..first
            },
            suspect: None,
        }
    }

    /// Takes in the next reading.
    pub(super) fn judge(&mut self, stamp: Stamp) -> Timeliness {
        let elapsed_ms = stamp.time_ms.saturating_sub(self.usual.time_ms);
        let tolerance_ms = ALARM_LATE_MS + elapsed_ms.div_euclid(ALARM_DRIFT_DIVISOR);
        let lateness_ms = stamp.delay_ms.saturating_sub(self.usual.delay_ms);
        let is_usual = elapsed_ms >= 0 && lateness_ms <= tolerance_ms;
        let suspect = self.suspect.filter(|first| stamp.may_follow(*first));
        let suspect = suspect.unwrap_or(stamp);
        let waited_ms = stamp.arrival_ms().saturating_sub(suspect.arrival_ms());
        if is_usual || waited_ms >= ALARM_CLOCK_WAIT_MS {
            (self.usual, self.suspect) = (stamp, None);
            return Timeliness::Current;
        }
        self.suspect = Some(suspect);
        if elapsed_ms < 0 {
            return Timeliness::Outdated;
        }
        self.usual.time_ms = stamp.time_ms;
        Timeliness::Late
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        self.usual.encode(bytes);
        if let Some(suspect) = self.suspect {
            suspect.encode(bytes);
        }
    }

    pub(super) fn decode(rest: &mut &[u8], has_suspect: bool) -> Option<Self> {
        Some(Self {
            usual: Stamp::decode(rest)?,
            suspect: match has_suspect {
                true => Some(Stamp::decode(rest)?),
                false => None,
            },
        })
    }
}

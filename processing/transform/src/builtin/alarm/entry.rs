//! What an alarm remembers of one key, and how a reading changes that.
//!
//! Layout            `docs/formats/transforms.md`.

use kafka_lite::record_batch::Record;
use kafka_lite::wall_clock::ClockTag;

use super::device_clock::{DeviceClock, Stamp, Timeliness};
use crate::state::take;

/// The stored conditions, which are the low bits of a key's state.
const WAITING: u8 = 0;
const RAISED: u8 = 1;
const WAITING_WITH_EARLIER: u8 = 2;
const NORMAL: u8 = 3;

/// The other bits of that state.
const MUST_RESTATE: u8 = 1 << 2;
const HAS_CLOCK: u8 = 1 << 3;
const HAS_SUSPECT: u8 = 1 << 4;

/// What a reading says that could be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    /// `WHERE` holds.
    Alarming,
    /// Neither `WHERE` nor `CLEAR` holds.
    Between,
    /// It clears an alarm.
    Normal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Raised,
    Cleared,
}

/// What the variables of an alarm say about its changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    /// `FOR`.
    pub(super) delay_ms: i64,
    /// Its output is a fixed text, which a device obeys without knowing the reading's time.
    pub(super) is_command: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Normal,
    /// While all latest readings are from before `since_ms`, it has the earliest of their times.
    /// They are late, or the sensor's clock was set back.
    Waiting(Option<i64>),
    Raised,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) condition: Condition,
    /// The time of the first reading for which `WHERE` has held, and the tag of its clock.
    pub(super) since_ms: i64,
    tag: ClockTag,
    /// An earlier gateway may have raised it, so a normal reading is written too.
    pub(super) must_restate: bool,
    pub(super) clock: Option<DeviceClock>,
}

impl Entry {
    pub(super) const fn new(must_restate: bool) -> Self {
        Self {
            condition: Condition::Normal,
            since_ms: 0,
            tag: ClockTag::NONE,
            must_restate,
            clock: None,
        }
    }

    /// Takes in a reading.
    pub(super) fn update(
        &mut self,
        (record, tag): (&Record<'_>, ClockTag),
        level: Level,
        policy: Policy,
    ) -> Option<Change> {
        let may_change = match self.judge(record) {
            Timeliness::Current => true,
            Timeliness::Late => !policy.is_command,
            Timeliness::Outdated => return None,
        };
        let change = match (level, self.condition) {
            (Level::Alarming | Level::Between, Condition::Raised) => None,
            (Level::Normal, Condition::Raised) => Some(Change::Cleared),
            (Level::Alarming, Condition::Normal | Condition::Waiting(_)) => {
                let held_ms = self.wait(record.timestamp, tag);
                (held_ms >= policy.delay_ms).then_some(Change::Raised)
            }
            (Level::Between | Level::Normal, Condition::Normal | Condition::Waiting(_)) => {
                self.condition = Condition::Normal;
                (self.must_restate && level == Level::Normal).then_some(Change::Cleared)
            }
        };
        let change = change.filter(|_| may_change)?;
        self.must_restate = false;
        self.condition = match change {
            Change::Raised => Condition::Raised,
            Change::Cleared => Condition::Normal,
        };
        Some(change)
    }

    fn judge(&mut self, record: &Record<'_>) -> Timeliness {
        let Some(stamp) = Stamp::of(record) else {
            return Timeliness::Current;
        };
        let clock = self.clock.get_or_insert_with(|| DeviceClock::new(stamp));
        clock.judge(stamp)
    }

    /// Begins or continues the wait, and returns for how long `WHERE` has held.
    fn wait(&mut self, time_ms: i64, tag: ClockTag) -> i64 {
        let earlier_ms = match self.condition {
            Condition::Waiting(earlier_ms) if self.tag == tag => earlier_ms,
            Condition::Normal | Condition::Waiting(_) | Condition::Raised => {
                (self.since_ms, self.tag) = (time_ms, tag);
                None
            }
        };
        let earlier_ms =
            (time_ms < self.since_ms).then(|| earlier_ms.unwrap_or(time_ms).min(time_ms));
        self.condition = Condition::Waiting(earlier_ms);
        time_ms.saturating_sub(earlier_ms.unwrap_or(self.since_ms))
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        let condition = match self.condition {
            Condition::Normal => NORMAL,
            Condition::Waiting(None) => WAITING,
            Condition::Waiting(Some(_)) => WAITING_WITH_EARLIER,
            Condition::Raised => RAISED,
        };
        let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        let has_suspect = self.clock.is_some_and(|clock| clock.suspect.is_some());
        let state = condition
            | bit(self.must_restate, MUST_RESTATE)
            | bit(self.clock.is_some(), HAS_CLOCK)
            | bit(has_suspect, HAS_SUSPECT);
        bytes.extend_from_slice(&[state, self.tag.0]);
        bytes.extend_from_slice(&self.since_ms.to_be_bytes());
        if let Condition::Waiting(Some(earlier_ms)) = self.condition {
            bytes.extend_from_slice(&earlier_ms.to_be_bytes());
        }
        if let Some(clock) = &self.clock {
            clock.encode(bytes);
        }
    }

    pub(super) fn decode(rest: &mut &[u8]) -> Option<Self> {
        let [state, tag] = take::<2>(rest)?;
        let since_ms = i64::from_be_bytes(take(rest)?);
        let condition = match state & !(MUST_RESTATE | HAS_CLOCK | HAS_SUSPECT) {
            WAITING => Condition::Waiting(None),
            RAISED => Condition::Raised,
            WAITING_WITH_EARLIER => Condition::Waiting(Some(i64::from_be_bytes(take(rest)?))),
            NORMAL => Condition::Normal,
            _ => return None,
        };
        let clock = match state & HAS_CLOCK {
            0 => None,
            _ => Some(DeviceClock::decode(rest, state & HAS_SUSPECT != 0)?),
        };
        Some(Self {
            condition,
            since_ms,
            tag: ClockTag(tag),
            must_restate: state & MUST_RESTATE != 0,
            clock,
        })
    }
}

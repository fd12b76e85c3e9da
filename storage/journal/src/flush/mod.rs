//! The flush budget on flash, where each flush programs a whole page.
//!
//! Every append names its [`Urgency`]. A [`Writer`] derives it for a client, and a [`Pump`] for a
//! service that copies records. The journal's budget turns it into a deadline. An urgency only
//! decides when a commit starts: an acknowledgement follows its flush in any case.

mod budget;
mod cadence;
mod pump;
mod runs;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
mod trial;
mod window;
mod writer;

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

pub(crate) use self::budget::FlushBudget;
pub use self::cadence::Cadence;
pub use self::pump::Pump;
pub use self::writer::Writer;

/// Time between the commits of steady traffic. It leaves 10 ms of the promised 100 for a late
/// timer, and is no divisor of the usual periods of sensors, which [`Cadence`] relies on.
pub const STEADY_INTERVAL: Duration = Duration::from_millis(90);

/// Longest time for which the position of an idle reader waits for another commit. It spans the
/// period of a sensor that reports once a minute.
pub const POSITION_DELAY: Duration = Duration::from_millis(POSITION_DELAY_MS as u64);
const POSITION_DELAY_MS: u16 = 65_000;

/// A write after this much silence is lone.
const LONE_SILENCE: Duration = Duration::from_secs(2);

/// How long an append may wait for others on flash. Other disks ignore it.
///
/// Nodes send it to each other, so variants are only ever added at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Urgency {
    /// Not at all.
    #[default]
    Prompt,
    /// Not at all, because its client sends the next only after the acknowledgement.
    Awaited,
    /// The first after a silence: not at all, unless there are many such appends.
    Lone,
    /// Until the budget allows a flush.
    Steady,
    /// For this many milliseconds, unless another append causes a commit.
    Within(u16),
    /// As steady, but for at most this many milliseconds: its client may be one that waits.
    Paced(u8),
}

impl Urgency {
    /// For a reader's position, which nothing waits for.
    pub const POSITION: Self = Self::Within(POSITION_DELAY_MS);

    /// For a position whose writer stores no other meanwhile, and the longest wait in a cluster,
    /// where an unflushed entry delays a transfer of the leadership.
    pub const PROGRESS: Self = Self::Within(1000);

    /// [`Self::Within`] that time, or the longest that it can express.
    #[must_use]
    pub fn within(delay: Duration) -> Self {
        Self::Within(u16::try_from(delay.as_millis()).unwrap_or(u16::MAX))
    }

    /// The urgency of two appends that travel together.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        std::cmp::min_by_key(self, other, |urgency| match *urgency {
            Self::Awaited => (Duration::ZERO, 0),
            Self::Prompt => (Duration::ZERO, 1),
            Self::Lone => (STEADY_INTERVAL, 0),
            Self::Steady => (STEADY_INTERVAL, 1),
            Self::Paced(ms) => (Duration::from_millis(ms.into()), 2),
            Self::Within(ms) => (Duration::from_millis(ms.into()), 3),
        })
    }

    /// Decodes the last field of a message, which older releases do not send.
    ///
    /// # Errors
    /// None: a missing or unknown value is [`Self::Prompt`].
    pub fn if_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::deserialize(deserializer).unwrap_or_default())
    }
}

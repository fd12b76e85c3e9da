//! Why a partition waits for the centre.
//!
//! The reason is derived from the partition's state each time that it is driven. Elections and
//! transactions are ordinary events, so a reason becomes a fault only with its age.

use std::fmt;
use std::time::Duration;

use mirror_policy::brokers::Address;
use mirror_policy::fault::{Fault, UNCONFIRMED_LEADER};
use mirror_policy::limits::{ELECTION_TIME, OPEN_TRANSACTION_TIME, RESPONSE_BYTES_MAX};
use mirror_policy::time::Now;

use super::Downlink;
use super::inlet::{Inlet, Phase};

#[derive(Clone, Debug, PartialEq, Eq)]
enum Reason {
    NoLeader,
    /// There is no connection to the leader, with the error of the last attempt.
    Unreachable(Address, Option<String>),
    /// The leader has returned an error that an election explains.
    LeaderError(String),
    /// A transaction is open from this offset on.
    Transaction(i64),
    /// The next batch is too large. It ends before this offset.
    Oversized(i64),
}

/// The present wait of a partition.
#[derive(Debug)]
pub(super) struct Waiting {
    reason: Reason,
    since: Duration,
    is_overdue: bool,
}

impl Reason {
    /// The age at which it becomes a fault.
    const fn patience(&self) -> Duration {
        match self {
            Self::NoLeader | Self::Unreachable(..) | Self::LeaderError(_) => ELECTION_TIME,
            Self::Transaction(_) => OPEN_TRANSACTION_TIME,
            Self::Oversized(_) => Duration::ZERO,
        }
    }

    const fn concerns_leader(&self) -> bool {
        !matches!(self, Self::Transaction(_) | Self::Oversized(_))
    }

    /// One failure of a leader shows as several reasons in turn.
    fn continues(&self, earlier: &Self) -> bool {
        self == earlier || (self.concerns_leader() && earlier.concerns_leader())
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader => write!(formatter, "has no leader at the centre"),
            Self::Unreachable(_, Some(error)) => {
                write!(formatter, "has no connection to its leader {error}")
            }
            Self::Unreachable(leader, None) => {
                write!(formatter, "has no connection to its leader {leader}")
            }
            Self::LeaderError(error) => write!(formatter, "waits for its leader: {error}"),
            Self::Transaction(offset) => write!(
                formatter,
                "waits for a transaction at the centre, which is open from offset {offset} on"
            ),
            Self::Oversized(end_offset) => write!(
                formatter,
                "waits at a batch above {} MiB, until the centre has deleted the records before \
                 offset {end_offset}",
                RESPONSE_BYTES_MAX >> 20
            ),
        }
    }
}

impl Waiting {
    /// When it becomes a fault.
    pub(super) fn overdue_at(&self) -> Duration {
        self.since + self.reason.patience()
    }
}

impl Inlet {
    /// Why it waits for the centre, also if that is no fault yet.
    pub(super) fn delay(&self) -> Option<String> {
        let reason = &self.waiting.as_ref()?.reason;
        Some(format!("partition {} {reason}", self.key.partition))
    }

    /// What the operator is warned of.
    pub(super) fn reported_fault(&self) -> Option<Fault> {
        match &self.waiting {
            Some(waiting) if waiting.is_overdue => self.delay().map(Fault::from),
            Some(_) | None => self.fault.clone().filter(|fault| !fault.concerns_leader),
        }
    }

    /// The records at the centre from the first one of an open transaction on.
    pub(super) fn held_back_records(&self) -> u64 {
        let stable_end = self.centre_end.unwrap_or(i64::MAX);
        u64::try_from(self.centre_high_watermark.saturating_sub(stable_end)).unwrap_or(0)
    }
}

impl Downlink {
    /// Derives why a partition waits. A downlink that may not use the link waits for nothing else.
    pub(super) fn update_waiting(&self, now: &Now, inlet: &mut Inlet, is_open: bool) {
        let earlier = inlet.waiting.take();
        if !is_open || !self.is_placed(inlet) {
            return;
        }
        inlet.waiting = self.reason(inlet).map(|reason| {
            let earlier = earlier.filter(|earlier| reason.continues(&earlier.reason));
            let since = earlier.map_or(now.monotonic, |earlier| earlier.since);
            Waiting {
                is_overdue: now.monotonic >= since + reason.patience(),
                reason,
                since,
            }
        });
    }

    fn reason(&self, inlet: &Inlet) -> Option<Reason> {
        if let Some(batch) = &inlet.oversized {
            return Some(Reason::Oversized(batch.end_offset));
        }
        let Some(leader) = self.link.metadata.leader(&inlet.topic, inlet.key.partition) else {
            return Some(Reason::NoLeader);
        };
        if self.link.ready_connection(&leader).is_none() {
            let error = self.link.fault_of(&leader).map(str::to_owned);
            // An outage of the whole link is reported once, and not for each partition.
            return self
                .link
                .is_up()
                .then_some(Reason::Unreachable(leader, error));
        }
        if inlet.phase == Phase::Confirming {
            return Some(Reason::LeaderError(UNCONFIRMED_LEADER.to_owned()));
        }
        if let Some(fault) = inlet.fault.as_ref().filter(|fault| fault.concerns_leader) {
            return Some(Reason::LeaderError(fault.text.clone()));
        }
        let stable_end = inlet.centre_end?;
        let is_held_back = inlet.held_back_records() > 0 && inlet.cursor.next_offset >= stable_end;
        is_held_back.then_some(Reason::Transaction(stable_end))
    }
}

//! The gateway's clock, and the part of the daemon that connects it to the mirror.

use std::sync::Arc;

use kafka_lite::wall_clock::{ClockStatus, ClockTag, Correction, PeriodCorrection};
use mirror::StatusRecord;

use super::World;
use crate::random::Random;

/// What keeps the gateway's clock. Each world draws it independently of its other faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockKind {
    Synchronised,
    /// There is no time service, and the mirror reads the centre's clock after each reconnect.
    ConfirmedByCentre,
    /// There is no time service, and the centre does not reveal its clock.
    Unconfirmed,
}

impl ClockKind {
    pub(crate) const ALL: [Self; 3] = [
        Self::Synchronised,
        Self::ConfirmedByCentre,
        Self::Unconfirmed,
    ];

    /// `TEST_CLOCK` overrides the seed, so that the long suite runs scripted tests with both kinds.
    pub(super) fn draw(seed: u64) -> Self {
        match std::env::var("TEST_CLOCK").as_deref() {
            Ok("synchronised") => Self::Synchronised,
            Ok("unsynchronised") => Self::ConfirmedByCentre,
            Ok(other) => panic!("TEST_CLOCK must be synchronised or unsynchronised, not {other}"),
            Err(_) => Self::ALL[usize::try_from(Random::new(seed, 4).below(3)).expect("small")],
        }
    }
}

/// What the node knows about its clock.
#[derive(Default)]
pub(super) struct Clock {
    pub(super) status: Arc<ClockStatus>,
    sends_status: bool,
    is_reading_overdue: bool,
}

impl World {
    pub(crate) fn set_clock(&mut self, kind: ClockKind) {
        let is_synchronised = kind == ClockKind::Synchronised;
        self.centre.reveals_clock = kind != ClockKind::Unconfirmed;
        self.clock.status = Arc::new(ClockStatus {
            is_confirmed: is_synchronised,
            is_in_doubt: !is_synchronised,
            has_time_service: is_synchronised,
            ..ClockStatus::default()
        });
        self.follow_clock();
    }

    /// The node learns the error of the timestamps that it sets. It sets those of all later
    /// records.
    pub(crate) fn correct_clock(&mut self, shift_ms: i64) {
        let mut status = ClockStatus::clone(&self.clock.status);
        status.tag = ClockTag(1);
        status.corrections.periods = vec![PeriodCorrection {
            tag: status.tag,
            stored_ms: 0..=i64::MAX,
            correction: Correction::Shift(shift_ms),
        }];
        self.clock.status = Arc::new(status);
        self.follow_clock();
    }

    /// Sends a status record. From now on, the mirror expects the centre's time from those.
    pub(crate) fn send_status(&mut self) {
        self.clock.sends_status = true;
        let record = StatusRecord {
            topic: mirror::STATUS_TOPIC.to_owned(),
            key: b"gateway".to_vec(),
            value: vec![0; 8],
        };
        self.mirror.send_status(&self.now(), record);
        self.carry_out();
    }

    /// Exchanges what the mirror and the node have learned about the clocks.
    pub(super) fn follow_clock(&mut self) {
        let has_reading = self.mirror.poll_centre_time().is_some();
        if has_reading {
            self.clock.is_reading_overdue = false;
            self.clock.status = Arc::new(ClockStatus {
                is_confirmed: true,
                ahead_of_centre_ms: Some(0),
                ..ClockStatus::clone(&self.clock.status)
            });
        }
        if self.mirror.poll_stale_reading() && self.mirror.is_timed_by_status() {
            self.clock.is_reading_overdue = true;
        }
        self.mirror
            .set_clock_status(Arc::clone(&self.clock.status), self.clock.sends_status);
        self.mirror
            .set_reading_overdue(self.clock.is_reading_overdue);
        if has_reading {
            self.mirror.handle_timeout(&self.now());
            self.carry_out();
        }
        if self.mirror.poll_outdated_status() || self.mirror.needs_status_record() {
            self.send_status();
        }
        if self.mirror.poll_restamped_topic().is_some() {
            assert!(
                self.centre.has_append_time,
                "a false alarm: the centre keeps the timestamps"
            );
            self.has_reported_append_time = true;
        }
    }
}

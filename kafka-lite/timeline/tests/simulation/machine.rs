//! The clocks of one machine.

use clock_timeline::Sample;

use crate::{SECOND, YEAR};

/// March 2024.
const IMAGE_MS: i64 = 1_709_251_200_000;

/// The true time at which a run begins.
pub(crate) const START_MS: i64 = IMAGE_MS + 6 * YEAR;

/// What the wall clock shows after a power cut.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BootDate {
    Battery,
    Saved,
    Image,
    Epoch,
}

impl BootDate {
    pub(crate) const ALL: [Self; 4] = [Self::Battery, Self::Saved, Self::Image, Self::Epoch];
}

pub(crate) struct Machine {
    pub(crate) boot_id: u128,
    boot_ms: i64,
    pub(crate) wall_ms: i64,
    drift_ppm: i64,
    pub(crate) is_synchronized: bool,
}

impl Machine {
    pub(crate) fn new(drift_ppm: i64) -> Self {
        Self {
            boot_id: 0,
            boot_ms: 0,
            wall_ms: START_MS,
            drift_ppm,
            is_synchronized: false,
        }
    }

    pub(crate) fn boot(&mut self, date: BootDate, off_ms: i64) {
        self.boot_id += 1;
        self.boot_ms = 20 * SECOND;
        self.is_synchronized = false;
        self.wall_ms = match date {
            BootDate::Battery => self.wall_ms + off_ms,
            BootDate::Saved => self.wall_ms,
            BootDate::Image => IMAGE_MS,
            BootDate::Epoch => self.boot_ms,
        };
    }

    /// Both clocks run on the same crystal, and a time service disciplines both.
    pub(crate) fn advance(&mut self, true_span_ms: i64) {
        let drift_ppm = if self.is_synchronized {
            0
        } else {
            self.drift_ppm
        };
        let span_ms = true_span_ms + (true_span_ms * drift_ppm).div_euclid(1_000_000);
        self.boot_ms += span_ms;
        self.wall_ms += span_ms;
    }

    pub(crate) fn sample(&self, site_ms: i64) -> Sample {
        Sample {
            boot_ms: self.boot_ms,
            wall_ms: site_ms,
            synchronized_ms: self.is_synchronized.then_some(self.wall_ms),
        }
    }
}

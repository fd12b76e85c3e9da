//! How many records a client has written between two acknowledgements, the last times it was held.

/// The uneven batches of a waiting client count for at most this multiple of their mean.
const MEAN_FACTOR: f64 = 1.5;

/// A run that exceeds the largest by this factor shows that the earlier ones are outdated.
const GROWTH_FACTOR: f64 = 1.25;

/// In records, the oldest first.
#[derive(Clone, Debug)]
pub(super) struct Runs([u32; 8]);

impl Default for Runs {
    fn default() -> Self {
        Self([1; 8])
    }
}

impl Runs {
    pub(super) fn add(&mut self, records: u32) {
        if f64::from(records) > f64::from(self.largest()) * GROWTH_FACTOR {
            self.0.fill(records);
        } else {
            self.0[0] = records;
            self.0.rotate_left(1);
        }
    }

    pub(super) fn largest(&self) -> u32 {
        self.0.into_iter().fold(1, u32::max)
    }

    /// The records that one flush carries for the client, generously.
    pub(super) fn window(&self) -> f64 {
        let sum: f64 = self.0.into_iter().map(f64::from).sum();
        let mean = sum / self.0.len() as f64;
        f64::from(self.largest()).min(mean * MEAN_FACTOR).max(1.0)
    }
}

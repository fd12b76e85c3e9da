//! How many records a client has written between two acknowledgements, the last times it was held.

/// The uneven batches of a waiting client count for at most this multiple of a typical one.
const TYPICAL_FACTOR: f64 = 1.5;

/// A run that exceeds the largest by this factor shows that the earlier ones are outdated.
const GROWTH_FACTOR: f64 = 1.25;

#[derive(Clone, Debug)]
pub(super) struct Runs {
    /// The oldest first.
    records: [u32; 8],
    /// Follows from `records`, and is read for every write.
    window: f64,
}

impl Default for Runs {
    fn default() -> Self {
        Self {
            records: [1; 8],
            window: 1.0,
        }
    }
}

impl Runs {
    pub(super) fn add(&mut self, records: u32) {
        if f64::from(records) > f64::from(self.largest()) * GROWTH_FACTOR {
            self.records.fill(records);
        } else {
            self.records[0] = records;
            self.records.rotate_left(1);
        }
        self.window = f64::from(self.largest()).min(self.typical() * TYPICAL_FACTOR);
    }

    pub(super) fn largest(&self) -> u32 {
        self.records.into_iter().fold(1, u32::max)
    }

    /// The records that one flush carries for the client, generously.
    pub(super) fn window(&self) -> f64 {
        self.window
    }

    /// The mean, or the median if that is larger. A flow has a short run after each trial. By the
    /// mean alone it could then count as waiting, and stay so: a served client adds no runs.
    fn typical(&self) -> f64 {
        let sum: f64 = self.records.into_iter().map(f64::from).sum();
        let mean = sum / self.records.len() as f64;
        let mut sorted = self.records;
        sorted.sort_unstable();
        let [_, _, _, _, median, _, _, _] = sorted;
        mean.max(f64::from(median)).max(1.0)
    }
}

//! The run of the connection events, which the MQTT service sets and the status record reports.

use std::cell::Cell;

use daemon_runtime::notify::Notify;

/// Used on shard 0.
#[derive(Default)]
pub struct EventsRun {
    run: Cell<Option<u32>>,
    changed: Notify,
}

impl EventsRun {
    /// `None` unless this node writes connection events.
    pub fn get(&self) -> Option<u32> {
        self.run.get()
    }

    /// A run has begun or ended.
    pub fn set(&self, run: Option<u32>) {
        self.run.set(run);
        self.changed.notify();
    }

    /// Returns when it is another than `known`.
    pub async fn wait_for_change(&self, known: Option<u32>) {
        self.changed.until(|| self.get() != known).await;
    }
}

//! Combines what is known of a connection and of its address into the urgency of each write.

use std::time::Duration;

use super::window::Window;
use super::{Cadence, Urgency};

/// The writes of one connection.
#[derive(Clone, Debug, Default)]
pub struct Writer {
    /// Of this connection alone.
    pub cadence: Cadence,
    window: Option<Window>,
    is_pooled: bool,
}

impl Writer {
    /// For an MQTT client. A Kafka producer with a full window sends larger batches instead.
    pub fn watch_window(&mut self) {
        self.window = Some(Window::default());
    }

    /// A write of so many records has arrived. `pool` is shared by the connections of its address.
    pub fn handle_write(&mut self, now: Duration, records: u32, pool: &mut Cadence) -> Urgency {
        // In a pool that is served, each connection soon follows its own acknowledgements too.
        let is_served_in_pool = self.is_pooled && !pool.trial.is_held();
        self.is_pooled = self.cadence.may_be_pooled(now, is_served_in_pool);
        let mut urgency = self.cadence.handle_write(now, records);
        if let Some(window) = &mut self.window {
            if window.handle_write(now) {
                urgency = Urgency::Awaited;
            }
            if window.is_known() {
                self.cadence.trial.suspend();
            }
        }
        if self.is_pooled {
            urgency = urgency.max(pool.handle_pooled_write(now, records));
        }
        urgency
    }

    /// The urgency of a further step of an unanswered write, such as PUBREL.
    #[must_use]
    pub fn step_urgency(&self) -> Urgency {
        if self.window.as_ref().is_some_and(Window::is_half_full) {
            return Urgency::Awaited;
        }
        self.cadence.urgency()
    }

    /// So many writes have had their last acknowledgement, or were refused.
    pub fn handle_answered(&mut self, now: Duration, count: usize, pool: &mut Cadence) {
        self.cadence.handle_answered(now);
        if let Some(window) = &mut self.window {
            window.handle_answered(now, count);
        }
        if self.is_pooled {
            pool.handle_answered(now);
        }
    }
}

//! Low priority: background work pauses so that it stays under a rate.

use std::time::Duration;

use crate::disk::Clock;

/// Spreads bytes over time; one per background task.
pub struct Pace<C: Clock> {
    clock: C,
    bytes_per_second: u64,
    ready_at: Duration,
    should_stop: Option<Box<dyn Fn() -> bool>>,
    is_stopped: bool,
}

impl<C: Clock> std::fmt::Debug for Pace<C> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut debug = formatter.debug_tuple("Pace");
        debug.field(&self.bytes_per_second).finish()
    }
}

impl<C: Clock> Pace<C> {
    /// A pace of `bytes_per_second`, read and written together; 0 is no limit.
    pub fn new(clock: C, bytes_per_second: u64) -> Self {
        let ready_at = clock.now();
        Self {
            clock,
            bytes_per_second,
            ready_at,
            should_stop: None,
            is_stopped: false,
        }
    }

    /// Ends the work early once `should_stop` returns true; it is called for each batch.
    pub fn stop_when(&mut self, should_stop: impl Fn() -> bool + 'static) {
        self.should_stop = Some(Box::new(should_stop));
    }

    /// Whether the condition of [`Pace::stop_when`] has been met.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// The clock that it goes by.
    pub(crate) fn clock(&self) -> &C {
        &self.clock
    }

    /// Accounts for `bytes` and waits until as many more may move. Idle time is not saved up.
    pub async fn spend(&mut self, bytes: u64) {
        self.is_stopped |= self.should_stop.as_ref().is_some_and(|is_due| is_due());
        if self.bytes_per_second == 0 {
            return;
        }
        let nanoseconds = bytes
            .saturating_mul(1_000_000_000)
            .checked_div(self.bytes_per_second);
        let now = self.clock.now();
        self.ready_at = self.ready_at.max(now) + Duration::from_nanos(nanoseconds.unwrap_or(0));
        let pause = self.ready_at.saturating_sub(now);
        if pause >= PAUSE_MIN {
            self.clock.sleep(pause).await;
        }
    }
}

/// Shorter pauses are collected into one: a timer costs more than they are worth.
const PAUSE_MIN: Duration = Duration::from_millis(2);

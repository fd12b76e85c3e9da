//! Connects a mirror to the node's clock: corrections go in, the centre's time comes out.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use node::losses::{self, Cause, Certainty, Recipient, RecipientKind};
use runtime::task;
use storage::disk::Clock;

use super::connection::Host;
use super::limits::{CENTRE_TIME_POLL_INTERVAL, CENTRE_TIME_WAIT, UNTIMED_WARNING_TIME};
use super::runner::{Runner, now};

/// What a runner remembers about the clock.
#[derive(Default)]
pub(super) struct ClockState {
    /// The generation of the status that the mirror has.
    generation: Cell<u64>,
    has_waited: Cell<bool>,
    untimed: RefCell<Option<Untimed>>,
}

/// The last topic whose records were sent without timestamps, because the centre refused them.
struct Untimed {
    topic: String,
    /// The generation of the clock's status at the refusal.
    generation: u64,
    until: Duration,
}

impl Runner {
    /// Gives the mirror the node's corrections if they have changed.
    pub(super) fn follow_clock(&self, mirror: &mut mirror::Mirror) {
        let generation = self.shard().clock_generation();
        if self.clock.generation.replace(generation) != generation {
            let sends_status = self.config().status_interval.is_some();
            mirror.set_clock_status(self.shard().clock_status(), sends_status);
        }
    }

    /// Passes on what the last input has revealed about the centre's clock and its retention.
    pub(super) fn record_centre_findings(&self, mirror: &mut mirror::Mirror) {
        if let Some(centre_ms) = mirror.poll_centre_time() {
            self.shard().handle_centre_time(centre_ms);
        }
        if let Some(topic) = mirror.poll_untimed_topic() {
            self.clock.untimed.replace(Some(Untimed {
                topic,
                generation: self.clock.generation.get(),
                until: now(self.shard()).monotonic + UNTIMED_WARNING_TIME,
            }));
        }
        for expired in mirror.poll_expired() {
            let Some(source) = self.sources.active(expired.source) else {
                continue;
            };
            let reader = Recipient::new(RecipientKind::Mirror, &self.config().name);
            let loss = (source.partition).loss(reader, expired.offsets, Cause::CentreDeleted);
            let certainty = match expired.is_certain {
                true => Certainty::Lost,
                false => Certainty::Possible,
            };
            losses::record(self.shard(), loss.with_certainty(certainty));
        }
    }

    /// The topic that has recently been sent without timestamps, unless the clock has changed.
    pub(super) fn untimed_topic(&self) -> Option<String> {
        let (shard, untimed) = (self.shard(), self.clock.untimed.borrow());
        let untimed = untimed.as_ref()?;
        let is_current =
            now(shard).monotonic < untimed.until && shard.clock_generation() == untimed.generation;
        is_current.then(|| untimed.topic.clone())
    }

    /// Delays the first batches until the response to a status record has shown the centre's clock.
    pub(super) async fn wait_for_centre_time(&self) {
        let shard = self.shard();
        let deadline = shard.clock().now() + CENTRE_TIME_WAIT;
        while self.config().status_interval.is_some() && !self.clock.has_waited.get() {
            let status = shard.clock_status();
            let is_known = !status.is_in_doubt || status.ahead_of_centre_ms.is_some();
            match is_known || shard.clock().now() >= deadline {
                true => self.clock.has_waited.set(true),
                false => task::sleep(CENTRE_TIME_POLL_INTERVAL).await,
            }
        }
    }
}

//! Connects a mirror to the node's clock: corrections go in, the centre's time comes out.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use clock_timeline::CentreReading;
use daemon_node_base::limit_events::Limit;
use daemon_runtime::notify::Notify;
use kafka_lite::partitioner::murmur2;

use crate::base::limits::UNTIMED_WARNING_TIME;
use crate::base::now;
use crate::forward::Forwarders;
use crate::forward::runner::Runner;
use crate::link::connection::Host;

static RESTAMPED: Limit = Limit::new(
    "mirror_append_time",
    "the centre replaces the time of delayed readings with that of their arrival",
    "set message.timestamp.type=CreateTime on the target; `sluice mirror replay` sends them again",
);

/// What a runner remembers about the clock.
#[derive(Default)]
pub(crate) struct ClockState {
    /// The generation of the status that the mirror has.
    generation: Cell<u64>,
    has_started: Cell<bool>,
    untimed: RefCell<Option<Untimed>>,
    /// This shard has requested a status record for the records that wait.
    has_requested_status: Cell<bool>,
    /// On shard 0: records of some shard wait for the centre's time.
    pub(crate) status_requests: Notify,
}

/// The last topic of which the centre has refused a timestamp.
struct Untimed {
    topic: String,
    /// The generation of the clock's status at the refusal.
    generation: u64,
    until: Duration,
}

impl Runner {
    /// Gives the mirror the node's corrections if they have changed.
    pub(crate) fn follow_clock(&self, mirror: &mut mirror::Mirror) {
        let config = self.config();
        let is_start = !self.clock.has_started.replace(true);
        // The response to the first status record may show that the certificate has expired.
        if is_start && config.security_protocol.has_tls() && config.status_interval.is_some() {
            self.shard().require_centre_time();
        }
        let generation = self.shard().clock_generation();
        if self.clock.generation.replace(generation) != generation || mirror.awaits_evidence() {
            let sends_status = self.config().status_interval.is_some();
            mirror.set_clock_status(self.shard().clock_status(), sends_status);
        }
        mirror.set_reading_overdue(self.shard().is_centre_time_overdue());
    }

    /// Passes on what the last input has revealed about the centre's clock and its timestamps.
    pub(crate) fn record_centre_findings(&self, mirror: &mut mirror::Mirror) {
        if let Some(time_ms) = mirror.poll_centre_time() {
            let reading = CentreReading {
                centre_id: u32::from_be_bytes(murmur2(self.config().name.as_bytes()).to_be_bytes()),
                time_ms,
                is_authenticated: self
                    .links()
                    .expiry()
                    .is_some_and(|expiry| expiry.handle_server_time(time_ms)),
            };
            let interval = self
                .config()
                .status_interval
                .filter(|_| mirror.is_timed_by_status());
            self.shard().handle_centre_time(reading, interval);
        }
        if mirror.poll_stale_reading() {
            self.shard().expire_centre_time();
        }
        let needs_status = mirror.needs_status_record() && self.shard().is_centre_time_overdue();
        let has_requested = self.clock.has_requested_status.replace(needs_status);
        if needs_status && !has_requested {
            self.request_status_record();
        }
        self.shard().count_marked(mirror.poll_marked());
        if let Some(topic) = mirror.poll_untimed_topic() {
            self.clock.untimed.replace(Some(Untimed {
                topic,
                generation: self.clock.generation.get(),
                until: now(self.shard()).monotonic + UNTIMED_WARNING_TIME,
            }));
        }
        if let Some(topic) = mirror.poll_restamped_topic() {
            let name = &self.config().name;
            RESTAMPED.reached(format_args!("mirror {name}, topic {topic}"));
        }
    }

    fn request_status_record(&self) {
        let name = self.config().name.clone();
        self.shard().send(0, move |shard| {
            if let Some(runner) = Forwarders::of(shard).runner(&name) {
                runner.clock.status_requests.notify();
            }
        });
    }

    /// The topic of which a timestamp was refused recently, unless the clock has changed.
    pub(crate) fn untimed_topic(&self) -> Option<String> {
        let (shard, untimed) = (self.shard(), self.clock.untimed.borrow());
        let untimed = untimed.as_ref()?;
        let is_current =
            now(shard).monotonic < untimed.until && shard.clock_generation() == untimed.generation;
        is_current.then(|| untimed.topic.clone())
    }

    /// From now on, the mirror reads the centre's clock even if it has nothing to send.
    pub(crate) fn request_centre_time(self: &Rc<Self>) {
        self.input(mirror::Mirror::keep_reading_centre_time);
    }

    /// Whether a reading of the centre's clock is needed, and may arrive soon.
    pub(crate) fn awaits_centre_time(&self) -> bool {
        let shard = self.shard();
        if !self.inspect(|mirror, _| mirror.is_timed_by_status()) {
            return self.inspect(mirror::Mirror::is_reading_centre_time);
        }
        shard.expiry_clock().confirmed_now_ms().is_none()
            || (shard.clock_status().is_in_doubt && shard.is_centre_time_overdue())
    }

    /// The downlink has reached the centre, so that reading need not wait for its turn.
    pub(crate) fn hasten_centre_time(self: &Rc<Self>) {
        self.shard().expire_centre_time();
        self.request_status_record();
        self.input(mirror::Mirror::hasten_positions);
    }
}

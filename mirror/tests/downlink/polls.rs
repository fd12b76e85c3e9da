//! Brokers that hold a fetch for its whole wait, and what the downlink learns when one is closed.

use std::time::Duration;

use mirror_downlink::Downlink;

use crate::{Task, World};

/// A fetch that a broker holds.
#[derive(Clone)]
pub(crate) struct Poll {
    correlation_id: Vec<u8>,
    start_ms: u64,
    wait_ms: u64,
}

impl Poll {
    pub(crate) fn new(response: &[u8], start_ms: u64, wait_ms: u64) -> Self {
        Self {
            correlation_id: response[..4].to_vec(),
            start_ms,
            wait_ms,
        }
    }

    /// Whether a response of its connection is its own, or follows it.
    pub(crate) fn delays(&self, response: &[u8]) -> bool {
        response[..4] >= self.correlation_id[..]
    }
}

impl World {
    /// Three brokers that each lead one partition, after the first minute of an idle downlink.
    pub(crate) fn of_three_brokers(seed: u64) -> Self {
        let mut world = Self::with_partitions(3, seed);
        world.centre.leaders = [(0, Some(1)), (1, Some(2)), (2, Some(3))].into();
        world.centre.write_everywhere(&mut crate::Random(seed));
        world.poll_for(61);
        world
    }

    /// Lets time pass. A fetch without records ends only after its wait.
    pub(crate) fn poll_for(&mut self, seconds: u64) {
        let end_ms = self.now_ms + seconds * 1000;
        while self.now_ms < end_ms {
            let due_ms = |task: &Task| {
                let Task::Answer(id, frame) = task else {
                    return 0;
                };
                let poll = self.polls.get(id).filter(|poll| poll.delays(frame));
                poll.map_or(0, |poll| poll.start_ms + poll.wait_ms)
            };
            let task = self.tasks.iter().map(due_ms).zip(0..).min();
            let timer = self.downlink.poll_timeout();
            let timer_ms = timer.map_or(end_ms, |at| {
                u64::try_from(at.as_millis()).expect("soon") + 1
            });
            match task.filter(|(at_ms, _)| *at_ms < timer_ms.min(end_ms)) {
                Some((at_ms, place)) => {
                    self.now_ms = at_ms.max(self.now_ms + 1);
                    let task = self.tasks.remove(place);
                    self.end_task(task);
                }
                None => {
                    self.now_ms = timer_ms.min(end_ms).max(self.now_ms);
                    self.input(Downlink::handle_timeout);
                }
            }
        }
    }

    /// Closes the connections of a broker.
    pub(crate) fn disconnect(&mut self, broker: i32) {
        for id in self.connections.clone() {
            if self.brokers[&id] == broker {
                self.connections.retain(|other| *other != id);
                self.close(id);
            }
        }
    }

    /// The longest wait of the fetches that the brokers hold.
    fn fetch_wait(&self) -> Duration {
        let waits = self.polls.values().map(|poll| poll.wait_ms);
        Duration::from_millis(waits.max().expect("a fetch"))
    }

    /// Lets time pass behind a load balancer. Returns how many fetches it has ended.
    fn poll_with_idle_timeout(&mut self, seconds: u64, timeout_seconds: u64) -> usize {
        let mut closed = 0;
        for _ in 0..seconds {
            self.poll_for(1);
            for (id, poll) in self.polls.clone() {
                if self.now_ms >= poll.start_ms + timeout_seconds * 1000 {
                    self.close(id);
                    closed += 1;
                }
            }
        }
        closed
    }
}

#[test]
fn the_wait_stays_below_an_idle_timeout_and_recovers_without_it() {
    for timeout_seconds in [14, 30, 50] {
        let mut world = World::of_three_brokers(timeout_seconds);
        let closed = world.poll_with_idle_timeout(3600, timeout_seconds);
        assert!((2..=6).contains(&closed), "{timeout_seconds} s: {closed}");
        assert!(world.fetch_wait().as_secs() > timeout_seconds >> 1);
        world.poll_for(24 * 3600);
        assert_eq!(world.fetch_wait().as_secs(), 60);
    }
}

#[test]
fn regular_rolling_restarts_do_not_shorten_the_wait() {
    // A broker may be back before the next attempt to connect.
    for (pause_seconds, is_refused) in [(10, true), (20, true), (25, false), (40, false)] {
        let mut world = World::of_three_brokers(pause_seconds);
        for broker in [1, 2, 3].repeat(if is_refused { 2 } else { 1 }) {
            world.stopped.extend(is_refused.then_some(broker));
            world.disconnect(broker);
            world.poll_for(3);
            world.stopped.clear();
            world.poll_for(pause_seconds);
        }
        world.poll_for(120);
        assert_eq!(world.fetch_wait().as_secs(), 60, "{pause_seconds} s");
    }
}

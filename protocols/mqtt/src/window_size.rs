//! How many unacknowledged messages suit one subscriber.
//!
//! A response waits behind all messages that the client has not worked through, so the window
//! should be small. But a collector acknowledges only after a whole batch, and a long link needs
//! many messages in flight. These clients differ in how they acknowledge:
//!
//! | Acknowledgements | Window |
//! |---|---|
//! | None, and the window is full | Doubles at intervals |
//! | Out of order | The largest |
//! | About as prompt as its fastest one | Grows to its pace |
//! | Steady and in order, but much later than that | Shrinks to its pace |
//!
//! *Its pace* is what the client acknowledges in its lowest latency plus [`SEND_WINDOW_QUEUE_MS`].

use std::collections::VecDeque;

use crate::limits::{
    SEND_WINDOW_DOUBLING_MS, SEND_WINDOW_GROWTH, SEND_WINDOW_MAX, SEND_WINDOW_MIN, SEND_WINDOW_OWN,
    SEND_WINDOW_QUEUE_MS, SEND_WINDOW_SILENCE_MS, SEND_WINDOW_START,
};

/// Grows a full window by a quarter. Thousands may stay just above their own slots, where doubling
/// would waste half of their memory.
pub(crate) fn reserve_slot<T>(window: &mut VecDeque<T>) {
    if window.len() == window.capacity() && window.len() >= SEND_WINDOW_OWN {
        window.reserve_exact(window.len() >> 2);
    }
}

/// The window of one connection.
#[derive(Debug)]
pub struct WindowSize {
    size: usize,
    /// One for each message in flight. An acknowledgement takes the oldest.
    sent: VecDeque<Sent>,
    lowest_latency_ms: u64,
    /// The last acknowledgement, or the first delivery after all were acknowledged.
    waiting_since_ms: u64,
    /// From this time on the client counts as silent.
    silent_at_ms: u64,
    /// When a full window doubles.
    doubling_at_ms: u64,
    /// Since then, acknowledgements have come in order and without a silence.
    steady_since_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    time_ms: u64,
    /// The messages in flight at that time, with this one.
    count: u64,
}

impl Default for WindowSize {
    fn default() -> Self {
        Self {
            size: SEND_WINDOW_START,
            sent: VecDeque::new(),
            lowest_latency_ms: u64::MAX,
            waiting_since_ms: 0,
            silent_at_ms: 0,
            doubling_at_ms: 0,
            steady_since_ms: 0,
        }
    }
}

impl WindowSize {
    /// Whether the next message has to wait.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.sent.len() >= self.size
    }

    /// A message with QoS 1 or 2 was sent.
    pub fn handle_sent(&mut self, now_ms: u64) {
        if self.sent.is_empty() {
            self.steady_since_ms = now_ms;
            self.begin_waiting(now_ms, 0);
        }
        reserve_slot(&mut self.sent);
        self.sent.push_back(Sent {
            time_ms: now_ms,
            count: self.sent.len() as u64 + 1,
        });
    }

    /// A message has its PUBACK or PUBREC. `is_oldest` if no earlier one lacks it.
    pub fn handle_acknowledged(&mut self, now_ms: u64, is_oldest: bool) {
        let Some(sent) = self.sent.pop_front() else {
            return;
        };
        if self.sent.is_empty() {
            self.sent.shrink_to(SEND_WINDOW_OWN);
        }
        // Its workers run side by side, so no response waits for them.
        if !is_oldest {
            self.size = SEND_WINDOW_MAX;
        }
        if !is_oldest || now_ms >= self.silent_at_ms {
            self.steady_since_ms = now_ms;
        }
        self.begin_waiting(now_ms, now_ms.saturating_sub(self.waiting_since_ms));
        self.resize(now_ms, sent);
    }

    /// A client that has just taken `gap_ms` for a message is not silent if it does so again.
    fn begin_waiting(&mut self, now_ms: u64, gap_ms: u64) {
        let (shortest_ms, longest_ms) = SEND_WINDOW_SILENCE_MS;
        self.waiting_since_ms = now_ms;
        self.silent_at_ms = now_ms + (3 * gap_ms).clamp(shortest_ms, longest_ms);
        self.doubling_at_ms = self.silent_at_ms;
    }

    fn resize(&mut self, now_ms: u64, sent: Sent) {
        let latency_ms = now_ms.saturating_sub(sent.time_ms).max(1);
        // If the smallest window has not lowered the latency, that is the client's own.
        let is_own_latency = self.size == SEND_WINDOW_MIN && sent.count <= SEND_WINDOW_MIN as u64;
        if is_own_latency || latency_ms < self.lowest_latency_ms {
            self.lowest_latency_ms = latency_ms;
        }
        let allowed_ms = self.lowest_latency_ms + SEND_WINDOW_QUEUE_MS;
        let pace = (sent.count * allowed_ms).div_ceil(latency_ms);
        let pace = usize::try_from(pace.min(SEND_WINDOW_GROWTH * sent.count))
            .unwrap_or(usize::MAX)
            .clamp(SEND_WINDOW_MIN, SEND_WINDOW_MAX);
        if latency_ms <= allowed_ms {
            self.size = self.size.max(pace);
        } else if now_ms >= self.steady_since_ms + SEND_WINDOW_QUEUE_MS {
            self.size = self.size.min(pace);
        }
    }

    /// When [`WindowSize::handle_timeout`] is due, in ms.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<u64> {
        (self.is_full() && self.size < SEND_WINDOW_MAX).then_some(self.doubling_at_ms)
    }

    /// Returns whether the window has grown.
    pub fn handle_timeout(&mut self, now_ms: u64) -> bool {
        let is_due = self.poll_timeout().is_some_and(|due_ms| due_ms <= now_ms);
        if is_due {
            self.size = (2 * self.sent.len()).min(SEND_WINDOW_MAX);
            self.doubling_at_ms = now_ms + SEND_WINDOW_DOUBLING_MS;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::{SEND_WINDOW_MAX, SEND_WINDOW_START, WindowSize};

    /// Sends an endless backlog for ten minutes. `acknowledge` gets the time and the send times of
    /// the messages in flight, and returns how many the client acknowledges now. Returns those in
    /// flight and the total of acknowledged ones after each second.
    fn run(mut acknowledge: impl FnMut(u64, &VecDeque<u64>) -> usize) -> Vec<(usize, usize)> {
        let mut window = WindowSize::default();
        let mut in_flight = VecDeque::new();
        let mut total = 0;
        let mut seconds = Vec::new();
        for now_ms in (0..600_000_u64).step_by(10) {
            for _ in 0..acknowledge(now_ms, &in_flight).min(in_flight.len()) {
                in_flight.pop_front();
                window.handle_acknowledged(now_ms, true);
                total += 1;
            }
            window.handle_timeout(now_ms);
            while !window.is_full() {
                window.handle_sent(now_ms);
                in_flight.push_back(now_ms);
            }
            if now_ms.is_multiple_of(1000) {
                seconds.push((in_flight.len(), total));
            }
        }
        seconds
    }

    fn older_than(age_ms: u64, now_ms: u64, in_flight: &VecDeque<u64>) -> usize {
        in_flight.partition_point(|sent_ms| sent_ms + age_ms <= now_ms)
    }

    #[test]
    fn it_starts_small_and_grows_while_nothing_is_acknowledged() {
        let seconds = run(|_, _| 0);
        assert_eq!(seconds[0].0, SEND_WINDOW_START);
        assert_eq!(seconds[4].0, SEND_WINDOW_MAX);
    }

    #[test]
    fn a_slow_client_has_a_few_seconds_of_its_pace_in_flight() {
        for step_ms in [10, 20, 100, 500, 1000, 2000] {
            let seconds = run(|now_ms, _| usize::from(now_ms.is_multiple_of(step_ms)));
            let count_max = usize::try_from(5000_u64.div_ceil(step_ms)).unwrap().max(7);
            let settled = if step_ms <= 100 { 0 } else { 20 };
            for (count, _) in &seconds[settled..] {
                let is_draining = *count <= 8 * SEND_WINDOW_START && step_ms >= 1000;
                assert!(
                    *count <= count_max || is_draining,
                    "{count} at {step_ms} ms"
                );
            }
            assert!(seconds[599].0 <= count_max, "{step_ms} ms");
        }
    }

    #[test]
    fn it_shrinks_when_a_fast_client_becomes_slow() {
        let seconds = run(|now_ms, _| if now_ms < 5000 { usize::MAX } else { 1 });
        assert_eq!(seconds[4].0, SEND_WINDOW_MAX);
        assert!(seconds[40].0 <= 300, "{}", seconds[40].0);
    }

    #[test]
    fn a_long_link_and_late_acknowledgements_get_the_whole_window() {
        for (latency_ms, second) in [(600, 3), (10_000, 4)] {
            let seconds = run(|now_ms, in_flight| older_than(latency_ms, now_ms, in_flight));
            assert!(seconds[second..].iter().all(|it| it.0 == SEND_WINDOW_MAX));
        }
    }

    #[test]
    fn a_client_that_begins_to_acknowledge_late_has_the_whole_window_in_the_end() {
        let latency_ms = |now_ms| if now_ms < 5000 { 10 } else { 10_000 };
        let seconds = run(|now_ms, in_flight| older_than(latency_ms(now_ms), now_ms, in_flight));
        assert!(seconds[599].1 - seconds[499].1 >= 9 * SEND_WINDOW_MAX);
    }

    #[test]
    fn a_client_that_acknowledges_out_of_order_gets_the_whole_window() {
        let mut window = WindowSize::default();
        for _ in 0..SEND_WINDOW_START {
            window.handle_sent(0);
        }
        window.handle_acknowledged(5000, false);
        let mut in_flight = SEND_WINDOW_START - 1;
        while !window.is_full() {
            window.handle_sent(5000);
            in_flight += 1;
        }
        assert_eq!(in_flight, SEND_WINDOW_MAX);
    }

    #[test]
    fn a_collector_always_has_a_whole_batch() {
        // Its first write is quick, and the others take 3 seconds.
        let seconds = run(|now_ms, in_flight| match now_ms {
            10 => 1,
            _ if now_ms.is_multiple_of(3000) && in_flight.len() >= 1000 => 1000,
            _ => 0,
        });
        assert!(seconds[599].1 >= 198_000);
    }
}

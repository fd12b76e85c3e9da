//! Models of clients, with the window that each ends up with.

use std::collections::VecDeque;

use mqtt_wire::testing::Random;

use super::{Requests, WindowSize};
use crate::limits::SEND_WINDOW_MAX;

const START: usize = 20;

/// A subscriber with a backlog, in steps of 1 ms.
struct Model {
    window: WindowSize,
    now_ms: u64,
    backlog: usize,
    /// Packet identifiers and the times at which they were sent.
    in_flight: VecDeque<(u16, u64)>,
    last_id: u16,
    requests: Requests,
    completed_count: usize,
}

impl Model {
    fn new(size: usize) -> Self {
        Self {
            window: WindowSize::new(size),
            now_ms: 0,
            backlog: usize::MAX,
            in_flight: VecDeque::new(),
            last_id: 0,
            requests: Requests::default(),
            completed_count: 0,
        }
    }

    /// `client` returns how many of the oldest messages it acknowledges now.
    fn run(&mut self, seconds: u64, mut client: impl FnMut(&mut Self) -> usize) -> &mut Self {
        for _ in 0..seconds * 1000 {
            self.fill();
            self.now_ms += 1;
            for _ in 0..client(self).min(self.in_flight.len()) {
                self.complete(0);
            }
        }
        self
    }

    fn fill(&mut self) {
        while self.backlog > 0 && !self.window.is_full() {
            self.backlog -= 1;
            self.last_id = self.last_id.wrapping_add(1);
            self.window.handle_sent(self.now_ms, self.last_id);
            self.in_flight.push_back((self.last_id, self.now_ms));
        }
    }

    fn complete(&mut self, index: usize) {
        let (packet_id, _) = self.in_flight.remove(index).unwrap();
        let size_before = self.window.size;
        self.window
            .handle_completed(self.now_ms, packet_id, self.requests);
        assert!((size_before..=SEND_WINDOW_MAX).contains(&self.window.size));
        self.completed_count += 1;
        self.fill();
    }

    fn older_than(&self, age_ms: u64) -> usize {
        self.in_flight
            .partition_point(|(_, sent_ms)| sent_ms + age_ms <= self.now_ms)
    }

    fn every(&self, period_ms: u64, count: usize) -> usize {
        if self.now_ms.is_multiple_of(period_ms) {
            count
        } else {
            0
        }
    }
}

#[test]
fn a_client_that_acknowledges_nothing_keeps_its_first_window() {
    for size in [1, START, 500] {
        assert_eq!(Model::new(size).run(60, |_| 0).in_flight.len(), size);
    }
}

#[test]
fn a_slow_worker_keeps_its_first_window_through_many_bursts() {
    for step_ms in [20_u64, 200, 2000] {
        let mut model = Model::new(START);
        for _ in 0..30 {
            model.backlog = 40;
            model.run((41 * step_ms).div_ceil(1000), |model| {
                model.every(step_ms, 1)
            });
        }
        assert_eq!((model.completed_count, model.window.size), (1200, START));
    }
}

#[test]
fn a_quick_burst_on_a_short_link_gives_a_worker_no_backlog() {
    for (period_ms, count) in [(1, 5), (4, START)] {
        let mut model = Model::new(START);
        model.backlog = 600;
        model.run(1, |model| match model.now_ms {
            1 => 1,
            _ => model.every(period_ms, count),
        });
        assert_eq!((model.completed_count, model.window.size), (600, START));
    }
}

#[test]
fn a_worker_that_publishes_may_acknowledge_in_groups() {
    for step_ms in [200_u64, 5000] {
        let mut model = Model::new(START);
        model.run(step_ms.div_ceil(1000), |model| {
            usize::from(model.now_ms == step_ms)
        });
        model.run(600, |model| {
            // Its results follow the acknowledgements, but precede the first group.
            if model.now_ms % (20 * step_ms) == 1 || model.now_ms == 19 * step_ms {
                (0..START).for_each(|_| model.requests.add(model.now_ms));
            }
            model.every(20 * step_ms, START)
        });
        assert!(model.completed_count > 100 && model.window.size == START);
    }
}

#[test]
fn a_worker_whose_groups_empty_the_window_keeps_its_first_window() {
    let mut model = Model::new(START);
    model.backlog = 1;
    model.run(1, |model| model.older_than(200));
    model.run(120, |model| {
        if model.now_ms % 4000 == 1 {
            (0..START).for_each(|_| model.requests.add(model.now_ms));
            model.backlog = START;
        }
        model.every(4000, START)
    });
    assert!(model.completed_count > 500 && model.window.size == START);
}

#[test]
fn a_long_link_fills_although_its_client_publishes() {
    for seed in test_seeds::shifted(0..10) {
        let (mut random, mut model) = (Random(seed), Model::new(START));
        let mut latency_ms = 600;
        model.run(15, |model| {
            model.requests.add(model.now_ms);
            if model.now_ms.is_multiple_of(50) {
                latency_ms = 500 + random.below(200) as u64;
            }
            model.older_than(latency_ms)
        });
        assert_eq!(model.window.size, SEND_WINDOW_MAX, "seed {seed}");
    }
}

#[test]
fn a_collector_doubles_its_window_with_each_flush() {
    // Its first flush comes at once, and it has announced itself with QoS 1.
    let mut model = Model::new(START);
    model.requests.add(0);
    model.run(1, |model| usize::from(model.now_ms == 1));
    model.run(61, |model| match model.now_ms % 10_000 {
        // A slow machine takes a while for the acknowledgements.
        0..500 => model.older_than(5000).min(4),
        _ => 0,
    });
    assert_eq!(model.window.size, 1280);
}

#[test]
fn a_collector_may_publish_a_report_of_each_batch() {
    let mut model = Model::new(START);
    model.run(1, |model| usize::from(model.now_ms == 1));
    model.run(81, |model| {
        if model.now_ms % 10_000 == 1 {
            model.requests.add(model.now_ms);
        }
        model.every(10_000, model.in_flight.len())
    });
    assert_eq!(model.window.size, SEND_WINDOW_MAX);
}

#[test]
fn one_quick_acknowledgement_does_not_hold_back_a_client_with_a_long_pipeline() {
    let mut model = Model::new(START);
    model.backlog = 1;
    model.run(1, |_| 1);
    model.run(20, |model| {
        model.backlog += model.every(20, 1);
        model.older_than(1000)
    });
    assert!(model.backlog <= 1, "{} messages wait", model.backlog);
}

#[test]
fn a_collector_of_whole_batches_needs_a_first_window_of_that_size() {
    let client = |model: &mut Model| match model.in_flight.len() {
        500.. => model.every(1000, 500),
        _ => 0,
    };
    assert_eq!(Model::new(START).run(10, client).completed_count, 0);
    assert_eq!(Model::new(500).run(10, client).completed_count, 5000);
}

#[test]
fn a_client_that_begins_to_acknowledge_late_keeps_its_window() {
    let mut model = Model::new(START);
    model.run(1, |model| model.older_than(10));
    model.run(60, |model| model.older_than(2100).min(1));
    assert_eq!(model.in_flight.len(), SEND_WINDOW_MAX);
}

#[test]
fn a_message_that_is_withdrawn_or_stuck_changes_nothing() {
    let mut model = Model::new(START);
    model.fill();
    let (withdrawn_id, _) = model.in_flight.pop_back().unwrap();
    model.window.handle_withdrawn(withdrawn_id);
    model
        .window
        .handle_completed(0, withdrawn_id, model.requests);
    model.in_flight.pop_front();
    assert_eq!((model.window.size, model.window.is_full()), (START, false));
    model.run(10, |model| {
        model.requests.add(model.now_ms);
        model.older_than(600)
    });
    assert_eq!(model.in_flight.len(), SEND_WINDOW_MAX - 1);
}

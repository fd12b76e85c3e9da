//! Whether a client waits for its acknowledgements, judged by the times of its writes.
//!
//! A *round* begins with a write while none is unanswered, and its *gap* is the time since the last
//! acknowledgement. A client that waits has the same gap however long its writes are held. A sensor
//! on a timer has the same period, and writes again while an earlier write is held. The two look
//! alike while they are served at once, so now and then a *probe* holds a write briefly.

use std::time::Duration;

use super::rhythm::Rhythm;
use super::{LONE_SILENCE, STEADY_INTERVAL, Urgency};

/// No probe can cover a longer gap, so [`Rhythm`] judges such a client.
const GAP_MAX: Duration = Duration::from_millis(60);

/// Gaps that differ by less are the same. That of a 10 Hz sensor moves by 10 ms with each commit.
const GAP_TOLERANCE: Duration = Duration::from_millis(4);

/// A timer with a shorter gap would soon overtake an acknowledgement, so it needs no probe.
const TIGHT_GAP: Duration = Duration::from_millis(1);

/// A client with a backlog fills its window within this time. A later write is independent.
const WINDOW_FILL_TIME: Duration = Duration::from_millis(10);

/// Time before the first probe, and the longest between two, in multiples of a probe's delay.
const PROBE_SPACING: (u32, u32) = (4, 64);

/// Most long gaps in a row that it takes to end the status of a waiting client.
const CREDIT_MAX: u8 = 4;

/// Wrong verdicts that count against a client. Each asks for two more rounds of evidence.
const MISTAKES_MAX: u8 = 3;

/// The writes of one client.
#[derive(Clone, Debug, Default)]
pub struct Cadence {
    unanswered: usize,
    /// `None` before the first write.
    round_at: Option<Duration>,
    written_at: Duration,
    answered_at: Duration,
    /// From when a write without an acknowledgement is lone.
    lone_at: Duration,
    gap: Duration,
    /// Moving averages over the rounds that were served at once.
    mean_gap: Duration,
    mean_latency: Duration,
    /// Most unanswered writes in this round, and in the round that showed the client to wait.
    depth: usize,
    window: usize,
    /// This round has had an independent write.
    is_independent: bool,
    /// Rounds in a row that look like those of a waiting client.
    evidence: u8,
    mistakes: u8,
    /// Above zero while the client is taken to wait.
    credit: u8,
    probe_at: Duration,
    probe_spacing: u32,
    rhythm: Rhythm,
    urgency: Urgency,
}

impl Cadence {
    /// A write has arrived. Call [`Self::handle_answered`] for it later.
    pub fn handle_write(&mut self, now: Duration) -> Urgency {
        self.urgency = match self.round_at {
            None => Urgency::Lone,
            Some(round_at) if self.unanswered == 0 => self.judge_round(now, round_at),
            Some(round_at) => self.judge_overlap(now, round_at),
        };
        if self.unanswered == 0 {
            (self.round_at, self.depth, self.is_independent) = (Some(now), 0, false);
        }
        self.unanswered += 1;
        self.depth = self.depth.max(self.unanswered);
        self.written_at = now;
        self.urgency
    }

    /// A write has arrived that gets no acknowledgement, such as one with QoS 0.
    pub fn handle_one_way(&mut self, now: Duration) -> Urgency {
        match now >= std::mem::replace(&mut self.lone_at, now + LONE_SILENCE) {
            true => Urgency::Lone,
            false => Urgency::Steady,
        }
    }

    /// Whether [`Self::handle_write`] has never been called.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.round_at.is_none()
    }

    /// Whether its last round had more unanswered writes than a waiting thread and a heartbeat.
    #[must_use]
    pub fn is_pipelined(&self) -> bool {
        self.depth > 3
    }

    /// A further step of an earlier write has arrived, such as PUBREL. It is answered like a write.
    pub fn handle_step(&mut self) -> Urgency {
        self.unanswered += 1;
        self.urgency
    }

    /// The first write after a CONNECT that counted as a write. If it follows at once, the two are
    /// one visit: judged apart, the wait of each would look like a pause of the client.
    pub fn handle_first_publish(&mut self, now: Duration) -> Urgency {
        match now < self.answered_at + GAP_MAX {
            true => self.handle_step(),
            false => self.handle_write(now),
        }
    }

    /// So many writes have been acknowledged or refused.
    pub fn handle_answered(&mut self, now: Duration, count: usize) {
        if count > 0 && self.unanswered > 0 {
            self.unanswered = self.unanswered.saturating_sub(count);
            self.answered_at = now;
        }
    }

    fn judge_overlap(&mut self, now: Duration, round_at: Duration) -> Urgency {
        let is_late = now > round_at.max(self.answered_at) + WINDOW_FILL_TIME;
        if self.credit > 0 && (!is_late || self.unanswered < self.window) {
            return self.serve_or_probe(now);
        }
        if is_late {
            if self.credit > 0 || self.mistakes == 0 {
                self.revoke();
            }
            self.is_independent = true;
            self.rhythm.handle_overlap();
            return Urgency::Steady;
        }
        self.urgency
    }

    /// Judges the round that began at `round_at`, at the first write of the next.
    fn judge_round(&mut self, now: Duration, round_at: Duration) -> Urgency {
        let gap = now.saturating_sub(self.answered_at);
        let latency = self.answered_at.saturating_sub(self.written_at);
        let gap_before = std::mem::replace(&mut self.gap, gap);
        if self.credit > 0 {
            self.judge_waiting(now, gap, latency);
        } else {
            let was_held = latency > WINDOW_FILL_TIME * 2;
            let is_constant = gap.abs_diff(gap_before) < GAP_TOLERANCE;
            let follows = gap < GAP_MAX
                && (self.mistakes == 0
                    || is_constant && (was_held || now < round_at + GAP_MAX)
                    || gap * 2 < latency);
            self.evidence = (self.evidence + 1) * u8::from(follows && !self.is_independent);
            if self.evidence > self.mistakes * 2 {
                self.credit = 1;
                (self.mean_gap, self.mean_latency) = (gap, Duration::ZERO);
                (self.window, self.probe_spacing) = (self.depth, PROBE_SPACING.0);
                self.probe_at = now + self.probe_delay() * self.probe_spacing;
            }
        }
        let paced = match gap < LONE_SILENCE && !self.is_independent {
            true => self.rhythm.handle_round(latency, gap),
            false => None,
        };
        let is_tight = self.mean_gap < TIGHT_GAP.max(self.mean_latency / 2) && self.depth == 1;
        match self.credit {
            _ if gap >= LONE_SILENCE => Urgency::Lone,
            0 => paced.unwrap_or(Urgency::Steady),
            _ if is_tight || gap >= GAP_MAX => Urgency::Awaited,
            _ => self.serve_or_probe(now),
        }
    }

    fn judge_waiting(&mut self, now: Duration, gap: Duration, latency: Duration) {
        if gap >= GAP_MAX {
            self.credit -= 1;
            if self.credit == 0 {
                self.revoke();
                // It has passed a probe, so it has only paused, or was held on another node.
                self.mistakes *= u8::from(self.probe_spacing == PROBE_SPACING.0);
            }
            return;
        }
        self.credit = (self.credit + 1).min(CREDIT_MAX);
        let cycle = self.mean_gap + self.mean_latency;
        if self.urgency == Urgency::Awaited {
            let latency_before = Some(self.mean_latency).filter(|mean| !mean.is_zero());
            // Within a window, the last acknowledgement need not be the cause of this write.
            if self.window == 1 {
                self.mean_gap = (self.mean_gap * 7 + gap) / 8;
            }
            self.mean_latency = (latency_before.unwrap_or(latency) * 7 + latency) / 8;
        } else if latency + gap.min(self.mean_gap) > cycle * 5 / 4 + GAP_TOLERANCE {
            // The probe has slowed it down. One that another commit cut short is repeated.
            if self.probe_spacing == PROBE_SPACING.1 {
                self.mistakes = 0;
            }
            self.probe_spacing = (self.probe_spacing * 4).min(PROBE_SPACING.1);
            self.probe_at = now + self.probe_delay() * self.probe_spacing;
        }
    }

    fn serve_or_probe(&self, now: Duration) -> Urgency {
        match now < self.probe_at {
            true => Urgency::Awaited,
            false => Urgency::within(self.probe_delay()),
        }
    }

    /// Long enough for a timer with the client's cycle to cause an independent write.
    fn probe_delay(&self) -> Duration {
        let cycle = self.mean_gap + self.mean_latency;
        (cycle * 2 + WINDOW_FILL_TIME + GAP_TOLERANCE).min(STEADY_INTERVAL)
    }

    fn revoke(&mut self) {
        (self.credit, self.evidence) = (0, 0);
        self.mistakes = (self.mistakes + 1).min(MISTAKES_MAX);
    }
}

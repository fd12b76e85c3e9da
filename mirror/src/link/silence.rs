//! How long a connection may be silent, and whether the centre was heard lately.
//!
//! TCP finds a peer that acknowledges nothing. A proxy or a modem may take the bytes and pass none
//! on, which from here looks like a slow link. So the timeout allows for the size of what was sent,
//! and doubles after it has expired: a link that is only slow loses a connection or two.

use std::collections::VecDeque;
use std::time::Duration;

use kafka_lite::api::ApiKey;

use super::{Link, Pending, Purpose};
use crate::limits::{ANSWER_TIMEOUT, LINK_PROOF_TIME, SILENCE_TIMEOUT};
use crate::time::Now;

#[derive(Debug)]
pub(super) struct Silence {
    /// Time for which a broker was asked to wait for records.
    patience: Duration,
    timeout: Duration,
    /// When a broker of the centre last sent something.
    heard_at: Option<Duration>,
}

impl Silence {
    pub(super) fn new(patience: Duration) -> Self {
        Self {
            patience,
            timeout: SILENCE_TIMEOUT,
            heard_at: None,
        }
    }

    /// When a connection with these requests is given up, unless something arrives.
    pub(super) fn deadline(&self, now: &Now, pending: &VecDeque<Pending>) -> Duration {
        let sending = match pending.front().map(|first| &first.purpose) {
            Some(Purpose::Produce(_, passage)) => passage.expected_time,
            _ => Duration::ZERO,
        };
        now.monotonic + (self.timeout + sending).min(ANSWER_TIMEOUT) + self.patience
    }

    /// Bytes have arrived. Before the login and the cluster id are checked they prove nothing.
    pub(super) fn handle_heard(&mut self, now: &Now, is_ready: bool) {
        if is_ready {
            self.heard_at = Some(now.monotonic);
        }
    }

    /// Records that pass quickly show that the shortest timeout is enough again.
    pub(super) fn handle_response(&mut self, now: &Now, request: &Pending) {
        let has_records = matches!(request.api, ApiKey::Produce | ApiKey::Fetch);
        let time = now.monotonic.saturating_sub(request.sent_at);
        if has_records && time.saturating_sub(self.patience) * 2 < SILENCE_TIMEOUT {
            self.timeout = SILENCE_TIMEOUT;
        }
    }

    pub(super) fn handle_timeout(&mut self) {
        self.timeout = (self.timeout * 2).min(ANSWER_TIMEOUT);
    }
}

impl Link {
    /// Whether the centre is connected and was heard a moment ago.
    pub(crate) fn is_proven(&self, now: &Now) -> bool {
        let is_recent = |at| now.monotonic < at + LINK_PROOF_TIME;
        self.is_up() && self.silence.heard_at.is_some_and(is_recent)
    }

    /// Has the centre say something: on an idle connection, or else on a new one.
    pub(crate) fn probe(&mut self, now: &Now) {
        let mut connections = self.connections.values();
        if connections.any(|one| one.is_ready && !one.pending.is_empty()) {
            return;
        }
        if let Some(id) = self.any_connection(now) {
            // A connection is ready only after it has answered the same request.
            let _supported: Result<(), String> = self.ask_identity(now, id);
        }
    }

    /// Ends the pauses between attempts to connect.
    pub(crate) fn end_backoff(&mut self) {
        for dial in self.dials.values_mut() {
            dial.not_before = Duration::ZERO;
        }
    }

    /// The connections that have not become ready.
    pub(crate) fn unready(&self) -> Vec<super::ConnectionId> {
        let unready = self.connections.iter().filter(|(_, one)| !one.is_ready);
        unready.map(|(id, _)| *id).collect()
    }
}

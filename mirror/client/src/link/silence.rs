//! How long a connection may be silent, and whether the centre was heard lately.
//!
//! TCP finds a peer that acknowledges nothing. A proxy or a modem may take the bytes and pass none
//! on, which from here looks like a slow link. So the timeout allows for the size of what was sent,
//! and doubles after it has expired: a link that is only slow loses a connection or two.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_lite::api::ApiKey;
use mirror_policy::limits::{
    ANSWER_TIMEOUT, COMMAND_FETCH_WAIT, CONNECT_TIMEOUT, FETCH_WAIT_DEFAULT, LINK_PROOF_TIME,
    SILENCE_TIMEOUT,
};
use mirror_policy::nat::{self, IDLE_TIME, LongPoll};
use mirror_policy::time::Now;

use super::{Address, Connection, ConnectionId, Link, Pending, RequestKind};

#[derive(Debug)]
pub(super) struct Silence {
    /// Time for which a broker was asked to wait for records.
    patience: Duration,
    timeout: Duration,
    /// When a broker of the centre last sent something.
    heard_at: Option<Duration>,
    poll: LongPoll,
    /// The age of the poll at which each broker has closed its last connection, until a poll
    /// there lasts longer or the broker is unreachable.
    early_closes: BTreeMap<Address, Duration>,
    /// See [`Link::set_urgent`].
    pub(super) is_urgent: bool,
}

/// What the rules of [`nat`] need to know of one connection.
#[derive(Debug, Default)]
pub(super) struct Activity {
    heard_at: Duration,
    /// Of the last response, without the time for which the broker could hold it.
    response_time: Duration,
    /// Time for which the broker may hold the first pending request.
    wait: Duration,
    has_fetched: bool,
    /// The deadline is the short one.
    is_suspect: bool,
}

impl<P> Connection<P> {
    pub(super) fn is_idle(&self) -> bool {
        self.is_ready && self.pending.is_empty()
    }

    fn may_be_forgotten(&self, now: &Now) -> bool {
        self.is_idle() && now.monotonic >= self.activity.heard_at + IDLE_TIME
    }

    fn is_overdue(&self, now: &Now) -> bool {
        self.deadline().is_some_and(|at| at <= now.monotonic)
    }

    /// Whether it has missed the short deadline, which is no fault of the broker.
    pub(super) fn is_forgotten(&self, now: &Now) -> bool {
        self.activity.is_suspect && self.is_overdue(now)
    }
}

impl Silence {
    pub(super) fn new(patience: Duration) -> Self {
        Self {
            patience,
            timeout: SILENCE_TIMEOUT,
            heard_at: None,
            poll: LongPoll::default(),
            early_closes: BTreeMap::new(),
            is_urgent: false,
        }
    }

    /// Whether the owner lets brokers hold its fetches while there are no records.
    pub(super) fn has_long_polls(&self) -> bool {
        !self.patience.is_zero()
    }

    /// Sets when a connection is given up, unless something arrives.
    pub(super) fn set_deadline<P>(&self, now: &Now, connection: &mut Connection<P>) {
        let activity = &mut connection.activity;
        let Some(first) = connection.pending.front() else {
            (connection.deadline, activity.is_suspect) = (None, false);
            return;
        };
        let sending = if let RequestKind::Records(time) = first.purpose.kind() {
            time
        } else {
            Duration::ZERO
        };
        // With the short timeout before it, a silent link is still found in the usual time.
        let is_greeting = first.api == ApiKey::ApiVersions && self.timeout == SILENCE_TIMEOUT;
        let timeout = if is_greeting || (self.is_urgent && !connection.is_ready) {
            CONNECT_TIMEOUT
        } else {
            self.timeout
        };
        let mut usual = (timeout + sending).min(ANSWER_TIMEOUT);
        activity.wait = Duration::ZERO;
        if first.api == ApiKey::Fetch {
            usual += self.patience;
            activity.wait = self.fetch_wait(activity);
        }
        let idle = now.monotonic.saturating_sub(activity.heard_at) + activity.wait;
        let applies = connection.is_ready && connection.arrived_bytes == 0;
        let short = nat::timeout(idle, activity.response_time)
            .map(|time| time + sending + activity.wait)
            .filter(|time| applies && *time < usual);
        activity.is_suspect = short.is_some();
        connection.deadline = Some(now.monotonic + short.unwrap_or(usual));
    }

    /// After a lost poll, a new connection first asks without waiting. That request gets the usual
    /// timeout, so a slow link makes progress.
    fn fetch_wait(&self, activity: &Activity) -> Duration {
        match self.poll.is_lost() && !activity.has_fetched {
            true => Duration::ZERO,
            false => self.poll.wait(self.longest_wait()),
        }
    }

    /// A lost connection shows only when its fetch is overdue. A configured wait stays in force.
    fn longest_wait(&self) -> Duration {
        match self.is_urgent && self.patience == FETCH_WAIT_DEFAULT {
            true => COMMAND_FETCH_WAIT,
            false => self.patience,
        }
    }

    pub(super) fn handle_closed<P>(&mut self, now: &Now, connection: &Connection<P>) {
        if !connection.is_ready {
            self.early_closes.remove(&connection.address);
            return self.poll.handle_outage();
        }
        let wait = connection.activity.wait;
        let is_polling = wait >= IDLE_TIME && connection.arrived_bytes == 0;
        let Some(poll) = connection.pending.front().filter(|_| is_polling) else {
            return;
        };
        let age = now.monotonic.saturating_sub(poll.sent_at);
        if age > wait {
            self.poll.handle_lost(now.monotonic, poll.sent_at, wait);
        } else if age >= IDLE_TIME
            && let Some(previous) = self.early_closes.insert(connection.address.clone(), age)
        {
            self.poll.handle_closed_early(now.monotonic, age, previous);
        }
    }

    /// Bytes have arrived. Before the login and the cluster id are checked they prove nothing.
    pub(super) fn handle_heard(&mut self, now: &Now, is_ready: bool) {
        if is_ready {
            self.heard_at = Some(now.monotonic);
        }
    }

    /// Records that pass quickly show that the shortest timeout is enough again.
    pub(super) fn handle_response<P>(
        &mut self,
        now: &Now,
        request: &Pending<P>,
        connection: &mut Connection<P>,
    ) {
        let has_records = matches!(request.api, ApiKey::Produce | ApiKey::Fetch);
        let time = now.monotonic.saturating_sub(request.sent_at);
        let activity = &mut connection.activity;
        activity.heard_at = now.monotonic;
        activity.response_time = time.saturating_sub(activity.wait);
        activity.has_fetched |= request.api == ApiKey::Fetch;
        // A broker's clock may be a little fast.
        if !activity.wait.is_zero() && time >= activity.wait * 15 / 16 {
            self.poll.handle_survived(now.monotonic);
        }
        self.early_closes
            .retain(|address, age| *address != connection.address || *age > time);
        if has_records && time.saturating_sub(self.patience) * 2 < SILENCE_TIMEOUT {
            self.timeout = SILENCE_TIMEOUT;
        }
    }

    fn handle_timeout(&mut self) {
        self.timeout = (self.timeout * 2).min(ANSWER_TIMEOUT);
    }
}

impl<P> Link<P> {
    /// An urgent link spends more bytes, so that it works again within half a minute of an outage's
    /// end, whether that outage has refused connections or has dropped their packets.
    pub fn set_urgent(&mut self, is_urgent: bool) {
        self.silence.is_urgent = is_urgent;
    }

    /// Connections whose time is over; the caller closes them. If a NAT has forgotten one, it has
    /// probably forgotten all idle ones.
    pub fn overdue(&mut self, now: &Now) -> Vec<ConnectionId> {
        self.unmute(now);
        let mut late = self.connections.values().filter(|one| one.is_overdue(now));
        let is_any_forgotten = late.clone().any(|one| one.activity.is_suspect);
        if late.any(|one| !one.pending.is_empty() && !one.activity.is_suspect && !one.is_spare) {
            self.silence.handle_timeout();
        }
        let overdue = self.connections.iter().filter(|(_, one)| {
            one.is_overdue(now) || is_any_forgotten && one.may_be_forgotten(now)
        });
        overdue.map(|(id, _)| *id).collect()
    }

    /// Precedes a large request with a small one, which finds a forgotten connection sooner.
    pub fn probe_before(&mut self, now: &Now, id: ConnectionId, bytes: usize) {
        let is_suspect = |one: &Connection<P>| one.may_be_forgotten(now) && one.room() > 1;
        if bytes > nat::SMALL_REQUEST_BYTES && self.connections.get(&id).is_some_and(is_suspect) {
            let _supported: Result<(), String> = self.ask_identity(now, id);
        }
    }

    /// The longest time for which a broker may hold the next fetch.
    pub fn fetch_wait(&self, address: &Address) -> Duration {
        let connection = self
            .ready_connection(address)
            .and_then(|id| self.connections.get(&id));
        match connection {
            Some(connection) => self.silence.fetch_wait(&connection.activity),
            None => self.silence.longest_wait(),
        }
    }

    /// Whether the centre is connected and was heard a moment ago.
    pub fn is_proven(&self, now: &Now) -> bool {
        let is_recent = |at| now.monotonic < at + LINK_PROOF_TIME;
        self.is_up() && self.silence.heard_at.is_some_and(is_recent)
    }

    /// Has the centre say something: on an idle connection, or else on a new one.
    pub fn probe(&mut self, now: &Now) {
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
    pub fn end_backoff(&mut self) {
        for dial in self.dials.values_mut() {
            dial.not_before = Duration::ZERO;
        }
    }

    /// The connections that have not become ready.
    pub fn unready(&self) -> Vec<ConnectionId> {
        let unready = self.connections.iter().filter(|(_, one)| !one.is_ready);
        unready.map(|(id, _)| *id).collect()
    }
}

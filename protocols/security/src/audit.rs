//! The audit trail: events as JSON records, bounded under a flood.
//!
//! Invariants        1. every event is a record or is counted in a later `omitted` record.
//!                   2. each kind of event has its own budget, so failed logins and denials cannot
//!                      displace changes or successful logins.
//!                   3. names that clients chose are JSON strings of bounded length.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use kafka_lite::topic_config::{ConfigKind, ConfigRule, broker_config, topic_config};
use serde_json::{Map, Value, json};

use crate::limits::{
    AUDIT_BURST_BYTES, AUDIT_BYTES_PER_SECOND, AUDIT_CHANGE_BURST_BYTES, AUDIT_INTERVAL,
    AUDIT_TEXT_CHARS_MAX,
};
use crate::quota::Direction;
use crate::user::Hash;

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A client proved who it is.
    Login,
    /// A client failed to.
    LoginFailed,
    /// An operation was not allowed.
    Denied,
    /// A change that needs a right on the cluster was made or attempted.
    Change,
    /// A change of a topic or a group, which ordinary clients may be allowed.
    TopicChange,
}

/// One event.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    /// What happened.
    pub kind: Kind,
    /// Name of the listener.
    pub listener: &'a str,
    /// The client's address.
    pub peer: SocketAddr,
    /// The name that the client proved, or claimed in a failed login.
    pub user: Option<&'a str>,
    /// Further fields.
    pub fields: &'a [(&'static str, &'a str)],
}

/// The records of one node that are not stored yet.
#[derive(Debug)]
pub struct AuditLog {
    node_id: i32,
    /// Oldest first. An `omitted` record has no kind.
    queue: VecDeque<(Option<Kind>, String)>,
    budgets: [Budget; 5],
    /// Digests of the failures and denials recorded in this interval; the budgets bound them.
    recent: BTreeSet<Vec<u8>>,
    interval_end: Duration,
}

#[derive(Debug, Default)]
struct Budget {
    /// When the bytes accepted so far are paid for.
    paid_until: Duration,
    queued_bytes: u64,
    repeated: u64,
    dropped: u64,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 5] = [
        Self::Login,
        Self::LoginFailed,
        Self::Denied,
        Self::Change,
        Self::TopicChange,
    ];

    /// Its name in an `omitted` record, and the field `event` except for a change of a topic.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::LoginFailed => "login_failed",
            Self::Denied => "denied",
            Self::Change => "change",
            Self::TopicChange => "topic_change",
        }
    }

    const fn burst_bytes(self) -> u64 {
        match self {
            Self::Login | Self::LoginFailed | Self::Denied => AUDIT_BURST_BYTES,
            Self::Change | Self::TopicChange => AUDIT_CHANGE_BURST_BYTES,
        }
    }
}

impl AuditLog {
    /// An empty log.
    #[must_use]
    pub fn new(node_id: i32) -> Self {
        Self {
            node_id,
            queue: VecDeque::new(),
            budgets: Default::default(),
            recent: BTreeSet::new(),
            interval_end: Duration::ZERO,
        }
    }

    /// Queues or counts an event. `now` is monotonic, `time_ms` is the wall clock.
    pub fn handle_event(&mut self, now: Duration, time_ms: i64, event: &Event<'_>) {
        self.handle_timeout(now, time_ms);
        let mut record = Map::new();
        let is_change = matches!(event.kind, Kind::Change | Kind::TopicChange);
        let shown = if is_change { Kind::Change } else { event.kind };
        let head = [("event", shown.name()), ("listener", event.listener)];
        let user = event.user.map(|user| ("user", user));
        for (name, text) in head.iter().chain(&user).chain(event.fields) {
            record.insert((*name).to_owned(), shorten(text).into());
        }
        record.insert(
            "address".to_owned(),
            event.peer.ip().to_canonical().to_string().into(),
        );
        let mut record = Value::Object(record);
        let digest = (!is_change).then(|| Hash::Sha256.digest(record.to_string().as_bytes()));
        if digest
            .as_ref()
            .is_some_and(|digest| self.recent.contains(digest))
        {
            self.budget(event.kind).repeated += 1;
            return;
        }
        let text = self.finish(&mut record, time_ms);
        if self
            .budget(event.kind)
            .try_spend(now, size_of_text(&text), event.kind.burst_bytes())
        {
            self.recent.extend(digest);
            self.queue.push_back((Some(event.kind), text));
        }
    }

    /// Counts events that the caller did not describe.
    pub fn handle_omitted(&mut self, kind: Kind, count: u64) {
        self.budget(kind).dropped += count;
    }

    /// Ends the interval if it is over.
    pub fn handle_timeout(&mut self, now: Duration, time_ms: i64) {
        if now < self.interval_end {
            return;
        }
        self.interval_end = now + AUDIT_INTERVAL;
        self.recent.clear();
        // While nothing can be stored, one report waits and the counts go on.
        if self.queue.iter().all(|(kind, _)| kind.is_some()) {
            self.report_omitted(time_ms);
        }
    }

    /// Queues a record of what was left out since the last one, if anything was.
    pub fn report_omitted(&mut self, time_ms: i64) {
        if self.poll_timeout().is_none() {
            return;
        }
        let (mut repeated, mut dropped) = (Map::new(), Map::new());
        for (kind, budget) in Kind::ALL.iter().zip(&mut self.budgets) {
            repeated.insert(
                kind.name().to_owned(),
                std::mem::take(&mut budget.repeated).into(),
            );
            dropped.insert(
                kind.name().to_owned(),
                std::mem::take(&mut budget.dropped).into(),
            );
        }
        let mut record = json!({ "event": "omitted", "repeated": repeated, "dropped": dropped });
        let text = self.finish(&mut record, time_ms);
        self.queue.push_back((None, text));
    }

    /// When [`AuditLog::handle_timeout`] has something to report.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Duration> {
        let has_counts = self
            .budgets
            .iter()
            .any(|one| one.repeated + one.dropped > 0);
        has_counts.then_some(self.interval_end)
    }

    /// The records to store, oldest first. They stay until [`AuditLog::handle_stored`].
    pub fn records(&self) -> impl Iterator<Item = &str> {
        self.queue.iter().map(|(_, text)| text.as_str())
    }

    /// The first `count` records are committed.
    pub fn handle_stored(&mut self, count: usize) {
        for _ in 0..count {
            if let Some((Some(kind), text)) = self.queue.pop_front() {
                self.budget(kind).queued_bytes -= size_of_text(&text);
            }
        }
        if self.queue.is_empty() {
            self.queue.shrink_to_fit();
        }
    }

    fn finish(&self, record: &mut Value, time_ms: i64) -> String {
        if let Some(fields) = record.as_object_mut() {
            fields.insert("node".to_owned(), self.node_id.into());
            fields.insert("time_ms".to_owned(), time_ms.into());
        }
        record.to_string()
    }

    const fn budget(&mut self, kind: Kind) -> &mut Budget {
        let [login, login_failed, denied, change, topic_change] = &mut self.budgets;
        match kind {
            Kind::Login => login,
            Kind::LoginFailed => login_failed,
            Kind::Denied => denied,
            Kind::Change => change,
            Kind::TopicChange => topic_change,
        }
    }
}

impl Budget {
    fn try_spend(&mut self, now: Duration, bytes: u64, burst_bytes: u64) -> bool {
        let time_of =
            |bytes: u64| Duration::from_millis((bytes * 1000).div_ceil(AUDIT_BYTES_PER_SECOND));
        let paid_until = self.paid_until.max(now) + time_of(bytes);
        if paid_until > now + time_of(burst_bytes) || self.queued_bytes + bytes > burst_bytes {
            self.dropped += 1;
            return false;
        }
        self.paid_until = paid_until;
        self.queued_bytes += bytes;
        true
    }
}

fn size_of_text(text: &str) -> u64 {
    u64::try_from(text.len()).unwrap_or(u64::MAX)
}

/// The start of a text that a client chose.
#[must_use]
pub fn shorten(text: &str) -> String {
    let mut characters = text.chars();
    let mut short: String = characters.by_ref().take(AUDIT_TEXT_CHARS_MAX).collect();
    short.extend(characters.next().map(|_| '…'));
    short
}

/// A config or quota as `NAME=VALUE`; the name may end in the sign of a list operation.
///
/// The value is shown only if it is known not to be a secret: a valid number, switch or keyword of
/// a config that the broker has.
#[must_use]
pub fn setting(name: &str, value: Option<&str>) -> String {
    let Some(value) = value else {
        return format!("{name}=(default)");
    };
    let key = name.trim_end_matches(['+', '-']);
    let is_public = match topic_config(key).or_else(|| broker_config(key)) {
        Some(config) => {
            let is_text = matches!(config.kind, ConfigKind::String | ConfigKind::List);
            let is_free_text = is_text && config.rule == ConfigRule::Any;
            !is_free_text && config.check(value).is_ok()
        }
        None => Direction::from_name(key).is_some() && value.parse::<f64>().is_ok(),
    };
    format!("{name}={}", if is_public { value } else { "(hidden)" })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::{AUDIT_BURST_BYTES, AUDIT_INTERVAL, AuditLog, Event, Kind, setting};

    #[test]
    fn only_a_valid_value_of_a_known_config_is_shown() {
        for (name, value) in [
            ("retention.ms", "5"),
            ("log.cleanup.policy+", "compact"),
            ("producer_byte_rate", "1000"),
        ] {
            assert_eq!(setting(name, Some(value)), format!("{name}={value}"));
        }
        for (name, value) in [
            ("listener.name.a.ssl.keystore.password", "123456"),
            ("sasl.jaas.config", "password=\"x\";"),
            ("retention.ms", "5 password=x"),
            ("listeners", "SSL://ada:x@host:1"),
            ("producer_byte_rate", "x"),
        ] {
            assert_eq!(setting(name, Some(value)), format!("{name}=(hidden)"));
        }
    }

    fn add(log: &mut AuditLog, now: Duration, kind: Kind, user: &str) {
        let event = Event {
            kind,
            listener: "plant",
            peer: "10.0.0.7:4000".parse().unwrap(),
            user: Some(user),
            fields: &[("mechanism", "PLAIN")],
        };
        log.handle_event(now, 5, &event);
    }

    fn take(log: &mut AuditLog) -> Vec<Value> {
        let records: Vec<Value> = log.records().map(|one| one.parse().unwrap()).collect();
        log.handle_stored(records.len());
        records
    }

    #[test]
    fn a_name_stays_one_bounded_string() {
        let mut log = AuditLog::new(3);
        let name = "a\",\"event\":\"login\"}\n\u{1b}[2J";
        add(&mut log, Duration::ZERO, Kind::LoginFailed, name);
        add(
            &mut log,
            Duration::ZERO,
            Kind::LoginFailed,
            &"é".repeat(5000),
        );
        assert!(
            log.records()
                .all(|one| !one.contains(char::is_control) && one.len() < 2300)
        );
        let expected = json!({
            "event": "login_failed", "listener": "plant", "address": "10.0.0.7", "user": name,
            "mechanism": "PLAIN", "node": 3, "time_ms": 5,
        });
        assert_eq!(take(&mut log)[0], expected);
    }

    #[test]
    fn a_flood_is_bounded_and_counted_and_displaces_no_other_kind() {
        let mut log = AuditLog::new(0);
        for number in 0..5000 {
            add(&mut log, Duration::ZERO, Kind::Denied, "again");
            add(
                &mut log,
                Duration::ZERO,
                Kind::LoginFailed,
                &number.to_string(),
            );
        }
        add(&mut log, Duration::ZERO, Kind::Change, "root");
        add(&mut log, Duration::ZERO, Kind::Change, "root");
        assert_eq!(log.poll_timeout(), Some(AUDIT_INTERVAL));
        log.handle_timeout(AUDIT_INTERVAL, 6);
        let records = take(&mut log);
        let count = |event: &str| records.iter().filter(|one| one["event"] == event).count();
        assert_eq!(
            (count("denied"), count("change"), count("omitted")),
            (1, 2, 1)
        );
        assert!(count("login_failed") < 5000);
        let report = records.last().unwrap();
        assert_eq!(report["repeated"]["denied"], 4999);
        assert_eq!(
            report["dropped"]["login_failed"],
            5000 - count("login_failed")
        );
        assert_eq!(log.poll_timeout(), None);
    }

    #[test]
    fn memory_is_bounded_while_nothing_can_be_stored() {
        let mut log = AuditLog::new(0);
        for number in 0..2000 {
            add(
                &mut log,
                AUDIT_INTERVAL * number,
                Kind::Login,
                &"x".repeat(500),
            );
        }
        let bytes: usize = log.records().map(str::len).sum();
        assert!(u64::try_from(bytes).unwrap() < AUDIT_BURST_BYTES + 300);
    }
}

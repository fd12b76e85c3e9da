//! Whether the configured work happens.
//!
//! A *flow* is one line of the configuration that moves records. Each service reports its flows as
//! [`Flow`]s, on every shard and also before they have done anything. Then:
//!
//! 1. [`sum`] adds the reports of the shards, and of the nodes.
//! 2. A [`Tracker`] adds the ages, so that counting a record reads no clock.
//! 3. [`judge()`] gives each flow its [`Note`]s, from its counts and the facts of the [`Site`].
//!
//! A false warning costs more than a missing one. What a right site can also show is only a remark.
//! The rules are in docs/features/operations/diagnostics.md#flows.
//!
//! Nodes exchange [`Flow`]s as JSON, so a field that is added needs a default.

mod judge;
mod site;
mod sources;
mod spelling;
mod table;
mod tracker;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::judge::{Note, Topic, field_marks, judge};
pub use self::site::{KafkaTopic, MqttTopic, Site};
pub(crate) use self::table::examine;
pub use self::table::{Flows, Row, table_text};
pub use self::tracker::Tracker;
use crate::centre_refusals::Denial;

/// Declares [`Kind`] with its list, so that a new kind cannot be missing from the list.
macro_rules! kinds {
    ($($(#[$documentation:meta])* $kind:ident => $word:literal,)*) => {
        /// What a flow is, in the order of the table.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Kind {
            $($(#[$documentation])* $kind,)*
        }

        impl Kind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// Its name in the table and in the metrics.
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$kind => $word,)*
                }
            }
        }
    };
}

kinds! {
    /// A line of `mqtt.rules`, or the catch-all.
    Rule => "rule",
    /// The connection events of `mqtt.events.topic`.
    Events => "events",
    /// A transform.
    Transform => "transform",
    /// A topic or pattern of a mirror.
    Mirror => "mirror",
    /// The status record of a mirror.
    Status => "status",
    /// A topic or pattern of a downlink.
    Downlink => "downlink",
    /// A line of `mqtt.publish.rules`.
    Publish => "publish",
    /// A filter whose messages a bridge forwards.
    BridgeForward => "bridge",
    /// A filter to which a bridge subscribes.
    BridgeSubscription => "bridge",
}

/// One flow, as far as a shard, a node or the site knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// What it is.
    pub kind: Kind,
    /// The name of its mirror, bridge or transform; empty for a rule.
    pub owner: String,
    /// How the table shows it. With the kind, it identifies the flow.
    pub name: String,
    /// The topic, pattern or MQTT filter that it reads.
    pub source: String,
    /// The local topics that it writes to, with `*` for what depends on the record.
    pub targets: Vec<String>,
    /// It removes private members on ingest or on a mirror. With a wrong source, they leave.
    #[serde(default)]
    pub is_redaction: bool,
    /// Records that have passed.
    pub passed: u64,
    /// The time since the last of them, from the [`Tracker`].
    pub passed_age_seconds: Option<u64>,
    /// Records that wait; `None` if it has no queue.
    pub waiting: Option<u64>,
    /// One entry for each cause and field.
    pub misses: Vec<Misses>,
    /// What the other side has refused, and has not accepted since.
    pub refusal: Option<Refusal>,
    /// Why its records wait, if the check of a link or a transform judges that.
    pub delay: Option<String>,
    /// What a publish rule sends to no subscription. Only the MQTT home knows it.
    pub unreceived: Option<crate::subscribers::Unreceived>,
    /// Its warnings and remarks, from [`judge()`].
    #[serde(skip)]
    pub notes: Vec<Note>,
}

/// Why a record did not pass as configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The payload lacks the field that the record's key comes from.
    KeyField,
    /// The field of the record's time is missing, or holds no time that can be true.
    TimeField,
    /// It lacks the field of a header, any field as a will, or a member that no setting names.
    OptionalField,
    /// The value lacks a member that a built-in transform reads.
    Member,
    /// `WHERE` compares with a number, and the value is none.
    Number,
    /// A command has no key from which its MQTT topic could be made.
    CommandKey,
    /// A command has expired.
    Expired,
    /// The ACLs of this broker deny the message.
    Denied,
    /// It was rejected, and is a dead letter where those are kept.
    Rejected,
    /// It was deleted before it could pass.
    Lost,
    /// More connection events waited than the queue takes.
    Storm,
    /// A module has failed on it, and has finished it in a later attempt.
    Retried,
    /// `summary` has closed its intervals early, for lack of memory. This counts the closes.
    EarlyClose,
    /// `alarm` has forgotten a key, because too many were raised or waiting.
    ForgottenAlarm,
}

/// The records that a flow has missed for one cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Misses {
    /// The cause.
    pub cause: Cause,
    /// The path of the field or member, if the cause has one.
    pub field: String,
    /// Their numbers.
    pub tally: Tally,
    /// The time since the last of them, from the [`Tracker`].
    pub age_seconds: Option<u64>,
}

/// Counts the records that have something, and those that lack it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// Records that had it.
    pub hits: u64,
    /// Records that lacked it.
    pub misses: u64,
    /// An MQTT topic that has lost the field; empty for a source without a name, such as a key.
    pub lost_source: Option<String>,
    /// The misses of that source.
    #[serde(rename = "run")]
    pub lost_misses: u64,
    /// The first commands without a key, once a good one has followed.
    #[serde(rename = "longest_gap")]
    pub corrected_misses: u64,
}

/// What the other side refuses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Refusal {
    /// A clause in lower case.
    pub cause: String,
    /// What to do.
    pub advice: String,
}

impl Tally {
    fn add(&mut self, other: Self) {
        self.hits = self.hits.saturating_add(other.hits);
        self.misses = self.misses.saturating_add(other.misses);
        self.corrected_misses = self.corrected_misses.saturating_add(other.corrected_misses);
        if self.lost_source.is_none() {
            self.lost_source = other.lost_source;
            self.lost_misses = other.lost_misses;
        }
    }
}

impl Refusal {
    /// The centre denies the mirror's `user` these rights, as `sluice acl create` names them.
    pub fn of_centre(topic: &str, rights: &str, user: Option<&str>) -> Self {
        Self {
            cause: format!("the centre denies access to topic {topic}"),
            advice: Denial::new(topic, rights, user).advice(),
        }
    }

    /// The centre refuses a mirror's status record, but not because it may not write to `topic`.
    pub fn of_status_record(topic: &str, fault: &str) -> Self {
        Self {
            cause: format!("the centre does not take the status record: {fault}"),
            advice: format!(
                "check topic {topic} at the centre; if it is missing, create it with \
                 cleanup.policy=compact and message.timestamp.type=LogAppendTime"
            ),
        }
    }

    /// The other broker refuses a subscription of a bridge.
    pub fn of_subscription() -> Self {
        Self {
            cause: "the other broker refuses the subscription".to_owned(),
            advice: "allow the bridge's user to subscribe to it there".to_owned(),
        }
    }

    /// The other broker denies the messages that a bridge forwards.
    pub fn of_forwarding(reason: &str) -> Self {
        Self {
            cause: format!("the other broker denies messages ({reason})"),
            advice: "check that broker's limits and the bridge's right to publish".to_owned(),
        }
    }

    /// The local `topic` does not take the connection events.
    pub fn of_events(topic: &str, cause: &str) -> Self {
        Self {
            cause: cause.to_owned(),
            advice: format!(
                "let topic {topic} take the events, or set mqtt.events.topic to another one; each \
                 client's last event waits until then"
            ),
        }
    }
}

impl Flow {
    /// A flow that has done nothing. The table shows it as `description`, after its owner.
    pub fn new(kind: Kind, owner: &str, source: &str, description: &str) -> Self {
        let name = match owner.is_empty() {
            true => description.to_owned(),
            false => format!("{owner}: {description}"),
        };
        Self {
            kind,
            owner: owner.to_owned(),
            name,
            source: source.to_owned(),
            targets: Vec::new(),
            is_redaction: false,
            passed: 0,
            passed_age_seconds: None,
            waiting: None,
            misses: Vec::new(),
            refusal: None,
            delay: None,
            unreceived: None,
            notes: Vec::new(),
        }
    }

    /// Adds the records with and without a field.
    pub fn add_tally(&mut self, cause: Cause, field: &str, tally: Tally) {
        self.add_misses(Misses {
            cause,
            field: field.to_owned(),
            tally,
            age_seconds: None,
        });
    }

    /// Adds missed records of which only the number is known.
    pub fn add_missed(&mut self, cause: Cause, count: u64) {
        if count > 0 {
            let tally = Tally {
                misses: count,
                ..Tally::default()
            };
            self.add_tally(cause, "", tally);
        }
    }

    /// Adds records that wait.
    pub fn add_waiting(&mut self, count: u64) {
        self.waiting = Some(self.waiting.unwrap_or(0).saturating_add(count));
    }

    fn add_misses(&mut self, added: Misses) {
        let is_same =
            |known: &&mut Misses| known.cause == added.cause && known.field == added.field;
        match self.misses.iter_mut().find(is_same) {
            Some(known) => {
                known.tally.add(added.tally);
                known.age_seconds = youngest(known.age_seconds, added.age_seconds);
            }
            None => self.misses.push(added),
        }
    }

    fn add(&mut self, other: Self) {
        self.passed = self.passed.saturating_add(other.passed);
        self.passed_age_seconds = youngest(self.passed_age_seconds, other.passed_age_seconds);
        if let Some(count) = other.waiting {
            self.add_waiting(count);
        }
        for misses in other.misses {
            self.add_misses(misses);
        }
        self.refusal = self.refusal.take().or(other.refusal);
        self.delay = self.delay.take().or(other.delay);
        self.unreceived = self.unreceived.take().or(other.unreceived);
    }
}

fn youngest(first: Option<u64>, second: Option<u64>) -> Option<u64> {
    first.into_iter().chain(second).min()
}

/// One flow for each that these reports have, by kind and then in the order of the configuration.
pub fn sum(reports: Vec<Flow>) -> Vec<Flow> {
    let mut sums: Vec<Flow> = Vec::new();
    let mut places = BTreeMap::new();
    for report in reports {
        let key = (report.kind, report.name.clone());
        let place = *places.entry(key).or_insert(sums.len());
        match sums.get_mut(place) {
            Some(known) => known.add(report),
            None => sums.push(report),
        }
    }
    sums.sort_by_key(|flow| flow.kind);
    sums
}

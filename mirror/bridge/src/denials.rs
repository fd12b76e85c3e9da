//! The MQTT topics that the broker denies, and when each gets its next trial.
//!
//! Invariants        1. no message of a blocked topic is sent, so none overtakes a deferred one.
//!                   2. the trials of standing denials share one budget of bytes, and those of
//!                      large messages another. A young denial is tried more often.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mirror_policy::limits::LARGE_BATCH_BYTES;
use mirror_policy::time::Now;

use super::Message;
use super::deferred::{ANY_TOPIC, TopicKey};
use super::refusal::Refusal;
use crate::limits::{
    BRIDGE_ATTEMPT_BYTES, BRIDGE_DENIAL_TIME, BRIDGE_DENIED_TOPICS_MAX, BRIDGE_TRIAL_BYTE_TIME,
    BRIDGE_TRIAL_MESSAGES,
};

/// A message of fewer bytes is not taken to be refused for its size.
const SUSPECT_SIZE_BYTES: usize = 256;

/// Trials of up to this many bytes in all are repeated after a quarter of the denial's age.
const CHEAP_TRIAL_BYTES: usize = 4096;

/// Characters of a topic that the status shows.
const NAME_CHARACTERS: usize = 120;

/// What becomes of a message, as far as its topic decides.
pub(super) enum Turn {
    Send,
    /// A lost connection must be traced to it.
    SendAlone,
    /// It shares the outcome of the messages that are being tried.
    Wait,
    Defer,
    GiveUp(Refusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Trial,
    Blocked {
        until: Duration,
    },
    /// Its deferred messages are becoming dead letters.
    Expired,
}

/// The messages that were sent in one trial.
#[derive(Clone, Copy, Debug, Default)]
struct Trial {
    messages: usize,
    bytes: usize,
    smallest_bytes: Option<usize>,
    smallest_unretained_bytes: Option<usize>,
    /// There were more.
    has_untried: bool,
    /// Once the newest waiting message is chosen: how many are sent with it.
    with_newest: Option<usize>,
}

#[derive(Debug)]
struct Denial {
    name: Arc<str>,
    refusal: Refusal,
    /// The broker has closed a connection after its reason code.
    has_closed: bool,
    since: Duration,
    first_timestamp_ms: i64,
    phase: Phase,
    /// Trials that have failed.
    failures: u32,
    /// The most messages that one of them had.
    longest_trial: usize,
    /// Trials that a new message has brought forward.
    early_trials: u32,
    /// It began with a large message while others of those were denied. Only the budget pays for
    /// its trials, and it is due when another denial ends.
    is_secondary: bool,
    /// Offset of the last message that was tried as the newest.
    newest_offset: Option<i64>,
    trial: Trial,
}

impl Trial {
    fn add(&mut self, message: &Message) {
        let bytes = message.content_bytes();
        let lower = |known: Option<usize>| Some(known.unwrap_or(bytes).min(bytes));
        self.smallest_bytes = lower(self.smallest_bytes);
        self.messages += 1;
        self.bytes += bytes;
        if !message.is_retained {
            self.smallest_unretained_bytes = lower(self.smallest_unretained_bytes);
        }
    }

    /// Whether a message lacks a property for which all others may have been refused.
    fn differs(&self, message: &Message) -> bool {
        let smallest = match message.is_retained {
            true => self.smallest_bytes,
            false => self.smallest_unretained_bytes,
        };
        let doubled = message.content_bytes() * 2;
        smallest.is_none_or(|bytes| {
            bytes > 2 * SUSPECT_SIZE_BYTES && doubled <= bytes + SUSPECT_SIZE_BYTES
        })
    }
}

impl Denial {
    /// Whether each attempt costs a connection.
    fn closes(&self) -> bool {
        self.has_closed || self.refusal == Refusal::Closed
    }

    /// The messages of a long trial.
    fn trial_max(&self) -> usize {
        let is_expensive = self.closes() || self.trial.bytes > LARGE_BATCH_BYTES;
        if is_expensive {
            2
        } else {
            BRIDGE_TRIAL_MESSAGES
        }
    }

    /// Most trials send only the first message, which can neither overtake nor cost much.
    fn wants_more(&self) -> bool {
        let is_long = self.longest_trial < self.trial_max() || self.failures.is_multiple_of(8);
        self.trial.messages < if is_long { self.trial_max() } else { 1 }
    }

    fn wants_newest(&self) -> bool {
        self.phase == Phase::Trial
            && self.trial.with_newest.is_none()
            && self.failures.is_multiple_of(2)
    }

    /// The timestamp counts too, because `since` starts anew with each restart.
    fn has_expired(&self, now: &Now) -> bool {
        let (least, most) = BRIDGE_DENIAL_TIME;
        let age_ms = now.age_ms(self.first_timestamp_ms).unwrap_or(0);
        let is_old = Duration::from_millis(u64::try_from(age_ms).unwrap_or(0)) >= most;
        now.monotonic >= self.since + if is_old { least } else { most }
    }
}

#[derive(Debug, Default)]
pub(super) struct Denials {
    topics: BTreeMap<TopicKey, Denial>,
    /// Until when the budgets of small and of large trials are spent.
    spent_until: (Duration, Duration),
    accepted_at: Duration,
}

impl Denials {
    pub(super) fn turn(&mut self, topic: TopicKey, message: &Message, is_valid: bool) -> Turn {
        let Some(denial) = self.topics.get_mut(&topic) else {
            return Turn::Send;
        };
        match denial.phase {
            Phase::Expired => Turn::GiveUp(denial.refusal),
            Phase::Blocked { until } => {
                // So few were tried that they, and not their topic, may be the cause.
                let is_unclear = denial.longest_trial < denial.trial_max();
                let is_new = !denial.trial.has_untried && !until.is_zero();
                if is_unclear && is_new && denial.early_trials < 3 && topic != ANY_TOPIC {
                    denial.early_trials += 1;
                    denial.phase = Phase::Blocked {
                        until: Duration::ZERO,
                    };
                }
                Turn::Defer
            }
            // Otherwise each trial would make it a dead letter again.
            Phase::Trial if !is_valid && denial.trial.messages > 0 => Turn::Wait,
            Phase::Trial if Some(denial.trial.messages) < denial.trial.with_newest => {
                Turn::SendAlone
            }
            Phase::Trial if !denial.wants_more() && !denial.trial.differs(message) => {
                denial.trial.has_untried = true;
                Turn::Wait
            }
            Phase::Trial if denial.closes() || !denial.wants_more() => Turn::SendAlone,
            Phase::Trial => Turn::Send,
        }
    }

    /// Whether a trial ends with this message, the newest that is read. It finds the end of a run
    /// of bad messages.
    pub(super) fn choose_newest(&mut self, topic: TopicKey, message: &Message) -> bool {
        let is_open = |one: &&mut Denial| one.wants_newest() && one.trial.has_untried;
        let Some(denial) = self.topics.get_mut(&topic).filter(is_open) else {
            return false;
        };
        let is_new = denial.newest_offset.replace(message.offset) != Some(message.offset);
        denial.trial.with_newest = Some(denial.trial.messages + usize::from(is_new));
        is_new
    }

    pub(super) fn handle_sent(&mut self, topic: TopicKey, message: &Message) {
        if let Some(denial) = self.topics.get_mut(&topic) {
            denial.trial.add(message);
        }
    }

    /// Returns the key under which the denial is kept.
    pub(super) fn handle_denied(
        &mut self,
        now: &Now,
        topic: TopicKey,
        message: &Message,
        refusal: Refusal,
    ) -> TopicKey {
        let fits = self.has_space() || self.topics.contains_key(&topic);
        let key = if fits { topic } else { ANY_TOPIC };
        let is_large = |one: &&Denial| one.trial.bytes > LARGE_BATCH_BYTES;
        let is_secondary = message.content_bytes() > LARGE_BATCH_BYTES
            && self.topics.values().filter(is_large).count() >= 2;
        let denial = self.topics.entry(key).or_insert_with(|| Denial {
            name: String::from_iter(message.topic.chars().take(NAME_CHARACTERS)).into(),
            refusal,
            has_closed: false,
            since: now.monotonic,
            first_timestamp_ms: message.timestamp_ms,
            phase: Phase::Trial,
            failures: 0,
            longest_trial: 0,
            early_trials: 0,
            is_secondary,
            newest_offset: None,
            trial: Trial::default(),
        });
        denial.refusal = refusal;
        if denial.trial.messages == 0 {
            denial.trial.add(message);
        }
        key
    }

    /// The connection has ended right after the reason code for a message of this topic.
    pub(super) fn handle_closed(&mut self, topic: TopicKey) {
        if let Some(denial) = self.topics.get_mut(&topic) {
            denial.has_closed = true;
        }
    }

    pub(super) fn has_closed(&self, topic: TopicKey) -> bool {
        self.topics.get(&topic).is_some_and(|one| one.has_closed)
    }

    pub(super) fn has_space(&self) -> bool {
        self.topics.len() < BRIDGE_DENIED_TOPICS_MAX
    }

    /// The broker accepts messages, so a denial is no outage.
    pub(super) fn note_acceptance(&mut self, now: &Now) {
        self.accepted_at = now.monotonic;
    }

    pub(super) fn handle_accepted(&mut self, now: &Now, topic: TopicKey, has_overtaken: bool) {
        self.note_acceptance(now);
        let Some(ended) = self.topics.remove(&topic) else {
            return;
        };
        debug_assert_eq!(
            ended.phase,
            Phase::Trial,
            "only a trial sends a denied topic"
        );
        // The broker's policy has changed, perhaps for the other topics too.
        let has_changed = ended.failures > 0 && !has_overtaken && ended.refusal != Refusal::QUOTA;
        for other in self.topics.values_mut().take_while(|_| has_changed) {
            if let Phase::Blocked { until } = &mut other.phase {
                *until = Duration::ZERO;
            }
        }
    }

    /// Ends the trial of a topic, and plans the next.
    pub(super) fn block(&mut self, now: &Now, topic: TopicKey) {
        let count = self.topics.len();
        let Some(denial) = self
            .topics
            .get_mut(&topic)
            .filter(|one| one.phase == Phase::Trial)
        else {
            return;
        };
        let (packets, connection) = BRIDGE_ATTEMPT_BYTES;
        let each = if denial.closes() { connection } else { packets };
        let bytes = denial.trial.bytes + denial.trial.messages * each;
        let factor = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let spent_until = match denial.trial.bytes > LARGE_BATCH_BYTES {
            true => &mut self.spent_until.1,
            false => &mut self.spent_until.0,
        };
        let affordable = now.monotonic.max(*spent_until) + BRIDGE_TRIAL_BYTE_TIME * factor(bytes);
        let pause = (now.monotonic.saturating_sub(denial.since) / 4).max(Duration::from_secs(1));
        // The next trial is likely to be a short one.
        let round_bytes = bytes
            .div_ceil(denial.trial.messages.max(1))
            .saturating_mul(count);
        let early = match denial.is_secondary {
            true => now.monotonic + BRIDGE_DENIAL_TIME.1,
            false => now.monotonic + pause * factor(round_bytes.div_ceil(CHEAP_TRIAL_BYTES)),
        };
        let until = if topic == ANY_TOPIC {
            // Its trial repeats everything, so it follows that of another topic.
            now.monotonic + BRIDGE_DENIAL_TIME.1
        } else if affordable <= early {
            *spent_until = affordable;
            affordable
        } else {
            early
        };
        denial.phase = Phase::Blocked { until };
        denial.failures += 1;
        denial.longest_trial = denial.longest_trial.max(denial.trial.messages);
    }

    pub(super) fn is_any_due(&self, now: &Now) -> bool {
        let has_space = self.has_space();
        self.topics
            .iter()
            .any(|(key, one)| is_due(now, (*key, one), has_space))
    }

    /// Unblocks the topics that are due. A broker that accepts nothing counts as an outage, so
    /// nothing expires then.
    pub(super) fn release(&mut self, now: &Now) -> Vec<TopicKey> {
        let (mut released, has_space) = (Vec::new(), self.has_space());
        let is_accepting = now.monotonic < self.accepted_at + BRIDGE_DENIAL_TIME.0;
        for (key, denial) in &mut self.topics {
            if is_due(now, (*key, denial), has_space) {
                // A topic whose trial was brought forward is likely to be accepted now.
                let is_planned = denial.phase
                    != Phase::Blocked {
                        until: Duration::ZERO,
                    };
                let has_expired = is_planned && is_accepting && denial.has_expired(now);
                denial.phase = if has_expired {
                    Phase::Expired
                } else {
                    Phase::Trial
                };
                denial.trial = Trial::default();
                released.push(*key);
            }
        }
        released
    }

    /// Forgets the unblocked topics of which nothing waits.
    pub(super) fn retain(&mut self, is_waiting: impl Fn(TopicKey) -> bool) {
        (self.topics)
            .retain(|key, one| matches!(one.phase, Phase::Blocked { .. }) || is_waiting(*key));
        if self.topics.is_empty() {
            self.spent_until = Default::default();
        }
    }

    pub(super) fn forget(&mut self, topic: TopicKey) {
        self.topics.remove(&topic);
    }

    pub(super) fn wants_more(&self) -> bool {
        self.topics
            .values()
            .any(|one| one.phase == Phase::Trial && one.wants_more() || one.wants_newest())
    }

    pub(super) fn refusal(&self, topic: TopicKey) -> Option<Refusal> {
        self.topics.get(&topic).map(|one| one.refusal)
    }

    pub(super) fn count(&self) -> usize {
        self.topics.len()
    }

    /// How the broker denies one of these topics, which have their names at the broker.
    pub(super) fn refusal_of_any(&self, is_wanted: impl Fn(&str) -> bool) -> Option<String> {
        let denial = self
            .topics
            .values()
            .find(|denial| is_wanted(&denial.name))?;
        Some(denial.refusal.to_string())
    }

    /// For the status.
    pub(super) fn fault(&self) -> Option<String> {
        let Denial { name, refusal, .. } = self.topics.values().min_by_key(|one| one.since)?;
        let others = match self.topics.len() - 1 {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        Some(format!(
            "the broker denies topic {name:?}{others} ({refusal}), so those messages wait; check \
             the broker's limits and the bridge's right to publish"
        ))
    }
}

fn is_due(now: &Now, (key, denial): (TopicKey, &Denial), has_space: bool) -> bool {
    matches!(denial.phase, Phase::Blocked { until }
        if until <= now.monotonic || key == ANY_TOPIC && has_space)
}

//! What keeps MQTT messages from being stored and delivered as the operator intends.

use std::time::Duration;

use crate::limits::{CLIENT_ID_CHARS_MAX, DROPPING_CLIENTS_MAX, REFUSAL_WARNING_TIME};
use crate::{Facts, Finding, text};

/// What ends the warning about a rule that bypasses a transform.
pub const BYPASS_ADVICE: &str = "give the new topic the same transform, or undo the change; if it \
    is intended, route these messages by a rule with untransformed=true";

/// The facts of one shard.
#[derive(Debug, Default)]
pub struct Intake {
    /// The clients whose messages were dropped recently.
    pub drops: Vec<ClientDrops>,
    /// Why the configured rules are not in force.
    pub postponed_rules: Option<String>,
    /// One sentence for each rule that routes messages past a transform.
    pub bypasses: Vec<String>,
    /// The connected subscribers that keep falling behind.
    pub slow_subscribers: Vec<SlowSubscriber>,
    /// The MQTT topic of a command that waits until the time is known.
    pub untimed_command: Option<String>,
}

/// How many of the MQTT topics that a user may read are overdue.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sensors {
    /// All of those topics.
    pub topic_count: u64,
    /// The overdue ones.
    pub quiet_count: u64,
    /// Some messages have not been examined, so fewer topics may be quiet.
    pub is_upper_bound: bool,
}

impl Sensors {
    /// It is never a warning: a topic of rare events, or of a removed sensor, is quiet too.
    pub(crate) fn finding(self) -> Option<Finding> {
        let bound = if self.is_upper_bound { "up to " } else { "" };
        let detail = format!(
            "{bound}{} quiet of {}; see `sluice mqtt topics --quiet-first`",
            self.quiet_count,
            text::count(self.topic_count, "MQTT topic"),
        );
        (self.quiet_count > 0).then(|| Finding::ok("sensors", detail))
    }
}

/// A subscriber whose backlog does not shrink.
#[derive(Clone, Debug)]
pub struct SlowSubscriber {
    /// Its client identifier, or the filter of a shared subscription.
    pub name: String,
    /// For how long it has been falling behind.
    pub behind_seconds: u64,
    /// The records after its position, including those that it has not subscribed to.
    pub backlog_count: u64,
}

/// The dropped messages of one client.
#[derive(Clone, Debug)]
pub struct ClientDrops {
    client_id: String,
    count: u64,
    last_at: Duration,
    last_reason: String,
}

/// The latest clients of a shard whose messages were dropped, the newest last.
#[derive(Debug, Default)]
pub struct Drops(Vec<ClientDrops>);

impl Drops {
    /// A message that can never be stored was dropped.
    pub fn handle_dropped(&mut self, now: Duration, client_id: &str, reason: &str) {
        let client_id: String = client_id.chars().take(CLIENT_ID_CHARS_MAX).collect();
        let known = self.0.iter().position(|one| one.client_id == client_id);
        let earlier = known.map_or(0, |index| self.0.remove(index).count);
        if self.0.len() >= DROPPING_CLIENTS_MAX {
            self.0.remove(0);
        }
        self.0.push(ClientDrops {
            client_id,
            count: earlier + 1,
            last_at: now,
            last_reason: reason.to_owned(),
        });
    }

    /// Those that are still a warning.
    pub fn recent(&self, now: Duration) -> Vec<ClientDrops> {
        let is_recent = |one: &&ClientDrops| now < one.last_at + REFUSAL_WARNING_TIME;
        self.0.iter().filter(is_recent).cloned().collect()
    }
}

pub(crate) fn examine(facts: &Facts) -> Vec<Finding> {
    let all = || facts.shards.iter().map(|one| &one.mqtt_intake);
    let bypasses = all().flat_map(|one| &one.bypasses);
    let bypasses = bypasses.map(|one| Finding::warning("mqtt rules", one).advise(BYPASS_ADVICE));
    let postponed = all().flat_map(|one| &one.postponed_rules).map(|reason| {
        let detail = format!("the configured MQTT rules are not in force yet: {reason}");
        Finding::warning("mqtt rules", detail)
            .advise("the broker retries; check the disk and `sluice cluster health`")
    });
    let drops = of_drops(all().flat_map(|one| &one.drops).collect());
    let slow = of_slow_subscribers(&Vec::from_iter(all().flat_map(|one| &one.slow_subscribers)));
    let untimed = all().find_map(|intake| intake.untimed_command.as_deref());
    let untimed = untimed.map(|topic| of_untimed(topic, facts));
    bypasses
        .chain(postponed)
        .chain(drops)
        .chain(slow)
        .chain(untimed)
        .collect()
}

fn of_untimed(topic: &str, facts: &Facts) -> Finding {
    let mut detail =
        "commands wait until the time is known, because they may have expired".to_owned();
    if !facts.process.hides_clients {
        detail = format!("{detail}; for example, {topic:?}");
    }
    Finding::warning("commands", detail).advise(format!(
        "they are judged when the centre or a time server responds; enable NTP, or {}",
        crate::forwarding::centre_clock_advice(facts)
    ))
}

fn of_slow_subscribers(all: &[&SlowSubscriber]) -> Option<Finding> {
    let worst = all.iter().max_by_key(|slow| slow.backlog_count)?;
    let name: String = worst.name.chars().take(CLIENT_ID_CHARS_MAX).collect();
    let mut detail = format!(
        "MQTT subscriber {name:?} has not kept up for {}, and is {} behind",
        text::duration(worst.behind_seconds),
        text::count(worst.backlog_count, "record"),
    );
    if all.len() > 1 {
        detail = format!("{detail}; {} subscribers are affected", all.len());
    }
    let advice = "raise mqtt.send.window if it acknowledges in batches; otherwise make it read \
                  and acknowledge faster, narrow its filters, or share the subscription among \
                  more clients; its messages wait until retention deletes them";
    Some(Finding::warning("mqtt subscribers", detail).advise(advice))
}

fn of_drops(mut all: Vec<&ClientDrops>) -> Option<Finding> {
    let last = *all.iter().max_by_key(|one| one.last_at)?;
    let own = all.extract_if(.., |one| one.client_id == last.client_id);
    let count = text::count(own.map(|one| one.count).sum::<u64>(), "message");
    let (client_id, reason) = (&last.client_id, &last.last_reason);
    let mut detail = format!("dropped {count} of MQTT client {client_id:?} ({reason})");
    let mut others = Vec::from_iter(all.iter().map(|one| format!("{:?}", one.client_id)));
    others.sort_unstable();
    others.dedup();
    if others.len() > 5 {
        others.splice(5.., ["others".to_owned()]);
    }
    if !others.is_empty() {
        detail = format!("{detail}, and messages of {}", others.join(", "));
    }
    let advice =
        "fix the client or what refuses it: with MQTT 3 or QoS 0, the client does not know";
    Some(Finding::warning("mqtt clients", detail).advise(advice))
}

#[cfg(test)]
mod tests {
    use super::{DROPPING_CLIENTS_MAX, Drops, Duration, REFUSAL_WARNING_TIME, of_drops};

    #[test]
    fn the_newest_client_is_named_even_when_the_table_is_full() {
        let (mut drops, now) = (Drops::default(), Duration::from_secs(1));
        for number in 0..1000 {
            drops.handle_dropped(Duration::ZERO, &number.to_string(), "denied");
        }
        drops.handle_dropped(now, "boiler", "denied");
        drops.handle_dropped(now, "boiler", "too large");
        let recent = drops.recent(now);
        assert_eq!(recent.len(), DROPPING_CLIENTS_MAX);
        let detail = of_drops(recent.iter().collect()).unwrap().detail;
        assert!(detail.starts_with("dropped 2 messages of MQTT client \"boiler\" (too large)"));
        assert!(drops.recent(now + REFUSAL_WARNING_TIME).is_empty());
    }
}

//! Records that do not reach their destination, or not usably, although no link has a fault.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use storage_policy::readers::{Reader, ReaderKind};

use crate::limits::LAG_WARNING_SECONDS;
use crate::settings::IncompleteMirror;
use crate::text::count;
use crate::{Facts, Finding};

/// Dead letters can still be delivered, so they are no losses, and the loss list lacks them.
pub(crate) const DEAD_LETTERS_CHECK: &str = "dead letters";

/// What one shard knows of this.
#[derive(Debug, Default)]
pub struct Forwarding {
    /// The commands of the downlinks.
    pub commands: crate::commands::Commands,
    /// See [`crate::keys`].
    pub misplaced_keys: Vec<crate::keys::MisplacedKeys>,
    /// See [`crate::targets`].
    pub harmful_targets: Vec<crate::targets::HarmfulTarget>,
    /// One for each mirror with `status.interval`.
    pub status_topics: Vec<StatusTopic>,
    /// Mirrors that are configured and have not loaded their state.
    pub not_started: Vec<String>,
    /// Only on shard 0.
    pub incomplete: Vec<IncompleteMirror>,
    /// Only on shard 0: mirrors, each with the keys and values that only an upgrade has recorded.
    pub recorded_keys: Vec<(String, Vec<String>)>,
    /// Only on shard 0.
    pub harmful_topics: Vec<HarmfulTopic>,
    /// Of the partitions that the shard leads.
    pub rejected: Vec<Rejected>,
    /// The transforms whose rejected records become dead letters, on whichever node.
    pub transforms_with_dead_letters: Vec<String>,
    /// Of the partitions that the shard leads.
    pub dead_letters: Vec<DeadLetters>,
    /// The cause of the last dead letter in those partitions, by the name of its bridge.
    pub bridge_causes: BTreeMap<String, String>,
    /// Mirrors without `schemas.url`, each with a subject whose ids only the local registry knows.
    pub untranslated: Vec<(String, String)>,
    /// Mirrors, each with a topic of which the centre refuses timestamps.
    pub untimed: Vec<(String, String)>,
    /// Mirrors, each with a target of the connection events that other sites may write to too.
    pub shared_event_targets: Vec<(String, String)>,
    /// Seconds for which a record has waited for each reader.
    pub waits: Vec<(Reader, u64)>,
    /// How long the windows of each mirror may keep it from sending.
    pub closed_seconds: BTreeMap<String, u64>,
}

/// The topic for a mirror's status records, whose responses show the centre's clock.
#[derive(Debug)]
pub struct StatusTopic {
    /// Its name at the centre.
    pub name: String,
    /// Why the centre does not take them.
    pub fault: Option<String>,
}

/// A program's private topic that a mirror still forwards, although only a wildcard matches it.
#[derive(Debug)]
pub struct HarmfulTopic {
    /// The name of the mirror.
    pub mirror: String,
    /// The name of the topic.
    pub topic: String,
    /// What is wrong with forwarding it, as the end of a sentence about it.
    pub harm: &'static str,
}

/// A partition with dead letters that no command sends again.
#[derive(Debug)]
pub struct Rejected {
    /// Who writes to it.
    pub by: Rejecter,
    /// Its topic.
    pub topic: String,
    /// What it holds.
    pub offsets: Range<i64>,
}

/// A writer of [`Rejected`] records, with its name.
#[derive(Debug)]
pub enum Rejecter {
    /// A transform between topics.
    Transform(String),
    /// A transform on a mirror.
    MirrorTransform {
        /// The name of the transform.
        name: String,
        /// The name of the mirror.
        mirror: String,
        /// The topic that still has the original records.
        input_topic: String,
    },
    /// A mirror's downlink.
    Downlink(String),
    /// A mirror or bridge that no longer forwards their topic.
    Orphan(Reader),
}

/// Dead letters that nobody has asked to send again.
#[derive(Debug)]
pub struct DeadLetters {
    /// The mirrors that write to their topic.
    pub mirrors: Vec<String>,
    /// That topic.
    pub topic: String,
    /// Their number.
    pub records: u64,
    /// Why the centre has refused the last of them.
    pub cause: Option<String>,
}

fn shards(facts: &Facts) -> impl Iterator<Item = &Forwarding> {
    facts.shards.iter().map(|one| &one.forwarding)
}

/// What to do so that the node learns the centre's time.
pub(crate) fn centre_clock_advice(facts: &Facts) -> String {
    let topics = shards(facts).flat_map(|shard| &shard.status_topics);
    let Some(StatusTopic { name, fault }) = topics.max_by_key(|topic| topic.fault.is_some()) else {
        return "set a mirror's status.interval, which reads the centre's clock".to_owned();
    };
    match fault {
        Some(fault) => format!(
            "let the mirror's user write to the centre's topic {name}, which shows the centre's \
             clock ({fault})"
        ),
        None => format!(
            "check the uplink, and that the centre's topic {name} has \
             message.timestamp.type=LogAppendTime"
        ),
    }
}

/// The checks of this node's part.
pub(crate) fn examine(facts: &Facts) -> Vec<Finding> {
    let mut findings = unwritten_keys(facts);
    for mirror in BTreeSet::from_iter(shards(facts).flat_map(|one| &one.not_started)) {
        let name = format!("mirror {mirror}");
        findings.push(Finding::unknown(&name, "it has not started"));
    }
    for (mirror, subject) in shards(facts).flat_map(|one| &one.untranslated) {
        let detail = format!(
            "mirror {mirror} has no schemas.url, so the centre cannot decode records with the \
             schema ids of subject {subject}"
        );
        let advice = "set schemas.url to the centre's registry and restart, or import its ids here";
        findings.push(Finding::warning(&format!("schemas {mirror}"), detail).advise(advice));
    }
    if let Some((mirror, topic)) = shards(facts).flat_map(|one| &one.untimed).next() {
        let detail = format!(
            "the centre refuses the timestamps of topic {topic} that are outside its limits, so \
             mirror {mirror} replaces them and marks those records"
        );
        let advice = "check the clocks of this machine (`timedatectl`) and of the producers, and \
                      the topic's limits message.timestamp.*.max.ms at the centre";
        findings.push(Finding::warning("clock", detail).advise(advice));
    }
    // No warning, because it is right for a single site.
    for (mirror, target) in shards(facts).flat_map(|shard| &shard.shared_event_targets) {
        let detail = format!(
            "if other sites also send connection events to topic {target}, they overwrite each \
             other's clients; then put {{site}} into the target of mirror {mirror}"
        );
        findings.push(Finding::ok(&format!("events {mirror}"), detail));
    }
    findings.extend(crate::commands::examine(facts));
    findings.extend(crate::tables::examine(facts));
    findings.extend(crate::keys::examine(facts));
    findings.extend(crate::targets::examine(facts));
    findings.extend(dead_letters(facts));
    findings.extend(
        shards(facts)
            .flat_map(|one| &one.rejected)
            .filter_map(rejected),
    );
    findings.extend(late_readers(facts));
    findings
}

fn unwritten_keys(facts: &Facts) -> Vec<Finding> {
    let incomplete = shards(facts).flat_map(|shard| &shard.incomplete);
    let mut findings = Vec::from_iter(incomplete.map(IncompleteMirror::finding));
    // No warning, because the mirror sends as it always has.
    for (mirror, lines) in shards(facts).flat_map(|shard| &shard.recorded_keys) {
        let values = lines.join(", ");
        let detail = format!("mirror {mirror} keeps {values} from before an upgrade");
        let advice = "write these keys into its table, or add --site to --mirror-to, because a \
                      new data directory lacks them";
        findings.push(Finding::ok(&format!("settings {mirror}"), detail).advise(advice));
    }
    findings
}

/// The cause of the last dead letter, for advice. Another broker's words must not look like a
/// command.
fn cause_text(cause: Option<&String>) -> String {
    cause.map_or_else(String::new, |text| {
        format!(" (last: {})", text.replace('`', "'"))
    })
}

/// As [`cause_text`], for a bridge. Only the leader of its dead-letter topic knows the cause.
pub(crate) fn bridge_cause_text(facts: &Facts, bridge: &str) -> String {
    cause_text(shards(facts).find_map(|shard| shard.bridge_causes.get(bridge)))
}

fn dead_letters(facts: &Facts) -> Option<Finding> {
    let all = || shards(facts).flat_map(|one| &one.dead_letters);
    let most = all().max_by_key(|one| one.records)?;
    let (mirrors, records) = (most.mirrors.join(" or "), count(most.records, "record"));
    let (mirror, topic) = (most.mirrors.first()?, &most.topic);
    let mut detail = format!(
        "mirror {mirrors} could not deliver {records}, now in a dead-letter topic: {topic}"
    );
    if let others @ 1.. = all().count() - 1 {
        detail = format!("{detail} (and {others} more topics)");
    }
    let cause = cause_text(most.cause.as_ref());
    let advice = format!(
        "fix the cause at the centre{cause}, then run `sluice mirror retry {mirror}`; or give them up \
         with `sluice mirror forget {mirror} --topic {topic}`"
    );
    Some(Finding::warning(DEAD_LETTERS_CHECK, detail).advise(advice))
}

fn rejected(Rejected { by, topic, offsets }: &Rejected) -> Option<Finding> {
    let (failure, remedy) = match by {
        Rejecter::Transform(name) => (
            format!("transform {name} failed on"),
            format!(
                "see `sluice transform logs {name}`; to process them again, deploy the corrected \
                 transform with --from-offset, which repeats later outputs"
            ),
        ),
        Rejecter::MirrorTransform {
            name,
            mirror,
            input_topic,
        } => (
            format!("transform {name} failed on"),
            format!(
                "see `sluice transform logs {name}`, and correct the transform; `sluice mirror \
                 replay {mirror} --topic {input_topic} --from TIME` then sends them, and repeats \
                 the other records since TIME, which must be before the first failure, as in -2h"
            ),
        ),
        Rejecter::Downlink(name) => (
            format!("downlink {name} could not store"),
            "check the settings of the local topic".to_owned(),
        ),
        Rejecter::Orphan(reader) => (
            format!("{reader}, which no longer forwards their topic, could not deliver"),
            format!(
                "restore its settings and retry them, or give them up with {}",
                forget_command(reader, topic)
            ),
        ),
    };
    let records = count(offsets.end.abs_diff(offsets.start), "record");
    let detail = format!("{failure} {records}, now in its dead-letter topic {topic}");
    let advice = format!(
        "{remedy}; `sluice topic trim {topic} --offset {}` deletes the dead letters and ends \
         this warning",
        offsets.end
    );
    (!offsets.is_empty()).then(|| Finding::warning(DEAD_LETTERS_CHECK, detail).advise(advice))
}

fn forget_command(Reader { kind, name }: &Reader, topic: &str) -> String {
    match *kind == ReaderKind::Bridge {
        true => format!("`sluice mqtt forget {name} --topic {topic}`"),
        false => format!("`sluice mirror forget {name} --topic {topic}`"),
    }
}

fn late_readers(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    for shard in shards(facts) {
        for (Reader { kind, name }, seconds) in &shard.waits {
            let (closed_seconds, advice) = match kind {
                ReaderKind::Mirror => (
                    shard.closed_seconds.get(name).copied().unwrap_or(0),
                    "check the uplink, the centre's quota, rate.bytes.per.second and windows",
                ),
                ReaderKind::Bridge => (0, "check the link to that broker"),
                ReaderKind::Transform => (0, "see `sluice transform list`"),
                // Uploads have a schedule, by which the tier judges them.
                ReaderKind::Upload => continue,
            };
            let detail = format!("{} {name} is more than an hour behind", kind.name());
            let finding = Finding::warning(&format!("lag {name}"), detail).advise(advice);
            if *seconds > LAG_WARNING_SECONDS + closed_seconds && !findings.contains(&finding) {
                findings.push(finding);
            }
        }
    }
    findings
}

/// The same on every node.
pub(crate) fn harmful_topics(facts: &Facts) -> impl Iterator<Item = Finding> {
    let topics = shards(facts).flat_map(|shard| &shard.harmful_topics);
    topics.map(harmful_topic)
}

fn harmful_topic(
    HarmfulTopic {
        mirror,
        topic,
        harm,
    }: &HarmfulTopic,
) -> Finding {
    let detail = format!("mirror {mirror} forwards topic {topic}, which {harm}");
    let advice = format!(
        "to keep it, add its full name to `topics`. To stop it, then remove that name again and \
         run `sluice mirror forget {mirror} --topic {topic}`"
    );
    Finding::warning(&format!("topics {mirror}"), detail).advise(advice)
}

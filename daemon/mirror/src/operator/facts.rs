//! What the mirrors of a shard contribute to the health checks.

use std::collections::BTreeMap;

use daemon_config::downlink::topics_of;
use daemon_config::mirror::MirrorConfig;
use daemon_node::partition::Partition;
use daemon_node::readers::names::Table;
use daemon_node::shard::Shard;
use health::forwarding::{DeadLetters, Forwarding, HarmfulTopic, Rejected, Rejecter, StatusTopic};
use health::keys::MisplacedKeys;
use mirror_policy::limits::KEY_LANES_MAX;
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use mirror_state::dead_letter::LetterWriter;
use storage_policy::readers::{Reader, ReaderKind};

use crate::forward::Forwarders;
use crate::forward::retry::source_of;
use crate::forward::selection::{TopicSelection, select};
use crate::link::connection::Host;
use crate::operator::fleet::closed_seconds;
use crate::operator::targets::harmful_targets;

pub(crate) fn report(shard: &Shard, facts: &mut Forwarding) {
    let forwarders = Forwarders::of(shard);
    for config in &shard.settings().mirrors {
        (facts.closed_seconds).insert(config.name.clone(), closed_seconds(config));
        if shard.id() == 0 {
            add_unwritten_keys(shard, config, facts);
        }
        if !config.is_complete() {
            continue;
        }
        if forwarders.runner(&config.name).is_none() {
            facts.not_started.push(config.name.clone());
        }
        let runner = forwarders.runner(&config.name);
        let harmful = runner.iter().flat_map(|runner| harmful_targets(runner));
        facts.harmful_targets.extend(harmful);
        let misplaced = runner
            .as_ref()
            .map(|runner| runner.inspect(|mirror, _| mirror.misplaced_keys()));
        for (target, counts) in misplaced.into_iter().flatten() {
            facts.misplaced_keys.push(MisplacedKeys {
                mirror: config.name.clone(),
                target,
                used_count: counts.used_count,
                partition_count: counts.partition_count,
                is_rekey_off: !config.rekeys,
                is_limited: counts.partition_count > KEY_LANES_MAX,
            });
        }
        if let Some(runner) = runner.as_ref().filter(|_| config.status_interval.is_some()) {
            facts.status_topics.push(StatusTopic {
                name: config.status_topic.clone(),
                fault: runner.inspect(|mirror, _| mirror.status_fault()),
            });
        }
        if let Some(topic) = runner.and_then(|runner| runner.untimed_topic()) {
            facts.untimed.push((config.name.clone(), topic));
        }
        if shard.id() == 0 {
            add_harmful_topics(shard, config, facts);
            if let Some(topic) = &shard.settings().mqtt_events_topic
                && config.priority_of(topic).is_some()
                && !config.target.has_site()
            {
                let target = config.target.of("", topic);
                facts
                    .shared_event_targets
                    .push((config.name.clone(), target));
            }
        }
        add_downlink(shard, config, facts);
    }
    for partition in shard.state().partitions().all() {
        // The dead letters of transforms are not named after a topic.
        let source = partition.topic().strip_suffix(DEAD_LETTER_SUFFIX);
        let Some(source) = source.filter(|_| partition.is_ready()) else {
            continue;
        };
        let has_source = shard.catalog().topic(source).is_some();
        if has_source {
            add_dead_letters(forwarders, &partition, facts);
        }
        add_bridge_causes(shard, &partition, facts);
        add_orphaned_letters(shard, &partition, has_source, facts);
    }
}

fn add_unwritten_keys(shard: &Shard, config: &MirrorConfig, facts: &mut Forwarding) {
    facts.incomplete.extend(config.missing_keys());
    let lines = shard.settings().unwritten_lines(&config.name);
    if !lines.is_empty() {
        facts.recorded_keys.push((config.name.clone(), lines));
    }
}

/// Reports the dead letters that are held although their writer's own checks no longer show them.
fn add_orphaned_letters(
    shard: &Shard,
    letters: &Partition,
    has_source: bool,
    facts: &mut Forwarding,
) {
    let (settings, mut counts) = (shard.settings(), BTreeMap::new());
    let forwards = |name: &str| {
        let mut mirrors = settings.mirrors.iter();
        has_source
            && mirrors.any(|config| config.name == name && source_of(config, letters).is_some())
    };
    let has_bridge = |name: &str| {
        let mut bridges = settings.mqtt_bridges.iter();
        bridges.any(|config| config.name == name && config.forward.is_enabled())
    };
    for (run, writer) in Forwarders::of(shard).undelivered_letters(shard, letters) {
        let reader = match writer {
            LetterWriter::Mirror(name) if !forwards(&name) => {
                Reader::new(ReaderKind::Mirror, &name)
            }
            LetterWriter::Bridge(name) if !has_bridge(&name) => {
                Reader::new(ReaderKind::Bridge, &name)
            }
            LetterWriter::Mirror(_)
            | LetterWriter::Bridge(_)
            | LetterWriter::AnyMirror
            | LetterWriter::Downlink
            | LetterWriter::Other => continue,
        };
        *counts.entry(reader).or_insert(0) += run.end - run.start;
    }
    let end = letters.high_watermark();
    facts
        .rejected
        .extend(counts.into_iter().map(|(reader, count)| Rejected {
            by: Rejecter::Orphan(reader),
            topic: letters.topic().to_string(),
            offsets: end - count..end,
        }));
}

fn add_downlink(shard: &Shard, config: &MirrorConfig, facts: &mut Forwarding) {
    let Some(topics) = topics_of(config) else {
        return;
    };
    let catalog = shard.catalog();
    for partition in shard.state().partitions().all() {
        let source = partition.topic().strip_suffix(DEAD_LETTER_SUFFIX);
        let is_copied =
            |name: &str| topics.centre_of(name).is_some() && catalog.topic(name).is_some();
        if partition.is_ready() && source.is_some_and(is_copied) {
            let (count, end) = (
                Forwarders::of(shard)
                    .letter_writers
                    .count(shard, &partition, 0, |writer| {
                        *writer == LetterWriter::Downlink
                    }),
                partition.high_watermark(),
            );
            facts.rejected.push(Rejected {
                by: Rejecter::Downlink(config.name.clone()),
                topic: partition.topic().to_string(),
                // Only their number and their end are reported.
                offsets: end - count..end,
            });
        }
    }
}

fn add_harmful_topics(shard: &Shard, config: &MirrorConfig, facts: &mut Forwarding) {
    for topic in shard.catalog().topics_by_name() {
        if let TopicSelection::Continued(_, kind) = select(shard, config, &topic.name)
            && let Some(harm) = kind.harm()
        {
            facts.harmful_topics.push(HarmfulTopic {
                mirror: config.name.clone(),
                topic: topic.name.to_string(),
                harm,
            });
        }
    }
}

fn add_bridge_causes(shard: &Shard, partition: &Partition, facts: &mut Forwarding) {
    for (writer, cause) in Forwarders::of(shard).letter_writers.causes(partition) {
        if let LetterWriter::Bridge(name) = writer {
            let names = Table::Bridges.load(&shard.catalog());
            (facts.bridge_causes).insert(names.current(&name).to_owned(), cause);
        }
    }
}

fn add_dead_letters(forwarders: &Forwarders, partition: &Partition, facts: &mut Forwarding) {
    let (mut mirrors, mut records) = (Vec::new(), 0);
    let runners = forwarders.runners.borrow();
    for runner in runners
        .iter()
        .filter(|one| source_of(one.config(), partition).is_some())
    {
        let name = runner.config().name.clone();
        let Some(retries) = runner.retries.borrow().get(&partition.topic_id()).cloned() else {
            return facts.not_started.push(name);
        };
        let first = retries.end.get().unwrap_or(0);
        let count = forwarders
            .letter_writers
            .count(runner.shard(), partition, first, |writer| {
                writer.is_retried_by(&name)
            });
        mirrors.extend((count > 0).then_some(name));
        records += count.unsigned_abs();
    }
    if !mirrors.is_empty() {
        let mut causes = forwarders.letter_writers.causes(partition).into_iter();
        let cause = causes.find(|(writer, _)| !matches!(writer, LetterWriter::Bridge(_)));
        facts.dead_letters.push(DeadLetters {
            cause: cause.map(|(_, cause)| cause),
            mirrors,
            topic: partition.topic().to_string(),
            records,
        });
    }
}

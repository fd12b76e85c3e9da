//! `sluice mirror retry`: dead letters are sent again.
//!
//! What it is        a dead-letter topic as one more source of the mirror, which ends at the offset
//!                   that the topic had when the operator asked. So a retry has the mirror's
//!                   guarantees, and a record that is refused again waits for the next request.
//! Invariants        1. the end offset is durable before the request is answered.
//!                   2. retention keeps the letters of a request until they are sent.

use std::rc::Rc;

use config::mirror::MirrorConfig;
use mirror::{DEAD_LETTER_SUFFIX, SourceKey, SourceStart, StateKey};
use node::partition::Partition;
use node::shard::Shard;

use super::MirrorService;
use super::runner::{Runner, write_state};

/// A dead-letter topic, and how many of its records a request has added to the retry.
pub(crate) type Queued = (String, i64);

/// The result of a request.
#[derive(Default)]
pub(crate) struct Retried {
    pub(crate) queued: Vec<Queued>,
    /// Compacted topics whose letters were not queued, since they could overwrite newer values.
    pub(crate) refused: Vec<String>,
}

impl MirrorService {
    /// Sends the dead letters of a mirror on this shard again: those of one topic, or all.
    ///
    /// Errors: why not, for the operator.
    pub(crate) async fn retry(
        &self,
        shard: &Rc<Shard>,
        name: &str,
        topic: Option<&str>,
        is_forced: bool,
    ) -> Result<Retried, String> {
        let runners = self.runners.borrow().clone();
        let runner = runners.iter().find(|one| one.config().name == name);
        let runner = runner.ok_or("the mirror has not started yet")?;
        let mut retried = Retried::default();
        for partition in shard.state().partitions().all() {
            let letters: &str = partition.topic();
            let Some((source, _)) = source_of(runner.config(), &partition) else {
                continue;
            };
            if !partition.is_ready() || topic.is_some_and(|one| one != source && one != letters) {
                continue;
            }
            let (topic_id, end) = (partition.topic_id(), partition.high_watermark());
            let request = (name.to_owned(), topic_id);
            let before = self.retries.borrow().get(&request).copied().unwrap_or(0);
            let count = end - before.max(partition.log().log_start_offset());
            if count <= 0 {
                continue;
            }
            if !is_forced && is_compacted(shard, source) {
                retried.refused.push(source.to_owned());
                continue;
            }
            let key = StateKey::Retry(name.to_owned(), topic_id).encode();
            if !write_state(shard, key, end.to_be_bytes().to_vec()).await {
                return Err("failed to store the request".to_owned());
            }
            self.retries.borrow_mut().insert(request, end);
            self.follow_retry(shard, runner, &partition);
            retried.queued.push((letters.to_owned(), count));
        }
        Ok(retried)
    }

    /// The first dead letter of a partition that a mirror has yet to send again, and its priority.
    pub(super) fn pending_retry(
        &self,
        config: &MirrorConfig,
        partition: &Partition,
    ) -> Option<(i64, u8)> {
        let (_, priority) = source_of(config, partition)?;
        let start = partition.log().log_start_offset();
        let runners = self.runners.borrow();
        let Some(runner) = runners.iter().find(|one| one.config().name == config.name) else {
            // The requests may not be loaded yet.
            return Some((start, priority));
        };
        let request = (config.name.clone(), partition.topic_id());
        let end = *self.retries.borrow().get(&request)?;
        let cursor = runner.hold_from(SourceKey::retry_of(partition.topic_id()));
        let first = cursor.map_or(start, |cursor| cursor.max(start));
        (first < end.min(partition.high_watermark())).then_some((first, priority))
    }

    /// Gives the mirror what was asked of this partition, if it is one of dead letters.
    pub(super) fn follow_retry(
        &self,
        shard: &Shard,
        runner: &Rc<Runner>,
        partition: &Rc<Partition>,
    ) {
        let Some((topic, priority)) = source_of(runner.config(), partition) else {
            return;
        };
        let request = (runner.config().name.clone(), partition.topic_id());
        let Some(end) = self.retries.borrow().get(&request).copied() else {
            return;
        };
        let key = SourceKey::retry_of(partition.topic_id());
        let end = end.min(partition.high_watermark());
        if runner.has_source(key) {
            let start = partition.log().log_start_offset().min(end);
            runner.input(|mirror, now| mirror.handle_source_moved(now, key, start, end));
        } else if runner.has_room()
            && let Some(start) = self.start_of(shard, runner, key, partition, priority)
        {
            let start = SourceStart {
                topic: topic.to_owned(),
                log_start_offset: start.log_start_offset.min(end),
                high_watermark: end,
                ..start
            };
            runner.add_source(key, partition, start);
        }
    }
}

/// The forwarded topic whose dead letters a partition holds, and its priority.
fn source_of<'a>(config: &MirrorConfig, partition: &'a Partition) -> Option<(&'a str, u8)> {
    let topic = partition.topic().strip_suffix(DEAD_LETTER_SUFFIX)?;
    let priority = config.priority_of(topic)?;
    (partition.index() == 0).then_some((topic, priority))
}

fn is_compacted(shard: &Shard, topic: &str) -> bool {
    let catalog = shard.catalog();
    catalog.topic(topic).is_some_and(|topic| {
        let config = catalog.topic_config(topic, shard.node_id(), shard.static_configs());
        config.cleanup_policy.is_compact
    })
}

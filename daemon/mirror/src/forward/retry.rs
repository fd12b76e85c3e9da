//! `sluice mirror retry`: dead letters are sent again.
//!
//! What it is        a dead-letter topic as one more source of the mirror, which ends at the offset
//!                   that the topic had when the operator asked. So a retry has the mirror's
//!                   guarantees, and a record that is refused again waits for the next request.
//! Invariants        1. the end offset is durable before the request is answered.
//!                   2. retention keeps the letters of a request until they are sent.
//!                   3. a request counts only the letters that the mirror sends.

use std::cell::Cell;
use std::rc::Rc;

use daemon_config::mirror::MirrorConfig;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use mirror::{Resend, SourceStart};
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use mirror_state::SourceKey;
use mirror_state::progress::StateKey;
use serde::{Deserialize, Serialize};

use crate::base::limits::{MIRROR_LOADING_TIMEOUT, MIRROR_STATE_RETRY, MIRROR_WATCH_PAUSE};
use crate::base::sources::Source;
use crate::base::state::write_state;
use crate::forward::Forwarders;
use crate::forward::runner::Runner;
use crate::link::connection::Host;

/// Sends dead letters again: those of one topic, or all.
#[derive(Clone, Serialize, Deserialize)]
pub struct Retry {
    /// The name of the mirror.
    pub mirror: String,
    /// The source topic, or `None` for all.
    pub topic: Option<String>,
    /// Whether dead letters of compacted topics are sent too.
    pub is_forced: bool,
}

/// A dead-letter topic, and how many of its records a request has added to the retry.
pub type Queued = (String, i64);

/// The result of a request.
#[derive(Default, Serialize, Deserialize)]
pub struct Retried {
    /// The dead letters that will be sent again.
    pub queued: Vec<Queued>,
    /// Compacted topics whose letters were not queued, since they could overwrite newer values.
    pub refused: Vec<String>,
}

impl Retried {
    pub(crate) fn extend(&mut self, other: Self) {
        self.queued.extend(other.queued);
        self.refused.extend(other.refused);
    }
}

/// What the operator has asked of one dead-letter topic.
#[derive(Default)]
pub(crate) struct Retries {
    /// The offset below which it is sent again.
    pub(crate) end: Cell<Option<i64>>,
    raised: Notify,
}

impl Forwarders {
    /// Sends the dead letters of a mirror on this shard again.
    ///
    /// Errors: why not, for the operator.
    pub(crate) async fn retry(&self, shard: &Rc<Shard>, retry: &Retry) -> Result<Retried, String> {
        let runner = wait_for_loading(|| self.runner(&retry.mirror));
        let runner = runner.await.ok_or("the mirror has not started yet")?;
        let mut retried = Retried::default();
        for partition in shard.state().partitions().all() {
            let letters: &str = partition.topic();
            let Some((source, _)) = source_of(runner.config(), &partition) else {
                continue;
            };
            let is_other = |topic: &String| topic != source && topic != letters;
            if !partition.is_ready() || retry.topic.as_ref().is_some_and(is_other) {
                continue;
            }
            let topic_id = partition.topic_id();
            let retries = wait_for_loading(|| {
                let retries = runner.retries.borrow().get(&topic_id).cloned();
                retries.filter(|_| self.letter_writers.has_examined(&partition))
            })
            .await;
            let retries =
                retries.ok_or_else(|| format!("{letters} is not loaded yet; try again"))?;
            let end = partition.high_watermark();
            let before = retries.end.get().unwrap_or(0);
            let retry_key = SourceKey::retry_of(topic_id);
            let lost = runner.inspect(|mirror, _| mirror.replay_ranges(retry_key, Resend::Lost));
            let count_from = |first| {
                self.letter_writers
                    .count(shard, &partition, first, |writer| {
                        writer.is_retried_by(&retry.mirror)
                    })
            };
            let lost = lost.iter().flatten();
            let lost_counts = lost.map(|range| count_from(range.start) - count_from(range.end));
            let count = count_from(before) + lost_counts.sum::<i64>();
            if count <= 0 {
                continue;
            }
            if !retry.is_forced && is_compacted(shard, source) {
                retried.refused.push(source.to_owned());
                continue;
            }
            runner.input(|mirror, now| mirror.handle_replay(now, retry_key, Resend::Lost));
            let key = StateKey::Retry(retry.mirror.clone(), topic_id).encode();
            if !write_state(shard, key, end.to_be_bytes().to_vec()).await {
                return Err("failed to store the request".to_owned());
            }
            retries.end.set(retries.end.get().max(Some(end)));
            retries.raised.notify();
            runner
                .retried_letters
                .update(|before| before + count.unsigned_abs());
            retried.queued.push((letters.to_owned(), count));
        }
        Ok(retried)
    }

    /// The first dead letter of a partition that a mirror has yet to send again, and its priority.
    pub(crate) fn pending_retry(
        &self,
        config: &MirrorConfig,
        partition: &Partition,
    ) -> Option<(i64, u8)> {
        let (_, priority) = source_of(config, partition)?;
        let start = partition.first_offset();
        let runners = self.runners.borrow();
        let runner = runners.iter().find(|one| one.config().name == config.name);
        let topic_id = partition.topic_id();
        let retries = runner.and_then(|one| one.retries.borrow().get(&topic_id).cloned());
        let (Some(runner), Some(retries)) = (runner, retries) else {
            // The requests are not loaded yet. A follower leaves the decision to its leader.
            let is_follower = partition.has_peers() && !partition.is_ready();
            return (!is_follower).then_some((start, priority));
        };
        let end = retries.end.get()?;
        let cursor = runner.hold_from(SourceKey::retry_of(topic_id));
        let first = cursor.map_or(start, |cursor| cursor.max(start));
        (first < end.min(partition.high_watermark())).then_some((first, priority))
    }
}

impl Runner {
    /// Sends what is asked of a partition of dead letters, while this shard leads it.
    pub(crate) fn serve_retries(self: &Rc<Self>, partition: &Rc<Partition>) {
        let key = SourceKey::retry_of(partition.topic_id());
        let source =
            source_of(self.config(), partition).and_then(|_| self.sources.reserve(key, partition));
        let Some(source) = source else { return };
        let runner = Rc::clone(self);
        task::spawn(async move {
            task::select! {
                _ = runner.follow_retries(&source) => {}
                () = source.wait_until_deposed() => {}
            }
            runner.retries.borrow_mut().remove(&key.topic_id);
            runner.remove_source(&source);
            runner.sources.release(runner.shard(), source).await;
        });
    }

    async fn follow_retries(self: &Rc<Self>, source: &Source) -> Option<()> {
        let (key, partition) = (source.key, &source.partition);
        let (topic, priority) = source_of(self.config(), partition)?;
        let claimed = source
            .claim(self.shard(), &self.config().name, None)
            .await?;
        let retries = Rc::new(Retries::default());
        retries.end.set(claimed.retry_end);
        (self.retries.borrow_mut()).insert(key.topic_id, Rc::clone(&retries));
        loop {
            if let Some(end) = retries.end.get() {
                let end = end.min(partition.last_stable_offset());
                let start = partition.first_offset().min(end);
                if source.is_active.get() {
                    self.input(|mirror, now| mirror.handle_source_moved(now, key, start, end));
                } else if self.has_room() {
                    let start = SourceStart {
                        topic: topic.to_owned(),
                        log_start_offset: start,
                        high_watermark: end,
                        ..self.start_of(source, claimed.clone(), priority)?
                    };
                    self.add_source(source, start);
                }
            }
            // Lanes may become free, and the log start may move, without a new request.
            let is_pending = |end| self.hold_from(key).is_none_or(|cursor| cursor < end);
            let again = retries.end.get().is_some_and(is_pending);
            let again = again.then_some(MIRROR_STATE_RETRY);
            retries.raised.wait_at_most(again).await;
        }
    }
}

/// Waits for state that a shard loads in the background after a start or a new leadership.
pub(crate) async fn wait_for_loading<T>(loaded: impl Fn() -> Option<T>) -> Option<T> {
    let polling = async {
        loop {
            match loaded() {
                Some(state) => return state,
                None => task::sleep(MIRROR_WATCH_PAUSE).await,
            }
        }
    };
    task::timeout(MIRROR_LOADING_TIMEOUT, polling).await.ok()
}

/// The forwarded topic whose dead letters a partition holds, and its priority.
pub(crate) fn source_of<'a>(
    config: &MirrorConfig,
    partition: &'a Partition,
) -> Option<(&'a str, u8)> {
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

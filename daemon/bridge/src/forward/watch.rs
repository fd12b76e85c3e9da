//! Tells a bridge's core how its partitions grow, without a task for each of them.
//!
//! One watch on each shard reports the partitions that have changed. For a partition that another
//! node leads, the local replica shows when there is something to ask the leader for. A partition
//! without a local replica is polled.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

use bridge::{LogBounds, RETRY_PARTITION};
use daemon_mqtt_storage::base::limits::MQTT_WATCH_WAIT;
use daemon_node::partition::{Partition, changed_since};
use daemon_node::shard::Shard;
use daemon_node::shard::control::Control;
use daemon_node_base::ShardId;
use daemon_runtime::lock::lock;
use futures_util::future::join_all;
use kafka_lite::catalog::is_internal;
use mirror_state::SourceKey;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::Forward;
use crate::limits::{
    MQTT_FORWARD_CHANGES_AT_ONCE, MQTT_FORWARD_POLL_PAUSE, MQTT_FORWARD_QUERIES_MAX,
    MQTT_FORWARD_RETRY_PAUSE, MQTT_FORWARD_WATCH_PAUSE,
};
use crate::reads::{self, Query};

/// No log has these bounds, so a leader responds at once. A deposed one returns them.
const NO_BOUNDS: LogBounds = LogBounds {
    log_start_offset: -1,
    stable_offset: -1,
    leader_epoch: -1,
};

/// What a shard reports of a partition.
enum Change {
    Led(LogBounds),
    /// The end of a follower's log, which the leader may not have committed yet.
    Followed(i64),
}

/// A partition whose leader has yet to report the records that the local replica has.
struct Expected {
    end_offset: i64,
    due: Instant,
    pause: Duration,
}

/// The partitions that other nodes lead.
#[derive(Default)]
pub(super) struct Remote {
    expected: Mutex<BTreeMap<SourceKey, Expected>>,
    expected_added: Notify,
    /// Those of which this node has no replica.
    pub(super) unreplicated: Mutex<Vec<SourceKey>>,
}

fn change_of(partition: &Partition) -> (SourceKey, Change) {
    let key = SourceKey {
        topic_id: partition.topic_id(),
        partition: partition.index(),
    };
    match partition.is_ready() {
        true => (key, Change::Led(reads::bounds(partition))),
        false => (key, Change::Followed(partition.log_end_offset())),
    }
}

/// The source that retries the dead letters of this partition, if it is the first of its topic.
fn retry_of(key: SourceKey) -> Option<SourceKey> {
    (key.partition == 0).then_some(SourceKey {
        partition: RETRY_PARTITION,
        ..key
    })
}

impl Forward {
    /// Runs until it is dropped.
    pub(super) async fn watch(&self, control: &Control) {
        let asked = control.call(self.shard, |shard, answer| {
            let _ended = answer.send((shard.shard_count(), shard.is_clustered()));
        });
        // It fails only when the process ends.
        let Ok((shard_count, is_clustered)) = asked.await else {
            return;
        };
        let shards =
            join_all((0..shard_count).map(|id| self.watch_shard(control, id, is_clustered)));
        if is_clustered {
            tokio::join!(
                shards,
                self.await_expected(control),
                self.poll_unreplicated(control),
                self.poll_all(control),
            );
        } else {
            shards.await;
        }
    }

    async fn watch_shard(&self, control: &Control, id: ShardId, is_clustered: bool) {
        let mut cursor = 0;
        loop {
            let watched = super::on_shard(control, id, move |shard: Rc<Shard>| async move {
                let limits = (MQTT_FORWARD_CHANGES_AT_ONCE, MQTT_WATCH_WAIT);
                let (changed, next) = changed_since(&shard, cursor, limits).await;
                let changed = changed.iter().filter(|it| !is_internal(it.topic()));
                Ok((Vec::from_iter(changed.map(|it| change_of(it))), next))
            });
            let Ok((changes, next)) = watched.await else {
                return;
            };
            cursor = next;
            for (key, change) in changes {
                match change {
                    Change::Led(bounds) => self.handle_bounds(key, bounds),
                    Change::Followed(end_offset) if is_clustered => self.expect(key, end_offset),
                    Change::Followed(_) => {}
                }
            }
            sleep(MQTT_FORWARD_WATCH_PAUSE).await;
        }
    }

    fn handle_bounds(&self, key: SourceKey, bounds: LogBounds) {
        let mut opening = lock(&self.opening);
        for key in [key].into_iter().chain(retry_of(key)) {
            match opening.get_mut(&key) {
                Some(source) => source.moved = Some(bounds),
                None => self.core().handle_source_moved(key, bounds),
            }
        }
        self.readable.notify_one();
    }

    fn is_followed(&self, key: SourceKey) -> bool {
        let starts = &lock(&self.followed).starts;
        starts.contains_key(&key) || retry_of(key).is_some_and(|key| starts.contains_key(&key))
    }

    fn expect(&self, key: SourceKey, end_offset: i64) {
        if self.is_followed(key) {
            let expected = Expected {
                end_offset,
                due: Instant::now(),
                pause: Duration::from_millis(2),
            };
            lock(&self.remote.expected).insert(key, expected);
            self.remote.expected_added.notify_one();
        }
    }

    /// Asks the leaders until they have committed what the local replicas have.
    async fn await_expected(&self, control: &Control) {
        loop {
            let (now, mut due) = (Instant::now(), Vec::new());
            let mut next = now + MQTT_WATCH_WAIT;
            lock(&self.remote.expected).retain(|key, expected| {
                if expected.due <= now {
                    due.push(*key);
                    expected.due = now + expected.pause;
                    expected.pause = (2 * expected.pause).min(MQTT_FORWARD_RETRY_PAUSE);
                }
                next = next.min(expected.due);
                self.is_followed(*key)
            });
            self.poll(control, &due).await;
            let _due: Result<(), _> = timeout_at(next, self.remote.expected_added.notified()).await;
        }
    }

    async fn poll_unreplicated(&self, control: &Control) {
        loop {
            let keys = lock(&self.remote.unreplicated).clone();
            for part in keys.chunks(MQTT_FORWARD_QUERIES_MAX) {
                self.poll(control, part).await;
                sleep(MQTT_FORWARD_POLL_PAUSE).await;
            }
            if keys.is_empty() {
                sleep(MQTT_FORWARD_RETRY_PAUSE).await;
            }
        }
    }

    /// Finds what a local replica does not show, as while it lags or is being repaired.
    async fn poll_all(&self, control: &Control) {
        loop {
            sleep(MQTT_WATCH_WAIT).await;
            self.poll(control, &self.followed_keys()).await;
        }
    }

    /// Asks the leaders of these partitions for their bounds.
    async fn poll(&self, control: &Control, keys: &[SourceKey]) {
        for part in keys.chunks(MQTT_FORWARD_QUERIES_MAX) {
            let queries = part.iter().map(|&key| async move {
                let query = Query::Change(NO_BOUNDS);
                let asked = self.on_shard(control, move |shard| reads::ask(shard, key, query));
                let Ok((bounds, ..)) = asked.await else {
                    return;
                };
                if bounds != NO_BOUNDS {
                    self.handle_bounds(key, bounds);
                }
                let mut expected = lock(&self.remote.expected);
                let is_reached = |it: &Expected| it.end_offset <= bounds.stable_offset;
                if expected.get(&key).is_some_and(is_reached) {
                    expected.remove(&key);
                }
            });
            join_all(queries).await;
        }
    }
}

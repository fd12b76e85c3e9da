//! `sluice tier flush`: the leaders upload what is committed, and the controller saves the state.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::controller;
use daemon_node::leader_call::{Answered, LeaderCall, LeaderError};
use daemon_node::partition::Partition;
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::{CatalogSnapshot, TRANSFORMS_TOPIC, is_internal};
use serde::{Deserialize, Serialize};
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use tier::TierError;
use tier::backup::SAVED_TOPICS;
use tier::key::LogId;

use crate::backoff::random;
use crate::backup::SaveState;
use crate::leaders::{key_of, tiered_logs};
use crate::limits::{CALL_TIMEOUT, CURSOR_DELAY, FLUSH_PATIENCE, FLUSH_TICK};
use crate::{TierService, site};

/// The result of a flush.
#[derive(Clone, Debug, Serialize)]
pub struct Flushed {
    /// All tiered partitions of the cluster.
    partitions: Vec<FlushedLog>,
    /// Why the state is not saved.
    state_error: Option<String>,
    /// The topics whose records are not in the bucket.
    not_tiered: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
struct FlushedLog {
    #[serde(skip)]
    log: LogId,
    topic: String,
    partition: i32,
    /// The high watermark when the flush began.
    wanted_end: Option<i64>,
    #[serde(flatten)]
    progress: Progress,
}

/// How far a leader is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    uploaded_end: i64,
    high_watermark: i64,
    repair_bytes: u64,
    /// Local offsets that are still to be read back.
    unread_count: i64,
    /// The wanted records are uploaded, and the earlier objects are checked.
    is_flushed: bool,
    /// What is in the way.
    error: Option<String>,
}

/// Without `wanted_end` it starts the flush of a log, and with it asks how far that is.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct FlushLog {
    log: LogId,
    wanted_end: Option<i64>,
}

impl Call for FlushLog {
    const ID: u16 = 207;
    type Response = Progress;
}

impl LeaderCall for FlushLog {
    const LEADER_TIMEOUT: Duration = Duration::ZERO;
    const RESPONSE_TIMEOUT: Duration = CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        Some(key_of(self.log))
    }

    async fn handle(
        self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        _: Bytes,
    ) -> Answered<Self> {
        if self.wanted_end.is_none()
            && !shard.service::<TierService>().wants_positions.replace(true)
        {
            let shard = Rc::clone(shard);
            task::spawn(async move {
                // After the last records are forwarded, and before the state is saved.
                task::sleep(CURSOR_DELAY / 2).await;
                shard.service::<TierService>().wants_positions.set(false);
                daemon_node::cadence::store_positions(&shard);
            });
        }
        (self.advance(shard, partition), Vec::new())
    }

    fn needs_confirmation(&self) -> bool {
        self.wanted_end.is_none()
    }
}

impl FlushLog {
    fn advance(&self, shard: &Shard, partition: &Partition) -> Progress {
        let (service, high_watermark) =
            (shard.service::<TierService>(), partition.high_watermark());
        let Some(led) = service.led(self.log) else {
            return Progress {
                high_watermark,
                error: obstacle(shard),
                ..Progress::default()
            };
        };
        let status = crate::status::of_partition(&led, shard.clock().now());
        let wanted_end = self.wanted_end.unwrap_or(high_watermark);
        let (stable_end, is_uploaded) = (
            partition.last_stable_offset(),
            status.uploaded_end >= wanted_end,
        );
        let blocked = if partition.config().tiering.is_copy_disabled && !is_uploaded {
            Some("remote.log.copy.disable is set".to_owned())
        } else {
            (stable_end < wanted_end && status.uploaded_end >= stable_end)
                .then(|| format!("a transaction is open at offset {stable_end}"))
        };
        // The leader may have changed since the flush began.
        let begins = self.wanted_end.is_none() || led.wants_read_back.get().is_none();
        if begins {
            led.wants_read_back.set(Some(true));
        }
        if begins || status.is_flushed && !is_uploaded && blocked.is_none() {
            led.wants_flush.set(true);
            service.wants_verification.set(true);
            service.upload_signal.borrow().signal();
        }
        let is_flushed = !begins && status.is_flushed && is_uploaded;
        let error = obstacle(shard)
            .or(status.error)
            .or(blocked)
            .or(status.verification_error);
        let unread_count = led.objects.borrow().unread_count;
        Progress {
            unread_count,
            uploaded_end: status.uploaded_end,
            high_watermark,
            repair_bytes: status.repair_bytes,
            is_flushed,
            error: error.filter(|_| !is_flushed),
        }
    }
}

/// What keeps the node from uploading.
pub(crate) fn obstacle(shard: &Shard) -> Option<String> {
    let bucket = crate::bucket_state::get();
    let (error, is_held) = (bucket.failure(), bucket.is_held_back(shard.clock().now()));
    let held = is_held.then(|| "the limits of the link hold uploads back".to_owned());
    error.map(ToString::to_string).or(held)
}

impl FlushedLog {
    /// Asks the leader; returns whether it has come further.
    async fn update(&mut self, shard: &Rc<Shard>) -> bool {
        let mark = |one: &Progress| {
            (
                one.uploaded_end,
                (one.repair_bytes, one.unread_count),
                one.is_flushed,
            )
        };
        let (before, call) = (
            mark(&self.progress),
            FlushLog {
                log: self.log,
                wanted_end: self.wanted_end,
            },
        );
        match daemon_node::call_leader(shard, call, Bytes::new()).await {
            Ok((progress, _)) if self.progress.is_flushed => {
                self.progress.high_watermark = progress.high_watermark;
            }
            Ok((progress, _)) => {
                self.wanted_end.get_or_insert(progress.high_watermark);
                self.progress = progress;
            }
            Err(_) if self.progress.is_flushed => {}
            Err(LeaderError::Absent) => {
                (self.progress.is_flushed, self.progress.error) = (true, None)
            }
            Err(error) => self.progress.error = Some(error.to_string()),
        }
        // Later records do not count, or a busy log could keep a failing flush going.
        let is_later = Some(before.0) >= self.wanted_end;
        let after = mark(&self.progress);
        (before.1, before.2) != (after.1, after.2) || before.0 != after.0 && !is_later
    }
}

/// How long a flush waits without progress.
const fn patience(has_obstacle: bool) -> Duration {
    if has_obstacle {
        FLUSH_PATIENCE.0
    } else {
        FLUSH_PATIENCE.1
    }
}

const NO_PROGRESS: &str = "the upload makes no progress";

/// Runs on shard 0 of any node.
pub(crate) async fn run(shard: &Rc<Shard>) -> Result<Flushed, TierError> {
    site::stored(shard)?;
    site::check_writable(shard)?;
    site::catch_up(shard).await?;
    let (catalog, began) = (shard.catalog(), shard.clock().now());
    drop(ask_controller(shard, SaveState(None)).await);
    let new = |log: LogId| {
        let topic = catalog.topic_by_id(&log.topic_id)?.name.to_string();
        Some(FlushedLog {
            log,
            topic,
            partition: log.partition,
            wanted_end: None,
            progress: Progress::default(),
        })
    };
    let mut partitions: Vec<_> = tiered_logs(&catalog).into_iter().filter_map(new).collect();
    flush_logs(shard, &mut partitions).await;
    if !shard.settings().mirrors.is_empty()
        || !shard.settings().mqtt_bridges.is_empty()
        || catalog.topic(TRANSFORMS_TOPIC).is_some()
    {
        task::sleep((began + CURSOR_DELAY).saturating_sub(shard.clock().now())).await;
    }
    let state_error = save_state(shard).await.err();
    // For the records that have arrived meanwhile.
    for one in partitions.iter_mut().filter(|one| one.progress.is_flushed) {
        one.update(shard).await;
    }
    let topics = catalog.topics_by_name().into_iter();
    let not_tiered = topics
        .filter(|topic| catalog.tier_series(&topic.topic_id) % 2 != 1)
        .map(|topic| topic.name.to_string())
        .filter(|name| !is_internal(name) && !SAVED_TOPICS.contains(&name.as_str()))
        .collect();
    Ok(Flushed {
        partitions,
        state_error,
        not_tiered,
    })
}

async fn flush_logs(shard: &Rc<Shard>, logs: &mut [FlushedLog]) {
    let (mut waiting, mut progress_at) = (Vec::from_iter(logs), shard.clock().now());
    while !waiting.is_empty() {
        for one in &mut waiting {
            if one.update(shard).await {
                progress_at = shard.clock().now();
            }
        }
        waiting.retain(|one| !one.progress.is_flushed);
        let are_blocked = waiting.iter().all(|one| one.progress.error.is_some());
        if shard.clock().now() > progress_at + patience(are_blocked) {
            break;
        }
        task::sleep(FLUSH_TICK).await;
    }
    for one in waiting {
        one.progress
            .error
            .get_or_insert_with(|| NO_PROGRESS.to_owned());
    }
}

async fn save_state(shard: &Rc<Shard>) -> Result<(), String> {
    let (call, began) = (SaveState(Some(random())), shard.clock().now());
    loop {
        let saved = ask_controller(shard, call).await;
        if saved == Ok(true) {
            return Ok(());
        }
        if shard.clock().now() > began + patience(saved.is_err()) {
            return Err(saved.err().unwrap_or_else(|| NO_PROGRESS.to_owned()));
        }
        task::sleep(FLUSH_TICK).await;
    }
}

async fn ask_controller(shard: &Rc<Shard>, call: SaveState) -> Result<bool, String> {
    let node = controller::leader(shard).ok_or("the cluster has no controller")?;
    if node == shard.node_id() {
        return call.handle(shard);
    }
    let called = peers::call(shard, node, call, Bytes::new(), CALL_TIMEOUT).await;
    let silent = |_| format!("the controller, node {node}, is down");
    called.map_err(silent)?.0
}

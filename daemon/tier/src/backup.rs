//! The controller uploads the state object, from which `sluice tier restore` begins.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::controller;
use daemon_node::leader_call::{Answered, LeaderCall, serve_leader};
use daemon_node::partition::Partition;
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use daemon_node::site::exit::{self, Content, Permit};
use daemon_runtime::task;
use kafka_lite::catalog::{CatalogSnapshot, MQTT_RETAINED_TOPIC, SCHEMAS_TOPIC};
use routes::Destination;
use serde::{Deserialize, Serialize};
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use tier::TierError;
use tier::backup::{Backup, LogPiece, Logs, Saved, Writer};
use tracing::warn;

use crate::backoff::Backoff;
use crate::limits::FLUSHES_MAX;
use crate::store::ShardStore;
use crate::{TierService, site};

/// How often the controller checks whether a state is due.
const TICK: Duration = Duration::from_secs(1);

/// How often it checks for changes of the catalog and the schemas. If they waited for a whole
/// interval, the objects of a new topic could not be restored, nor those of a new schema decoded.
const CHANGE_DELAY: Duration = Duration::from_secs(10);

/// Bytes of one read of a state topic.
const READ_BYTES: usize = 256 * 1024;

/// What the controller knows of its state objects.
#[derive(Clone, Debug, Default)]
pub(crate) struct BackupStatus {
    /// When the bucket was last found to have the current state, ms since 1970.
    pub(crate) saved_at_ms: Option<i64>,
    /// Why the last attempt failed.
    pub(crate) error: Option<TierError>,
    /// Why older states remain.
    pub(crate) deletion_error: Option<TierError>,
    /// The tokens of recent flushes, each with the result of the last save that began after it.
    flushes: VecDeque<(u64, Option<bool>)>,
}

/// Asks the controller whether it has saved a state since it first saw this token. Without one, it
/// only repeats a failed claim at once.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct SaveState(pub(crate) Option<u64>);

impl Call for SaveState {
    const ID: u16 = 208;
    /// The error says what is in the way.
    type Response = Result<bool, String>;
}

impl SaveState {
    pub(crate) fn handle(self, zero: &Shard) -> Result<bool, String> {
        let service = zero.service::<TierService>();
        site::stored(zero).map_err(|error| error.to_string())?;
        let Some(token) = self.0 else {
            service.site.wants_retry.set(true);
            service.site_changed.notify();
            return Ok(false);
        };
        let mut status = service.backup.borrow_mut();
        match status.flushes.iter().find(|(known, _)| *known == token) {
            Some((_, Some(true))) => return Ok(true),
            Some(_) => {}
            None => {
                status.flushes.push_front((token, None));
                status.flushes.truncate(FLUSHES_MAX);
            }
        }
        if let site::ClaimState::Failed(error) = &*service.claim.borrow() {
            return Err(error.to_string());
        }
        let error = status.error.as_ref().map(ToString::to_string);
        error
            .or_else(|| crate::flush::obstacle(zero))
            .map_or(Ok(false), Err)
    }
}

/// A read of a state topic. The payload of the response holds the batches.
#[derive(Clone, Serialize, Deserialize)]
struct StateRead {
    log: LogKey,
    offset: i64,
}

impl Call for StateRead {
    const ID: u16 = 150;
    /// The last stable offset and the leader's term.
    type Response = Result<(i64, u32), String>;
}

impl LeaderCall for StateRead {
    const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        Some(self.log)
    }

    async fn handle(self, _: &Rc<Shard>, partition: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        let end = partition.last_stable_offset();
        let start = self.offset.max(partition.local_start_offset()).min(end);
        let term = partition.stored_term();
        match partition.read_stable(start..end, READ_BYTES).await {
            Ok(batches) => (Ok((end, term)), batches),
            Err(error) => (Err(error.to_string()), Vec::new()),
        }
    }
}

struct Leaders<'a>(&'a Rc<Shard>, Permit<'a>);

impl Logs for Leaders<'_> {
    async fn read(&self, log: LogKey, offset: i64) -> Result<LogPiece, TierError> {
        let failed = |reason: String| {
            let catalog = self.0.catalog();
            let topic = catalog.topic_by_id(&log.topic_id);
            let (topic, partition) = (topic.map_or("?", |one| &one.name), log.partition);
            TierError::Local(format!("failed to read {topic}-{partition}: {reason}"))
        };
        let called =
            daemon_node::call_leader(self.0, StateRead { log, offset }, Bytes::new()).await;
        let (response, batches) = called.map_err(|error| failed(error.to_string()))?;
        let (end_offset, term) = response.map_err(failed)?;
        Ok(LogPiece {
            batches,
            end_offset,
            term,
        })
    }

    fn may_save(&self, log: LogKey, key: &[u8]) -> bool {
        let catalog = self.0.catalog();
        let topic = catalog.topic_by_id(&log.topic_id);
        topic.is_some_and(|topic| &*topic.name != MQTT_RETAINED_TOPIC)
            || self.1.allows_backup(&String::from_utf8_lossy(key))
    }
}

/// What must not wait for the interval when it changes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Versions {
    catalog: u64,
    /// The end of the schemas' log; `None` if there is none, or it has no leader.
    schemas: Option<i64>,
}

impl Versions {
    async fn read(shard: &Rc<Shard>) -> Self {
        let (catalog, mut schemas) = (shard.catalog(), None);
        if let Some(topic) = catalog.topic(SCHEMAS_TOPIC) {
            let log = LogKey {
                topic_id: topic.topic_id,
                partition: 0,
            };
            let offset = i64::MAX;
            let called =
                daemon_node::call_leader(shard, StateRead { log, offset }, Bytes::new()).await;
            if let Ok((Ok((end_offset, _)), _)) = called {
                schemas = Some(end_offset);
            }
        }
        Self {
            catalog: catalog.version(),
            schemas,
        }
    }
}

/// Serves the controller's reads on every shard, and starts its task on shard 0.
pub(crate) fn start(shard: &Rc<Shard>) {
    serve_leader::<StateRead>(shard);
    peers::serve(shard, |shard, _, call: SaveState, _| async move {
        (
            shard.call(0, move |zero| call.handle(zero)).await,
            Bytes::new(),
        )
    });
    if shard.id() == 0 && shard.config().tier.is_configured() {
        task::spawn(run(Rc::clone(shard)));
    }
}

fn is_controller(shard: &Shard) -> bool {
    controller::leader(shard) == Some(shard.node_id())
}

async fn run(shard: Rc<Shard>) {
    let (service, interval) = (
        shard.service::<TierService>(),
        shard.config().tier.upload_interval,
    );
    let (mut backup, mut backoff) = (Backup::default(), Backoff::default());
    // When the last state was saved, and its versions.
    let mut saved: Option<(Duration, Versions)> = None;
    let mut check_at = Duration::ZERO;
    while !shard.is_stopping() {
        task::sleep(TICK.min(interval)).await;
        if !is_controller(&shard) {
            saved = None;
            service.backup.take();
            continue;
        }
        let now = shard.clock().now();
        let mut flushes = service.backup.borrow().flushes.clone();
        flushes.retain(|(_, is_saved)| *is_saved != Some(true));
        if flushes.iter().any(|(_, is_saved)| is_saved.is_none()) {
            (saved, backoff) = (None, Backoff::default());
        }
        let is_due = saved.is_none_or(|(at, _)| now >= at + interval);
        if !is_due && now < check_at || backoff.left(&shard).is_some() {
            continue;
        }
        let versions = Versions::read(&shard).await;
        check_at = now + CHANGE_DELAY;
        if !is_due && saved.is_some_and(|(_, before)| before == versions) {
            continue;
        }
        let Some(result) = save(&shard, &mut backup, !flushes.is_empty())
            .await
            .transpose()
        else {
            continue;
        };
        for flush in &mut service.backup.borrow_mut().flushes {
            if flushes.contains(flush) {
                flush.1 = Some(result.is_ok());
            }
        }
        match &result {
            Ok(_) => (saved, backoff) = (Some((now, versions)), Backoff::default()),
            Err(error) => backoff.handle_error(&shard, error),
        }
        report(&shard, result);
    }
}

fn report(shard: &Shard, result: Result<Saved, TierError>) {
    let service = shard.service::<TierService>();
    let mut status = service.backup.borrow_mut();
    match result {
        Ok(saved) => {
            if saved.repaired_count > 0 {
                warn!(
                    keys = saved.repaired_count,
                    "uploaded unreadable parts of the site's state again"
                );
            }
            (status.saved_at_ms, status.error) = (Some(shard.wall_clock_ms()), None);
            status.deletion_error = saved.deletion_error;
        }
        Err(error) => {
            service.warn("save the site's state", None, &error);
            status.error = Some(error);
        }
    }
}

/// `None` if the site is not claimed by this controller yet.
async fn save(
    shard: &Rc<Shard>,
    backup: &mut Backup,
    is_flush: bool,
) -> Result<Option<Saved>, TierError> {
    // A failed claim is reported, and retried, by its own task.
    if !matches!(
        *shard.service::<TierService>().claim.borrow(),
        site::ClaimState::Claimed
    ) {
        return Ok(None);
    }
    let permit = exit::admit(shard, &Destination::RetainedBackup, Content::State);
    let permit = permit.map_err(|hold| TierError::Local(hold.to_string()))?;
    let Some(owned) = site::verify(shard).await?.filter(|_| is_controller(shard)) else {
        return Ok(None);
    };
    let writer = Writer {
        site: &owned.site,
        generation: owned.generation,
        cluster_id: &shard.process().identity.cluster_id,
    };
    let (store, catalog) = (ShardStore::background(shard), shard.catalog());
    let verify = async || owned.ownership.verify(&store, &owned.site).await;
    let state = (&*catalog, &Leaders(shard, permit));
    let saved = backup.run(
        (&store, writer),
        state,
        (shard.wall_clock_ms(), is_flush),
        verify,
    );
    let saved = saved.await;
    let responded = crate::takeover::respond_to_copies(shard, &owned).await;
    saved.and_then(|saved| responded.map(|()| Some(saved)))
}

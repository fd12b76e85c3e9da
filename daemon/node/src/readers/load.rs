//! Brings stored positions from the leaders of the state topics to the partitions of a shard.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node_base::limits::{
    POSITIONS_CALL_TIMEOUT, POSITIONS_LOAD_OVERDUE, POSITIONS_PER_CALL, POSITIONS_REFRESH_INTERVAL,
    POSITIONS_RETRY_PAUSE,
};
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::order::StableSort;
use kafka_lite::primitive::Uuid;
use serde::{Deserialize, Serialize};
use storage_policy::readers::{Reader, ReaderKind, StoredPosition};
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use tracing::warn;

use super::{PositionStore, report, stores};
use crate::leader_call::{Answered, LeaderCall, call_leader, serve_leader};
use crate::partition::Partition;
use crate::peers::{self, Call};
use crate::shard::Shard;

/// The methods of [`PositionStore`] that run on the leader of its state topic.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum StoreRequest {
    Load(Vec<LogKey>),
    Forget(String, [u8; 16]),
}

/// The payload of the response is a list of [`StoredPosition`].
#[derive(Clone, Serialize, Deserialize)]
struct StoreCall {
    state_topic: String,
    request: StoreRequest,
}

impl Call for StoreCall {
    const ID: u16 = 190;
    type Response = Result<(), String>;
}

impl LeaderCall for StoreCall {
    const LEADER_TIMEOUT: Duration = POSITIONS_RETRY_PAUSE;
    const RESPONSE_TIMEOUT: Duration = POSITIONS_CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        let (topic_id, partition) = (catalog.topic(&self.state_topic)?.topic_id, 0);
        Some(LogKey {
            topic_id,
            partition,
        })
    }

    async fn handle(self, shard: &Rc<Shard>, _: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        let served = task::timeout(POSITIONS_CALL_TIMEOUT, self.serve(shard)).await;
        match served.unwrap_or_else(|_| Err("timed out".to_owned())) {
            Ok(payload) => (Ok(()), vec![payload.into()]),
            Err(reason) => (Err(reason), Vec::new()),
        }
    }
}

impl StoreCall {
    async fn serve(self, shard: &Rc<Shard>) -> Result<Vec<u8>, String> {
        let store = stores(shard).find(|store| store.state_topic() == self.state_topic);
        let (store, shard) = (store.ok_or("it stores no positions")?, Rc::clone(shard));
        let positions = match self.request {
            StoreRequest::Load(keys) => store.load(shard, keys).await?,
            StoreRequest::Forget(name, topic_id) => {
                store.forget(shard, name, topic_id).await?;
                Vec::new()
            }
        };
        postcard::to_vec(&positions).map_err(|error| error.to_string())
    }
}

/// A reader has stored that it reads the topic with this id.
#[derive(Clone, Serialize, Deserialize)]
struct Registered(Reader, [u8; 16]);

impl Call for Registered {
    const ID: u16 = 193;
    type Response = ();
}

impl Registered {
    fn handle(&self, shard: &Shard) {
        let (Self(reader, topic_id), catalog) = (self, shard.catalog());
        let count = catalog
            .topic_by_id(topic_id)
            .map_or(0, |topic| topic.partitions.len());
        let find = |index| shard.state().partitions().get(Uuid(*topic_id), index);
        let mut partitions = (0..).take(count).filter_map(find);
        if partitions.any(|one| one.readers().iter().all(|state| state.reader != *reader)) {
            reload(shard);
        }
    }
}

/// Makes a stored reader known to the nodes whose settings lack it, so that they keep its records.
#[inline(never)]
pub fn announce(shard: &Rc<Shard>, reader: Reader, topic_id: [u8; 16]) -> impl Future<Output = ()> {
    task::boxed(async move {
        peers::call_others(shard, Registered(reader, topic_id), POSITIONS_CALL_TIMEOUT).await;
    })
}

pub(super) fn serve(shard: &Shard) {
    serve_leader::<StoreCall>(shard);
    peers::serve(shard, |shard, _from, call: Registered, _| async move {
        for target in 0..shard.shard_count() {
            let call = call.clone();
            shard.call(target, move |there| call.handle(there)).await;
        }
        ((), Bytes::new())
    });
}

pub(super) async fn call_store(
    shard: &Rc<Shard>,
    store: &dyn PositionStore,
    request: StoreRequest,
) -> Result<Vec<StoredPosition>, String> {
    let state_topic = store.state_topic().to_owned();
    let failed = |reason: String| format!("topic {}: {reason}", store.state_topic());
    shard.readers.call_count.update(|count| count + 1);
    let called = call_leader(
        shard,
        StoreCall {
            state_topic,
            request,
        },
        Bytes::new(),
    )
    .await;
    shard.readers.call_count.update(|count| count - 1);
    let (result, payload) = called.map_err(|error| failed(error.to_string()))?;
    result.map_err(failed)?;
    postcard::from_bytes(&payload.concat()).map_err(|error| failed(format!("{error:?}")))
}

/// Has all partitions of a shard load their positions again.
pub fn reload(shard: &Shard) {
    shard.readers.is_outdated.set(true);
    shard.readers.changed.notify();
}

/// Updates a follower's positions of one kind, which the floor may not cover. After a failure the
/// earlier ones stay, which hold more.
#[inline(never)]
pub fn refresh<'a>(
    shard: &'a Rc<Shard>,
    partition: &'a Partition,
    kind: ReaderKind,
) -> impl Future<Output = ()> {
    task::boxed(async move {
        let role = partition.role();
        let is_due = !partition.decides_start()
            && partition
                .readers()
                .iter()
                .any(|one| one.reader.kind == kind);
        if let Some(store) = super::store_of(shard, kind).filter(|_| is_due)
            && let Ok(all) = call_store(
                shard,
                store,
                StoreRequest::Load(vec![partition.log().key()]),
            )
            .await
            && !partition.decides_start()
        {
            let own = all
                .iter()
                .filter_map(|(_, name, at)| Some((store.reader(name)?, *at)))
                .collect();
            let selected = store.selected(shard, partition.topic());
            (partition.registered.positions.borrow_mut()).handle_loaded(
                (kind, role),
                own,
                &selected,
            );
        }
    })
}

/// Whether the loads of a kind have failed for longer than a failover takes.
pub(super) fn is_overdue(shard: &Shard, kind: ReaderKind) -> bool {
    let since = shard.readers.failing_since.borrow().get(&kind).copied();
    since.is_some_and(|since| shard.clock().now() >= since + POSITIONS_LOAD_OVERDUE)
}

/// Loads what is missing, until the broker stops. It has no timer while all is in order.
pub(super) async fn run(shard: Rc<Shard>) {
    let (state, mut loader) = (&shard.readers, Loader::default());
    while !shard.is_stopping() {
        let seen = state.changed.seen();
        let is_due = loader
            .refresh_at
            .take_if(|at| shard.clock().now() >= *at)
            .is_some();
        let is_refresh = state.is_outdated.take() || is_due;
        for store in stores(&shard) {
            if shard.catalog().topic(store.state_topic()).is_some() {
                let result = Box::pin(loader.load_all(&shard, store, is_refresh)).await;
                loader.note_result(&shard, store.kind(), result);
            }
        }
        if !state.failing_since.borrow().is_empty() {
            task::sleep(POSITIONS_RETRY_PAUSE).await;
        } else if state.changed.seen() == seen {
            let left = loader
                .refresh_at
                .map(|at| at.saturating_sub(shard.clock().now()));
            state.changed.wait_at_most(left).await;
        }
    }
}

#[derive(Default)]
struct Loader {
    /// When to load everything again, because another node may change it without notice.
    refresh_at: Option<Duration>,
    logged_orphans: BTreeSet<Reader>,
    logged_failures: BTreeSet<ReaderKind>,
}

impl Loader {
    async fn load_all(
        &mut self,
        shard: &Rc<Shard>,
        store: &dyn PositionStore,
        is_refresh: bool,
    ) -> Result<(), String> {
        let mut partitions = shard.state().partitions().all();
        partitions.retain(|one| {
            is_refresh && one.may_have_readers(shard) || one.awaits_load(shard, store)
        });
        partitions.sort_unstable_by_key(|one| one.log().key());
        for chunk in partitions.chunks(POSITIONS_PER_CALL) {
            shard.yield_if_due().await;
            let roles = Vec::from_iter(chunk.iter().map(|one| one.role()));
            let keys = chunk.iter().map(|one| one.log().key()).collect();
            let loaded = call_store(shard, store, StoreRequest::Load(keys)).await;
            let mut all = loaded.inspect_err(|_| self.refresh_later(shard))?;
            all.stable_sort_by_key(|(key, ..)| *key);
            for (partition, role) in chunk.iter().zip(roles) {
                let (key, selected) = (
                    partition.log().key(),
                    store.selected(shard, partition.topic()),
                );
                let rest = all.iter().skip(all.partition_point(|(of, ..)| *of < key));
                let own = rest
                    .take_while(|(of, ..)| *of == key)
                    .filter_map(|(_, name, at)| Some((store.reader(name)?, *at)))
                    .collect();
                let positions = &partition.registered.positions;
                (positions.borrow_mut()).handle_loaded((store.kind(), role), own, &selected);
                partition.resume_forgotten(store.kind());
                self.note_orphans(shard, partition, store.kind());
                report::sample(shard, partition, true);
            }
        }
        Ok(())
    }

    fn refresh_later(&mut self, shard: &Shard) {
        (self.refresh_at).get_or_insert_with(|| shard.clock().now() + POSITIONS_REFRESH_INTERVAL);
    }

    fn note_orphans(&mut self, shard: &Shard, partition: &Partition, kind: ReaderKind) {
        let readers = partition.readers().into_iter();
        for state in readers.filter(|one| one.is_orphaned && one.reader.kind == kind) {
            if shard.is_clustered() {
                self.refresh_later(shard);
            }
            if self.logged_orphans.insert(state.reader.clone()) {
                let (reader, topic) = (state.reader, partition.topic());
                warn!(%reader, %topic, "keeping records for a reader whose settings are gone");
            }
        }
    }

    fn note_result(&mut self, shard: &Shard, kind: ReaderKind, result: Result<(), String>) {
        let failing = &shard.readers.failing_since;
        let Err(reason) = result else {
            failing.borrow_mut().remove(&kind);
            self.logged_failures.remove(&kind);
            return;
        };
        (failing.borrow_mut().entry(kind)).or_insert_with(|| shard.clock().now());
        if is_overdue(shard, kind) && self.logged_failures.insert(kind) {
            warn!(
                reason,
                "failed to load the positions of readers; retention waits for them"
            );
        }
    }
}

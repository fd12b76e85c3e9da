//! Downloads the modules of an order into the site's store, beside the task that takes orders.
//!
//! The rules are in [`fleet::modules`]. Unlike an order, a download obeys the mirror's limits.

use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use daemon_config::fleet::order_topic;
use daemon_config::mirror::MirrorConfig;
use daemon_node::shard::Shard;
use daemon_node::site::members;
use daemon_outbound::Meter;
use daemon_outbound::order_topic::PieceReader;
use daemon_runtime::lock::lock;
use daemon_transform::manage::HOME_SHARD;
use daemon_transform::pinned;
use fleet::limits::{
    DOWNLOAD_PAUSE, DOWNLOAD_STALL_TIME, DOWNLOAD_TAKEOVER_TIME, MODULE_BYTES_MAX,
    MODULE_CHUNK_BYTES,
};
use fleet::modules::{Download, Fault, Index, Indexes, Turn};
use kafka_lite::backoff::Backoff;
use kafka_lite::order::StableSort;
use storage_segments::disk::Clock;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use transform::ModuleHash;

use crate::Admin;

const _: () = assert!(MODULE_CHUNK_BYTES == transform::limits::CHUNK_BYTES);
const _: () = assert!(MODULE_BYTES_MAX == transform::limits::MODULE_BYTES_MAX);

/// Where the modules are.
#[derive(Clone, PartialEq)]
pub(super) struct Source {
    /// The connection over which the orders have come.
    pub(super) connection: MirrorConfig,
    /// The name of the running mirror to that centre.
    pub(super) limiting_mirror: String,
    pub(super) indexes: Indexes,
}

/// How far a download is, with a sentence for the operator.
#[derive(Clone)]
pub(super) enum State {
    Running(String),
    /// The centre or the site's store fails, and it tries again.
    Stalled(String),
    /// It goes on when the centre has another index of the module.
    Failed(String),
    Done,
}

pub(super) struct Downloader {
    pub(super) admin: Arc<Admin>,
    pub(super) site: String,
    pub(super) meter: Meter,
    pub(super) source: watch::Receiver<Source>,
    pub(super) state: watch::Sender<State>,
    /// Notified when the state becomes `Failed` or `Done`.
    pub(super) ended: Arc<Notify>,
}

/// The download of one module from one index.
struct Attempt {
    hash: ModuleHash,
    download: Download,
    turn: Turn,
    started: Instant,
    centre: Centre,
}

/// The connection of an order's downloads. One response may have pieces of several modules.
#[derive(Clone)]
struct Centre {
    reader: Arc<Mutex<PieceReader>>,
    /// Of that reader's connection, since the mirror was last charged.
    meter: Meter,
}

/// What a step of an attempt has come to.
enum Step {
    Advanced,
    /// Why it pauses.
    Waits(String),
    Ended(Result<(), Fault>),
}

impl Downloader {
    pub(super) async fn run(mut self, mut modules: Vec<(ModuleHash, String)>) {
        modules.stable_sort_by_key(|(hash, _)| self.index(*hash).map(|index| index.offset));
        let mut centre = self.new_centre();
        let hashes = Vec::from_iter(modules.iter().map(|(hash, _)| *hash));
        for (hash, transform) in modules {
            let subject = format!(
                "an order waits for module {} of transform {transform}",
                hash.short()
            );
            while let Err(fault) = self.download(&centre, &hashes, hash, &subject).await {
                // Its connection and its pieces are of no use during the wait.
                centre = self.new_centre();
                warn!(module = %hash, %fault, "failed to download a module");
                let failed_index = self.index(hash);
                (self.state).send_replace(State::Failed(format!("{subject}: {fault}")));
                self.ended.notify_one();
                while self.index(hash) == failed_index {
                    if self.source.changed().await.is_err() {
                        return;
                    }
                }
            }
        }
        self.state.send_replace(State::Done);
        self.ended.notify_one();
    }

    fn new_centre(&self) -> Centre {
        let (connection, meter) = (self.source.borrow().connection.clone(), Meter::default());
        let reader = PieceReader::new(order_topic(&self.site), connection, meter.clone());
        Centre {
            reader: Arc::new(Mutex::new(reader)),
            meter,
        }
    }

    fn index(&self, hash: ModuleHash) -> Option<Index> {
        self.source.borrow().indexes.get(&hash.to_string()).cloned()
    }

    fn report(&self, state: fn(String) -> State, subject: &str, progress: &str) {
        (self.state).send_replace(state(format!("{subject}: {progress}")));
    }

    /// Returns when the site has the module, or the present index does not lead to it.
    async fn download(
        &mut self,
        centre: &Centre,
        all: &[ModuleHash],
        hash: ModuleHash,
        subject: &str,
    ) -> Result<(), Fault> {
        loop {
            let all = all.to_vec();
            let is_stored = self.on_shard(async move |shard| {
                pinned::keep_downloads(&shard, &all).await?;
                Ok(pinned::read_stored(&shard, hash).await?.is_some())
            });
            match is_stored.await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(reason) => {
                    self.report(State::Stalled, subject, &reason);
                    sleep(DOWNLOAD_PAUSE.0).await;
                    continue;
                }
            }
            let index = self.index(hash).ok_or(Fault::Missing)?;
            if let Some(result) = self.attempt(centre, hash, index, subject).await {
                return result.inspect(|()| info!(module = %hash, "the site has a new module"));
            }
        }
    }

    /// `None` if the module has got another index.
    async fn attempt(
        &mut self,
        centre: &Centre,
        hash: ModuleHash,
        index: Index,
        subject: &str,
    ) -> Option<Result<(), Fault>> {
        let config = &self.admin.process.config;
        // The other nodes may learn of the order an interval later.
        let takeover_time =
            config.fleet.interval + DOWNLOAD_TAKEOVER_TIME / config.timeout_divisor();
        let mut attempt = Attempt {
            hash,
            download: Download::new(&hash.to_string(), index.clone()),
            turn: Turn::new(Duration::ZERO, takeover_time),
            started: Instant::now(),
            centre: centre.clone(),
        };
        let longest_pause = DOWNLOAD_PAUSE.1.min(config.fleet.interval);
        let mut backoff = Backoff::default();
        let mut advanced_at = attempt.started;
        loop {
            let step = self.step(&mut attempt).await;
            let state = if step.is_ok() || advanced_at.elapsed() < DOWNLOAD_STALL_TIME {
                State::Running
            } else {
                State::Stalled
            };
            if self.index(hash).as_ref() != Some(&index) {
                return None;
            }
            let progress = format!("{} % has arrived", attempt.download.percent());
            match step.unwrap_or_else(Step::Waits) {
                Step::Ended(result) => return Some(result),
                Step::Advanced => {
                    backoff.reset();
                    advanced_at = Instant::now();
                    self.report(state, subject, &progress);
                }
                Step::Waits(reason) => {
                    self.report(state, subject, &format!("{progress}; {reason}"));
                    let pause = backoff.fail_without_jitter(DOWNLOAD_PAUSE.0, longest_pause);
                    let _elapsed = timeout(pause, self.source.changed()).await;
                }
            }
        }
    }

    async fn step(&self, attempt: &mut Attempt) -> Result<Step, String> {
        let (hash, now) = (attempt.hash, attempt.started.elapsed());
        let Some(chunk) = attempt.download.next_chunk() else {
            let stored = self.on_shard(async move |shard| pinned::read_stored(&shard, hash).await);
            if stored.await?.is_some() {
                return Ok(Step::Ended(Ok(())));
            }
            return Ok(match attempt.download.handle_wrong_hash() {
                Ok(()) => Step::Advanced,
                Err(fault) => Step::Ended(Err(fault)),
            });
        };
        let stored =
            self.on_shard(async move |shard| pinned::read_chunk(&shard, hash, chunk).await);
        if (stored.await?).is_some_and(|bytes| attempt.download.handle_stored(bytes.len())) {
            attempt.turn.wait_again(now);
            return Ok(Step::Advanced);
        }
        let mirror = self.source.borrow().limiting_mirror.clone();
        let name = mirror.clone();
        let link = self.on_shard(async move |shard| Ok((rank(&shard), rate_delay(&shard, &name))));
        let (rank, Some(delay)) = link.await? else {
            attempt.turn.wait_again(now);
            return Ok(Step::Waits(format!(
                "mirror {mirror} is paused, outside its windows or at its monthly cap"
            )));
        };
        if !attempt.turn.is_due(now, rank) {
            return Ok(Step::Waits("another node downloads it".to_owned()));
        }
        sleep(delay).await;
        let piece = self.fetch_piece(attempt, mirror).await?;
        match piece.and_then(|piece| attempt.download.handle_piece(piece)) {
            Err(fault) => return Ok(Step::Ended(Err(fault))),
            Ok(None) => {}
            Ok(Some(bytes)) => self.store_chunk(hash, chunk, bytes.into()).await,
        }
        Ok(Step::Advanced)
    }

    /// The outer error passes by itself.
    async fn fetch_piece(
        &self,
        attempt: &Attempt,
        mirror: String,
    ) -> Result<Result<Vec<u8>, Fault>, String> {
        let connection = self.source.borrow().connection.clone();
        let reader = Arc::clone(&attempt.centre.reader);
        let (offset, key) = attempt.download.next_piece();
        let fetched = spawn_blocking(move || {
            let mut reader = lock(&reader);
            reader.set_mirror(&connection);
            reader.read(offset, &key)
        });
        let fetched = fetched.await.map_err(|error| error.to_string())?;
        let (sent, received) = attempt.centre.meter.take();
        self.meter.add((sent, received));
        let charged = self.on_shard(async move |shard| {
            if let Some(link) = shard
                .services()
                .find_map(|service| service.shared_link(&mirror))
            {
                link.charge(sent, received);
            }
            Ok(())
        });
        charged.await?;
        Ok(fetched
            .map_err(|problem| problem.detail)?
            .ok_or(Fault::Missing))
    }

    /// Tries until it works, so that a full disk or an election costs the link nothing.
    async fn store_chunk(&self, hash: ModuleHash, index: u16, chunk: Bytes) {
        loop {
            let chunk = chunk.clone();
            let write = async move |shard| pinned::write_chunk(&shard, hash, index, chunk).await;
            let Err(reason) = self.on_shard(write).await else {
                return;
            };
            self.report(
                State::Stalled,
                &format!("an order waits for module {}", hash.short()),
                &reason,
            );
            sleep(DOWNLOAD_PAUSE.0).await;
        }
    }

    async fn on_shard<T: Send + 'static>(
        &self,
        task: impl AsyncFnOnce(Rc<Shard>) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let finished = (self.admin.control).run(HOME_SHARD, move |shard| task(shard));
        finished.await.map_err(|error| error.to_string())?
    }
}

/// The number of running data nodes with a lower id.
fn rank(shard: &Shard) -> u32 {
    let catalog = shard.catalog();
    let (mut nodes, _) = members(shard, &catalog);
    nodes.retain(|node| *node < shard.node_id() && !catalog.is_witness(*node));
    u32::try_from(nodes.len()).unwrap_or(u32::MAX)
}

/// The time until the mirror's rate allows a piece; `None` while its link is closed. The caller
/// does not ask again after that time, because a mirror with a backlog would always come first.
pub(super) fn rate_delay(shard: &Shard, mirror: &str) -> Option<Duration> {
    let Some(link) = shard
        .services()
        .find_map(|service| service.shared_link(mirror))
    else {
        // A mirror that is still starting has not loaded the count of the month.
        let is_starting = shard
            .settings()
            .mirrors
            .iter()
            .any(|table| table.name == mirror);
        return (!is_starting).then_some(Duration::ZERO);
    };
    let until = link.closed_until().unwrap_or_default();
    link.is_open()
        .then(|| until.saturating_sub(shard.clock().now()))
}

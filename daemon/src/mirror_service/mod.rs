//! The mirrors of one shard: from the configuration to running state machines.
//!
//! What it is        which partitions are forwarded, the sockets, the timers, the state topic, and
//!                   what others ask: status, pause, what retention must keep.
//! What it is not    a rule of the mirror: those are in the crate `mirror`.
//! Invariants        1. a partition that a mirror wants is held from its start until the mirror has
//!                   said how far it is. 2. without `[[mirror]]` nothing is created and nothing
//!                   runs.
//! Reading order     [`MirrorService::run`], then [`runner`], [`connection`], [`state`].

mod connection;
mod downlink;
pub(crate) mod limits;
mod lookup;
pub(crate) mod metrics;
mod naming;
mod replies;
pub(crate) mod retry;
mod runner;
pub(crate) mod state;
mod stream;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use config::downlink::topics_of;
use config::mirror::MirrorConfig;
use config::security::Security;
use kafka_lite::catalog::{MIRROR_TOPIC, Topic, is_internal};
use kafka_lite::primitive::Uuid;
use mirror::downlink::{DownlinkOptions, DownlinkStatus};
use mirror::{
    Cursor, DEAD_LETTER_SUFFIX, Downlink, Found, LaneKey, Marks, Mirror, MirrorStatus, Options,
    Progress, Site, SiteSpelling, SourceKey, SourceKind, SourceStart, StateKey, Usage,
    incarnation_of,
};
use node::controller;
use node::partition::{Leadership, Partition};
use node::shard::service::{Loading, RetentionHold, Service};
use node::shard::{Shard, ShardId};
use runtime::notify::Notify;
use storage::room::Unmirrored;
use tracing::{error, warn};

use self::connection::Host;
use self::downlink::DownlinkRunner;
use self::lookup::Lookups;
use self::runner::Runner;
use self::state::{MirrorState, StateRecord};
use crate::mirror_service::limits::MIRROR_STATE_RETRY;

/// Value of a control record of a paused mirror, and of one that runs.
const PAUSED: u8 = 1;
const RUNNING: u8 = 0;

/// Parts of a mirror's lanes of which its downlink gets one.
const DOWNLINK_LANES_PARTS: usize = 4;

/// What there is to say of a mirror on one shard.
pub(crate) struct MirrorReport {
    /// What it says of itself.
    pub(crate) status: MirrorStatus,
    /// Bytes of batches that are kept until the centre acknowledges them.
    pub(crate) kept_bytes: u64,
    /// Bytes stored of records that the centre does not have.
    pub(crate) lag_bytes: u64,
}

/// The mirrors of a shard.
#[derive(Default)]
pub(crate) struct MirrorService {
    runners: RefCell<Vec<Rc<Runner>>>,
    downlinks: RefCell<Vec<Rc<DownlinkRunner>>>,
    known: RefCell<BTreeMap<(String, LaneKey), Progress>>,
    /// When lanes to come were how far.
    marks: RefCell<BTreeMap<(String, LaneKey), Marks>>,
    /// Bytes of the month by mirror, as this shard had written them down.
    usages: RefCell<BTreeMap<String, Usage>>,
    /// By mirror and id of a dead-letter topic: the offset below which it is sent again.
    retries: RefCell<BTreeMap<(String, Uuid), i64>>,
    /// Ids of the local topics that a downlink has filled.
    downlink_topics: RefCell<BTreeSet<Uuid>>,
    catalog_changed: Notify,
    /// The progress of all mirrors, on the shard that owns its partition.
    state: MirrorState,
}

impl Service for MirrorService {
    fn start(&self, shard: &Rc<Shard>) {
        drop(monoio::spawn(Self::run(Rc::clone(shard))));
    }

    fn handle_leadership_gained(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        _leadership: Leadership,
    ) -> Option<Loading> {
        if &**partition.topic() == MIRROR_TOPIC {
            drop(monoio::spawn(MirrorState::load(
                Rc::clone(shard),
                Rc::clone(partition),
            )));
        }
        None
    }

    /// A downlink creates its topic again once it sees that the partitions are gone.
    fn handle_topic_deleted(&self, _shard: &Rc<Shard>, _topic: &Topic) {
        self.catalog_changed.notify();
    }

    fn handle_catalog_changed(&self) {
        self.catalog_changed.notify();
    }

    fn retention_hold(&self) -> Option<&dyn RetentionHold> {
        Some(self)
    }
}

impl RetentionHold for MirrorService {
    fn hold_from(&self, shard: &Shard, partition: &Partition) -> Option<i64> {
        self.first_held(shard, partition, Runner::hold_from)
    }

    /// What was mirrored stays for a while.
    fn keep_from(&self, shard: &Shard, partition: &Partition) -> Option<i64> {
        self.first_held(shard, partition, Runner::keep_from)
    }

    fn when_full(&self, shard: &Shard, partition: &Partition) -> Unmirrored {
        let configs = shard.config().mirrors.iter();
        let mut brought = configs.clone().flat_map(|config| &config.brought);
        if brought.any(|topics| topics.centre_of(partition.topic()).is_some()) {
            // The last records that came are the downlink's cursor.
            return Unmirrored::Stays;
        }
        let wanted = configs.filter_map(|config| {
            let of_retry = || Some(self.pending_retry(config, partition)?.1);
            let priority = config.priority_of(partition.topic()).or_else(of_retry)?;
            Some(config.drops_oldest.then_some(priority))
        });
        // One that keeps them decides for all, and so does the one to which they matter most.
        let all: Option<Vec<u8>> = wanted.collect();
        match all.map(|all| all.into_iter().min().unwrap_or(u8::MAX)) {
            Some(priority) => Unmirrored::Goes { priority },
            None => Unmirrored::Stays,
        }
    }
}

impl MirrorService {
    /// Starts the mirrors, then follows the catalog, for ever.
    async fn run(shard: Rc<Shard>) {
        if shard.config().mirrors.is_empty() {
            return;
        }
        let lookups = match Lookups::new(&shard) {
            Ok(lookups) => lookups,
            Err(error) => return error!(%error, "failed to start the mirrors"),
        };
        let service = Rc::clone(shard.service::<Self>());
        let records = load(&shard).await;
        let paused = service.take_records(shard.id(), &records);
        for config in &shard.config().mirrors {
            let spelling = naming::spelling(&shard, config, &records).await;
            match service.build(&shard, config, spelling, &lookups) {
                Ok(runner) => {
                    let is_paused = paused.contains(&config.name);
                    if is_paused {
                        runner.input(|mirror, now| mirror.handle_paused(now, true));
                    }
                    drop(monoio::spawn(Rc::clone(&runner).run_timers()));
                    service.start_downlink(&shard, &runner, spelling, is_paused);
                    service.runners.borrow_mut().push(runner);
                }
                Err(reason) => error!(mirror = %config.name, reason, "failed to start a mirror"),
            }
        }
        metrics::register(&shard, &service);
        loop {
            service.add_sources(&shard);
            service.add_downlink_partitions(&shard).await;
            service.catalog_changed.wait().await;
        }
    }

    fn build(
        &self,
        shard: &Rc<Shard>,
        config: &MirrorConfig,
        spelling: SiteSpelling,
        lookups: &Rc<Lookups>,
    ) -> Result<Rc<Runner>, String> {
        let identity = &shard.process().identity;
        let incarnation = incarnation_of(&identity.cluster_id);
        // Every shard has its part of what the link may carry.
        let shards = u64::from(shard.shard_count()).max(1);
        let part = |bytes: u64| bytes.div_euclid(shards).max(1);
        let Security { login, tls } = Security::load(config)?;
        let kept_bytes = per_mirror(shard, shard.budgets().plan.mirror_kept_bytes());
        let lanes = per_mirror(shard, shard.budgets().plan.mirror_lanes_max());
        let options = Options {
            login,
            cluster_id: identity.cluster_id.clone(),
            target: config.target.clone(),
            spelling,
            mapping: config.mapping,
            create_topics: config.create_topics,
            compression: config.compression,
            batch_bytes: config.batch_bytes,
            linger: config.linger,
            rate_bytes_per_second: config.rate_bytes_per_second.map(part),
            month_bytes_max: config.month_bytes_max.map(part),
            keep: config.keep_after_mirrored,
            shard: shard.id(),
            windows: config.windows.clone(),
            kept_bytes_max: kept_bytes - downlink_kept_bytes(shard, config),
            lanes_max: lanes - downlink_lanes(shard, config),
            ..Options::new(
                &config.name,
                Site::new(&config.site_name(), incarnation)?,
                config.bootstrap.clone(),
            )
        };
        let seed = shard.wall_clock_ms().unsigned_abs() ^ u64::from(shard.id());
        let usage = self.usages.borrow().get(&config.name).copied();
        let usage = usage.unwrap_or_default();
        let mirror = Mirror::new(&runner::now(shard), options, usage, seed);
        Ok(Runner::new(shard, config.clone(), mirror, tls, lookups))
    }

    /// Starts the downlink of a mirror that has one.
    fn start_downlink(
        &self,
        shard: &Rc<Shard>,
        uplink: &Rc<Runner>,
        spelling: SiteSpelling,
        is_paused: bool,
    ) {
        let config = uplink.config();
        let Some(topics) = topics_of(config).map(|topics| topics.spelled(spelling)) else {
            return;
        };
        let bytes = downlink_kept_bytes(shard, config);
        let options = Site::new(&config.site_name(), [0; 8]).and_then(|site| {
            Ok(DownlinkOptions {
                login: Security::load(config)?.login,
                cluster_id: shard.process().identity.cluster_id.clone(),
                start: config.downlink.start,
                metadata_age: config.downlink.metadata_age,
                fetch_wait: config.downlink.fetch_wait,
                batch_bytes: bytes.div_euclid(mirror::limits::DOWNLINK_APPENDS_MAX),
                lanes_max: downlink_lanes(shard, config),
                ..DownlinkOptions::new(&config.name, site, config.bootstrap.clone(), topics)
            })
        });
        let options = match options {
            Ok(options) => options,
            Err(reason) => {
                return error!(mirror = %config.name, reason, "failed to start a downlink");
            }
        };
        let seed = shard.wall_clock_ms().unsigned_abs() ^ u64::from(shard.id());
        let runner = DownlinkRunner::new(uplink, Downlink::new(options, seed));
        runner.input(|downlink, now| {
            downlink.handle_paused(now, is_paused);
            downlink.handle_timeout(now);
        });
        drop(monoio::spawn(Rc::clone(&runner).run_timers()));
        self.downlinks.borrow_mut().push(runner);
    }

    /// Gives every downlink the partitions of this shard that it brings records into.
    async fn add_downlink_partitions(&self, shard: &Rc<Shard>) {
        let downlinks = self.downlinks.borrow().clone();
        for downlink in &downlinks {
            downlink.remove_deleted();
            for partition in shard.state().partitions().all() {
                if !partition.is_ready() || is_internal(partition.topic()) {
                    continue;
                }
                let Some(topic) = downlink.centre_of(partition.topic()) else {
                    continue;
                };
                if downlink.wants(source_key(&partition)) {
                    let name = downlink.config().name.clone();
                    let key = StateKey::Downlink(name, topic, partition.index());
                    downlink.add_partition(&partition, cursor_of(shard, &key).await);
                }
            }
        }
    }

    /// Keeps progress for the lanes to come; returns the mirrors that are paused.
    fn take_records(&self, shard: ShardId, records: &[StateRecord]) -> Vec<String> {
        let mut paused = Vec::new();
        for (key, value) in records {
            match StateKey::decode(key) {
                Ok(StateKey::Lane(mirror, lane)) => match Progress::decode(value) {
                    Ok(progress) => {
                        self.known.borrow_mut().insert((mirror, lane), progress);
                    }
                    Err(error) => {
                        warn!(mirror, %error, "failed to decode the progress of a partition")
                    }
                },
                Ok(StateKey::Marks(mirror, lane)) => match Marks::decode(value) {
                    Ok(marks) => drop(self.marks.borrow_mut().insert((mirror, lane), marks)),
                    Err(error) => {
                        warn!(mirror, %error, "failed to decode the retention marks of a partition")
                    }
                },
                Ok(StateKey::Control(mirror)) if value.as_slice() == [PAUSED] => {
                    paused.push(mirror);
                }
                Ok(StateKey::Usage(mirror, of)) if of == shard => match Usage::decode(value) {
                    Ok(usage) => {
                        self.usages.borrow_mut().insert(mirror, usage);
                    }
                    Err(error) => warn!(mirror, %error, "failed to decode the monthly byte count"),
                },
                Ok(StateKey::Retry(mirror, topic_id)) => match value.as_slice().try_into() {
                    Ok(end) => {
                        let end = i64::from_be_bytes(end);
                        self.retries.borrow_mut().insert((mirror, topic_id), end);
                    }
                    Err(error) => warn!(mirror, %error, "failed to decode a retry request"),
                },
                Ok(StateKey::Downlink(..)) => {
                    let topic_id = Cursor::decode(value).map(|cursor| cursor.local_topic_id);
                    self.downlink_topics.borrow_mut().extend(topic_id);
                }
                Ok(
                    StateKey::Control(_)
                    | StateKey::Usage(..)
                    | StateKey::Found(..)
                    | StateKey::Spelling(..),
                ) => {}
                Err(error) => warn!(%error, "failed to decode a mirror state record"),
            }
        }
        paused
    }

    /// Gives every mirror the partitions of this shard that it wants and does not have.
    fn add_sources(&self, shard: &Rc<Shard>) {
        let runners = self.runners.borrow().clone();
        for runner in &runners {
            naming::check_patterns(shard, runner);
        }
        for partition in shard.state().partitions().all() {
            if !partition.is_ready() || is_internal(partition.topic()) {
                continue;
            }
            let key = source_key(&partition);
            for runner in &runners {
                let priority = runner.config().priority_of(partition.topic());
                if priority.is_some() {
                    runner.follow_settings(&partition);
                }
                if let Some(priority) = priority
                    && !runner.has_source(key)
                    && runner.has_room()
                    && let Some(start) = self.start_of(shard, runner, key, &partition, priority)
                {
                    runner.add_source(key, &partition, start);
                }
                self.follow_retry(shard, runner, &partition);
            }
        }
    }

    fn start_of(
        &self,
        shard: &Shard,
        runner: &Runner,
        source: SourceKey,
        partition: &Partition,
        priority: u8,
    ) -> Option<SourceStart> {
        let catalog = shard.catalog();
        let topic = catalog.topic(partition.topic())?;
        let kind = if self.downlink_topics.borrow().contains(&source.topic_id) {
            SourceKind::Downlink
        } else if partition.topic().ends_with(DEAD_LETTER_SUFFIX) {
            SourceKind::DeadLetters
        } else {
            SourceKind::Clients
        };
        let name = &runner.config().name;
        let known = self.known.borrow();
        let of_lane = known
            .iter()
            .filter(|((mirror, lane), _)| mirror == name && lane.source == source);
        Some(SourceStart {
            topic: partition.topic().to_string(),
            partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
            log_start_offset: partition.log().log_start_offset(),
            high_watermark: partition.high_watermark(),
            own_offset: partition.own_offset(),
            leader_epoch: partition.leader_epoch(),
            priority,
            kind,
            progress: of_lane
                .map(|((_, lane), progress)| (lane.lane, progress.clone()))
                .collect(),
            marks: self.take_marks(name, source),
        })
    }

    fn take_marks(&self, name: &str, source: SourceKey) -> BTreeMap<i32, Marks> {
        let mut taken = BTreeMap::new();
        self.marks.borrow_mut().retain(|(mirror, lane), marks| {
            let is_wanted = mirror == name && lane.source == source;
            if is_wanted {
                taken.insert(lane.lane, std::mem::take(marks));
            }
            !is_wanted
        });
        taken
    }

    fn first_held(
        &self,
        shard: &Shard,
        partition: &Partition,
        of_runner: impl Fn(&Runner, SourceKey) -> Option<i64>,
    ) -> Option<i64> {
        let wants = |config: &&MirrorConfig| config.priority_of(partition.topic()).is_some();
        let configs = shard.config().mirrors.iter().filter(wants);
        if is_internal(partition.topic()) {
            return None;
        }
        let runners = self.runners.borrow();
        let held = configs.map(|config| {
            let runner = runners
                .iter()
                .find(|runner| runner.config().name == config.name);
            runner
                .and_then(|runner| of_runner(runner, source_key(partition)))
                .unwrap_or_else(|| partition.log().log_start_offset())
        });
        let brought = self.hold_for_downlink(shard, partition);
        let mirrors = shard.config().mirrors.iter();
        let retried = mirrors.filter_map(|config| Some(self.pending_retry(config, partition)?.0));
        held.chain(brought).chain(retried).min()
    }

    /// First offset that a downlink may have to look at after a crash.
    fn hold_for_downlink(&self, shard: &Shard, partition: &Partition) -> Option<i64> {
        let configs = shard.config().mirrors.iter();
        let mut brought = configs.flat_map(|config| &config.brought);
        brought.find(|topics| topics.centre_of(partition.topic()).is_some())?;
        let key = source_key(partition);
        let downlinks = self.downlinks.borrow();
        let held = downlinks.iter().filter_map(|one| one.hold_from(key)).min();
        Some(held.unwrap_or_else(|| partition.log().log_start_offset()))
    }

    /// What there is to say of every mirror of this shard.
    pub(crate) fn reports(&self) -> Vec<MirrorReport> {
        let runners = self.runners.borrow();
        runners.iter().map(|runner| runner.report()).collect()
    }

    /// What every downlink of this shard says of itself.
    pub(crate) fn downlink_status(&self) -> Vec<DownlinkStatus> {
        let downlinks = self.downlinks.borrow();
        downlinks.iter().map(|one| one.status()).collect()
    }

    /// Sets the certificates and the password of a mirror's later connections.
    pub(crate) fn replace_security(&self, name: &str, security: &Security) {
        let runners = self.runners.borrow();
        for runner in runners.iter().filter(|one| one.config().name == name) {
            runner.replace_security(security);
        }
        let Some(login) = &security.login else { return };
        let downlinks = self.downlinks.borrow();
        for downlink in downlinks.iter().filter(|one| one.config().name == name) {
            downlink.replace_credentials(login);
        }
    }

    /// Stops a mirror on this shard or lets it go on; returns whether there is one of this name.
    pub(crate) fn set_paused(&self, name: &str, is_paused: bool) -> bool {
        let runners = self.runners.borrow().clone();
        let runner = runners.iter().find(|runner| runner.config().name == name);
        if let Some(runner) = runner {
            runner.input(|mirror, now| mirror.handle_paused(now, is_paused));
        }
        let downlinks = self.downlinks.borrow().clone();
        for downlink in downlinks.iter().filter(|one| one.config().name == name) {
            downlink.input(|downlink, now| downlink.handle_paused(now, is_paused));
        }
        runner.is_some()
    }
}

/// The part of one mirror of what all mirrors of a shard have.
fn per_mirror(shard: &Shard, of_all: u64) -> usize {
    let mirrors = u64::try_from(shard.config().mirrors.len()).unwrap_or(u64::MAX);
    usize::try_from(of_all.div_euclid(mirrors.max(1))).unwrap_or(usize::MAX)
}

/// Bytes of a mirror's part that its downlink has for what is being appended.
fn downlink_kept_bytes(shard: &Shard, config: &MirrorConfig) -> usize {
    if config.downlink.topics.is_empty() {
        return 0;
    }
    let kept = per_mirror(shard, shard.budgets().plan.mirror_kept_bytes());
    let batches = mirror::limits::BATCH_BYTES_DEFAULT * mirror::limits::DOWNLINK_APPENDS_MAX;
    batches.min(kept.div_euclid(3))
}

/// Lanes of a mirror's part that its downlink has.
fn downlink_lanes(shard: &Shard, config: &MirrorConfig) -> usize {
    if config.downlink.topics.is_empty() {
        return 0;
    }
    let lanes = per_mirror(shard, shard.budgets().plan.mirror_lanes_max());
    lanes.div_euclid(DOWNLINK_LANES_PARTS)
}

/// Writes down whether a mirror is paused; returns whether that is durable.
pub(crate) async fn write_paused(shard: &Rc<Shard>, name: &str, is_paused: bool) -> bool {
    let key = StateKey::Control(name.to_owned()).encode();
    let value = vec![if is_paused { PAUSED } else { RUNNING }];
    runner::write_state(shard, key, value).await
}

/// All state records, once the topic is there and loaded.
async fn load(shard: &Rc<Shard>) -> Vec<StateRecord> {
    loop {
        if let Err(code) = controller::ensure_internal_topic(shard, MIRROR_TOPIC).await {
            warn!(
                error = code.name(),
                "failed to create the mirror state topic; retrying"
            );
            monoio::time::sleep(MIRROR_STATE_RETRY).await;
            continue;
        }
        let catalog = shard.catalog();
        let owner = catalog
            .topic(MIRROR_TOPIC)
            .and_then(|topic| controller::place(shard, topic, 0));
        let Some(owner) = owner else {
            monoio::time::sleep(MIRROR_STATE_RETRY).await;
            continue;
        };
        return shard
            .call_with(owner, |there, answer| {
                let there = Rc::clone(there);
                drop(monoio::spawn(async move {
                    let records = there.service::<MirrorService>().state.snapshot().await;
                    answer.send(&there, records);
                }));
            })
            .await;
    }
}

/// The cursor of a downlink's partition as it was last written down, on whichever shard: a local
/// topic that is made anew may have another one.
async fn cursor_of(shard: &Rc<Shard>, key: &StateKey) -> Option<Cursor> {
    let catalog = shard.catalog();
    let owner = controller::place(shard, catalog.topic(MIRROR_TOPIC)?, 0)?;
    let key = key.encode();
    let value = shard.call_with(owner, move |there, answer| {
        answer.send(there, there.service::<MirrorService>().state.value(&key));
    });
    let cursor = Cursor::decode(&value.await?);
    let cursor = cursor.inspect_err(|error| warn!(%error, "failed to decode a downlink cursor"));
    cursor.ok()
}

/// How a topic of a downlink was found first, on whichever shard and in whichever process; `None`
/// if that could not be made durable.
async fn keep_found(shard: &Rc<Shard>, key: Vec<u8>, found: Found) -> Option<Vec<u8>> {
    let catalog = shard.catalog();
    let owner = controller::place(shard, catalog.topic(MIRROR_TOPIC)?, 0)?;
    let first = shard.call_with(owner, move |there, answer| {
        let there = Rc::clone(there);
        drop(monoio::spawn(async move {
            let state = &there.service::<MirrorService>().state;
            let first = state.keep_found(&there, key, &found).await;
            answer.send(&there, first);
        }));
    });
    first.await
}

fn source_key(partition: &Partition) -> SourceKey {
    SourceKey {
        topic_id: partition.topic_id(),
        partition: partition.index(),
    }
}

//! The mirrors of one shard: from the configuration to running state machines.
//!
//! What it is        which partitions are forwarded, the sockets, the timers, the state topic, and
//!                   what others ask: status, pause, what retention must keep.
//! What it is not    a rule of the mirror: those are in the crate `mirror`.
//! Invariants        1. a partition is forwarded only by its leader, after it has claimed it.
//!                   2. without `[[mirror]]` nothing is created and nothing runs.
//! Reading order     [`MirrorService::run`], then [`forward`], [`runner`], [`state`].

mod centre_loss;
mod connection;
pub mod control;
mod downlink;
mod facts;
mod fleet;
mod forward;
mod handover;
mod held_back;
pub(crate) mod limits;
mod lookup;
mod losses;
pub(crate) mod metrics;
mod naming;
mod pool;
mod positions;
pub mod replay;
mod replies;
pub mod report;
pub mod retry;
mod runner;
mod schemas;
mod sources;
mod state;
mod token;
mod transport;
pub mod verify;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use config::downlink::topics_of;
use config::mirror::MirrorConfig;
use config::security::{Security, pending_login};
use kafka_lite::catalog::{MIRROR_TOPIC, Topic, is_internal};
use kafka_lite::primitive::Uuid;
use mirror::downlink::{DownlinkOptions, DownlinkStatus};
use mirror::{
    Downlink, LinkPool, Login, Mirror, MirrorStatus, Options, Site, SiteSpelling, SourceKey,
    StateRequest, StateResponse, Usage, incarnation_of,
};
use node::controller;
use node::partition::{Leadership, Partition};
use node::readers::{self, Lag, PositionStore};
use node::shard::Shard;
use node::shard::service::{Loading, Service, SharedLink};
use runtime::notify::Notify;
use tracing::{error, warn};

use self::connection::Host;
use self::downlink::DownlinkRunner;
use self::limits::{MIRROR_POLL_INTERVAL, MIRROR_STATE_RETRY};
use self::lookup::Lookups;
use self::runner::Runner;
use self::state::MirrorState;

/// Parts of a mirror's lanes of which its downlink gets one.
const DOWNLINK_LANES_PARTS: usize = 4;

/// What there is to say of a mirror on one shard.
pub(crate) struct MirrorReport {
    /// What it says of itself.
    pub(crate) status: MirrorStatus,
    /// Bytes of batches that are kept until the centre acknowledges them.
    pub(crate) kept_bytes: u64,
    /// What the centre does not have.
    pub(crate) lag: Lag,
    /// Dead letters that were queued to be sent again since the start.
    pub(crate) retried_letters: u64,
    /// Leaderships that were handed to a node with an uplink since the start.
    pub(crate) handovers: u64,
    /// What waits for open transactions.
    pub(crate) held_back: held_back::HeldBack,
}

/// The mirrors of a shard.
#[derive(Default)]
pub struct MirrorService {
    runners: RefCell<Vec<Rc<Runner>>>,
    downlinks: RefCell<Vec<Rc<DownlinkRunner>>>,
    /// The catalog or the leaderships of this shard have changed.
    changed: Notify,
    state: MirrorState,
    /// What the nodes last reported of their months.
    months: report::Months,
}

impl Service for MirrorService {
    fn start(&self, shard: &Rc<Shard>) {
        state::serve(shard);
        control::serve(shard);
        replies::serve(shard);
        replay::serve(shard);
        verify::serve(shard);
        handover::serve(shard);
        drop(monoio::spawn(Self::run(Rc::clone(shard))));
    }

    fn handle_leadership_gained(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Option<Loading> {
        if &**partition.topic() == MIRROR_TOPIC {
            self.state.lead(shard, partition, leadership);
        }
        self.changed.notify();
        None
    }

    fn handle_leadership_lost(&self, _shard: &Rc<Shard>, partition: &Partition) {
        if &**partition.topic() == MIRROR_TOPIC {
            self.state.resign();
        }
    }

    fn report_health(&self, shard: &Rc<Shard>, facts: &mut health::ShardFacts) {
        facts::report(self, shard, &mut facts.forwarding);
    }

    fn may_return_leadership(&self, shard: &Shard, partition: &Partition, node: i32) -> bool {
        self.may_return(shard, partition, node)
    }

    /// A downlink creates its topic again once it sees that the partitions are gone.
    fn handle_topic_deleted(&self, _shard: &Rc<Shard>, topic: &Topic) {
        for runner in self.runners.borrow().iter() {
            runner.registered.borrow_mut().remove(&Uuid(topic.topic_id));
        }
        self.changed.notify();
    }

    fn handle_catalog_changed(&self) {
        self.changed.notify();
    }

    fn retried_end(&self, partition: &Partition) -> Option<i64> {
        let (runners, topic_id) = (self.runners.borrow(), partition.topic_id());
        let ends = runners
            .iter()
            .map(|one| one.retries.borrow().get(&topic_id)?.end.get());
        ends.max().flatten()
    }

    fn shared_link(&self, mirror: &str) -> Option<Rc<dyn SharedLink>> {
        let runners = self.runners.borrow();
        let runner = runners.iter().find(|one| one.config().name == mirror)?;
        Some(Rc::<Runner>::clone(runner))
    }

    fn position_store(&self) -> Option<&dyn PositionStore> {
        Some(self)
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
        for config in &shard.config().mirrors {
            let (spelling, is_paused, usage) = open(&shard, config).await;
            naming::report_spelling(&shard, config, spelling);
            let pool = pool::open(&shard, config, usage).await;
            match Self::build(&shard, config, (spelling, usage, pool), &lookups) {
                Ok(runner) => {
                    runner.load_deleted().await;
                    if is_paused {
                        runner.input(|mirror, now| mirror.handle_paused(now, true));
                    }
                    drop(monoio::spawn(Rc::clone(&runner).run_timers()));
                    if let Some(interval) = config.status_interval.filter(|_| shard.id() == 0) {
                        let reports = fleet::run(Rc::clone(&shard), Rc::clone(&runner), interval);
                        drop(monoio::spawn(reports));
                    }
                    service.start_downlink(&shard, &runner, spelling, is_paused);
                    if shard.is_clustered() {
                        drop(monoio::spawn(poll(Rc::clone(&shard), Rc::clone(&runner))));
                        drop(monoio::spawn(handover::run(Rc::clone(&runner))));
                    }
                    service.runners.borrow_mut().push(runner);
                    // After an error, each attempt to connect reads the files and reports it.
                    if let Ok(security) = Security::load(config) {
                        service.replace_security(&config.name, &security);
                    }
                }
                Err(reason) => error!(mirror = %config.name, reason, "failed to start a mirror"),
            }
        }
        metrics::register(&shard, &service);
        loop {
            service.add_sources(&shard);
            service.changed.wait().await;
        }
    }

    fn build(
        shard: &Rc<Shard>,
        config: &MirrorConfig,
        (spelling, usage, pool): (SiteSpelling, Usage, Option<Arc<LinkPool>>),
        lookups: &Rc<Lookups>,
    ) -> Result<Rc<Runner>, String> {
        let identity = &shard.process().identity;
        let incarnation = incarnation_of(&identity.cluster_id);
        // An equal part of the link sizes the batches. It is a limit only until a cluster's first
        // poll.
        let nodes = shard.config().cluster.as_ref().map(|one| one.seeds.len());
        let shards = u64::from(shard.shard_count()).max(1) * nodes.unwrap_or(1) as u64;
        let part = |bytes: u64| bytes.div_euclid(shards).max(1);
        let kept_bytes = per_mirror(shard, shard.budgets().plan.mirror_kept_bytes());
        let lanes = per_mirror(shard, shard.budgets().plan.mirror_lanes_max());
        let options = Options {
            login: pending_login(config)?,
            cluster_id: identity.cluster_id.clone(),
            target: config.target.clone(),
            spelling,
            mapping: config.mapping,
            create_topics: config.create_topics,
            schemas: config.schemas.options(),
            compression: config.compression,
            batch_bytes: config.batch_bytes,
            linger: config.linger,
            rate_bytes_per_second: config.rate_bytes_per_second.map(part),
            month_bytes_max: config.month_bytes_max.map(part),
            keep: config.keep_after_mirrored,
            writer: state::writer(shard),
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
        let mut mirror = Mirror::new(&runner::now(shard), options, usage, seed);
        if let Some(pool) = pool {
            mirror.join_pool(pool);
        }
        Ok(Runner::new(shard, config.clone(), mirror, lookups))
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
                login: pending_login(config)?,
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

    /// Gives every mirror and downlink the partitions that this shard leads and that it wants.
    fn add_sources(&self, shard: &Rc<Shard>) {
        let runners = self.runners.borrow().clone();
        let downlinks = self.downlinks.borrow().clone();
        for runner in &runners {
            naming::check_patterns(shard, runner);
            runner.register_topics();
        }
        for partition in shard.state().partitions().all() {
            if !partition.is_ready() {
                continue;
            }
            for runner in &runners {
                if let Some(priority) = runner.config().priority_of(partition.topic()) {
                    runner.register_topic(partition.topic_id());
                    runner.follow_settings(&partition);
                    runner.forward(&partition, priority);
                }
                runner.serve_retries(&partition);
            }
            // The audit trail may be forwarded, but no internal topic is ever filled.
            if is_internal(partition.topic()) {
                continue;
            }
            for downlink in &downlinks {
                downlink.fill(&partition);
            }
        }
    }

    /// The mirror of this name, once it has started.
    fn runner(&self, name: &str) -> Option<Rc<Runner>> {
        let runners = self.runners.borrow();
        let found = runners.iter().find(|one| one.config().name == name);
        found.cloned()
    }

    /// What there is to say of every mirror of this shard.
    pub(crate) fn reports(&self) -> Vec<MirrorReport> {
        let runners = self.runners.borrow();
        let all = runners
            .first()
            .map(|any| readers::of_shard(any.shard()))
            .unwrap_or_default();
        runners.iter().map(|runner| runner.report(&all)).collect()
    }

    /// What every downlink of this shard says of itself.
    pub(crate) fn downlink_status(&self) -> Vec<DownlinkStatus> {
        let downlinks = self.downlinks.borrow();
        downlinks.iter().map(|one| one.status()).collect()
    }

    /// Sets the certificates and the password of a mirror's later connections.
    pub fn replace_security(&self, name: &str, security: &Security) {
        let runners = self.runners.borrow();
        for runner in runners.iter().filter(|one| one.config().name == name) {
            runner.replace_security(security);
        }
        // A bearer token is fetched from the new source when it is needed.
        if let Some(login) = security
            .login
            .as_ref()
            .filter(|_| security.tokens.is_none())
        {
            self.replace_login(name, login);
        }
    }

    /// Sets the credentials of a mirror's later logins.
    fn replace_login(&self, name: &str, login: &Login) {
        let runners = self.runners.borrow();
        for runner in runners.iter().filter(|one| one.config().name == name) {
            runner.replace_credentials(login);
        }
        let downlinks = self.downlinks.borrow();
        for downlink in downlinks.iter().filter(|one| one.config().name == name) {
            downlink.replace_credentials(login);
        }
    }

    /// Stops a mirror on this shard or lets it go on.
    fn set_paused(&self, name: &str, is_paused: bool) {
        let runners = self.runners.borrow().clone();
        let runner = runners.iter().find(|runner| runner.config().name == name);
        if let Some(runner) = runner {
            runner.input(|mirror, now| mirror.handle_paused(now, is_paused));
        }
        let downlinks = self.downlinks.borrow().clone();
        for downlink in downlinks.iter().filter(|one| one.config().name == name) {
            downlink.input(|downlink, now| downlink.handle_paused(now, is_paused));
        }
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

/// The spelling of a mirror's site, whether it is paused, and this shard's bytes of the month, once
/// the state topic exists and has a leader.
async fn open(shard: &Rc<Shard>, config: &MirrorConfig) -> (SiteSpelling, bool, Usage) {
    let request = StateRequest::Open {
        mirror: config.name.clone(),
        site: config.site_name(),
    };
    let mut has_warned = false;
    loop {
        if let Err(code) = controller::ensure_internal_topic(shard, MIRROR_TOPIC).await {
            if !std::mem::replace(&mut has_warned, true) {
                let error = code.name();
                warn!(error, "failed to create the mirror state topic; retrying");
            }
        } else if let Some(StateResponse::Opened {
            is_plain,
            is_paused,
            usage,
        }) = state::request(shard, request.clone()).await
        {
            let spelling = match is_plain {
                true => SiteSpelling::Plain,
                false => SiteSpelling::Hashed,
            };
            return (spelling, is_paused, usage);
        }
        monoio::time::sleep(MIRROR_STATE_RETRY).await;
    }
}

/// Follows the pause of a mirror and this shard's part of its link, which belong to the cluster.
async fn poll(shard: Rc<Shard>, runner: Rc<Runner>) {
    let config = runner.config();
    let limits = (config.rate_bytes_per_second, config.month_bytes_max);
    loop {
        let request = StateRequest::Poll {
            mirror: config.name.clone(),
            is_active: runner.is_wanted(),
        };
        let was_paused = runner.is_paused();
        let response = state::request(&shard, request).await;
        if let Some(StateResponse::Polled { is_paused, share }) = response {
            // A change that the operator made meanwhile may be newer than the response.
            if runner.is_paused() == was_paused {
                let service = shard.service::<MirrorService>();
                service.set_paused(&config.name, is_paused);
            }
            runner.input(|mirror, now| mirror.handle_share(now, limits, share));
        }
        monoio::time::sleep(MIRROR_POLL_INTERVAL).await;
    }
}

fn source_key(partition: &Partition) -> SourceKey {
    SourceKey {
        topic_id: partition.topic_id(),
        partition: partition.index(),
    }
}

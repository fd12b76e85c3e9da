//! Starts and stops mirrors as the settings change.
//!
//! A changed mirror stops, and a new one starts from the stored progress.
//!
//! Invariants        1. every task of a mirror ends after its stop. 2. no mirror takes a partition
//!                      while a write or an append of a stopped one is under way.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use daemon_config::Config;
use daemon_config::downlink::topics_of;
use daemon_config::mirror::MirrorConfig;
use daemon_config::security::{Security, pending_login};
use daemon_config::value::LogEnd;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::{controller, readers};
use daemon_runtime::notify::Step;
use daemon_runtime::task;
use kafka_lite::catalog::MIRROR_TOPIC;
use kafka_lite::order::StableSort;
use mirror::{LinkPool, Mirror, Options};
use mirror_downlink::{Downlink, DownlinkOptions};
use mirror_policy::limits::{BATCH_BYTES_DEFAULT, DOWNLINK_APPENDS_MAX};
use mirror_state::origin::{Site, incarnation_of};
use mirror_state::progress::{StateRequest, StateResponse, Usage};
use mirror_state::{SiteSpelling, SourceKey};
use storage_policy::readers::{Reader, ReaderKind};
use storage_segments::disk::Clock;
use storage_segments::notify::unless;
use tracing::{error, warn};

use super::MirrorService;
use crate::base::limits::{
    MIRROR_CLAIM_RETRY, MIRROR_POLL_INTERVAL, MIRROR_STATE_RETRY, MIRROR_STOP_PAUSE,
    MIRROR_STOP_TIMEOUT,
};
use crate::base::now;
use crate::base::sources::Sources;
use crate::base::{names, source_key, state};
use crate::downlink::runner::DownlinkRunner;
use crate::forward::naming;
use crate::forward::runner::Runner;
use crate::link::connection::Host;
use crate::link::lookup::Lookups;
use crate::link::pool;
use crate::operator::control::pause_shard;
use crate::operator::fleet;
use crate::service::handover;

/// What outlasts the mirrors of a shard.
#[derive(Default)]
pub(crate) struct Lifecycle {
    /// The mirrors that run or are starting, each with its stop.
    mirrors: RefCell<Vec<(MirrorConfig, Rc<Step>)>>,
    /// Of stopped mirrors and downlinks.
    stopped_sources: RefCell<Vec<Weak<Sources>>>,
    lookups: RefCell<Option<Rc<Lookups>>>,
}

impl Lifecycle {
    /// Whether a stopped mirror has work under way on a partition.
    pub(crate) fn is_still_used(&self, partition: &Partition) -> bool {
        let keys = [
            source_key(partition),
            SourceKey::retry_of(partition.topic_id()),
        ];
        let stopped = self.stopped_sources.borrow();
        let mut stopped = stopped.iter().filter_map(Weak::upgrade);
        stopped.any(|sources| keys.iter().any(|key| sources.contains(*key)))
    }

    fn stop_sources(&self, sources: &Rc<Sources>) {
        sources.stop();
        let mut stopped = self.stopped_sources.borrow_mut();
        stopped.retain(|one| one.strong_count() > 0);
        stopped.push(Rc::downgrade(sources));
    }
}

/// Before a shutdown: the mirrors of a shard stop sending, and store how far they are.
pub async fn store_progress(shard: Rc<Shard>) {
    shard.service::<MirrorService>().settle(&shard, &[]).await;
}

/// Lets the mirror of `fleet.mirror` and its downlink log in again, after a renewal.
pub async fn reconnect_to_centre(shard: Rc<Shard>) {
    let service = shard.service::<MirrorService>();
    let name = shard.config().fleet.mirror.as_deref();
    if let Some(runner) = name.and_then(|name| service.forwarders.runner(name)) {
        runner.links().interrupt();
        if let Some(downlink) = service.downlinks.of_mirror(&runner) {
            downlink.links().interrupt();
        }
    }
}

/// Stops the mirrors that `next` changes or removes.
pub(crate) async fn stop_changed(shard: Rc<Shard>, next: Arc<Config>) {
    let service = shard.service::<MirrorService>();
    service.settle(&shard, &next.mirrors).await;
    service.stop(&next.mirrors);
}

impl MirrorService {
    pub(crate) fn start_mirrors(&self, shard: &Rc<Shard>) {
        self.base.started_at.set(Some(shard.clock().now()));
        self.start_missing(shard, false);
    }

    pub(crate) fn follow_settings(&self, shard: &Rc<Shard>, previous: &Config) {
        let settings = shard.settings();
        if self.base.started_at.get().is_none() {
            return;
        }
        self.stop(&settings.mirrors);
        self.forwarders
            .runners
            .borrow_mut()
            .retain(|one| !one.is_stopped());
        self.share_memory(shard);
        self.start_missing(shard, true);
        if settings.mirrors != previous.mirrors {
            readers::reload(shard);
        }
    }

    pub(crate) fn store_cursors(&self) {
        let runners = self.forwarders.runners.borrow().clone();
        for runner in &runners {
            runner.input(Mirror::store_cursors);
            if let Some(downlink) = self.downlinks.of_mirror(runner) {
                downlink.input(Downlink::store_cursors);
            }
        }
    }

    /// Gives all but the `kept` mirrors a short time for outstanding responses and writes.
    async fn settle(&self, shard: &Shard, kept: &[MirrorConfig]) {
        let mut runners = self.forwarders.runners.borrow().clone();
        runners.retain(|one| !kept.contains(one.config()));
        let downlinks = Vec::from_iter(
            runners
                .iter()
                .filter_map(|one| self.downlinks.of_mirror(one)),
        );
        for downlink in &downlinks {
            downlink.input(Downlink::begin_stop);
        }
        for runner in &runners {
            runner.input(Mirror::begin_stop);
        }
        let deadline = shard.clock().now() + MIRROR_STOP_TIMEOUT;
        let is_settled = || {
            runners.iter().all(|one| one.is_settled())
                && downlinks.iter().all(|one| one.is_settled())
        };
        while !is_settled() && shard.clock().now() < deadline {
            task::sleep(MIRROR_STOP_PAUSE).await;
        }
    }

    /// Ends the connections and tasks of all but the `kept` mirrors.
    fn stop(&self, kept: &[MirrorConfig]) {
        let mut mirrors = self.lifecycle.mirrors.borrow_mut();
        for (config, stop) in mirrors.extract_if(.., |(config, _)| !kept.contains(config)) {
            stop.take();
            pool::close(&config.name);
            let Some(runner) = self.forwarders.runner(&config.name) else {
                continue;
            };
            runner.stop.take();
            runner.links().close_all();
            self.lifecycle.stop_sources(&runner.sources);
            if let Some(downlink) = self.downlinks.of_mirror(&runner) {
                downlink.links().close_all();
                self.lifecycle.stop_sources(&downlink.sources);
                self.downlinks
                    .runners
                    .borrow_mut()
                    .retain(|one| !Rc::ptr_eq(one, &downlink));
            }
        }
    }

    fn start_missing(&self, shard: &Rc<Shard>, is_reloaded: bool) {
        let configured_at = shard.clock().now();
        let mut mirrors = self.lifecycle.mirrors.borrow_mut();
        for config in &shard.settings().mirrors {
            if !config.is_complete() || mirrors.iter().any(|(known, _)| known == config) {
                continue;
            }
            let (shard, config, stop) =
                (Rc::clone(shard), config.clone(), Rc::new(Step::default()));
            mirrors.push((config.clone(), Rc::clone(&stop)));
            task::spawn(async move {
                let starting = Box::pin(shard.service::<Self>().start_mirror(
                    &shard,
                    &config,
                    is_reloaded,
                    configured_at,
                ));
                if let Some(Err(reason)) = unless(stop.taken(), starting).await {
                    error!(mirror = %config.name, reason, "failed to start a mirror");
                }
            });
        }
    }

    async fn start_mirror(
        &self,
        shard: &Rc<Shard>,
        config: &MirrorConfig,
        is_reloaded: bool,
        configured_at: Duration,
    ) -> Result<(), String> {
        let lookups = self
            .lifecycle
            .lookups
            .take()
            .map_or_else(|| Lookups::new(shard), Ok);
        let lookups = lookups.map_err(|error| error.to_string())?;
        self.lifecycle.lookups.replace(Some(Rc::clone(&lookups)));
        open(shard, config).await;
        // Settings that were applied while this node was away may replace this mirror.
        let current =
            |zero: Rc<Shard>| async move { daemon_node::site::wait_until_current(&zero).await };
        shard.call_async(0, current).await;
        let reader = Reader::new(ReaderKind::Mirror, &config.name);
        while config.start == LogEnd::Latest
            && !readers::start::is_stored(&shard.catalog(), &reader)
        {
            task::sleep(MIRROR_CLAIM_RETRY).await;
        }
        let unused = (SiteSpelling::default(), Usage::default(), None);
        let new_runner = || Self::build(shard, config, unused, &lookups);
        self.settle_name(shard, config, new_runner).await?;
        let (spelling, _, usage) = open(shard, config).await;
        naming::report_spelling(shard, config, spelling);
        let pool = pool::open(shard, config, usage).await;
        let runner = Self::build(shard, config, (spelling, usage, pool), &lookups)?;
        runner.is_reloaded.set(is_reloaded);
        runner.load_deleted().await;
        runner.load_continued_topics().await;
        Rc::clone(&runner).load_brokers().await;
        // Last, because a pause command reaches the mirror only from now on.
        let (_, is_paused, _) = open(shard, config).await;
        runner.input(|mirror, now| mirror.handle_paused(now, is_paused));
        runner.spawn(Rc::clone(&runner).run_timers());
        runner.spawn(Rc::clone(&runner).follow_continued_topics());
        if let Some(interval) = config.status_interval.filter(|_| shard.id() == 0) {
            runner.spawn(fleet::run(Rc::clone(shard), Rc::clone(&runner), interval));
        }
        self.start_downlink(shard, &runner, spelling, is_paused, configured_at);
        if shard.is_clustered() {
            runner.spawn(poll(Rc::clone(shard), Rc::clone(&runner)));
            runner.spawn(handover::run(Rc::clone(&runner)));
        }
        self.add_runner(shard, runner);
        Ok(())
    }

    pub(super) fn add_runner(&self, shard: &Shard, runner: Rc<Runner>) {
        let config = runner.config().clone();
        self.forwarders.runners.borrow_mut().push(runner);
        self.share_memory(shard);
        // After an error, each attempt to connect reads the files and reports it.
        if let Ok(security) = Security::load(&config) {
            self.replace_security(&config.name, &security);
        }
        self.base.changed.notify();
    }

    /// Puts the mirrors in the order of the settings, and divides the memory among them.
    fn share_memory(&self, shard: &Shard) {
        let (settings, mut runners) = (shard.settings(), self.forwarders.runners.borrow_mut());
        runners.stable_sort_by_key(|one| {
            settings
                .mirrors
                .iter()
                .position(|config| config == one.config())
        });
        let (plan, count) = (&shard.budgets().plan, settings.mirrors.len().max(1));
        for runner in runners.iter() {
            let mut kept_bytes = saturated(plan.mirror_kept_bytes()).div_euclid(count);
            if let Some(downlink) = self.downlinks.of_mirror(runner) {
                let bytes = kept_bytes
                    .div_euclid(3)
                    .min(BATCH_BYTES_DEFAULT * DOWNLINK_APPENDS_MAX);
                downlink.set_batch_bytes(bytes.div_euclid(DOWNLINK_APPENDS_MAX));
                kept_bytes -= bytes;
            }
            runner.kept_bytes_max.set(kept_bytes);
            runner.update_limits();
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
        let options = Options {
            login: pending_login(config)?,
            cluster_id: identity.cluster_id.clone(),
            former_centre: daemon_config::bundle::overlay::former_centre(),
            target: config.target.clone(),
            spelling,
            mapping: config.mapping,
            create_topics: config.create_topics,
            rekeys: config.rekeys,
            schemas: config.schemas.options(),
            compression: config.compression,
            batch_bytes: config.batch_bytes,
            linger: config.linger,
            last_priority: u8::try_from(config.topics.len().saturating_sub(1)).unwrap_or(u8::MAX),
            rate_bytes_per_second: config.rate_bytes_per_second.map(part),
            month_bytes_max: config.month_bytes_max.map(part),
            keep: config.keep_after_mirrored,
            writer: state::writer(shard),
            windows: config.windows.clone(),
            target_check_bytes: part(mirror_policy::limits::TARGET_CHECK_MONTH_BYTES),
            stored_name: names::stored_name(shard, &config.name),
            cursor_delay: daemon_node::cadence::position_delay(
                shard,
                mirror_policy::limits::CURSOR_DELAY,
            ),
            ..Options::new(
                &config.name,
                Site::new(&config.site_name(), incarnation)?.with_header_format(config.headers),
                config.bootstrap.clone(),
            )
        };
        let seed = shard.wall_clock_ms().unsigned_abs() ^ u64::from(shard.id());
        let mut mirror = Mirror::new(&now(shard), options, usage, seed);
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
        configured_at: Duration,
    ) {
        let config = uplink.config();
        let Some(topics) = topics_of(config).map(|topics| topics.spelled(spelling)) else {
            return;
        };
        let options = Site::new(&config.site_name(), [0; 8]).and_then(|site| {
            let site = site.with_header_format(config.headers);
            Ok(DownlinkOptions {
                login: pending_login(config)?,
                cluster_id: shard.process().identity.cluster_id.clone(),
                start: config.downlink.start,
                metadata_age: config.downlink.metadata_age,
                fetch_wait: config.downlink.fetch_wait,
                lanes_max: kafka_lite::limits::PARTITIONS_MAX,
                cursor_delay: daemon_node::cadence::position_delay(
                    shard,
                    mirror_policy::limits::CURSOR_DELAY,
                ),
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
        let runner = DownlinkRunner::new(uplink, Downlink::new(options, seed), configured_at);
        runner.input(|downlink, now| {
            downlink
                .restore_brokers(daemon_outbound::known_brokers::get(config).unwrap_or_default());
            downlink.handle_paused(now, is_paused);
            downlink.handle_timeout(now);
        });
        uplink.spawn(Rc::clone(&runner).run_timers());
        self.downlinks.runners.borrow_mut().push(runner);
    }
}

fn saturated(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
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
        task::sleep(MIRROR_STATE_RETRY).await;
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
                pause_shard(&shard, &config.name, is_paused);
            }
            runner.input(|mirror, now| mirror.handle_share(now, limits, share));
        }
        task::sleep(MIRROR_POLL_INTERVAL).await;
    }
}

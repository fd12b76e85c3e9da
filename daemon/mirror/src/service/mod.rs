//! The mirrors of one shard: from the configuration to running state machines.
//!
//! What it is        which partitions are forwarded, the sockets, the timers, the state topic, and
//!                   what others ask: status, pause, what retention must keep.
//! What it is not    a rule of the mirror: those are in the crate `mirror`.
//! Invariants        1. a partition is forwarded only by its leader, after it has claimed it.
//!                   2. without `[[mirror]]` nothing is created and nothing runs.
//! Reading order     [`MirrorService::run`], [`lifecycle`], [`forward`], [`runner`], [`state`].

mod centre_loss;
mod clock;
pub mod commands;
mod connection;
pub mod control;
mod downlink;
mod downlink_target;
mod facts;
mod fleet;
mod forward;
mod handover;
mod held_back;
pub mod key_mapping;
mod letter_writers;
mod lifecycle;
pub(crate) mod limits;
mod lookup;
mod losses;
pub(crate) mod metrics;
mod naming;
mod orders;
mod pool;
mod positions;
mod reads;
pub mod replay;
mod replies;
pub mod report;
pub mod retry;
mod runner;
mod schema_aliases;
mod schema_fetches;
mod schema_mappings;
mod schemas;
pub mod selection;
mod sources;
mod state;
mod tables;
mod token;
mod transport;
pub mod verify;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use config::Config;
use config::security::Security;
use kafka_lite::catalog::{MIRROR_TOPIC, Topic, is_internal};
use kafka_lite::primitive::Uuid;
use mirror::downlink::DownlinkStatus;
use mirror::{Downlink, Login, Mirror, MirrorStatus, SourceKey};
use node::limits::PARTITIONS_PER_STEP;
use node::partition::{Leadership, Partition};
use node::readers::{self, Lag, PositionStore};
use node::shard::Shard;
use node::shard::service::{Loading, Service, SharedLink};
use runtime::metrics::Collector;
use runtime::notify::Notify;
use runtime::task;

use self::connection::Host;
use self::downlink::DownlinkRunner;
pub use self::lifecycle::{reconnect_to_centre, store_progress};
use self::runner::Runner;
use self::state::MirrorState;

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
    /// Threads of their own, because a slow schema registry must not hold up the lookup of names.
    registry_helper: RefCell<Option<runtime::io::helper_thread::Helper>>,
    runners: RefCell<Vec<Rc<Runner>>>,
    downlinks: RefCell<Vec<Rc<DownlinkRunner>>>,
    /// The catalog or the leaderships of this shard have changed.
    changed: Notify,
    state: MirrorState,
    /// This process has started on a copy of a single node's data directory.
    is_restored: std::cell::Cell<bool>,
    deciding: commands::held::Deciding,
    lifecycle: lifecycle::Lifecycle,
    letter_writers: letter_writers::LetterWriters,
    /// What the nodes last reported of their months.
    months: report::Months,
}

impl Service for MirrorService {
    fn start(&self, shard: &Rc<Shard>) {
        state::serve(shard);
        control::serve(shard);
        commands::serve(shard);
        replies::serve(shard);
        replay::serve(shard);
        verify::serve(shard);
        handover::serve(shard);
        self.start_mirrors(shard);
        task::spawn(Self::run(Rc::clone(shard)));
    }

    fn prepare_settings(&self, shard: &Rc<Shard>, next: &Arc<Config>) -> Option<Loading> {
        Some(Box::pin(lifecycle::stop_changed(
            Rc::clone(shard),
            Arc::clone(next),
        )))
    }

    fn left_out_topics(&self, shard: &Shard, settings: &Config) -> Vec<(String, String)> {
        let (catalog, mut left_out) = (shard.catalog(), Vec::new());
        for config in &settings.mirrors {
            for topic in catalog.topics() {
                let selected = selection::select(shard, config, &topic.name);
                if matches!(selected, selection::TopicSelection::LeftOut(_)) {
                    left_out.push((config.name.clone(), String::from(&*topic.name)));
                }
            }
        }
        left_out
    }

    fn handle_settings_changed(&self, shard: &Rc<Shard>, previous: &Config) {
        self.follow_settings(shard, previous);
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
        tables::report(self, shard, &mut facts.tables);
        commands::report(self, shard, &mut facts.forwarding.commands);
    }

    fn report_metrics(&self, lags: &readers::Report, collector: &mut Collector) {
        metrics::collect_all(self, lags, collector);
    }

    fn may_return_leadership(&self, shard: &Shard, partition: &Partition, node: i32) -> bool {
        self.may_return(shard, partition, node)
    }

    /// A downlink creates its topic again once it sees that the partitions are gone.
    fn handle_topic_deleted(&self, shard: &Rc<Shard>, topic: &Topic) {
        if shard.id() == 0 {
            task::spawn(commands::remove_stale_entries(Rc::clone(shard)));
        }
        for runner in self.runners.borrow().iter() {
            runner.registered.borrow_mut().remove(&Uuid(topic.topic_id));
        }
        self.changed.notify();
    }

    fn handle_catalog_changed(&self) {
        self.changed.notify();
    }

    fn store_positions(&self) {
        self.store_cursors();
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
    /// Follows the catalog and the leaderships, for ever.
    async fn run(shard: Rc<Shard>) {
        let service = shard.service::<Self>();
        loop {
            service.add_sources(&shard).await;
            service.changed.wait().await;
        }
    }

    /// Gives every mirror and downlink the partitions that this shard leads and that it wants.
    async fn add_sources(&self, shard: &Rc<Shard>) {
        let runners = self.running();
        if runners.is_empty() {
            return;
        }
        for runner in runners {
            naming::check_patterns(shard, &runner);
            runner.register_topics();
            runner.selection_changed.notify();
        }
        let partitions = shard.state().partitions().all();
        for (index, step) in partitions.chunks(PARTITIONS_PER_STEP).enumerate() {
            if index > 0 {
                shard.yield_if_due().await;
            }
            self.add_partitions(shard, step);
        }
    }

    fn running(&self) -> Vec<Rc<Runner>> {
        let mut runners = self.runners.borrow().clone();
        runners.retain(|one| !one.is_stopped());
        runners
    }

    fn add_partitions(&self, shard: &Rc<Shard>, partitions: &[Rc<Partition>]) {
        let (runners, downlinks) = (self.running(), self.downlinks.borrow().clone());
        for partition in partitions {
            let is_led = partition.is_ready() && !partition.is_deleted();
            if !is_led || self.lifecycle.is_still_used(partition) {
                continue;
            }
            self.letter_writers.follow(shard, partition);
            for runner in &runners {
                let selection = runner.select(partition.topic());
                if let Some(priority) = selection.priority() {
                    runner.register_topic(partition.topic_id(), selection);
                    runner.follow_settings(partition);
                    runner.forward(partition, priority);
                }
                runner.serve_retries(partition);
            }
            // The audit trail may be forwarded, but no internal topic is ever filled.
            if is_internal(partition.topic()) {
                continue;
            }
            for downlink in &downlinks {
                downlink.fill(partition);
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
    pub(crate) fn reports(&self, lags: &readers::Report) -> Vec<MirrorReport> {
        let runners = self.runners.borrow();
        runners.iter().map(|runner| runner.report(lags)).collect()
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
        for runner in runners.iter().filter(|one| one.config().name == name) {
            runner.input(Mirror::retry_now);
            if let Some(downlink) = self.downlink(runner) {
                downlink.input(Downlink::retry_now);
            }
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

fn source_key(partition: &Partition) -> SourceKey {
    SourceKey {
        topic_id: partition.topic_id(),
        partition: partition.index(),
    }
}

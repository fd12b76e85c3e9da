//! The mirrors as a service of the node: its hooks, and which partitions each mirror gets.

mod handover;
mod last_events;
mod lifecycle;
mod positions;
mod rename;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use cluster::Leadership;
use daemon_config::Config;
use daemon_config::security::Security;
use daemon_node::partition::Partition;
use daemon_node::readers::PositionStore;
use daemon_node::shard::Shard;
use daemon_node::shard::service::{Loading, Service, Services, SharedLink};
use daemon_node_base::limits::PARTITIONS_PER_STEP;
use daemon_runtime::metrics::Collector;
use daemon_runtime::task;
use kafka_lite::catalog::{MIRROR_TOPIC, Topic, is_internal};
use kafka_lite::primitive::Uuid;

pub use self::last_events::forward_last_events;
pub use self::lifecycle::{reconnect_to_centre, store_progress};
use crate::base::{BaseState, state};
use crate::downlink::{Downlinks, commands, replies, tables};
use crate::forward::runner::Runner;
use crate::forward::{Forwarders, letter_writers, naming, selection};
use crate::link::connection::Host;
use crate::operator::{OperatorState, control, facts, flows, metrics, replay, verify};

/// The mirrors of a shard.
#[derive(Default)]
pub struct MirrorService {
    base: Rc<BaseState>,
    forwarders: Rc<Forwarders>,
    downlinks: Rc<Downlinks>,
    lifecycle: lifecycle::Lifecycle,
    /// Bridges write dead letters too, so these are examined even without a mirror.
    has_led_letters: Cell<bool>,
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
        for runner in self.forwarders.running() {
            runner.follow_redactions();
        }
        self.follow_settings(shard, previous);
    }

    fn handle_leadership_gained(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        leadership: Leadership,
    ) -> Option<Loading> {
        if &**partition.topic() == MIRROR_TOPIC {
            self.base.state.lead(shard, partition, leadership);
        }
        if letter_writers::has_letters(partition) {
            self.has_led_letters.set(true);
        }
        self.base.changed.notify();
        None
    }

    fn handle_leadership_lost(&self, _shard: &Rc<Shard>, partition: &Partition) {
        if &**partition.topic() == MIRROR_TOPIC {
            self.base.state.resign();
        }
    }

    fn report_health(&self, shard: &Rc<Shard>, facts: &mut health::ShardFacts) {
        facts::report(shard, &mut facts.forwarding);
        tables::report(shard, &mut facts.tables);
        commands::report(shard, &mut facts.forwarding.commands);
    }

    fn report_flows(&self, shard: &Shard, reports: &mut Vec<health::flows::Flow>) {
        flows::report(shard, reports);
    }

    fn report_metrics(&self, lags: &storage_policy::readers::Report, collector: &mut Collector) {
        metrics::collect_all(&self.forwarders, &self.downlinks, lags, collector);
    }

    fn may_return_leadership(&self, shard: &Shard, partition: &Partition, node: i32) -> bool {
        self.may_return(shard, partition, node)
    }

    /// A downlink creates its topic again once it sees that the partitions are gone.
    fn handle_topic_deleted(&self, shard: &Rc<Shard>, topic: &Topic) {
        if shard.id() == 0 {
            task::spawn(commands::remove_stale_entries(Rc::clone(shard)));
        }
        for runner in self.forwarders.runners.borrow().iter() {
            runner.registered.borrow_mut().remove(&Uuid(topic.topic_id));
        }
        self.base.changed.notify();
    }

    fn handle_catalog_changed(&self) {
        self.base.changed.notify();
    }

    fn handle_left_out_changed(&self) {
        self.base.changed.notify();
    }

    fn store_positions(&self) {
        self.store_cursors();
    }

    fn retried_end(&self, partition: &Partition) -> Option<i64> {
        let (runners, topic_id) = (self.forwarders.runners.borrow(), partition.topic_id());
        let ends = runners
            .iter()
            .map(|one| one.retries.borrow().get(&topic_id)?.end.get());
        ends.max().flatten()
    }

    fn shared_link(&self, mirror: &str) -> Option<Rc<dyn SharedLink>> {
        let runners = self.forwarders.runners.borrow();
        let runner = runners.iter().find(|one| one.config().name == mirror)?;
        Some(Rc::<Runner>::clone(runner))
    }

    fn position_store(&self) -> Option<&dyn PositionStore> {
        Some(self)
    }
}

impl MirrorService {
    /// Adds the service and the state of each of its folders.
    #[must_use]
    pub fn add_to(services: Services) -> Services {
        let service = Rc::new(Self::default());
        services
            .with_state(Rc::clone(&service.base))
            .with_state(Rc::clone(&service.forwarders))
            .with_state(Rc::clone(&service.downlinks))
            .with_state(Rc::new(OperatorState::default()))
            .with(service)
    }

    /// Sets the certificates and the password of a mirror's later connections.
    pub fn replace_security(&self, name: &str, security: &Security) {
        if let Some(runner) = self.forwarders.runner(name) {
            runner.credentials().replace(security);
        }
    }

    /// Follows the catalog and the leaderships, for ever.
    async fn run(shard: Rc<Shard>) {
        let service = shard.service::<Self>();
        loop {
            service.add_sources(&shard).await;
            service.base.changed.wait().await;
        }
    }

    /// Gives every mirror and downlink the partitions that this shard leads and that it wants.
    async fn add_sources(&self, shard: &Rc<Shard>) {
        let runners = self.forwarders.running();
        if runners.is_empty() && !self.has_led_letters.get() {
            return;
        }
        for runner in runners {
            naming::check_patterns(shard, &runner);
            runner.register_topics();
            runner.follow_redactions();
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

    fn add_partitions(&self, shard: &Rc<Shard>, partitions: &[Rc<Partition>]) {
        let (runners, downlinks) = (
            self.forwarders.running(),
            self.downlinks.runners.borrow().clone(),
        );
        for partition in partitions {
            let is_led = partition.is_ready() && !partition.is_deleted();
            if !is_led || self.lifecycle.is_still_used(partition) {
                continue;
            }
            self.forwarders.letter_writers.follow(shard, partition);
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
}

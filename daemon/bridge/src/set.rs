//! The bridges of a process, which change with its settings.

use std::sync::{Arc, Mutex};

use daemon_config::Config;
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_node::shard::control::Control;
use daemon_runtime::lock::lock;
use futures_util::future::join_all;
use tokio::task::JoinSet;

use super::history::destination;
use super::state::forwarding;
use super::{BridgeTask, Mode, siblings_of};
use crate::limits::MQTT_FORWARD_STOP_WAIT;

/// All bridges. Its asynchronous methods run on the control thread, one at a time.
pub struct Bridges {
    control: Arc<Control>,
    is_clustered: bool,
    running: Mutex<Vec<(Arc<BridgeTask>, JoinSet<()>)>>,
}

impl Bridges {
    /// None runs yet.
    pub fn new(control: Arc<Control>, is_clustered: bool) -> Arc<Self> {
        Arc::new(Self {
            control,
            is_clustered,
            running: Mutex::default(),
        })
    }

    /// Those that run, in the order of the settings.
    pub fn all(&self) -> Vec<Arc<BridgeTask>> {
        lock(&self.running)
            .iter()
            .map(|(bridge, _)| Arc::clone(bridge))
            .collect()
    }

    /// Starts those of the settings that do not run, and drops those that were stopped.
    pub async fn start_missing(&self, settings: &Config) {
        let shards = Vec::from_iter(self.control.shards());
        {
            let mut running = lock(&self.running);
            let mut previous = std::mem::take(&mut *running);
            for (config, shard) in settings.mqtt_bridges.iter().zip(shards.iter().cycle()) {
                let mut kept = previous.extract_if(.., |(one, tasks)| {
                    one.config == *config && !tasks.is_empty()
                });
                running.push(
                    kept.next()
                        .unwrap_or_else(|| self.start(BridgeTask::new(config, settings, *shard))),
                );
            }
        }
        for id in shards {
            let all = self.all();
            // It fails only when the process ends.
            let _silent = self
                .control
                .ask(id, move |shard| {
                    drop(forwarding(shard).bridges.replace(all))
                })
                .await;
        }
    }

    fn start(&self, bridge: BridgeTask) -> (Arc<BridgeTask>, JoinSet<()>) {
        // Each attempt to connect reports a file that cannot be used.
        let _unusable = bridge.reload();
        let (bridge, mut tasks) = (Arc::new(bridge), JoinSet::new());
        tasks.spawn(Arc::clone(&bridge).run(Arc::clone(&self.control), self.is_clustered));
        tasks.spawn(Arc::clone(&bridge).publish_states(Arc::clone(&self.control)));
        if self.is_clustered {
            tasks.spawn(Arc::clone(&bridge).check_on_request());
        }
        (bridge, tasks)
    }

    /// Stops those that differ in the next settings, and stores how far they are.
    pub async fn stop_changed(&self, next: &Config) {
        self.stop_except(&next.mqtt_bridges).await;
    }

    /// Stops all, before the shards stop. Their brokers publish the wills.
    pub async fn stop(&self) {
        self.stop_except(&[]).await;
    }

    async fn stop_except(&self, next: &[BridgeConfig]) {
        let stays = |one: &BridgeTask| {
            next.contains(&one.config) && siblings_of(&one.config, next) == one.siblings
        };
        let changed = Vec::from_iter(
            (lock(&self.running).iter_mut())
                .filter(|(bridge, tasks)| !stays(bridge) && !tasks.is_empty())
                .map(|(bridge, tasks)| (Arc::clone(bridge), std::mem::take(tasks))),
        );
        let stops = changed.into_iter().map(|(bridge, mut tasks)| async move {
            let is_returning = next.iter().any(|one| one.has_same_will(&bridge.config));
            let stopped = async {
                // A command may have stopped it for a moment.
                while !bridge.request_stop(is_returning) {
                    bridge.wait_for(|mode| mode == Mode::Running).await;
                }
                bridge.wait_for(|mode| mode == Mode::Stopped).await;
            };
            let _late: Result<(), _> = tokio::time::timeout(MQTT_FORWARD_STOP_WAIT, stopped).await;
            tasks.shutdown().await;
            bridge.publish_state(&self.control, None).await;
        });
        join_all(stops).await;
    }

    /// Logs in with new settings, without a will and without touching a session.
    ///
    /// # Errors
    /// A sentence for the operator.
    pub async fn probe(&self, config: &BridgeConfig) -> Result<(), String> {
        let checker =
            |config: &BridgeConfig| Box::new(BridgeTask::new(config, &Config::default(), 0));
        let client_id = Some(config.client_identifier() + "-probe");
        let aside = BridgeConfig {
            client_id,
            ..config.without_session()
        };
        if checker(&aside).check().await.is_ok() {
            return Ok(());
        }
        // The login may be tied to the identifier. If that is accepted, a bridge that runs with it
        // reconnects, and must find its session.
        let (mut same, running) = (config.clone(), self.all());
        let continued = running.iter().filter(|bridge| {
            bridge.config.client_id.is_none() && destination(&bridge.config) == destination(config)
        });
        let continued = continued.max_by_key(|bridge| bridge.config.name == config.name);
        let default_id = continued.map(|bridge| bridge.client_id().to_string());
        same.client_id = same.client_id.or(default_id);
        let client_id = same.client_identifier();
        for bridge in running.iter().filter(|one| *one.client_id() == *client_id) {
            same.filters.extend(bridge.config.filters.iter().cloned());
            if !same.keeps_session() {
                same.forward = bridge.config.forward.clone();
            }
        }
        checker(&same).check().await
    }
}

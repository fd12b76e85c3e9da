//! SIGHUP under a service manager: reloads passwords, certificates and the log level.
//!
//! Each item is reloaded on its own. One that cannot be read keeps its old value, and the log and
//! the status line say why. Only connections whose credentials have ended are closed.

use std::rc::Rc;
use std::sync::Arc;

use access::Listener;
use admin::process_info;
use config::load::{self, Flags};
use config::mirror::MirrorConfig;
use config::security::Security;
use config::uplink::Uplink;
use config::{Config, environment, passwords};
use mirror_service::MirrorService;
use mqtt_server::MqttService;
use mqtt_server::bridge::BridgeTask;
use node::shard::Shard;
use node::shard::control::Control;
use runtime::sys::process::StopSignals;
use tokio::io::unix::AsyncFd;
use tracing::{error, info, warn};

use super::wait_for_signal;
use crate::log;
use crate::service_manager::{self, StatusLine};

/// What a reload reads and updates.
pub(super) struct Reloader {
    pub(super) flags: Flags,
    /// The configuration as it was loaded at the start. Its file names stay in force.
    pub(super) config: Config,
    pub(super) control: Arc<Control>,
    pub(super) bridges: Vec<Arc<BridgeTask>>,
    pub(super) listeners: Vec<Arc<Listener>>,
}

impl Reloader {
    /// Reloads at every signal, until it is dropped.
    pub(super) async fn run(self, hang_up: AsyncFd<StopSignals>, status: Arc<StatusLine>) {
        while wait_for_signal(&hang_up).await.is_ok() {
            service_manager::reloading();
            let errors = self.reload().await;
            for reason in &errors {
                error!(reason, "reload failed; the previous value stays in force");
            }
            if errors.is_empty() {
                info!("reloaded passwords, certificates and the log level");
            }
            status.reloaded(errors.into_iter().next());
        }
    }

    async fn reload(&self) -> Vec<String> {
        let mut results = vec![self.reload_log_level(), self.reload_mqtt_passwords().await];
        for uplink in Uplink::all(&self.config) {
            // A token may be missing until its program has run.
            if !matches!(uplink, Uplink::Token(_)) {
                results.push(reload_uplink(&self.control, &self.bridges, &uplink).await);
            }
        }
        for listener in &self.listeners {
            results.push(reload_listener(&self.control, listener).await);
        }
        results.into_iter().filter_map(Result::err).collect()
    }

    fn reload_log_level(&self) -> Result<(), String> {
        let variables = environment::as_text(std::env::vars_os());
        let loaded = variables
            .and_then(|variables| load::load_with_settings(&self.flags, variables.into_iter()));
        let (mut config, settings) = loaded.map_err(|error| error.to_string())?;
        log::set_level(&config.log_level)?;
        let level = settings.into_iter().filter(|one| one.key == "log.level");
        level.for_each(process_info::replace_setting);
        config.log_level.clone_from(&self.config.log_level);
        config.files.clone_from(&self.config.files);
        if config != self.config {
            warn!("the configuration has changes other than log.level; they need a restart");
        }
        Ok(())
    }

    async fn reload_mqtt_passwords(&self) -> Result<(), String> {
        let Some(file) = &self.config.mqtt_password_file else {
            return Ok(());
        };
        drop(passwords::read(file).map_err(|reason| format!("mqtt.password.file: {reason}"))?);
        let reload = |shard: &Rc<Shard>| shard.service::<MqttService>().reload_passwords();
        on_all_shards(&self.control, reload).await
    }
}

/// Reads the TLS files of a listener again, and closes the connections that they revoke.
pub(super) async fn reload_listener(control: &Control, listener: &Listener) -> Result<(), String> {
    let (has_new_revocations, result) = listener.reload();
    if !has_new_revocations {
        return result;
    }
    let (name, revoked) = (&listener.config.name, listener.revocations().count());
    info!(
        listener = name,
        revoked, "the list of revoked certificates has changed"
    );
    result.and(on_all_shards(control, access::close_revoked_connections).await)
}

/// Reads the files of an uplink again. Those that are read for each use are only checked.
pub(super) async fn reload_uplink(
    control: &Control,
    bridges: &[Arc<BridgeTask>],
    uplink: &Uplink,
) -> Result<(), String> {
    match uplink {
        Uplink::Mirror(mirror) => reload_mirror(control, mirror).await,
        Uplink::Bridge(config) => {
            let mut named = bridges
                .iter()
                .filter(|one| one.status().name == config.name);
            named.try_for_each(|bridge| bridge.reload())
        }
        Uplink::Token(_) | Uplink::Registry(_) | Uplink::Bucket(_) => uplink.check(),
    }
}

async fn reload_mirror(control: &Control, mirror: &MirrorConfig) -> Result<(), String> {
    let name = mirror.name.clone();
    let security = Security::load(mirror);
    let security = security.map_err(|reason| format!("mirror.{reason} (mirror {name})"))?;
    let security = Arc::new(security);
    on_all_shards(control, move |shard| {
        let mirrors = shard.service::<MirrorService>();
        mirrors.replace_security(&name, &security);
    })
    .await
}

async fn on_all_shards(
    control: &Control,
    update: impl Fn(&Rc<Shard>) + Clone + Send + 'static,
) -> Result<(), String> {
    let mut result = Ok(());
    for shard in control.shards() {
        let update = update.clone();
        let updated = control.ask(shard, move |shard| update(shard)).await;
        if let Err(no_answer) = updated {
            result = Err(no_answer.to_string());
        }
    }
    result
}

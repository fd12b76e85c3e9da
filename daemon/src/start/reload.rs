//! SIGHUP: reloads the site settings, passwords, certificates and the log level.
//!
//! Each item is reloaded on its own. One that cannot be read keeps its old value, and the log and
//! the status line say why. Only connections whose credentials have ended are closed.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use daemon_access::Listener;
use daemon_admin::{OwnFiles, process_info};
use daemon_bridge::Bridges;
use daemon_config::load::{self, Flags, Setting};
use daemon_config::mirror::MirrorConfig;
use daemon_config::new_mirror;
use daemon_config::security::Security;
use daemon_config::uplink::Uplink;
use daemon_config::warnings::ignored_files;
use daemon_config::{Config, ConfigError, environment, ineffective, last_run, passwords};
use daemon_mirror::MirrorService;
use daemon_mqtt::MqttService;
use daemon_node::shard::Shard;
use daemon_node::shard::control::Control;
use daemon_runtime::sys::process::StopSignals;
use tokio::io::unix::AsyncFd;
use tracing::{error, info, warn};

use super::site_checks::blocking;
use super::site_settings::SiteSettings;
use super::{named_files, wait_for_signal};
use crate::log;
use crate::service_manager::{self, StatusLine};

const FAILED: &str = "reload failed; the previous value stays in force";

/// Why an item of a reload keeps its old value.
#[derive(Debug)]
pub(super) enum ReloadError {
    /// The configuration does not load.
    Invalid(ConfigError),
    /// Any other cause, in the words that `sluice site apply` also sends to other machines.
    Other(String),
}

impl From<ConfigError> for ReloadError {
    fn from(error: ConfigError) -> Self {
        Self::Invalid(error)
    }
}

impl From<String> for ReloadError {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

impl ReloadError {
    fn log(&self) {
        match self {
            // By its type, `crate::log` keeps the message out of `GET /log`.
            Self::Invalid(error) => error!(reason = error as &dyn Error, "{FAILED}"),
            Self::Other(reason) => error!(reason, "{FAILED}"),
        }
    }

    fn for_this_machine(self) -> String {
        match self {
            Self::Invalid(error) => error.to_string(),
            Self::Other(reason) => reason,
        }
    }

    fn for_other_machines(self) -> String {
        match self {
            Self::Invalid(error) => error.redacted(),
            Self::Other(reason) => reason,
        }
    }
}

/// The sources of the node's configuration.
pub(super) struct ConfigFiles {
    flags: Flags,
    /// The configuration as it was loaded at the start.
    pub(super) at_start: Config,
    is_piped: bool,
    /// The data directory.
    root: PathBuf,
}

impl ConfigFiles {
    pub(super) fn new(flags: Flags, at_start: Config, root: &Path) -> Self {
        let mut files = at_start.files.iter().filter_map(|one| one.metadata().ok());
        Self {
            flags,
            is_piped: files.any(|file| !file.is_file()),
            at_start,
            root: root.to_owned(),
        }
    }

    /// Stores the texts that a reload has accepted, so that damage cannot bring earlier ones back.
    fn remember(&self, in_force: &Config) {
        let variables = environment::as_text(std::env::vars_os());
        let loaded = variables.and_then(|all| last_run::load(&self.flags, &all));
        let texts = loaded.map(|loaded| loaded.texts).unwrap_or_default();
        named_files::remember(&self.root, texts, &[&self.at_start, in_force]);
    }

    /// What they say now; `None` if the configuration came from a pipe, which is empty by now.
    pub(super) fn load(&self) -> Result<Option<(Config, Vec<Setting>)>, ReloadError> {
        if self.is_piped {
            return Ok(None);
        }
        let variables = environment::as_text(std::env::vars_os())?;
        let loaded = load::load_with_settings(&self.flags, variables.iter().cloned())?;
        let of_start = last_run::load(&self.flags, &variables).ok();
        match of_start.as_ref().and_then(|start| start.damaged.first()) {
            Some(file) => Err(ReloadError::Other(format!(
                "file {} is damaged; restore or delete it",
                file.display()
            ))),
            None => Ok(Some(loaded)),
        }
    }
}

/// What a reload reads and updates.
#[derive(Clone)]
pub(super) struct Reloader {
    pub(super) site: Arc<SiteSettings>,
    pub(super) listeners: Vec<Arc<Listener>>,
}

impl Reloader {
    /// Reloads at every signal, until it is dropped.
    pub(super) async fn run(self, hang_up: AsyncFd<StopSignals>, status: Arc<StatusLine>) {
        while wait_for_signal(&hang_up).await.is_ok() {
            service_manager::reloading();
            let errors = self.reload().await;
            errors.iter().for_each(ReloadError::log);
            if errors.is_empty() {
                info!("reloaded passwords, certificates and the log level, and the site settings");
            }
            status.reloaded(errors.into_iter().next().map(ReloadError::for_this_machine));
        }
    }

    async fn reload(&self) -> Vec<ReloadError> {
        let mut errors = Vec::from_iter(self.reload_files().await.err());
        let of_named_files = self.reload_named_files().await;
        errors.extend(of_named_files.into_iter().map(ReloadError::Other));
        errors
    }

    async fn reload_named_files(&self) -> Vec<String> {
        let admin = &self.site.admin;
        let mut results = vec![self.reload_mqtt_passwords().await];
        for uplink in Uplink::all(&admin.process.settings()) {
            // A token may be missing until its program has run.
            if !matches!(uplink, Uplink::Token(_)) {
                results.push(reload_uplink(&admin.control, &admin.bridges, &uplink).await);
            }
        }
        for listener in &self.listeners {
            results.push(reload_listener(&admin.control, listener).await);
        }
        results.into_iter().filter_map(Result::err).collect()
    }

    async fn reload_files(&self) -> Result<(), ReloadError> {
        let Some((config, settings)) = self.site.files.load()? else {
            return Ok(());
        };
        let mut warnings = ineffective::of_node(&config);
        if self.site.files.flags.file.is_none() {
            warnings.extend(ignored_files(&config));
        }
        for line in warnings {
            warn!("{line}");
        }
        let at_start = &self.site.files.at_start;
        let mut fixed = Box::new(config.with_site_of(at_start));
        let level = std::mem::replace(&mut fixed.log_level, at_start.log_level.clone());
        fixed.files.clone_from(&at_start.files);
        fixed.written_values.clone_from(&at_start.written_values);
        fixed.mirror_to.clone_from(&at_start.mirror_to);
        fixed.site_name.clone_from(&at_start.site_name);
        // Only turning orders on or off needs a restart.
        let reloads_keys = fixed.fleet.is_enabled() && at_start.fleet.is_enabled();
        self.site.reload(Arc::new(config)).await?;
        if reloads_keys && let Some(keys) = settings.iter().find(|new| new.key == "fleet.keys") {
            fixed.fleet.keys.clone_from(&at_start.fleet.keys);
            process_info::replace_setting(keys.clone());
        }
        let site = Arc::clone(&self.site);
        let remember = move || {
            site.files.remember(&site.admin.process.settings());
            Ok(())
        };
        blocking(remember).await?;
        log::set_level(&level)?;
        let keys = process_info::keys_needing_restart(&settings).join(", ");
        for setting in settings {
            if ["log.level", new_mirror::KEY, new_mirror::SITE_KEY].contains(&setting.key.as_str())
            {
                process_info::replace_setting(setting);
            }
        }
        if *fixed != *at_start {
            warn!(
                keys,
                "the configuration has changes other than log.level and the site settings; they \
                 need a restart"
            );
        }
        Ok(())
    }

    async fn reload_mqtt_passwords(&self) -> Result<(), String> {
        let Some(file) = &self.site.files.at_start.mqtt_password_file else {
            return Ok(());
        };
        drop(passwords::read(file).map_err(|reason| format!("mqtt.password.file: {reason}"))?);
        let reload = |shard: Rc<Shard>| shard.service::<MqttService>().reload_passwords();
        let control = &self.site.admin.control;
        let mut result = Ok(());
        for shard in control.shards() {
            result = result.and(control.ask_async(shard, reload).await);
        }
        result.map_err(|no_answer| no_answer.to_string())
    }
}

impl OwnFiles for Reloader {
    fn loaded(&self) -> Pin<Box<dyn Future<Output = Arc<Config>> + Send + '_>> {
        Box::pin(self.site.own())
    }

    fn reload_renewed(&self) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
        Box::pin(async move {
            let before = self.site.own().await;
            let reloaded = self.reload_files().await;
            // An error may also be about an unrelated edit that applied settings override.
            if Arc::ptr_eq(&before, &self.site.own().await) {
                return reloaded.map_err(ReloadError::for_other_machines);
            }
            // The watch of the files reports and retries each that fails.
            drop(self.reload_named_files().await);
            Ok(())
        })
    }

    fn restart_bridges(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(self.site.restart_bridges())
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
    result.and(on_all_shards(control, daemon_access::close_revoked_connections).await)
}

/// Reads the files of an uplink again. Those that are read for each use are only checked.
pub(super) async fn reload_uplink(
    control: &Control,
    bridges: &Bridges,
    uplink: &Uplink,
) -> Result<(), String> {
    match uplink {
        Uplink::Mirror(mirror) => reload_mirror(control, mirror).await,
        Uplink::Bridge(config) => {
            // At startup the bridge does not exist yet.
            uplink.check()?;
            let mut named = bridges
                .all()
                .into_iter()
                .filter(|one| one.status().name == config.name);
            named.try_for_each(|bridge| bridge.reload())
        }
        Uplink::Token(_) | Uplink::Registry(_) | Uplink::Bucket(_) => Ok(uplink.check()?),
    }
}

async fn reload_mirror(control: &Control, mirror: &MirrorConfig) -> Result<(), String> {
    let name = mirror.name.clone();
    let security = Security::load(mirror);
    let security = security.map_err(|reason| format!("mirror.{reason} (mirror {name})"))?;
    let (security, mirror) = (Arc::new(security), Arc::new(mirror.clone()));
    on_all_shards(control, move |shard| {
        // By now, the name may belong to a mirror to another centre.
        if shard.settings().mirrors.contains(&mirror) {
            let mirrors = shard.service::<MirrorService>();
            mirrors.replace_security(&name, &security);
        }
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

//! The connection for orders: that of the node's files, or while it fails that of the running
//! mirror. The files always get their turn again, so no order can keep the next one away.

use daemon_config::Config;
use daemon_config::mirror::MirrorConfig;
use daemon_config::site::edits::login_fingerprint;
use daemon_outbound::kafka::Problem;
use daemon_runtime::lock::lock;
use tokio::task::spawn_blocking;
use tracing::info;

use super::login_trial::read_topic;
use super::{Link, Task};

impl Task {
    /// `fleet.mirror` as applied settings have changed or renamed it.
    pub(super) fn running_mirror<'a>(&self, running: &'a Config) -> Option<&'a MirrorConfig> {
        let is_added =
            |mirror: &&MirrorConfig| self.files.mirrors.iter().all(|own| own.name != mirror.name);
        let mut mirrors = running.mirrors.iter();
        let named = mirrors.find(|mirror| mirror.name == self.own_mirror.name);
        named.or_else(|| running.mirrors.iter().find(is_added))
    }

    /// That mirror, if it connects differently.
    fn applied_mirror(&self) -> Option<MirrorConfig> {
        let running = self.admin.process.settings();
        let applied = self.running_mirror(&running)?;
        let own_login = login_fingerprint(&self.files.site_text, &self.own_mirror.name);
        (login_fingerprint(&running.site_text, &applied.name) != own_login).then(|| applied.clone())
    }

    /// Reads the topic, first over the connection that has worked last.
    pub(super) async fn read_orders(&self) -> Result<(), Problem> {
        let own = self.own_mirror.clone();
        let applied = self.applied_mirror();
        self.at_centre(move |link| link.read(&own, applied.as_ref()))
            .await
    }

    /// Ends a fallback once the files' connection works. It follows a fetch, so that records do not
    /// wait for its timeout.
    pub(super) async fn try_own_connection(&self) {
        if !lock(&self.link).is_on_fallback {
            return;
        }
        let fleet = self.admin.process.config.fleet.clone();
        let own = self.own_mirror.clone();
        let meter = self.progress.meter.clone();
        let tried = spawn_blocking(move || read_topic(&fleet, None, &own, &meter).is_ok());
        if tried.await.unwrap_or(false) {
            lock(&self.link).is_on_fallback = false;
        }
    }
}

impl Link {
    fn read(&mut self, own: &MirrorConfig, applied: Option<&MirrorConfig>) -> Result<(), Problem> {
        let was_on_fallback = self.is_on_fallback;
        if was_on_fallback && applied.is_some_and(|mirror| self.read_with(mirror).is_ok()) {
            return Ok(());
        }
        self.is_on_fallback = false;
        let Err(problem) = self.read_with(own) else {
            return Ok(());
        };
        if was_on_fallback || applied.is_none_or(|mirror| self.read_with(mirror).is_err()) {
            return Err(problem);
        }
        info!(reason = ?problem.detail, "fetching orders with the applied address and login");
        self.is_on_fallback = true;
        Ok(())
    }

    fn read_with(&mut self, mirror: &MirrorConfig) -> Result<(), Problem> {
        self.topic.set_mirror(mirror);
        self.topic.read(&mut self.inbox)
    }
}

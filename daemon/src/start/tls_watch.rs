//! Reloads the TLS files of listeners, mirrors and bridges when they change, and reports when the
//! certificates in force expire.
//!
//! Invariants        1. files that cannot be loaded leave the earlier ones in force, and are tried
//!                      again at every interval: the correction may be elsewhere, as in the mode of
//!                      a directory.
//!                   2. the metrics describe what is in force, not what is on the disk.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use access::Listener;
use admin::Admin;
use config::mirror::MirrorConfig;
use config::passwords::Stamp;
use config::tls::file_set::{Expiry, FileSet};
use mqtt_server::bridge::BridgeTask;
use node::shard::control::Control;
use runtime::metrics::{Collector, Family, Kind};
use tracing::{info, warn};

use super::not_started::{NotStarted, no_answer};
use super::reload::{reload_listener, reload_mirror};
use crate::limits::CERTIFICATE_CHECK_INTERVAL;

enum Owner {
    Listener(Arc<Listener>),
    Mirror(Box<MirrorConfig>),
    Bridge(Arc<BridgeTask>),
}

/// The files of one owner.
struct Watch {
    owner: Owner,
    files: FileSet,
    /// Their state before they were last read.
    stamps: Vec<Option<Stamp>>,
    state: Arc<Mutex<State>>,
    /// What the log has said about their expiry.
    warnings: Vec<String>,
}

/// What the metrics show.
#[derive(Default)]
struct State {
    expiries: Vec<Expiry>,
    /// Why the last reload failed.
    failure: Option<String>,
}

/// Starts one task on the control thread for each owner of TLS files.
pub(super) async fn start(admin: &Admin, listeners: Vec<Arc<Listener>>) -> Result<(), NotStarted> {
    let config = &admin.process.config;
    let listeners = listeners.into_iter();
    let listeners = listeners.map(|one| (FileSet::of_listener(&one.config), Owner::Listener(one)));
    let mirrors = config.mirrors.iter();
    let mirrors = mirrors.map(|one| (FileSet::of_mirror(one), Owner::Mirror(one.clone().into())));
    let bridges = config.mqtt_bridges.iter().zip(&admin.bridges);
    let bridges =
        bridges.map(|(one, task)| (FileSet::of_bridge(one), Owner::Bridge(Arc::clone(task))));
    let all = listeners.chain(mirrors).chain(bridges);
    let interval = CERTIFICATE_CHECK_INTERVAL / config.timeout_divisor();
    for (files, owner) in all.filter(|(files, _)| !files.is_empty()) {
        let control = Arc::clone(&admin.control);
        let mut watch = Watch::new(owner, files);
        if matches!(watch.owner, Owner::Listener(_)) {
            // Its files were read when it was bound, which may be long ago.
            watch.reload(&control).await;
        }
        watch.log_expiries();
        let (name, state) = (watch.files.owner.clone(), Arc::clone(&watch.state));
        let registered = control.ask(0, move |shard| {
            shard.register_collector(move |collector| lock(&state).collect(&name, collector));
        });
        registered.await.map_err(no_answer)?;
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(interval).await;
                watch.check(&control).await;
            }
        });
    }
    Ok(())
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Watch {
    fn new(owner: Owner, files: FileSet) -> Self {
        let stamps = files.stamps();
        let state = State {
            expiries: files.expiries(),
            failure: None,
        };
        Self {
            owner,
            files,
            stamps,
            state: Arc::new(Mutex::new(state)),
            warnings: Vec::new(),
        }
    }

    async fn check(&mut self, control: &Control) {
        let has_failed = lock(&self.state).failure.is_some();
        if (has_failed || self.stamps != self.files.stamps()) && self.reload(control).await {
            info!(owner = self.files.owner, "reloaded the TLS files");
        }
        self.log_expiries();
    }

    /// Returns whether the files are in force now.
    async fn reload(&mut self, control: &Control) -> bool {
        self.stamps = self.files.stamps();
        let result = match &self.owner {
            Owner::Listener(listener) => reload_listener(control, listener).await,
            Owner::Mirror(mirror) => reload_mirror(control, mirror).await,
            Owner::Bridge(bridge) => bridge.reload(),
        };
        let Err(reason) = result else {
            let expiries = self.files.expiries();
            *lock(&self.state) = State {
                expiries,
                failure: None,
            };
            return true;
        };
        if lock(&self.state).failure.replace(reason.clone()).as_ref() != Some(&reason) {
            warn!(
                reason,
                "failed to reload TLS files; keeping the previous ones"
            );
        }
        false
    }

    /// Logs each problem when its text changes, which is once a day.
    fn log_expiries(&mut self) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now_seconds = now.unwrap_or_default().as_secs();
        let expiries = lock(&self.state).expiries.clone();
        let problems = Vec::from_iter(expiries.iter().filter_map(|one| one.problem(now_seconds)));
        for problem in problems.iter().filter(|one| !self.warnings.contains(one)) {
            warn!("{problem}; renew it");
        }
        self.warnings = problems;
    }
}

impl State {
    fn collect(&self, owner: &str, collector: &mut Collector) {
        for expiry in &self.expiries {
            let labels = [("owner", owner), ("key", expiry.key.as_str())];
            collector.number(&EXPIRY, &labels, expiry.at_seconds);
        }
        let has_failed = u64::from(self.failure.is_some());
        collector.number(&RELOAD_FAILED, &[("owner", owner)], has_failed);
    }
}

static EXPIRY: Family = Family {
    name: "sluice_certificate_expiry_time_seconds",
    help: "When the certificates in force from one file expire, in seconds since 1970.",
    kind: Kind::Gauge,
};
static RELOAD_FAILED: Family = Family {
    name: "sluice_tls_reload_failed",
    help: "1 while the changed TLS files of a listener, mirror or bridge cannot be loaded.",
    kind: Kind::Gauge,
};

//! Reloads the files of listeners and uplinks when they change. Reports those that cannot be used,
//! and when the certificates in force expire.
//!
//! Invariants        1. files that cannot be loaded leave the earlier ones in force, and are tried
//!                      again at every interval: the correction may be elsewhere, as in the mode of
//!                      a directory.
//!                   2. the metrics describe what is in force, not what is on the disk.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use daemon_access::Listener;
use daemon_admin::Admin;
use daemon_config::passwords::Stamp;
use daemon_config::tls::file_set::FileSet;
use daemon_config::uplink::Uplink;
use daemon_runtime::metrics::{Collector, Family, Kind};
use health::certificates::Files;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use super::not_started::{NotStarted, no_answer};
use super::reload::{reload_listener, reload_uplink};
use crate::limits::{CERTIFICATE_CHECK_INTERVAL, FILE_WARNING_INTERVAL};

enum Owner {
    Listener(Arc<Listener>),
    Uplink(Uplink),
}

/// The files of one owner.
struct Watch {
    owner: Owner,
    files: FileSet,
    /// Their state before they were last read.
    stamps: Vec<Option<Stamp>>,
    state: Arc<Mutex<Files>>,
    /// What the log has said about their expiry.
    warnings: Vec<String>,
    /// Why the files cannot be used, and when the log last said so.
    failure: Option<(String, Instant)>,
}

/// The tasks on the control thread, one for each owner of files.
pub(super) struct FileWatch {
    uplinks: Vec<(Uplink, Option<Task>)>,
}

type Task = (JoinHandle<()>, Arc<Mutex<Files>>);

impl FileWatch {
    pub(super) async fn start(
        admin: &Arc<Admin>,
        listeners: &[Arc<Listener>],
    ) -> Result<Self, NotStarted> {
        let shared = Arc::clone(admin);
        let registered = admin.control.execute(0, move |shard| {
            shard.register_collector(move |collector| {
                for files in lock(&shared.files).iter() {
                    collect(&lock(files), collector);
                }
            });
        });
        registered.await.map_err(no_answer)?;
        for listener in listeners {
            let files = FileSet::of_listener(&listener.config);
            spawn(admin, Owner::Listener(Arc::clone(listener)), files).await;
        }
        let mut watch = Self {
            uplinks: Vec::new(),
        };
        watch.follow(admin).await;
        Ok(watch)
    }

    /// Watches the uplinks of the settings in force, and no others.
    pub(super) async fn follow(&mut self, admin: &Arc<Admin>) {
        let wanted = Uplink::all(&admin.process.settings());
        let gone = self
            .uplinks
            .extract_if(.., |(uplink, _)| !wanted.contains(uplink));
        for (task, state) in gone.filter_map(|(_, task)| task) {
            task.abort();
            lock(&admin.files).retain(|one| !Arc::ptr_eq(one, &state));
        }
        for uplink in wanted {
            if self.uplinks.iter().all(|(known, _)| *known != uplink) {
                let task = spawn(admin, Owner::Uplink(uplink.clone()), uplink.files()).await;
                self.uplinks.push((uplink, task));
            }
        }
    }
}

async fn spawn(admin: &Arc<Admin>, owner: Owner, files: FileSet) -> Option<Task> {
    let interval = CERTIFICATE_CHECK_INTERVAL / admin.process.config.timeout_divisor();
    let (admin, mut watch) = (Arc::clone(admin), Watch::new(owner, files));
    watch.load(&admin).await;
    // An owner without files fails while the system's authorities are missing.
    if watch.files.is_empty() && watch.failure.is_none() {
        return None;
    }
    watch.log_expiries();
    let state = Arc::clone(&watch.state);
    lock(&admin.files).push(Arc::clone(&state));
    let task = tokio::spawn(async move {
        loop {
            tokio::time::sleep(interval).await;
            watch.check(&admin).await;
        }
    });
    Some((task, state))
}

fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Watch {
    fn new(owner: Owner, files: FileSet) -> Self {
        let stamps = files.stamps();
        let state = Files {
            owner: files.owner.clone(),
            uplink_problem: None,
            expiries: files.expiries(),
            has_failed: false,
            has_contents: matches!(&owner, Owner::Listener(one) if one.has_loaded()),
        };
        Self {
            owner,
            files,
            stamps,
            state: Arc::new(Mutex::new(state)),
            warnings: Vec::new(),
            failure: None,
        }
    }

    async fn load(&mut self, admin: &Admin) {
        match &self.owner {
            // It reads its files when it starts, and a reload would discard its bearer token.
            Owner::Uplink(mirror @ Uplink::Mirror(_)) => {
                self.record(mirror.check().map_err(String::from))
            }
            // The files of a listener were read when it was bound, which may be long ago.
            Owner::Listener(_) | Owner::Uplink(_) => self.reload(admin).await,
        }
    }

    async fn check(&mut self, admin: &Admin) {
        if self.failure.is_some() || self.stamps != self.files.stamps() {
            self.reload(admin).await;
            if self.failure.is_none() {
                info!(owner = self.files.owner, "reloaded the files");
            }
        }
        self.log_expiries();
    }

    async fn reload(&mut self, admin: &Admin) {
        self.stamps = self.files.stamps();
        let result = match &self.owner {
            Owner::Listener(listener) => reload_listener(&admin.control, listener).await,
            Owner::Uplink(uplink) => reload_uplink(&admin.control, &admin.bridges, uplink).await,
        };
        self.record(result);
    }

    fn record(&mut self, result: Result<(), String>) {
        if let Err(reason) = result {
            return self.record_failure(reason);
        }
        self.failure = None;
        *lock(&self.state) = Files {
            owner: self.files.owner.clone(),
            uplink_problem: None,
            expiries: self.files.expiries(),
            has_failed: false,
            has_contents: match &self.owner {
                Owner::Listener(_) => true,
                Owner::Uplink(uplink) => uplink.keeps_contents(),
            },
        };
    }

    fn record_failure(&mut self, reason: String) {
        let is_recent = |(logged, at): &(String, Instant)| {
            *logged == reason && at.elapsed() < FILE_WARNING_INTERVAL
        };
        if self.failure.as_ref().is_some_and(is_recent) {
            return;
        }
        if let Owner::Listener(listener) = &self.owner {
            let message = match listener.has_loaded() {
                true => "failed to reload TLS files; keeping the previous ones",
                false => "a listener refuses all clients until its TLS files can be used",
            };
            warn!(reason, "{message}");
        } else {
            let effect = match lock(&self.state).has_contents {
                true => "uses the previous contents of a file",
                false => "is waiting for a usable file",
            };
            let warning = format!("{} {effect}: {reason}", self.files.owner);
            warn!("{warning}");
            lock(&self.state).uplink_problem = Some(warning);
        }
        lock(&self.state).has_failed = true;
        self.failure = Some((reason, Instant::now()));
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

fn collect(files: &Files, collector: &mut Collector) {
    let owner = ("owner", files.owner.as_str());
    for expiry in &files.expiries {
        collector.number(&EXPIRY, &[owner, ("key", &expiry.key)], expiry.at_seconds);
    }
    let is_stale = files.has_failed && files.has_contents;
    collector.number(&RELOAD_FAILED, &[owner], u64::from(is_stale));
    collector.number(&UNUSABLE, &[owner], u64::from(files.has_failed));
}

static EXPIRY: Family = Family {
    name: "sluice_certificate_expiry_time_seconds",
    help: "When the certificates in force from one file expire, in seconds since 1970.",
    kind: Kind::Gauge,
};
static RELOAD_FAILED: Family = Family {
    name: "sluice_tls_reload_failed",
    help: "1 while the changed files of a listener, mirror or bridge cannot be loaded.",
    kind: Kind::Gauge,
};
static UNUSABLE: Family = Family {
    name: "sluice_files_unusable",
    help: "1 while a password, key or certificate file of a listener or uplink cannot be used.",
    kind: Kind::Gauge,
};

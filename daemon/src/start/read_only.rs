//! A data directory on a read-only file system: the broker is degraded until it is writable again.
//!
//! A degraded broker runs only the admin listener. It holds nothing open in the directory, so the
//! partition can be unmounted and repaired. A running broker reaches this state by stopping its
//! shards and executing itself again, which is the only way to close every file and ring safely.

use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use daemon_config::Config;
use daemon_node::shard::Process;
use daemon_node::shard::control::Control;
use daemon_runtime::data_directory::{Owner, inspect};
use daemon_runtime::io::mount::{self, Mount};
use daemon_runtime::sys::process::{self, StopSignals};
use tokio::sync::watch;
use tracing::{error, info, warn};

use super::not_started::{NotStarted, failure, refused, usage};
use crate::limits::START_SIGNAL_PAUSE;
use crate::service_manager;

/// Interval at which a running broker reads the mount table. A failed write is noticed at once.
const RUNNING_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which a degraded broker checks whether it can start.
const DEGRADED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time for the last status record, which may need a new connection over a slow link.
const LAST_STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// The data directory as it was found when the broker became degraded.
pub(super) struct ReadOnly {
    path: PathBuf,
    owner: Owner,
    has_data: bool,
    mount: Option<Mount>,
}

impl ReadOnly {
    /// `None` if the directory is writable. One that does not exist, or that a start would refuse
    /// anyway, is a configuration error.
    pub(super) fn detect(config: &Config) -> Result<Option<Self>, NotStarted> {
        let path = &config.data_dir;
        if !path.is_dir() || !mount::refuses_writes(path) {
            return Ok(None);
        }
        let has_data = match inspect(path, config.directory_owner()) {
            Err(error) if !error.is_of_the_disk() => return Err(usage(error)),
            result => result.unwrap_or(true),
        };
        Ok(Some(Self {
            path: path.clone(),
            owner: config.directory_owner(),
            has_data,
            mount: Mount::of(path),
        }))
    }

    /// Serves the reason on the admin listener until the directory is writable.
    pub(super) fn wait(
        &self,
        admin: Option<TcpListener>,
        signals: &StopSignals,
    ) -> Result<(), NotStarted> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failure("failed to start the control thread"))?;
        runtime.block_on(async {
            let (reason, receiver) = watch::channel(String::new());
            if let Some(listener) = admin {
                daemon_admin::degraded::start(listener, receiver, true)
                    .map_err(failure("admin.listen"))?;
            }
            while let Some(obstacle) = self.obstacle()? {
                if *reason.borrow() != obstacle {
                    error!(
                        reason = obstacle,
                        "the broker is degraded and serves no clients"
                    );
                    // Ready, or the service manager would kill the process at its start timeout.
                    service_manager::ready(&format!("Degraded: {obstacle}"));
                    reason.send_replace(obstacle);
                }
                service_manager::feed_watchdog();
                pause(signals).await;
            }
            info!("the data directory is writable again");
            Ok(())
        })
    }

    /// Why the broker cannot start yet.
    fn obstacle(&self) -> Result<Option<String>, NotStarted> {
        let mount = Mount::of(&self.path);
        if mount::refuses_writes(&self.path) {
            if self.needs_new_namespace(mount.as_ref()) {
                let line = "the data partition is writable again, but not in this service's mount \
                            namespace; exiting to be restarted";
                return Err(refused(true, line));
            }
            return Ok(Some(describe(&self.path, mount.as_ref())));
        }
        // The directory under an unmounted partition is writable, and must not become a new broker.
        let is_same = if self.has_data {
            !matches!(inspect(&self.path, self.owner), Ok(false))
        } else {
            let source = |mount: &Option<Mount>| mount.as_ref().map(|one| one.source.clone());
            source(&mount) == source(&self.mount)
        };
        Ok((!is_same).then(|| {
            let path = self.path.display();
            format!("data directory {path} is not mounted; mount its partition again")
        }))
    }

    /// A sandboxed service has its own copy of the mount, which stays read-only when the host
    /// remounts the file system.
    fn needs_new_namespace(&self, now: Option<&Mount>) -> bool {
        let before = self.mount.as_ref();
        service_manager::is_present()
            && before.is_some_and(Mount::is_file_system_read_only)
            && now.is_some_and(|now| now.is_read_only() && !now.is_file_system_read_only())
    }
}

async fn pause(signals: &StopSignals) {
    let interval = DEGRADED_CHECK_INTERVAL.min(service_manager::report_interval());
    let end = tokio::time::Instant::now() + interval;
    while tokio::time::Instant::now() < end {
        if signals.take().is_ok() {
            service_manager::stopping();
            info!("stopped");
            process::end_now(0);
        }
        tokio::time::sleep(START_SIGNAL_PAUSE).await;
    }
}

fn describe(path: &Path, mount: Option<&Mount>) -> String {
    let path = path.display();
    match mount {
        Some(mount) if mount.is_read_only() && !mount.is_file_system_read_only() => format!(
            "data directory {path} is on a read-only mount; remount {} read-write, or list it \
             in the service's ReadWritePaths=",
            mount.point.display()
        ),
        _ => format!(
            "data directory {path} is on a read-only file system; check dmesg for disk errors, \
             run fsck and mount it read-write"
        ),
    }
}

/// Fails the broker when its file system becomes read-only, even if nothing is being written.
pub(super) async fn watch(process: Arc<Process>) {
    let path = &process.config.data_dir;
    let Ok(canonical) = path.canonicalize() else {
        return;
    };
    loop {
        tokio::time::sleep(RUNNING_CHECK_INTERVAL).await;
        if let Some(mount) = Mount::at(&canonical).filter(Mount::is_read_only) {
            let reason = describe(path, Some(&mount));
            if process.failure.note(reason.clone()) {
                error!(reason, "the broker stops its shards");
            }
            return;
        }
    }
}

/// After a failure, while the mirrors still run: reports a read-only file system to the centre. A
/// degraded broker runs no mirror, so the centre would otherwise see only silence.
pub(super) async fn report_if_read_only(control: &Control, path: &Path) {
    if !mount::refuses_writes(path) {
        return;
    }
    let failure = health::disk::turned_read_only();
    let sent = control.run(0, |shard| daemon_mirror::send_last_status(shard, failure));
    if tokio::time::timeout(LAST_STATUS_TIMEOUT, sent)
        .await
        .is_err()
    {
        warn!("the centre has not acknowledged the last status record");
    }
}

/// After a failure has stopped the shards: continues as a degraded broker, with the same process
/// id, if the file system is read-only. Returns otherwise.
pub(super) fn degrade_if_read_only(path: &Path) {
    if !mount::refuses_writes(path) {
        return;
    }
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program)
            .args(std::env::args_os().skip(1))
            .exec(),
        Err(error) => error,
    };
    warn!(%error, "cannot restart as a degraded broker");
}

//! The renewed files, which take the place of those in `/etc/sluice` for this process.
//!
//! The service cannot write there, and the paths must stay, because applied settings name them. So
//! [`crate::text_file`] gives each reader the renewed text in place of the file.

use std::cell::RefCell;
use std::path::Path;
use std::sync::Mutex;

use daemon_runtime::lock::lock;
use fleet::bundle::{Bundle, DIRECTORY, SECRET};
use fleet::renewal::Renewals;
use fleet::renewal::cluster_secret::Rotation;

use crate::Config;

/// `None` until a renewal has been found or set.
static IN_FORCE: Mutex<Option<Renewals>> = Mutex::new(None);

/// The cluster's secrets change apart from the other files, also on a witness.
static ROTATION: Mutex<Option<Rotation>> = Mutex::new(None);

/// The `logins` of the manifest in force. Shards need them, and must not read files.
static LOGINS: Mutex<Vec<u32>> = Mutex::new(Vec::new());

thread_local! {
    /// What this thread reads instead during [`try_with`].
    static ON_TRIAL: RefCell<Option<Bundle>> = const { RefCell::new(None) };
}

/// The renewed text of a file.
pub(crate) fn text_of(path: &Path) -> Option<String> {
    let name = path.strip_prefix(DIRECTORY).ok()?.to_str()?;
    if name == SECRET {
        return rotation().map(|rotation| rotation.own);
    }
    ON_TRIAL.with_borrow(|on_trial| {
        let in_force = lock(&IN_FORCE);
        let files = on_trial
            .as_ref()
            .or_else(|| in_force.as_ref().map(Renewals::files))?;
        files.get(name).map(str::to_owned)
    })
}

/// Whether any file is renewed.
pub fn is_active() -> bool {
    rotation().is_some()
        || (lock(&IN_FORCE).as_ref()).is_some_and(|renewals| !renewals.files().0.is_empty())
}

/// See [`Renewals::former_centre`].
pub fn former_centre() -> Option<String> {
    lock(&IN_FORCE).as_ref()?.former_centre.clone()
}

/// See [`Renewals::rotation`].
pub fn rotation() -> Option<Rotation> {
    lock(&ROTATION).clone()
}

pub(super) fn set_rotation(rotation: Rotation) {
    *lock(&ROTATION) = Some(rotation);
}

/// Puts their files in force. What has read the previous ones needs a reload.
pub fn set(renewals: &Renewals) {
    *lock(&IN_FORCE) = Some(renewals.clone());
    read_logins();
}

/// Runs `attempt` as if `files` were in force. No other thread sees them.
pub fn try_with<T>(files: &Bundle, attempt: impl FnOnce() -> T) -> T {
    ON_TRIAL.set(Some(files.clone()));
    let result = attempt();
    ON_TRIAL.set(None);
    result
}

/// The fingerprint of each login that the site's bundles have had.
pub fn logins() -> Vec<u32> {
    lock(&LOGINS).clone()
}

/// Puts the renewal in the data directory of `config` in force, unless this process has one.
pub(crate) fn restore(config: &Config) {
    if !super::is_installed(config) || lock(&IN_FORCE).is_some() {
        return;
    }
    // The running broker reports a renewal that cannot be read.
    let stored = super::stored_renewals(&config.data_dir).unwrap_or_default();
    if let Some(rotation) = &stored.rotation {
        lock(&ROTATION).get_or_insert_with(|| rotation.clone());
    }
    if !stored.files().0.is_empty() {
        lock(&IN_FORCE).get_or_insert(stored);
    }
    read_logins();
}

fn read_logins() {
    let mut logins = lock(&LOGINS);
    if let Some(manifest) = super::manifest() {
        *logins = manifest.logins;
    }
}

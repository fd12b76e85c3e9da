//! The remedy for a secret that a container engine has mounted with the wrong permissions. A
//! `chmod` inside the container cannot work, because the mount is read-only.

use std::path::Path;

use rustix::fs::{StatVfsMountFlags, statvfs};

/// How to let this process, and no other user, read `path`; `None` unless an engine mounted it.
pub(crate) fn remedy(path: &Path) -> Option<String> {
    let is_read_only = statvfs(path)
        .ok()?
        .f_flag
        .contains(StatVfsMountFlags::RDONLY);
    let group = rustix::process::getegid().as_raw();
    if !is_read_only {
        None
    } else if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        Some(format!(
            "set `defaultMode: 0440` on the secret's volume, and `fsGroup: {group}` in the pod's \
             securityContext"
        ))
    } else {
        let markers = ["/.dockerenv", "/run/.containerenv"];
        (markers.iter().any(|marker| Path::new(marker).exists())).then(|| {
            format!(
                "on the host, run `sudo chgrp {group} FILE && sudo chmod 640 FILE` for the file \
                 that is mounted there, and start the container again"
            )
        })
    }
}

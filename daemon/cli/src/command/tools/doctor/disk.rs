//! The data directory, its file system and its free space.

use std::io::ErrorKind;

use daemon_config::Config;
use daemon_runtime::data_directory::{DataDirectoryError, inspect, is_unused};
use daemon_runtime::io::blocking::Flush;
use daemon_runtime::io::mount::{self, Mount, nearest_existing};
use daemon_runtime::io::probe::needed_flush;
use health::Finding;
use health::disk::{FILE_SYSTEM, FREE_SPACE, free_space, volatile};
use rustix::fs::{Access, access};

use super::{AS_ROOT, flushes};

pub(super) fn examine(config: &Config) -> Vec<Finding> {
    let path = &config.data_dir;
    let existing = nearest_existing(path);
    let is_read_only = mount::refuses_writes(existing);
    let file_system = match Mount::of(path) {
        Some(mount) => mount.volatile_storage().map(volatile).unwrap_or_else(|| {
            let has_journal = needed_flush(existing) == Flush::Data;
            let has_barriers = !mount.has_option("nobarrier");
            let place = format!("{} on {}", mount.kind, mount.source);
            file_system(
                &place,
                &mount.kind,
                is_read_only,
                has_journal && has_barriers,
            )
        }),
        None => Finding::skipped(FILE_SYSTEM, "cannot read /proc/self/mountinfo"),
    };
    let space = match mount::space(path, config.storage_reserve_bytes) {
        Ok(space) => free_space(space.free_bytes, space.total_bytes, space.reserve_bytes()),
        Err(error) => Finding::skipped(FREE_SPACE, error.to_string()),
    };
    let mut checks = vec![directory(config), file_system, space];
    checks.extend(flushes::examine(existing, config.storage_direct_io));
    checks
}

/// The failure of a data directory that does not survive a power cut.
pub(super) fn volatile_directory(config: &Config) -> Option<Finding> {
    Mount::of(&config.data_dir)?
        .volatile_storage()
        .map(volatile)
}

fn directory(config: &Config) -> Finding {
    const NAME: &str = "data directory";
    let path = config.data_dir.display();
    let own = config.disposable_data();
    if own.is_some_and(|own| is_unused(&config.data_dir, own)) {
        return Finding::ok(
            NAME,
            format!("{path} is unused, and joins the cluster as empty"),
        );
    }
    match inspect(&config.data_dir, config.directory_owner()) {
        Ok(true) => Finding::ok(NAME, path.to_string()),
        Ok(false) => match access(nearest_existing(&config.data_dir), Access::WRITE_OK) {
            Ok(()) => Finding::ok(NAME, format!("{path} is initialized at the first start")),
            Err(error) => {
                Finding::warning(NAME, format!("this user cannot create {path}: {error}"))
                    .advise("create it for the broker's user, or change data.dir")
            }
        },
        Err(DataDirectoryError::Io { source, .. })
            if source.kind() == ErrorKind::PermissionDenied =>
        {
            Finding::skipped(NAME, format!("cannot read {path}")).advise(AS_ROOT)
        }
        // No setting helps here, and another directory would lack the records.
        Err(error @ DataDirectoryError::Marker { .. }) => Finding::failed(NAME, error.to_string())
            .advise("keep the directory; if a newer release has written it, start that release"),
        Err(error) => {
            Finding::failed(NAME, error.to_string()).advise("correct data.dir or node.id")
        }
    }
}

/// `is_protected`: it has a journal and passes flushes to the device.
fn file_system(place: &str, kind: &str, is_read_only: bool, is_protected: bool) -> Finding {
    if is_read_only {
        return Finding::failed(FILE_SYSTEM, format!("{place} is read-only"))
            .advise("check dmesg for disk errors, run fsck and mount it read-write");
    }
    let warning = |problem: &str| Finding::warning(FILE_SYSTEM, format!("{place} {problem}"));
    match kind {
        "ext4" | "ext3" | "xfs" | "f2fs" | "btrfs" | "zfs" | "ubifs" if is_protected => {
            Finding::ok(FILE_SYSTEM, place)
        }
        "ext4" | "ext3" | "xfs" | "f2fs" | "btrfs" => warning("has no journal or no barriers")
            .advise("remove nobarrier; on ext4 add a journal with `tune2fs -O has_journal`"),
        "ext2" | "vfat" | "msdos" | "exfat" => {
            warning("can be corrupted by a power cut").advise("format the partition with ext4")
        }
        "overlay" => warning("may be discarded with its container or image")
            .advise("put data.dir on a volume or its own partition"),
        _ => warning("is not known to keep flushed data").advise("use a local ext4 partition"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Status::{Failed, Ok, Warning};
    use super::file_system;

    #[test]
    fn only_a_writable_journaling_file_system_is_good() {
        for (kind, is_read_only, is_protected, verdict) in [
            ("ext4", false, true, Ok),
            ("ext4", true, true, Failed),
            ("ext4", false, false, Warning),
            ("vfat", false, true, Warning),
            ("nfs4", false, true, Warning),
        ] {
            let check = file_system("", kind, is_read_only, is_protected);
            assert_eq!(check.status, verdict, "{kind}");
            assert_eq!(check.advice.is_some(), verdict != Ok, "{kind}");
        }
    }
}

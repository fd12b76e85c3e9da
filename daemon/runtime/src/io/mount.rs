//! The mount that holds a directory: whether it accepts writes and whether it survives a power cut.
//!
//! The source is /proc/self/mountinfo, see proc_pid_mountinfo(5).

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, openat, statvfs};
use rustix::io::Errno;
use storage_segments::disk_budget::DeviceSpace;

/// One line of the mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// Where it is mounted.
    pub point: PathBuf,
    /// The type of the file system, such as `ext4`.
    pub kind: String,
    /// The device, or whatever the file system takes in its place.
    pub source: String,
    mount_options: String,
    file_system_options: String,
}

impl Mount {
    /// The mount that holds `path`, or would hold it once created. `None` without /proc.
    pub fn of(path: &Path) -> Option<Self> {
        Self::at(&nearest_existing(path).canonicalize().ok()?)
    }

    /// As [`Self::of`], for a canonical path. It does not touch the disk, so it cannot hang.
    pub fn at(canonical: &Path) -> Option<Self> {
        let table = std::fs::read("/proc/self/mountinfo").ok()?;
        Self::find(&String::from_utf8_lossy(&table), canonical)
    }

    fn find(table: &str, path: &Path) -> Option<Self> {
        let mounts = table.lines().filter_map(Self::parse);
        let above = mounts.filter(|mount| path.starts_with(&mount.point));
        // Of several mounts at one point this returns the last, which covers the others.
        above.max_by_key(|mount| mount.point.as_os_str().len())
    }

    fn parse(line: &str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let (mut mount, mut file_system) = (mount.split(' '), file_system.split(' '));
        Some(Self {
            point: unescape(mount.nth(4)?).into(),
            mount_options: mount.next()?.to_owned(),
            kind: file_system.next()?.to_owned(),
            source: unescape(file_system.next()?),
            file_system_options: file_system.next()?.to_owned(),
        })
    }

    /// Whether the file system has this option, such as `nobarrier`.
    pub fn has_option(&self, option: &str) -> bool {
        self.file_system_options.split(',').any(|one| one == option)
    }

    /// Whether the file system is read-only wherever it is mounted. After an error, ext4 shows
    /// `ro` in older kernels and `emergency_ro` in newer ones.
    pub fn is_file_system_read_only(&self) -> bool {
        self.has_option("ro") || self.has_option("emergency_ro")
    }

    /// Whether the file system or only this mount of it is read-only.
    pub fn is_read_only(&self) -> bool {
        self.is_file_system_read_only() || self.mount_options.split(',').any(|one| one == "ro")
    }

    /// What it is, if its contents do not survive a power cut.
    pub fn volatile_storage(&self) -> Option<String> {
        let is_ram_disk = ["/dev/zram", "/dev/ram"].map(|name| self.source.starts_with(name));
        match self.kind.as_str() {
            "tmpfs" | "ramfs" | "devtmpfs" | "rootfs" => Some(self.kind.clone()),
            "overlay" => self.volatile_overlay(),
            _ if is_ram_disk.contains(&true) => Some(format!("the RAM disk {}", self.source)),
            _ => None,
        }
    }

    /// The directory that an overlay writes to, as the process that mounted it saw it.
    pub(super) fn upper_directory(&self) -> Option<PathBuf> {
        Some(unescape(self.option_value("upperdir")?).into())
    }

    /// The value of the file system's option `name=value`.
    pub(super) fn option_value(&self, name: &str) -> Option<&str> {
        let mut options = self.file_system_options.split(',');
        options.find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    }

    fn volatile_overlay(&self) -> Option<String> {
        if self.has_option("volatile") || self.has_option("fsync=volatile") {
            return Some("an overlay that ignores flushes".to_owned());
        }
        let visible = self.upper_directory()?.canonicalize().ok();
        match visible.and_then(|upper| Self::at(&upper)) {
            Some(upper) if upper.kind != "overlay" => {
                Some(format!("an overlay on {}", upper.volatile_storage()?))
            }
            // An initramfs or a container runtime mounted the upper layer out of our sight.
            _ => resembles_tmpfs(&self.point)
                .then(|| "an overlay that appears to be on tmpfs".to_owned()),
        }
    }
}

/// An overlay reports the sizes of its upper layer. tmpfs reserves no blocks for root, and is no
/// larger than the RAM unless it was told to be.
fn resembles_tmpfs(path: &Path) -> bool {
    statvfs(path).is_ok_and(|figures| {
        let bytes = figures.f_blocks.saturating_mul(figures.f_frsize);
        figures.f_bfree == figures.f_bavail && bytes <= crate::machine::memory_bytes()
    })
}

/// The mount table writes these characters in octal.
fn unescape(field: &str) -> String {
    let escapes = [
        ("\\040", " "),
        ("\\011", "\t"),
        ("\\012", "\n"),
        ("\\054", ","),
        ("\\134", "\\"),
    ];
    let replace = |text: String, (escape, plain): (&str, &str)| text.replace(escape, plain);
    escapes.into_iter().fold(field.to_owned(), replace)
}

/// The directory, or its closest ancestor that exists.
pub fn nearest_existing(directory: &Path) -> &Path {
    let existing = directory.ancestors().find(|path| path.exists());
    existing.unwrap_or_else(|| Path::new("."))
}

/// Creates a file without a name in the directory; it disappears when it is closed.
///
/// # Errors
/// The system's error. Some file systems do not support such files.
fn unnamed_file(directory: &Path) -> Result<std::fs::File, Errno> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    openat(CWD, directory, flags, Mode::RUSR | Mode::WUSR).map(Into::into)
}

/// Whether the file system of an existing directory refuses all writes.
pub fn refuses_writes(directory: &Path) -> bool {
    let mount = Mount::of(directory);
    if mount.as_ref().is_some_and(Mount::is_read_only) {
        return true;
    }
    // In some kernels ext4 shuts down after an error and shows nothing in the mount table.
    let is_ext4 = mount.is_none_or(|mount| mount.kind == "ext4");
    is_ext4 && matches!(unnamed_file(directory), Err(Errno::ROFS | Errno::IO))
}

/// Free and total space of the file system that holds `directory`, or would hold it.
///
/// # Errors
/// The system's error.
pub fn space(directory: &Path, reserve: Option<u64>) -> io::Result<DeviceSpace> {
    let (free_bytes, total_bytes) = super::blocking::space(nearest_existing(directory))?;
    Ok(DeviceSpace {
        free_bytes,
        total_bytes,
        reserve,
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::Mount;

    const TABLE: &str = "\
21 1 179:2 / / ro,noatime shared:1 - ext4 /dev/mmcblk0p2 rw
22 21 0:20 / /run rw,nosuid - tmpfs tmpfs rw,size=1024k
23 21 179:3 / /var/lib/sluice rw - ext4 /dev/mmcblk0p3 rw,errors=remount-ro
24 21 179:4 / /mnt/usb\\040disk rw - ext4 /dev/sda1 rw
25 24 179:5 / /mnt/usb\\040disk rw shared:2 master:1 - ext4 /dev/sdb1 rw,emergency_ro
26 21 254:0 / /var/log rw - ext4 /dev/zram1 rw
";

    fn mount(path: &str) -> Mount {
        Mount::find(TABLE, Path::new(path)).unwrap()
    }

    #[test]
    fn the_deepest_and_latest_mount_holds_a_path() {
        assert_eq!(mount("/var/lib/sluice/logs").source, "/dev/mmcblk0p3");
        assert_eq!(mount("/var/lib/sluice2").source, "/dev/mmcblk0p2");
        assert_eq!(mount("/mnt/usb disk/data").source, "/dev/sdb1");
    }

    #[test]
    fn a_mount_or_its_file_system_can_be_read_only() {
        assert!(!mount("/var/lib/sluice").is_read_only());
        assert!(mount("/srv").is_read_only() && !mount("/srv").is_file_system_read_only());
        assert!(mount("/mnt/usb disk").is_file_system_read_only());
    }

    #[test]
    fn storage_in_ram_is_volatile() {
        let volatile = |path| mount(path).volatile_storage();
        assert_eq!(volatile("/run/sluice").as_deref(), Some("tmpfs"));
        assert_eq!(
            volatile("/var/log").as_deref(),
            Some("the RAM disk /dev/zram1")
        );
        assert_eq!(volatile("/var/lib/sluice"), None);
    }
}

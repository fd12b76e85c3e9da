//! Finds the flash device below a directory, and reads what eMMC says of its wear.
//!
//! It needs only /sys and the mount table, because a container or systemd's `PrivateDevices` hides
//! the nodes in /dev.

use std::path::{Path, PathBuf};

use super::blocking;
use super::mount::Mount;

/// Layers that are followed, such as a partition in LVM in LUKS. It also ends a cycle.
const LAYERS_MAX: u32 = 16;

/// A USB disk that calls itself fixed is a stick up to this size. Larger ones are SSDs or hard
/// disks. `queue/rotational` does not help: it is 1 for most sticks.
const FIXED_STICK_BYTES_MAX: u64 = 64 << 30;

/// The unit of `size` in /sys, whatever the device's own sector size.
const SECTOR_BYTES: u64 = 512;

/// The index in `stat`: see `Documentation/block/stat.rst` of Linux.
const WRITTEN_SECTORS_FIELD: usize = 6;

/// File systems that are on a local disk although the mount table may not say on which.
const STACKED: [&str; 5] = [
    "overlay",
    "fuse.fuse-overlayfs",
    "btrfs",
    "ecryptfs",
    "fuse.gocryptfs",
];

/// File systems for flash chips that have no controller, and so no block device.
const RAW_FLASH: [&str; 4] = ["ubifs", "jffs2", "yaffs", "yaffs2"];

/// The kinds of flash that wear quickly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlashKind {
    /// An SD card in a built-in slot.
    Sd,
    /// Soldered eMMC.
    Emmc,
    /// A USB stick, or a card in a USB reader.
    Usb,
    /// A NAND or NOR chip that the kernel manages.
    Raw,
    /// Not recognised, but `storage.flash` is on.
    Declared,
}

/// A flash device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flash {
    /// What it is.
    pub kind: FlashKind,
    /// The size of the whole device, since wear levelling ignores partitions.
    pub capacity_bytes: u64,
    /// Its directory in /sys.
    directory: Option<PathBuf>,
}

impl FlashKind {
    /// Its name in a sentence.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sd => "SD card",
            Self::Emmc => "eMMC",
            Self::Usb => "USB stick",
            Self::Raw => "raw flash",
            Self::Declared => "flash device",
        }
    }
}

impl Flash {
    /// The flash that holds a directory. Of several, as in a RAID, the smallest wears out first.
    pub fn below(directory: &Path) -> Option<Self> {
        System::real().below_path(directory, LAYERS_MAX)
    }

    /// The unrecognised device that holds a directory, with the size of its file system.
    pub fn declared(directory: &Path, capacity_bytes: u64) -> Self {
        Self {
            kind: FlashKind::Declared,
            capacity_bytes,
            directory: block_devices(directory).into_iter().min(),
        }
    }

    /// What all programs have written to it since the boot, by the kernel's count.
    pub fn written_bytes(&self) -> Option<u64> {
        let statistics = read(self.directory.as_ref()?, "stat")?;
        let sectors = statistics.split_whitespace().nth(WRITTEN_SECTORS_FIELD)?;
        SECTOR_BYTES.checked_mul(sectors.parse().ok()?)
    }

    /// eMMC's `life_time` for its two types of memory: 1 is up to 10 % used, 10 up to 100 %, 11
    /// more than that, and 0 unknown.
    pub fn life_time(&self) -> Option<[u8; 2]> {
        let values: [u8; 2] = self.register("life_time", 11)?.try_into().ok()?;
        (values != [0, 0]).then_some(values)
    }

    /// eMMC's `pre_eol_info` on its reserve blocks: 1 is normal, 2 a warning, 3 urgent.
    pub fn pre_eol_info(&self) -> Option<u8> {
        self.register("pre_eol_info", 3)?
            .first()
            .copied()
            .filter(|value| *value != 0)
    }

    /// Values above `most` are reserved, and read as unknown.
    fn register(&self, name: &str, most: u8) -> Option<Vec<u8>> {
        let text = read(&self.directory.as_ref()?.join("device"), name)?;
        let parse = |word: &str| {
            let value = u8::from_str_radix(word.trim_start_matches("0x"), 16).ok()?;
            Some(if value <= most { value } else { 0 })
        };
        text.split_whitespace().map(parse).collect()
    }

    /// Classifies a whole disk by its canonical directory in /sys.
    fn of_disk(disk: &Path) -> Option<Self> {
        let capacity_bytes = size(disk);
        let uses = |driver: &str| {
            let mut links = disk
                .ancestors()
                .filter_map(|one| one.join("driver").read_link().ok());
            links.any(|link| link.ends_with(driver))
        };
        let is_bus = |one: &Path| {
            name(one)
                .strip_prefix("usb")
                .is_some_and(|bus| bus.parse::<u32>().is_ok())
        };
        let kind = if name(disk).starts_with("mmcblk") {
            match read(disk, "device/type").as_deref() {
                Some("MMC") => FlashKind::Emmc,
                _ => FlashKind::Sd,
            }
        } else if disk.ancestors().any(is_bus)
            && (read(disk, "removable").as_deref() == Some("1")
                || capacity_bytes <= FIXED_STICK_BYTES_MAX && !uses("uas"))
        {
            FlashKind::Usb
        } else {
            return None;
        };
        Some(Self {
            kind,
            capacity_bytes,
            directory: Some(disk.to_owned()),
        })
    }
}

/// The directories in /sys of the block devices that hold a directory; empty if they are hidden.
pub(super) fn block_devices(directory: &Path) -> Vec<PathBuf> {
    let system = System::real();
    let Some(location) = Location::of(directory) else {
        return Vec::new();
    };
    let upper = system.visible_upper(&location).and_then(Location::of);
    system.devices_of(&upper.unwrap_or(location))
}

/// What the kernel says of the file system that holds a path.
#[derive(Clone, Debug, Default)]
struct Location {
    /// `MAJOR:MINOR`
    number: String,
    kind: String,
    source: String,
    /// Where an overlay writes.
    upper: Option<PathBuf>,
    /// The number of the UBI device below UBIFS.
    ubi_number: Option<String>,
    total_bytes: u64,
}

impl Location {
    fn of(path: &Path) -> Option<Self> {
        let device = rustix::fs::stat(path).ok()?.st_dev;
        let number = format!(
            "{}:{}",
            rustix::fs::major(device),
            rustix::fs::minor(device)
        );
        let Some(mount) = Mount::of(path).filter(|one| one.volatile_storage().is_none()) else {
            return Some(Self {
                number,
                ..Self::default()
            });
        };
        Some(Self {
            number,
            upper: mount.upper_directory(),
            ubi_number: mount.option_value("ubi").map(str::to_owned),
            kind: mount.kind,
            source: mount.source,
            total_bytes: blocking::space(path).ok()?.1,
        })
    }
}

/// The machine, or one that a test has made up.
struct System<'a> {
    sys: &'a Path,
    locate: &'a dyn Fn(&Path) -> Option<Location>,
}

impl System<'_> {
    fn real() -> Self {
        Self {
            sys: Path::new("/sys"),
            locate: &Location::of,
        }
    }

    fn below_path(&self, path: &Path, layers: u32) -> Option<Flash> {
        let (location, layers) = ((self.locate)(path)?, layers.checked_sub(1)?);
        if RAW_FLASH.contains(&&*location.kind) {
            return Some(Flash {
                kind: FlashKind::Raw,
                capacity_bytes: self.ubi_bytes(&location).unwrap_or(location.total_bytes),
                directory: None,
            });
        }
        let devices = self.devices_of(&location);
        if !devices.is_empty() {
            return self.below_devices(&devices, layers);
        }
        match self.visible_upper(&location) {
            Some(upper) => self.below_path(upper, layers),
            None if STACKED.contains(&&*location.kind) => {
                self.by_size(location.total_bytes, layers)
            }
            None => None,
        }
    }

    /// The block devices that a file system is mounted from.
    fn devices_of(&self, location: &Location) -> Vec<PathBuf> {
        let numbered = self.sys.join("dev/block").join(&location.number);
        if numbered.exists() {
            return vec![numbered];
        }
        let named = self.device_named(&location.source);
        named.map_or_else(Vec::new, |device| self.btrfs_members(device))
    }

    /// In a container, the host's path may be missing or lead to another file system.
    fn visible_upper<'a>(&self, overlay: &'a Location) -> Option<&'a Path> {
        let path = overlay.upper.as_deref()?;
        let found = (self.locate)(path)?;
        (found.upper.is_none() && found.total_bytes == overlay.total_bytes).then_some(path)
    }

    /// UBI spreads wear over all volumes of a device.
    fn ubi_bytes(&self, location: &Location) -> Option<u64> {
        let number = location.ubi_number.as_ref()?;
        let device = self.sys.join(format!("class/ubi/ubi{number}"));
        let block_count: u64 = read(&device, "total_eraseblocks")?.parse().ok()?;
        let block_bytes: u64 = read(&device, "eraseblock_size")?.parse().ok()?;
        block_count.checked_mul(block_bytes)
    }

    fn below_device(&self, device: &Path, layers: u32) -> Option<Flash> {
        let (device, layers) = (device.canonicalize().ok()?, layers.checked_sub(1)?);
        if device.join("partition").exists() {
            return self.below_device(device.parent()?, layers);
        }
        if let Some(file) = read(&device, "loop/backing_file") {
            return self.below_path(Path::new(&file), layers);
        }
        match entries(&device.join("slaves")).as_slice() {
            [] => Flash::of_disk(&device),
            lower => self.below_devices(lower, layers),
        }
    }

    fn below_devices(&self, devices: &[PathBuf], layers: u32) -> Option<Flash> {
        let found = devices
            .iter()
            .filter_map(|one| self.below_device(one, layers));
        found.min_by_key(|flash| flash.capacity_bytes)
    }

    fn devices(&self) -> Vec<PathBuf> {
        entries(&self.sys.join("class/block"))
    }

    /// The device that the mount table calls `/dev/sda1` or `/dev/mapper/data`.
    fn device_named(&self, source: &str) -> Option<PathBuf> {
        let node = source.strip_prefix("/dev/")?;
        self.devices()
            .into_iter()
            .find(|one| match node.strip_prefix("mapper/") {
                Some(mapping) => read(one, "dm/name").as_deref() == Some(mapping),
                None => name(one) == node,
            })
    }

    /// The mount table names only one device of a btrfs.
    fn btrfs_members(&self, device: PathBuf) -> Vec<PathBuf> {
        let all = entries(&self.sys.join("fs/btrfs"));
        let mut lists = all.iter().map(|one| one.join("devices"));
        let list = lists.find(|list| list.join(name(&device)).exists());
        list.map_or_else(|| vec![device], |list| entries(&list))
    }

    /// A container's own layer shows only the size of the host's file system. That is on flash if
    /// all devices of about this size are, or without such a device, all that are large enough.
    fn by_size(&self, total_bytes: u64, layers: u32) -> Option<Flash> {
        let mut devices = self.devices();
        devices.retain(|one| size(one) >= total_bytes && !name(one).starts_with("zram"));
        let fits = |one: &PathBuf| size(one).saturating_sub(total_bytes) <= total_bytes >> 3;
        if devices.iter().any(fits) {
            devices.retain(fits);
        }
        // Few layers, since a loop device may lead back here.
        let layers = layers >> 1;
        let found = devices.iter().map(|one| self.below_device(one, layers));
        let all: Vec<Flash> = found.collect::<Option<_>>()?;
        all.into_iter().min_by_key(|flash| flash.capacity_bytes)
    }
}

pub(super) fn read(directory: &Path, attribute: &str) -> Option<String> {
    let text = std::fs::read_to_string(directory.join(attribute)).ok()?;
    Some(text.trim().to_owned())
}

fn size(device: &Path) -> u64 {
    let sectors = read(device, "size").and_then(|text| text.parse().ok());
    SECTOR_BYTES.saturating_mul(sectors.unwrap_or(0))
}

fn name(path: &Path) -> &str {
    path.file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default()
}

pub(super) fn entries(directory: &Path) -> Vec<PathBuf> {
    let all = directory.read_dir().into_iter().flatten().flatten();
    all.map(|entry| entry.path()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::{Path, PathBuf};

    use super::FlashKind::{Emmc, Raw, Sd, Usb};
    use super::{Flash, FlashKind, LAYERS_MAX, Location, System, name};
    use crate::test_directory::TestDirectory;

    /// A made-up /sys. The number of a device is its name.
    struct Tree(TestDirectory);

    impl Tree {
        /// A gateway with an SD card, eMMC and an SSD.
        fn new() -> Self {
            let tree = Self(TestDirectory::new("sys"));
            for (disk, gib, kind) in [
                ("mmcblk0", 32, "SD"),
                ("mmcblk1", 8, "MMC"),
                ("nvme0n1", 500, ""),
            ] {
                tree.add(&format!("soc/block/{disk}"), gib, &[("device/type", kind)]);
                tree.add(
                    &format!("soc/block/{disk}/{disk}p2"),
                    gib - 2,
                    &[("partition", "2")],
                );
            }
            tree
        }

        fn path(&self, path: &str) -> PathBuf {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        }

        fn write(&self, path: &str, text: &str) {
            fs::write(self.path(path), format!("{text}\n")).unwrap();
        }

        fn add(&self, device: &str, gib: u64, attributes: &[(&str, &str)]) {
            self.write(&format!("devices/{device}/size"), &(gib << 21).to_string());
            for (attribute, text) in attributes {
                self.write(&format!("devices/{device}/{attribute}"), text);
            }
            let target = self.path(&format!("devices/{device}"));
            for list in ["class", "dev"] {
                symlink(
                    &target,
                    self.path(&format!("{list}/block/{}", name(&target))),
                )
                .unwrap();
            }
        }

        fn list(&self, directory: &str, devices: &[&str]) {
            for one in devices {
                let target = self.path(&format!("class/block/{one}"));
                symlink(target, self.path(&format!("{directory}/{one}"))).unwrap();
            }
        }

        fn stack(&self, device: &str, mapping: &str, lower: &[&str]) {
            self.add(
                &format!("virtual/block/{device}"),
                4,
                &[("dm/name", mapping)],
            );
            self.list(&format!("devices/virtual/block/{device}/slaves"), lower);
        }

        /// The flash below `/data`. `/card` is on the SD card, and no other path is visible.
        fn flash(&self, data: &Location) -> Option<Flash> {
            let locate = |path: &Path| match path.starts_with("/card") {
                true => Some(Location {
                    total_bytes: 1 << 30,
                    ..on("mmcblk0p2")
                }),
                false => path.starts_with("/data").then(|| data.clone()),
            };
            System {
                sys: self.0.path(),
                locate: &locate,
            }
            .below_path(Path::new("/data"), LAYERS_MAX)
        }

        fn find(&self, data: &Location) -> Option<(FlashKind, u64)> {
            self.flash(data)
                .map(|one| (one.kind, one.capacity_bytes >> 30))
        }
    }

    fn on(device: &str) -> Location {
        Location {
            number: device.to_owned(),
            ..Location::default()
        }
    }

    fn mounted(kind: &str, source: &str, gib: u64) -> Location {
        Location {
            kind: kind.to_owned(),
            source: source.to_owned(),
            total_bytes: gib << 30,
            ..on("0:41")
        }
    }

    #[test]
    fn cards_are_found_below_partitions_luks_lvm_raid_and_loop_devices() {
        let tree = Tree::new();
        tree.stack("dm-0", "luks", &["mmcblk0p2"]);
        tree.stack("dm-1", "vg-data", &["dm-0"]);
        tree.stack("dm-2", "fast", &["nvme0n1p2"]);
        tree.stack("dm-3", "cycle", &["dm-3"]);
        tree.stack("md0", "", &["dm-1", "dm-2", "mmcblk1p2"]);
        tree.add(
            "virtual/block/loop0",
            1,
            &[("loop/backing_file", "/card/image")],
        );
        tree.add(
            "virtual/block/loop1",
            1,
            &[("loop/backing_file", "/data/image")],
        );
        for device in ["mmcblk0", "mmcblk0p2", "dm-0", "dm-1", "loop0"] {
            assert_eq!(tree.find(&on(device)), Some((Sd, 32)), "{device}");
        }
        for device in ["mmcblk1p2", "md0"] {
            assert_eq!(tree.find(&on(device)), Some((Emmc, 8)), "{device}");
        }
        for device in ["nvme0n1p2", "dm-2", "dm-3", "loop1", "missing"] {
            assert_eq!(tree.find(&on(device)), None, "{device}");
        }
    }

    #[test]
    fn usb_sticks_differ_from_usb_disks() {
        for (bus, driver, removable, gib, is_stick) in [
            ("usb2", "usb-storage", "1", 256, true),
            ("usb2", "usb-storage", "0", 16, true),
            ("usb2", "usb-storage", "0", 120, false),
            ("usb2", "uas", "0", 60, false),
            ("ata1", "ahci", "1", 16, false),
        ] {
            let (tree, port) = (Tree::new(), format!("pci/{bus}/2-1/2-1:1.0"));
            tree.add(
                &format!("{port}/host0/block/sda"),
                gib,
                &[("removable", removable)],
            );
            symlink(
                format!("../drivers/{driver}"),
                tree.path(&format!("devices/{port}/driver")),
            )
            .unwrap();
            assert_eq!(
                tree.find(&on("sda")),
                is_stick.then_some((Usb, gib)),
                "{driver} {gib}"
            );
        }
    }

    #[test]
    fn raw_flash_has_the_size_of_its_ubi_device_or_else_of_its_file_system() {
        let tree = Tree::new();
        tree.write("class/ubi/ubi1/total_eraseblocks", "16384");
        tree.write("class/ubi/ubi1/eraseblock_size", "262144");
        let ubifs = Location {
            ubi_number: Some("1".to_owned()),
            ..mounted("ubifs", "ubi1:data", 1)
        };
        assert_eq!(tree.find(&ubifs), Some((Raw, 4)));
        assert_eq!(tree.find(&mounted("jffs2", "mtd3", 1)), Some((Raw, 1)));
    }

    #[test]
    fn btrfs_is_found_by_the_name_of_a_device() {
        let tree = Tree::new();
        tree.stack("dm-0", "luks", &["mmcblk0p2"]);
        let find = |source| tree.find(&mounted("btrfs", source, 1));
        assert_eq!(find("/dev/mapper/luks"), Some((Sd, 32)));
        assert_eq!(find("/dev/nvme0n1p2"), None);
        tree.list("fs/btrfs/1234/devices", &["nvme0n1p2", "mmcblk1p2"]);
        assert_eq!(find("/dev/nvme0n1p2"), Some((Emmc, 8)));
    }

    #[test]
    fn a_containers_layer_is_found_by_its_upper_directory_or_its_size() {
        let tree = Tree::new();
        let find = |upper: &str, gib| {
            tree.find(&Location {
                upper: Some(upper.into()),
                ..mounted("overlay", "overlay", gib)
            })
        };
        assert_eq!(find("/card/upper", 1), Some((Sd, 32)));
        assert_eq!(find("/hidden", 29), Some((Sd, 32)));
        assert_eq!(find("/data/upper", 6), Some((Emmc, 8)));
        assert_eq!([find("/card/upper", 490), find("/hidden", 1)], [None, None]);
        tree.stack("dm-0", "luks", &["mmcblk0p2"]);
        tree.stack("dm-1", "vg-data", &["dm-0"]);
        assert_eq!(find("/hidden", 4), Some((Sd, 32)));
        assert_eq!(tree.find(&mounted("nfs4", "server:/", 29)), None);
        tree.add("pci/ata1/block/sda", 30, &[]);
        assert_eq!(find("/hidden", 29), None);
    }

    #[test]
    fn the_wear_registers_are_read_where_they_are_defined() {
        let tree = Tree::new();
        let flash = tree.flash(&on("mmcblk1p2")).unwrap();
        assert_eq!((flash.life_time(), flash.pre_eol_info()), (None, None));
        for (life_time, pre_eol_info, expected) in [
            ("0x01 0x0b", "0x02", (Some([1, 11]), Some(2))),
            ("0xff 0x03", "01", (Some([0, 3]), Some(1))),
            ("0x00 0x00", "0x00", (None, None)),
            ("worn", "0x09", (None, None)),
        ] {
            tree.write("class/block/mmcblk1/device/life_time", life_time);
            tree.write("class/block/mmcblk1/device/pre_eol_info", pre_eol_info);
            assert_eq!((flash.life_time(), flash.pre_eol_info()), expected);
        }
    }
}

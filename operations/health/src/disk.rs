//! The free space, and how long it lasts.

use crate::Finding;
use crate::text::size;

/// The name of the check of the data directory's file system.
pub const FILE_SYSTEM: &str = "file system";

/// The name of the check of its free space.
pub const FREE_SPACE: &str = "free space";

/// The file system of the data directory.
#[derive(Debug)]
pub struct Volume {
    /// Its size.
    pub total_bytes: u64,
    /// What is free, including the reserve.
    pub free_bytes: u64,
    /// `storage.reserve.bytes`
    pub reserve_bytes: u64,
    /// Why it does not survive a power cut.
    pub volatile: Option<String>,
}

/// The space for records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk {
    /// Free bytes above the reserve.
    pub usable_bytes: u64,
    /// Bytes of segments.
    pub segment_bytes: u64,
    /// `storage.bytes.max`
    pub bytes_max: Option<u64>,
    /// Bytes of records that the centre does not have.
    pub lag_bytes: u64,
    /// Bytes that packing has saved.
    pub saved_bytes: u64,
    /// The remote tier, if the node leads a tiered partition.
    pub tier: Option<Tier>,
}

/// The tiered partitions that a node leads, in uncompressed bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tier {
    /// In the bucket.
    pub remote_bytes: u64,
    /// Only on the disk.
    pub pending_bytes: u64,
}

pub(crate) fn examine(volume: &Volume) -> Finding {
    match &volume.volatile {
        Some(reason) => volatile(reason),
        None => free_space(volume.free_bytes, volume.total_bytes, volume.reserve_bytes),
    }
}

/// The failure of a file system that is in memory.
pub fn volatile(reason: impl AsRef<str>) -> Finding {
    let detail = format!("{}: a power cut loses all records", reason.as_ref());
    Finding::failed(FILE_SYSTEM, detail).advise("put data.dir on a writable disk partition")
}

/// The failure in the last status record of a gateway whose disk has turned read-only.
pub fn turned_read_only() -> Finding {
    let detail = "the disk has turned read-only, so the gateway takes and forwards no records";
    Finding::failed(FILE_SYSTEM, detail)
        .advise("check dmesg and run fsck on the gateway, or replace its card")
}

/// The check of the free bytes above the reserve.
pub fn free_space(free: u64, total: u64, reserve: u64) -> Finding {
    const ADVICE: &str = "free some space, and set storage.bytes.max to bound the data";
    let detail = format!("{} of {}", size(free), size(total));
    match free.saturating_sub(reserve) {
        0 => Finding::failed(
            FREE_SPACE,
            format!("only {detail} are free, so records are refused"),
        )
        .advise(ADVICE),
        usable if usable < total.div_euclid(20) => {
            Finding::warning(FREE_SPACE, format!("only {detail} are free")).advise(ADVICE)
        }
        _ => Finding::ok(FREE_SPACE, detail),
    }
}

impl Disk {
    /// `storage.bytes.max`, if it is reached before the disk is full.
    pub fn limit_bytes(&self) -> Option<u64> {
        let reachable = self.segment_bytes.saturating_add(self.usable_bytes);
        self.bytes_max.filter(|limit| *limit <= reachable)
    }

    /// The bytes of records that fit into `bytes` of the disk if they pack like the stored ones.
    fn holds(&self, bytes: u64) -> u64 {
        let more = u128::from(bytes) * u128::from(self.saved_bytes);
        let more = more.checked_div(self.segment_bytes.into()).unwrap_or(0);
        bytes.saturating_add(u64::try_from(more).unwrap_or(u64::MAX))
    }

    /// Bytes of records that can still arrive before those that are neither mirrored nor uploaded
    /// are deleted or refused. Below `storage.bytes.max`, the others are deleted first.
    pub fn remaining_bytes(&self) -> u64 {
        let pending_bytes = self.tier.map_or(0, |tier| tier.pending_bytes);
        match self.limit_bytes() {
            Some(limit) => (self.holds(limit)).saturating_sub(self.lag_bytes.max(pending_bytes)),
            None => self.holds(self.usable_bytes),
        }
    }

    /// How long they last if every record has to be kept; `None` while none arrive.
    pub fn lasts_seconds(&self, bytes_per_second: f64) -> Option<f64> {
        (bytes_per_second > 0.0).then(|| self.remaining_bytes() as f64 / bytes_per_second)
    }
}

#[cfg(test)]
mod tests {
    use super::{Disk, free_space};
    use crate::Status::{Failed, Ok, Warning};

    #[test]
    fn the_reserve_does_not_count_as_free() {
        let verdict = |free| free_space(free, 1000, 20).status;
        assert_eq!(
            [20, 21, 69, 70].map(verdict),
            [Failed, Warning, Warning, Ok]
        );
    }

    #[test]
    fn the_smaller_of_the_disk_and_its_limit_decides() {
        let remaining = |bytes_max| {
            Disk {
                usable_bytes: 1000,
                segment_bytes: 500,
                bytes_max,
                lag_bytes: 100,
                ..Disk::default()
            }
            .remaining_bytes()
        };
        assert_eq!(
            [None, Some(600), Some(2000), Some(50)].map(remaining),
            [1000, 500, 1000, 0]
        );
        assert_eq!(Disk::default().lasts_seconds(0.0), None);
    }

    #[test]
    fn packing_stretches_the_limit_and_pending_uploads_use_it_up() {
        let disk = Disk {
            usable_bytes: 1000,
            segment_bytes: 500,
            bytes_max: Some(600),
            lag_bytes: 1000,
            saved_bytes: 2000,
            tier: None,
        };
        assert_eq!(disk.remaining_bytes(), 2000);
        let tier = Some(super::Tier {
            remote_bytes: 9000,
            pending_bytes: 2500,
        });
        assert_eq!(Disk { tier, ..disk }.remaining_bytes(), 500);
    }
}

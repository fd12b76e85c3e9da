//! How many bytes have to be freed, and which of them are worth undelivered records.

use std::time::Duration;

use storage_segments::disk_budget::{RoomWanted, device_headroom_bytes};
use storage_segments::limits::{SPARE_FAILURES_MAX, SPARE_RETRY_PAUSE_MAX};

/// The disk space of the logs of all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// What the logs take.
    pub used_bytes: u64,
    /// `storage.bytes.max`, if there is one. It never falls.
    pub limit_bytes: Option<u64>,
    /// What the logs should take. With `auto`, it falls below the limit as other programs grow.
    pub target_bytes: u64,
    /// What the device has for new records; `None` if no record is deleted for that.
    pub device_bytes: Option<u64>,
    /// See [`DeviceBackoff::is_exhausted`].
    pub is_device_exhausted: bool,
}

impl Space {
    /// The space under a limit that the owner has set.
    pub const fn with_limit(used_bytes: u64, limit_bytes: u64) -> Self {
        Self {
            used_bytes,
            limit_bytes: Some(limit_bytes),
            target_bytes: limit_bytes,
            device_bytes: None,
            is_device_exhausted: false,
        }
    }

    /// What the logs take when space is short: the limit, or else what they take now.
    pub(super) fn full_bytes(&self) -> u64 {
        self.limit_bytes.unwrap_or(self.used_bytes)
    }

    /// The space for which undelivered records may be deleted.
    pub(super) fn for_undelivered(self) -> Self {
        Self {
            device_bytes: self.device_bytes.filter(|_| !self.is_device_exhausted),
            ..self
        }
    }

    /// The most that a plan frees.
    pub fn excess_bytes(&self, wanted: RoomWanted) -> u64 {
        self.above_target(wanted).max(self.needed_ahead(wanted))
    }

    /// What the device should have, so that the records which have arrived and the next ones fit.
    pub fn device_goal_bytes(&self, wanted: RoomWanted) -> u64 {
        wanted.device_bytes + device_headroom_bytes(self.full_bytes())
    }

    /// Only delivered records are deleted for this.
    fn above_target(&self, wanted: RoomWanted) -> u64 {
        let bytes = self.used_bytes.saturating_add(wanted.ahead_bytes);
        bytes.saturating_sub(self.target_bytes)
    }

    /// What keeps the limit, and lets the records that are arriving go on for a while.
    pub(super) fn needed_ahead(&self, wanted: RoomWanted) -> u64 {
        let under_limit = match wanted.has_arrivals || wanted.refused_bytes_max > 0 {
            true => wanted.ahead_bytes,
            false => 0,
        };
        let on_device = match wanted.device_bytes {
            0 => 0,
            _ => self.device_goal_bytes(wanted),
        };
        self.needed_now(under_limit, on_device)
    }

    /// What has to be freed so that this many bytes fit under the limit, and on the device.
    pub(super) fn needed_now(&self, under_limit: u64, on_device: u64) -> u64 {
        let used_bytes = self.used_bytes.saturating_add(under_limit);
        let device_shortfall = self.device_bytes.map(|left| on_device.saturating_sub(left));
        let excess = self
            .limit_bytes
            .map(|limit| used_bytes.saturating_sub(limit));
        excess.max(device_shortfall).unwrap_or(0)
    }
}

/// Pauses the deletions for a full device while they only feed another program, which takes the
/// space before the spare file can, or only refill the blocks that ext4 reserves for root.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeviceBackoff {
    pause: Duration,
    until: Duration,
    /// Deletions in a row whose space was not kept.
    failure_count: u32,
}

impl DeviceBackoff {
    /// Segments were deleted for the device. `is_kept` says whether the broker has their space.
    pub fn handle_deletion(&mut self, now: Duration, is_kept: bool) {
        if is_kept {
            *self = Self::default();
            return;
        }
        self.pause = (self.pause * 2).clamp(Duration::from_secs(1), SPARE_RETRY_PAUSE_MAX);
        self.until = now + self.pause;
        self.failure_count = self.failure_count.saturating_add(1);
    }

    /// The device has this much free space for the broker.
    pub fn handle_free_space(&mut self, free_bytes: u64) {
        if free_bytes > 0 {
            self.failure_count = 0;
        }
    }

    /// Whether only delivered records may be deleted for the device, until it has space again.
    pub fn is_exhausted(&self) -> bool {
        self.failure_count >= SPARE_FAILURES_MAX
    }

    /// Whether segments may be deleted for the device.
    pub fn allows(&self, now: Duration) -> bool {
        now >= self.until
    }
}

//! How long a kind of disk takes: it serves one request at a time, in the order of arrival.

use std::time::Duration;

/// The timing of a kind of disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskModel {
    /// Time of any request.
    pub request: Duration,
    /// Additional time of a flush; each one varies by up to a tenth.
    pub flush: Duration,
    /// Transfer rate of reads and writes.
    pub bytes_per_second: u64,
}

impl DiskModel {
    /// An SD card.
    pub const CARD: Self = Self::new(500, 4_500, 10_000_000);
    /// The eMMC of a gateway.
    pub const EMMC: Self = Self::new(200, 1_300, 40_000_000);
    /// An NVMe disk.
    pub const NVME: Self = Self::new(20, 80, 1_000_000_000);

    const fn new(request_us: u64, flush_us: u64, bytes_per_second: u64) -> Self {
        Self {
            request: Duration::from_micros(request_us),
            flush: Duration::from_micros(flush_us),
            bytes_per_second,
        }
    }

    /// The time of a request that moves `bytes`; `draw` is a random number.
    pub(super) fn time(&self, bytes: usize, flushes: bool, draw: u64) -> Duration {
        let transfer = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_second);
        let percent = 90 + u32::try_from(draw % 21).unwrap_or(0);
        let flush = self.flush * u32::from(flushes) * percent / 100;
        self.request + flush + Duration::from_nanos(transfer.unwrap_or(0))
    }
}

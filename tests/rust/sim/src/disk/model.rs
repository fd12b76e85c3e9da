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
    /// Added to a write that does not continue the previous one.
    pub random_write: Duration,
    /// A flush takes no time if nothing was written since the previous one.
    pub skips_empty_flushes: bool,
    /// Writes and bytes that a throttle admits in each [`THROTTLE_SLICE`].
    pub quota: Option<(u32, usize)>,
}

/// The time slice of Linux's blkio throttle.
const THROTTLE_SLICE: Duration = Duration::from_millis(100);

/// One operation of the disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) bytes: usize,
    pub(super) flushes: bool,
    /// The inode and the position, for a write.
    pub(super) writes_at: Option<(u64, usize)>,
}

/// What the time of the next request depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Queue {
    /// When all requests so far have been served.
    pub(super) busy_until: Duration,
    write_end: (u64, usize),
    has_unflushed_writes: bool,
    slice_end: Duration,
    slice_writes: u32,
    slice_bytes: usize,
}

impl Queue {
    /// When `request` ends, if it arrives `now`; `draw` is a random number.
    pub(super) fn serve(
        &mut self,
        model: &DiskModel,
        now: Duration,
        request: Request,
        draw: u64,
    ) -> Duration {
        self.busy_until = self.busy_until.max(now);
        if let Some((inode, position)) = request.writes_at {
            if let Some(quota) = model.quota {
                self.throttle(quota, request.bytes);
            }
            if self.write_end != (inode, position) {
                self.busy_until += model.random_write;
            }
            self.write_end = (inode, position + request.bytes);
            self.has_unflushed_writes = true;
        }
        let flushes = request.flushes
            && (std::mem::take(&mut self.has_unflushed_writes) || !model.skips_empty_flushes);
        self.busy_until += model.time(request.bytes, flushes, draw);
        self.busy_until
    }

    /// A write that exceeds the quota of this slice waits for the next.
    fn throttle(&mut self, (writes, bytes): (u32, usize), write_bytes: usize) {
        if self.slice_writes >= writes || self.slice_bytes >= bytes {
            self.busy_until = self.busy_until.max(self.slice_end);
        }
        if self.busy_until >= self.slice_end {
            self.slice_end = self.busy_until + THROTTLE_SLICE;
            self.slice_writes = 0;
            self.slice_bytes = self.slice_bytes.saturating_sub(bytes);
        }
        self.slice_writes += 1;
        self.slice_bytes += write_bytes;
    }
}

impl DiskModel {
    /// An SD card.
    pub const CARD: Self = Self::new(500, 4_500, 10_000_000);
    /// The eMMC of a gateway.
    pub const EMMC: Self = Self::new(200, 1_300, 40_000_000);
    /// An NVMe disk.
    pub const NVME: Self = Self::new(20, 80, 1_000_000_000);
    /// The card that `./tests/bench card` emulates, without its file system.
    pub const BENCHMARK_CARD: Self = Self {
        random_write: Duration::from_millis(2),
        skips_empty_flushes: true,
        ..Self::new(300, 5_000, 10_000_000)
    };
    /// A fast disk under a throttle of 200 writes and 10 MB per second.
    pub const THROTTLED: Self = Self {
        quota: Some((20, 1_000_000)),
        ..Self::new(200, 200, 500_000_000)
    };

    const fn new(request_us: u64, flush_us: u64, bytes_per_second: u64) -> Self {
        Self {
            request: Duration::from_micros(request_us),
            flush: Duration::from_micros(flush_us),
            bytes_per_second,
            random_write: Duration::ZERO,
            skips_empty_flushes: false,
            quota: None,
        }
    }

    /// The time of a request that moves `bytes`; `draw` is a random number.
    fn time(&self, bytes: usize, flushes: bool, draw: u64) -> Duration {
        let transfer = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_second);
        let percent = 90 + u32::try_from(draw % 21).unwrap_or(0);
        let flush = self.flush * u32::from(flushes) * percent / 100;
        self.request + flush + Duration::from_nanos(transfer.unwrap_or(0))
    }
}

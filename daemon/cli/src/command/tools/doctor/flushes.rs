//! How long a flush takes, and whether it reaches the device.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use daemon_runtime::io::flush_trial::{FlushTrial, TrialWrite};
use daemon_runtime::io::write_cache::WriteCaches;
use health::Finding;
use kafka_lite::order::StableSort;

use super::AS_ROOT;

const FLUSH: &str = "flush time";
const DEVICE_FLUSHES: &str = "device flushes";

/// Above this median, a client that waits for each acknowledgement sends under 20 records a second.
const SLOW_FLUSH: Duration = Duration::from_millis(50);

pub(super) fn examine(directory: &Path, allows_direct_io: bool) -> [Finding; 2] {
    let caches = WriteCaches::below(directory);
    let trial = FlushTrial::create(directory);
    let problem = match trial.map(|trial| trial.run(&caches, allows_direct_io)) {
        Ok(Ok(writes)) => {
            let times = writes.iter().map(|write| write.duration).collect();
            return [
                flush_time(times),
                device_flushes(&writes, caches.are_absent()),
            ];
        }
        Ok(Err(error)) => Finding::failed(FLUSH, format!("a test write failed: {error}"))
            .advise("check the free space, and dmesg for disk errors"),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Finding::skipped(FLUSH, "cannot write to the data directory").advise(AS_ROOT)
        }
        Err(error) => Finding::skipped(FLUSH, format!("cannot create a test file: {error}")),
    };
    [
        problem,
        Finding::skipped(DEVICE_FLUSHES, "needs the test writes"),
    ]
}

fn flush_time(mut times: Vec<Duration>) -> Finding {
    times.stable_sort();
    let median = times.get(times.len() >> 1).copied().unwrap_or_default();
    let longest = times.last().copied().unwrap_or_default();
    let [median_ms, longest_ms] = [median, longest].map(|time| time.as_secs_f64() * 1000.0);
    let detail = format!("median {median_ms:.1} ms, longest {longest_ms:.1} ms");
    if median > SLOW_FLUSH {
        return Finding::warning(FLUSH, detail)
            .advise("the disk is slow or worn; use eMMC, an SSD or an industrial card");
    }
    Finding::ok(FLUSH, detail)
}

fn device_flushes(writes: &[TrialWrite], is_write_through: bool) -> Finding {
    if is_write_through {
        return Finding::ok(DEVICE_FLUSHES, "the device reports no volatile write cache");
    }
    let mut flushed_count = 0;
    for write in writes {
        let Some(is_flushed) = write.is_device_flushed else {
            return Finding::skipped(DEVICE_FLUSHES, "the kernel shows no count for this device");
        };
        flushed_count += usize::from(is_flushed);
    }
    let write_count = writes.len();
    let detail = format!("{flushed_count} of {write_count} test writes flushed the device's cache");
    if flushed_count < write_count {
        let detail = format!("{detail}, so a power cut can lose acknowledged records");
        return Finding::warning(DEVICE_FLUSHES, detail)
            .advise("remove mount options such as nobarrier, or use a local ext4 partition");
    }
    Finding::ok(DEVICE_FLUSHES, detail)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use health::Status::{Ok, Skipped, Warning};

    use super::{TrialWrite, device_flushes, flush_time};

    #[test]
    fn one_write_without_a_device_flush_warns() {
        for (flushes, is_write_through, status) in [
            ([Some(true), Some(true)], false, Ok),
            ([Some(true), Some(false)], false, Warning),
            ([None, None], false, Skipped),
            ([None, None], true, Ok),
        ] {
            let writes = flushes.map(|is_device_flushed| TrialWrite {
                duration: Duration::ZERO,
                is_device_flushed,
            });
            assert_eq!(device_flushes(&writes, is_write_through).status, status);
        }
    }

    #[test]
    fn one_slow_flush_is_reported_but_only_a_slow_median_warns() {
        let check = |times: [u64; 3]| flush_time(times.map(Duration::from_millis).to_vec());
        assert_eq!(check([900, 2, 4]).detail, "median 4.0 ms, longest 900.0 ms");
        assert_eq!(check([900, 2, 4]).status, Ok);
        assert_eq!(check([900, 2, 60]).status, Warning);
    }
}

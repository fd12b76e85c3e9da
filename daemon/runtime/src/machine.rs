//! Facts about the machine, for diagnostics.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The CPU time of the calling thread, and that of the process.
pub fn cpu_times() -> (Duration, Duration) {
    let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    (read(ClockId::ThreadCPUTime), read(ClockId::ProcessCPUTime))
}

/// The CPUs that the main thread, which is never pinned, may run on.
pub fn processor_count() -> u32 {
    let allowed = rustix::thread::sched_getaffinity(Some(rustix::process::getpid()));
    allowed.map_or(u32::MAX, |set| set.count())
}

/// The machine's RAM in bytes.
pub fn memory_bytes() -> u64 {
    let system = rustix::system::sysinfo();
    let bytes = u128::from(system.totalram) * u128::from(system.mem_unit);
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// Whether shards started by this process would use io_uring.
pub fn has_io_uring() -> bool {
    monoio::utils::detect_uring()
}

/// The major and the minor number of a kernel's release, such as `6.1.0-rpi7`.
pub fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|sign: char| !sign.is_ascii_digit());
    let mut next = || numbers.next()?.parse::<u32>().ok();
    next().zip(next())
}

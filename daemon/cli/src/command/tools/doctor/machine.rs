//! The kernel, memory and the clock.

use std::path::Path;

use daemon_config::Config;
use health::Finding;
use health::text::size;

use super::super::broker::Snapshot;
use crate::command::time::{now_ms, rfc3339};

/// The oldest kernel whose io_uring has everything that the shards need.
const IO_URING_KERNEL_MIN: (u32, u32) = (5, 13);

/// 2024-01-01. The broker treats an earlier time as a clock that was never set.
const PLAUSIBLE_TIME_MIN_MS: i64 = 1_704_067_200_000;

pub(super) fn examine(config: Option<&Config>, broker: Option<&Snapshot>) -> Vec<Finding> {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let read = |file| std::fs::read_to_string(file).unwrap_or_default();
    let is_disabled = read("/proc/sys/kernel/io_uring_disabled").starts_with(['1', '2']);
    let driver = broker.and_then(Snapshot::driver);
    let is_available = daemon_runtime::machine::has_io_uring();
    let controllers = read("/sys/fs/cgroup/cgroup.controllers");
    let has_cgroup = controllers.split_whitespace().any(|name| name == "memory")
        || Path::new("/sys/fs/cgroup/memory/memory.limit_in_bytes").exists();
    let is_raspberry_pi = read("/proc/device-tree/model").starts_with("Raspberry Pi");
    let mut checks = vec![
        kernel(&release, std::env::consts::ARCH),
        io_uring(is_available, is_disabled, driver),
        memory_cgroup(has_cgroup, is_raspberry_pi),
    ];
    checks.extend(config.map(memory_of));
    checks.push(clock(
        now_ms(),
        daemon_runtime::sys::clock::is_synchronized(),
    ));
    checks
}

fn kernel(release: &str, architecture: &str) -> Finding {
    let detail = format!("Linux {release}, {architecture}");
    match daemon_runtime::machine::kernel_version(release) {
        Some(version) if version < IO_URING_KERNEL_MIN => {
            Finding::warning("kernel", detail).advise("upgrade to 5.13 or later for io_uring")
        }
        _ => Finding::ok("kernel", detail),
    }
}

/// `driver` is that of the running broker, whose sandbox may differ from ours.
fn io_uring(is_available: bool, is_disabled: bool, driver: Option<&str>) -> Finding {
    const NAME: &str = "io_uring";
    let fallback = Finding::warning(NAME, "not usable; epoll is as safe, but slower");
    match (driver, is_available) {
        (Some("io_uring"), _) => Finding::ok(NAME, "in use"),
        _ if is_disabled => fallback.advise("sysctl kernel.io_uring_disabled=0"),
        (None, true) => Finding::ok(NAME, "available"),
        (Some(_), true) => fallback.advise("allow the io_uring calls in the broker's sandbox"),
        (_, false) => fallback.advise("use a kernel with CONFIG_IO_URING, and allow it in seccomp"),
    }
}

fn memory_cgroup(is_enabled: bool, is_raspberry_pi: bool) -> Finding {
    const NAME: &str = "memory cgroup";
    if is_enabled {
        return Finding::ok(NAME, "enabled");
    }
    let place = match is_raspberry_pi {
        true => "the line in /boot/firmware/cmdline.txt",
        false => "the kernel command line",
    };
    Finding::warning(NAME, "disabled, so systemd ignores MemoryMax")
        .advise(format!("add cgroup_enable=memory to {place} and reboot"))
}

fn memory_of(config: &Config) -> Finding {
    let automatic = daemon_config::memory::automatic_memory_bytes;
    let limit = config.memory_bytes.unwrap_or_else(automatic);
    memory(limit, daemon_runtime::machine::memory_bytes())
}

fn memory(limit_bytes: u64, machine_bytes: u64) -> Finding {
    let (limit, machine) = (size(limit_bytes), size(machine_bytes));
    let detail = format!("the broker may use {limit} of {machine}");
    // The kernel and the other services of a small board need about a quarter.
    if limit_bytes > machine_bytes - (machine_bytes >> 2) {
        return Finding::warning("memory", detail).advise("lower `memory`, or it may be killed");
    }
    Finding::ok("memory", detail)
}

fn clock(now_ms: i64, is_synchronized: Option<bool>) -> Finding {
    const ADVICE: &str = "enable NTP (`timedatectl set-ntp true`) or fit a real-time clock";
    let time = rfc3339(now_ms);
    match is_synchronized {
        _ if now_ms < PLAUSIBLE_TIME_MIN_MS => {
            let detail = format!("{time} is not set: TLS and retention by age do not work");
            Finding::failed("clock", detail).advise(ADVICE)
        }
        Some(false) => {
            Finding::warning("clock", format!("{time}, not synchronized")).advise(ADVICE)
        }
        Some(true) => Finding::ok("clock", format!("{time}, synchronized")),
        None => Finding::skipped("clock", format!("{time}, not known to be synchronized"))
            .advise("run `sluice doctor` in a shell; the service may not ask the kernel"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Status::{Failed, Ok, Warning};
    use super::{clock, io_uring, kernel, memory, memory_cgroup};
    use crate::command::tools::check;

    #[test]
    fn kernel_versions_are_compared_as_numbers() {
        for (release, verdict) in [
            ("5.4.0-150-generic", Warning),
            ("5.10.103-v7+", Warning),
            ("5.13.0", Ok),
            ("6.6.51+rpt-rpi-v8", Ok),
            ("10.0", Ok),
        ] {
            assert_eq!(kernel(release, "arm").status, verdict, "{release}");
        }
    }

    #[test]
    fn the_advice_on_io_uring_names_what_blocks_it() {
        assert_eq!(io_uring(true, false, None).status, Ok);
        assert_eq!(io_uring(false, true, Some("io_uring")).status, Ok);
        assert!(check::text(&io_uring(true, false, Some("epoll"))).contains("sandbox"));
        // With the value 1, root may use it and the service may not.
        assert!(check::text(&io_uring(true, true, None)).contains("sysctl"));
        assert!(check::text(&io_uring(false, false, None)).contains("CONFIG_IO_URING"));
    }

    #[test]
    fn a_raspberry_pi_is_told_where_to_enable_the_memory_cgroup() {
        assert_eq!(memory_cgroup(true, true).status, Ok);
        assert!(check::text(&memory_cgroup(false, true)).contains("/boot/firmware/cmdline.txt"));
        assert!(!check::text(&memory_cgroup(false, false)).contains("/boot"));
    }

    #[test]
    fn the_memory_limit_must_leave_something_to_the_system() {
        assert_eq!(memory(130_000_000, 230_000_000).status, Ok);
        assert_eq!(memory(130_000_000, 150_000_000).status, Warning);
    }

    #[test]
    fn an_unset_clock_fails_and_a_free_running_one_warns() {
        assert_eq!(clock(5000, Some(true)).status, Failed);
        assert_eq!(clock(1_800_000_000_000, Some(false)).status, Warning);
        assert_eq!(clock(1_800_000_000_000, Some(true)).status, Ok);
        assert_ne!(clock(1_800_000_000_000, None).status, Ok);
    }
}

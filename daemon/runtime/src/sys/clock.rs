//! The kernel's view of the wall clock.

use std::mem::MaybeUninit;
use std::path::Path;

/// The directory of systemd-timesyncd, in which it marks its first synchronization.
const TIMESYNCD_DIRECTORY: &str = "/run/systemd/timesync";

/// What chrony and ntpd create while they run.
const TIME_SERVICE_PATHS: [&str; 3] = ["/run/chrony", "/run/chronyd.pid", "/run/ntpd.pid"];

/// Whether a known time service runs, although it may not have reached a server.
pub fn has_time_service() -> bool {
    let mut paths = TIME_SERVICE_PATHS.into_iter().chain([TIMESYNCD_DIRECTORY]);
    paths.any(|path| Path::new(path).exists())
}

/// Whether a time service keeps the clock synchronized; `None` if that is unknown.
pub fn is_synchronized() -> Option<bool> {
    let mut state = MaybeUninit::<libc::timex>::zeroed();
    // SAFETY: all zeros is a valid `timex`, and with `modes` zero the call only fills it in.
    let result = unsafe { libc::adjtimex(state.as_mut_ptr()) };
    if result >= 0 {
        // SAFETY: all zeros is a valid `timex`, and so is the result of the call.
        return Some(shows_synchronization(result, &unsafe {
            state.assume_init()
        }));
    }
    // A unit with `ProtectClock` blocks the call.
    let directory = Path::new(TIMESYNCD_DIRECTORY);
    directory
        .is_dir()
        .then(|| directory.join("synchronized").exists())
}

/// The test of `timedatectl`: the maximum error is below the kernel's limit of 16 seconds. The flag
/// counts only if no error is reported, because chrony clears it only with `rtcsync`.
fn shows_synchronization(result: libc::c_int, state: &libc::timex) -> bool {
    // NTPsec sets these values when it starts, before it has reached a server.
    let is_initial = state.status & libc::STA_PLL != 0 && state.esterror == 16 && state.offset == 0;
    let is_bounded = match state.maxerror {
        0 => result != libc::TIME_ERROR,
        microseconds => microseconds < 16_000_000,
    };
    is_bounded && !is_initial
}

/// The kernel's random id of this boot; `None` without `/proc`.
pub fn boot_id() -> Option<u128> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    u128::from_str_radix(&text.trim().replace('-', ""), 16).ok()
}

/// Milliseconds since the machine started, including the time for which it was suspended.
pub fn boot_ms() -> i64 {
    // A time namespace can advance the monotonic clock beyond the other.
    read_ms(libc::CLOCK_BOOTTIME).max(read_ms(libc::CLOCK_MONOTONIC))
}

fn read_ms(clock: libc::clockid_t) -> i64 {
    let mut time = MaybeUninit::<libc::timespec>::zeroed();
    // SAFETY: the pointer is valid for one `timespec`, which the call only fills in.
    unsafe { libc::clock_gettime(clock, time.as_mut_ptr()) };
    // SAFETY: all zeros is a valid `timespec`, and so is the result of the call.
    let time = unsafe { time.assume_init() };
    let total_ms = i128::from(time.tv_sec) * 1000 + i128::from(time.tv_nsec).div_euclid(1_000_000);
    i64::try_from(total_ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use libc::{STA_PLL, STA_UNSYNC, TIME_ERROR, TIME_OK};

    #[test]
    fn a_clock_is_synchronized_once_its_service_has_reached_a_server() {
        for (service, result, status, maxerror, esterror, offset, expected) in [
            (
                "none", TIME_ERROR, STA_UNSYNC, 16_000_000, 16_000_000, 0, false,
            ),
            (
                "NTPsec at its start",
                TIME_OK,
                STA_PLL,
                900_016,
                16,
                0,
                false,
            ),
            ("NTPsec", TIME_OK, STA_PLL, 30_000, 16, -700, true),
            (
                "chrony without rtcsync",
                TIME_ERROR,
                STA_UNSYNC,
                9000,
                16,
                0,
                true,
            ),
            ("timesyncd", TIME_OK, STA_PLL, 0, 0, 0, true),
        ] {
            // SAFETY: all zeros is a valid `timex`.
            let mut state: libc::timex = unsafe { std::mem::zeroed() };
            state.status = status;
            state.maxerror = maxerror;
            state.esterror = esterror;
            state.offset = offset;
            assert_eq!(
                super::shows_synchronization(result, &state),
                expected,
                "{service}"
            );
        }
    }
}

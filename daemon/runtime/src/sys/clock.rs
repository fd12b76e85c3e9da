//! The kernel's view of the wall clock.

use std::mem::MaybeUninit;
use std::path::Path;

/// The directory of systemd-timesyncd, in which it marks its first synchronization.
const TIMESYNCD_DIRECTORY: &str = "/run/systemd/timesync";

/// Whether a time service keeps the clock synchronized; `None` if that is unknown.
pub fn is_synchronized() -> Option<bool> {
    let mut state = MaybeUninit::<libc::timex>::zeroed();
    // SAFETY: all zeros is a valid `timex`, and with `modes` zero the call only fills it in.
    let result = unsafe { libc::adjtimex(state.as_mut_ptr()) };
    if result >= 0 {
        return Some(result != libc::TIME_ERROR);
    }
    // `ProtectClock` in the unit blocks the call.
    let directory = Path::new(TIMESYNCD_DIRECTORY);
    directory
        .is_dir()
        .then(|| directory.join("synchronized").exists())
}

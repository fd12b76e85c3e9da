//! The kernel's view of the wall clock.

use std::mem::MaybeUninit;

/// Whether a time service keeps the clock synchronized; `None` if the kernel does not say.
pub fn is_synchronized() -> Option<bool> {
    let mut state = MaybeUninit::<libc::timex>::zeroed();
    // SAFETY: all zeros is a valid `timex`, and with `modes` zero the call only fills it in.
    let result = unsafe { libc::adjtimex(state.as_mut_ptr()) };
    (result >= 0).then_some(result != libc::TIME_ERROR)
}

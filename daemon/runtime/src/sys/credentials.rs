//! The user and the group that own the files which a thread creates.

use std::io::{self, ErrorKind};

use rustix::process::{
    dumpable_behavior, parent_process_death_signal, set_dumpable_behavior,
    set_parent_process_death_signal,
};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

/// Sets the file system ids of this thread, and of the threads that it starts later. It keeps its
/// capabilities, and with them its access to root's files. `exec` resets the ids.
///
/// # Errors
/// The thread lacks a capability, or its namespace does not have the user.
pub(crate) fn set_file_system_ids(user: u32, group: u32) -> io::Result<()> {
    let held = capabilities(None)?;
    if !held.effective.contains(CapabilitySet::DAC_OVERRIDE) {
        return Err(ErrorKind::PermissionDenied.into());
    }
    // A seccomp filter may refuse this call. That must show before the capabilities are lost.
    set_capabilities(None, held)?;
    let dumpable = dumpable_behavior()?;
    let death_signal = parent_process_death_signal()?;

    // SAFETY: the call takes only an integer.
    unsafe { libc::setfsuid(user) };
    // SAFETY: as above. It reports no error, but returns the previous id.
    if unsafe { libc::setfsuid(user) }.cast_unsigned() != user {
        return Err(ErrorKind::PermissionDenied.into());
    }
    // SAFETY: as above. A failure is harmless, because the group has no rights to our files.
    unsafe { libc::setfsgid(group) };

    // The kernel resets these three when an id changes.
    set_capabilities(None, held)?;
    set_parent_process_death_signal(death_signal)?;
    Ok(set_dumpable_behavior(dumpable)?)
}

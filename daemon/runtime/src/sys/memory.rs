//! The allocator and memory locking.

use std::ffi::c_void;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::mm::{Advice, MlockAllFlags, madvise, mlockall};

/// The memory that this process holds. The file stays open: a look takes one system call.
#[derive(Debug)]
pub struct ResidentMemory(Option<File>);

impl Default for ResidentMemory {
    fn default() -> Self {
        Self(File::open("/proc/self/statm").ok())
    }
}

impl ResidentMemory {
    /// Bytes now; `None` without `/proc`.
    pub fn bytes(&self) -> Option<u64> {
        let mut text = [0; 64];
        let length = self.0.as_ref()?.read_at(&mut text, 0).ok()?;
        let mut figures = str::from_utf8(text.get(..length)?).ok()?.split(' ');
        let pages: u64 = figures.nth(1)?.parse().ok()?;
        pages.checked_mul(u64::try_from(rustix::param::page_size()).ok()?)
    }
}

/// Tells glibc's allocator to serve a small process: few arenas, and freed memory goes back.
///
/// Without it each thread gets an arena of its own that never shrinks. Other C libraries have no
/// such call, and nothing happens there.
pub fn tune_allocator(arenas: i32, mmap_threshold_bytes: i32, trim_threshold_bytes: i32) {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: mallopt only sets a number inside the allocator; called before other threads
        // exist.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, arenas) };
        // SAFETY: as above.
        unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, mmap_threshold_bytes) };
        // SAFETY: as above.
        unsafe { libc::mallopt(libc::M_TRIM_THRESHOLD, trim_threshold_bytes) };
    }
    #[cfg(not(target_env = "gnu"))]
    let _unused = (arenas, mmap_threshold_bytes, trim_threshold_bytes);
}

/// Gives freed memory of the allocator back to the system; returns at once where there is no such
/// call.
pub fn give_back_freed_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: malloc_trim is thread-safe and touches only memory that is free.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Asks for huge pages behind memory that nothing has touched yet. Where there are none, nothing
/// changes.
pub fn prefer_huge_pages(memory: &mut [u8]) {
    let page = rustix::param::page_size();
    let skipped = memory.as_ptr().align_offset(page);
    let Some(whole_pages) = memory.get_mut(skipped..) else {
        return;
    };
    let start: *mut c_void = whole_pages.as_mut_ptr().cast();
    // SAFETY: the range is exclusively borrowed, and the advice changes no byte of it.
    let taken = unsafe { madvise(start, whole_pages.len(), Advice::LinuxHugepage) };
    // EINVAL: a kernel without huge pages.
    let _without = taken.is_err();
}

/// Lets go of the pages of code and constants that are mapped now; what runs on is mapped again
/// from the page cache, page by page. After the start, most of what is mapped has done its work:
/// reading flags and configuration, opening, recovering.
///
/// Nothing happens where the system does not tell the mappings, or memory is locked.
pub fn give_back_code() {
    let Ok(mappings) = std::fs::read_to_string("/proc/self/smaps") else {
        return;
    };
    for range in unchanged_files(&mappings) {
        let start: *mut c_void = std::ptr::with_exposed_provenance_mut(range.start);
        // SAFETY: a private mapping of a file that cannot be written and has no page of its own
        // holds nothing but the file's bytes, which the next access brings back.
        let given = unsafe { madvise(start, range.len(), Advice::LinuxDontNeed) };
        // Locked memory stays: that is what the operator asked for.
        let _locked = given.is_err();
    }
}

/// Addresses of the mappings in /proc/self/smaps that hold the bytes of a file and nothing else.
/// What the linker has relocated is not writable any more either, but its pages are anonymous.
fn unchanged_files(mappings: &str) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let mut candidate = None;
    for line in mappings.lines() {
        if let Some(kibibytes) = line.strip_prefix("Anonymous:") {
            let is_unchanged = kibibytes.trim() == "0 kB";
            found.extend(candidate.take().filter(|_| is_unchanged));
        } else if let Some(range) = file_range(line) {
            candidate = Some(range);
        }
    }
    found
}

/// Addresses in the first line of a mapping if it is a private one of a file that cannot be
/// written.
fn file_range(line: &str) -> Option<Range<usize>> {
    let mut words = line.split_ascii_whitespace();
    let (addresses, rights) = (words.next()?, words.next()?);
    let is_file = words.nth(3).is_some_and(|path| path.starts_with('/'));
    let (start, end) = addresses.split_once('-')?;
    let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
    (matches!(rights, "r-xp" | "r--p") && is_file && !range.is_empty()).then_some(range)
}

/// Locks all memory of the process, now and later, so that nothing of it is ever swapped out.
///
/// # Errors
/// What the system says, usually that RLIMIT_MEMLOCK is too small.
pub fn lock_all_memory() -> io::Result<()> {
    Ok(mlockall(
        MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT,
    )?)
}

#[cfg(test)]
mod tests {
    use super::{give_back_code, unchanged_files};

    fn mapping(first_line: &str, anonymous: u32) -> String {
        format!("{first_line}\nRss:  100 kB\nAnonymous:   {anonymous} kB\nVmFlags: rd mr mw me\n")
    }

    #[test]
    fn only_bytes_of_files_are_let_go() {
        let code = "55d0c4a00000-55d0c5000000 r-xp 00400000 fe:00 6070334    /usr/bin/sluice";
        let constants = "55d0c5000000-55d0c5030000 r--p 00a00000 fe:00 6070334    /usr/bin/sluice";
        let both = mapping(code, 0) + &mapping(constants, 0);
        let expected = [
            0x55d0_c4a0_0000..0x55d0_c500_0000,
            0x55d0_c500_0000..0x55d0_c503_0000,
        ];
        assert_eq!(unchanged_files(&both), expected);
        for other in [
            // Relocated, then made read-only.
            mapping(constants, 4),
            mapping(&constants.replace("r--p", "rw-p"), 0),
            mapping(&constants.replace("r--p", "r--s"), 0),
            mapping(
                "7ffd1a9f2000-7ffd1a9f4000 r-xp 00000000 00:00 0          [vdso]",
                0,
            ),
            mapping("7f0000000000-7f0000001000 r-xp 00000000 00:00 0", 0),
            "not a mapping".to_owned(),
            String::new(),
        ] {
            assert!(unchanged_files(&other).is_empty(), "{other}");
        }
        give_back_code();
        assert_eq!(unchanged_files(&both).len(), 2);
    }
}

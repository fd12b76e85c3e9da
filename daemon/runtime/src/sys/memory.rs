//! The C library's allocator, memory locking and NUMA policy.

use std::ffi::c_void;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::mm::{
    Advice, MapFlags, MlockAllFlags, ProtFlags, madvise, mlockall, mmap_anonymous, munmap,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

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
        self.measure().map(|(bytes, _)| bytes)
    }

    /// The same without the pages of files, such as the binary, which the kernel can reclaim.
    pub fn anonymous_bytes(&self) -> Option<u64> {
        let (bytes, file_bytes) = self.measure()?;
        Some(bytes.saturating_sub(file_bytes))
    }

    /// All resident bytes, and those of files.
    fn measure(&self) -> Option<(u64, u64)> {
        let mut text = [0; 64];
        let length = self.0.as_ref()?.read_at(&mut text, 0).ok()?;
        let mut figures = str::from_utf8(text.get(..length)?).ok()?.split(' ');
        let pages: u64 = figures.nth(1)?.parse().ok()?;
        let file_pages: u64 = figures.next()?.parse().ok()?;
        let page_bytes = u64::try_from(rustix::param::page_size()).ok()?;
        Some((
            pages.checked_mul(page_bytes)?,
            file_pages.checked_mul(page_bytes)?,
        ))
    }
}

/// The unit in which the kernel charges memory: 4 KiB, or 16 KiB on a Raspberry Pi 5.
pub fn page_bytes() -> usize {
    rustix::param::page_size()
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

/// Gives freed memory of the allocator back to the system: that of this thread's heap, if it has
/// one, and that of glibc.
pub fn give_back_freed_memory() {
    super::allocator::trim_own_heap();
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

/// Locks all memory of the process, now and later, so that nothing of it is ever swapped out. The
/// limit of locked memory is first raised to its hard limit.
///
/// # Errors
/// What the system says, usually that RLIMIT_MEMLOCK is too small.
pub fn lock_all_memory() -> io::Result<()> {
    let maximum = getrlimit(Resource::Memlock).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    // If this is refused, the present limit may still be enough.
    let _is_raised = setrlimit(Resource::Memlock, raised).is_ok();
    Ok(mlockall(
        MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT,
    )?)
}

/// Keeps the present mappings locked, and stops locking later ones.
///
/// # Errors
/// What the system says.
pub fn lock_present_memory_only() -> io::Result<()> {
    Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::ONFAULT)?)
}

/// Checks that the limits on address space and on locked memory allow this many more bytes.
///
/// # Errors
/// What the system says.
pub fn check_address_space(bytes: usize) -> io::Result<()> {
    let (anywhere, flags) = (
        std::ptr::null_mut(),
        MapFlags::PRIVATE | MapFlags::NORESERVE,
    );
    // SAFETY: the kernel chooses an unused address.
    let mapped = unsafe { mmap_anonymous(anywhere, bytes, ProtFlags::empty(), flags) }?;
    // SAFETY: the mapping was made above, and nothing refers to it.
    Ok(unsafe { munmap(mapped, bytes) }?)
}

/// Takes the pages of these addresses from one NUMA node, and from others only when that is full.
///
/// # Errors
/// What the system says. Containers often refuse the call.
pub fn prefer_node(addresses: Range<usize>, node: usize) -> io::Result<()> {
    const MPOL_PREFERRED: usize = 1;
    const WORD_BITS: usize = usize::BITS as usize;
    let mut mask = vec![0_usize; node.div_euclid(WORD_BITS)];
    mask.push(1 << (node % WORD_BITS));
    // The kernel reads one bit fewer than the count that is passed.
    let (nodes, bits) = (mask.as_ptr(), mask.len() * WORD_BITS + 1);
    let (start, length) = (addresses.start, addresses.len());
    // SAFETY: the call only reads the mask, and a policy changes no byte of the range.
    match unsafe {
        libc::syscall(
            libc::SYS_mbind,
            start,
            length,
            MPOL_PREFERRED,
            nodes,
            bits,
            0_usize,
        )
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

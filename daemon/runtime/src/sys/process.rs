//! Signals, limits and processors of this process.

use std::fs::File;
use std::io::{self, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::process::{
    Resource, Rlimit, Signal, getpid, getppid, getrlimit, set_parent_process_death_signal,
    setrlimit,
};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::io::unix::AsyncFd;

/// Bytes of one `signalfd_siginfo` record.
const SIGNAL_RECORD_BYTES: usize = size_of::<libc::signalfd_siginfo>();

/// The signals SIGTERM, SIGINT and SIGHUP as a file descriptor that becomes readable.
#[derive(Debug)]
pub struct StopSignals {
    file: File,
}

impl StopSignals {
    /// Blocks the signals in this thread and in all threads it starts later, and opens the
    /// descriptor. SIGHUP stays ignored where it was, as `nohup` wants it.
    ///
    /// Call it before the first thread is started, or a signal may kill the process the usual way.
    /// SIGPIPE is left as the standard library sets it: ignored.
    ///
    /// # Errors
    /// What the system says.
    pub fn block_and_open() -> io::Result<Self> {
        let hang_up = (!is_hang_up_ignored()).then_some(libc::SIGHUP);
        Self::open([libc::SIGTERM, libc::SIGINT].into_iter().chain(hang_up))
    }

    /// As [`Self::block_and_open`], for a process in which SIGHUP does not mean stop. Returns one
    /// descriptor for SIGTERM and SIGINT, and one for SIGHUP.
    ///
    /// # Errors
    /// What the system says.
    pub fn block_and_open_with_hang_up_apart() -> io::Result<(Self, Self)> {
        let stop = Self::open([libc::SIGTERM, libc::SIGINT])?;
        Ok((stop, Self::open([libc::SIGHUP])?))
    }

    fn open(numbers: impl IntoIterator<Item = i32>) -> io::Result<Self> {
        let mut signals = MaybeUninit::<libc::sigset_t>::uninit();
        // SAFETY: sigemptyset initialises the set it is given.
        unsafe { libc::sigemptyset(signals.as_mut_ptr()) };
        for signal in numbers {
            // SAFETY: the set was initialised above; the signal numbers are valid.
            unsafe { libc::sigaddset(signals.as_mut_ptr(), signal) };
        }
        // SAFETY: the set is initialised; a null old set is allowed.
        let blocked = unsafe {
            libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), std::ptr::null_mut())
        };
        if blocked != 0 {
            return Err(io::Error::from_raw_os_error(blocked));
        }
        let flags = libc::SFD_CLOEXEC | libc::SFD_NONBLOCK;
        // SAFETY: -1 asks for a new descriptor; the set is initialised.
        let descriptor = unsafe { libc::signalfd(-1, signals.as_ptr(), flags) };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is open, new, and owned by nobody else.
        let file = unsafe { File::from_raw_fd(descriptor) };
        Ok(Self { file })
    }

    /// Gives the descriptor to the tokio runtime that is entered.
    ///
    /// # Errors
    /// What the system says.
    pub fn register(self) -> io::Result<AsyncFd<Self>> {
        // SAFETY: the descriptor is owned by the value that is registered, and stays open and the
        // same until that value is dropped, which the registration outlives not.
        let registered = unsafe { AsyncFd::register(self) };
        registered.map_err(io::Error::from)
    }

    /// Takes one pending signal; `WouldBlock` when there is none.
    ///
    /// # Errors
    /// What the system says; `WouldBlock` is the usual one.
    pub fn take(&self) -> io::Result<()> {
        let mut record = [0_u8; SIGNAL_RECORD_BYTES];
        (&self.file).read_exact(&mut record)
    }
}

/// Whether whoever started the process wants it to outlive its terminal.
pub fn is_hang_up_ignored() -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::uninit();
    // SAFETY: a null new action only asks; the call fills the old one, or fails.
    let asked = unsafe { libc::sigaction(libc::SIGHUP, std::ptr::null(), action.as_mut_ptr()) };
    // SAFETY: the call has succeeded and filled it.
    asked == 0 && unsafe { action.assume_init() }.sa_sigaction == libc::SIG_IGN
}

impl AsFd for StopSignals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl AsRawFd for StopSignals {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

/// Lets a write beyond the limit of file sizes (`ulimit -f`) fail with EFBIG, which the log engine
/// handles as a full disk, instead of SIGXFSZ ending the process. Commands that are started inherit
/// it.
pub fn ignore_file_size_signal() {
    // SAFETY: no handler is installed; the signal number is valid, so that the call cannot fail.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

/// Lets the process that a command starts get SIGTERM when the thread that starts it ends, however
/// that happens.
pub fn end_with_parent(command: &mut Command) {
    let parent = getpid();
    let ask = move || {
        set_parent_process_death_signal(Some(Signal::TERM))?;
        // The parent may have ended before it was asked for.
        match getppid() == Some(parent) {
            true => Ok(()),
            false => Err(io::ErrorKind::NotConnected.into()),
        }
    };
    // SAFETY: between fork and exec only system calls are made, nothing is allocated or locked.
    unsafe { command.pre_exec(ask) };
}

/// Lets SIGPROF end the process once it has used this much further CPU time.
pub(crate) fn end_after_cpu_time(time: Duration) -> io::Result<()> {
    // SAFETY: the structure has only integers.
    let mut timer: libc::itimerval = unsafe { std::mem::zeroed() };
    timer.it_value.tv_sec = u16::try_from(time.as_secs()).unwrap_or(u16::MAX).into();
    timer.it_value.tv_usec = u16::try_from(time.subsec_millis()).unwrap_or(0).into();
    timer.it_value.tv_usec *= 1000;
    // SAFETY: the call only reads the timer; a null old value is allowed.
    match unsafe { libc::setitimer(libc::ITIMER_PROF, &raw const timer, std::ptr::null_mut()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Closes all descriptors but the standard ones: sockets that io_uring has accepted stay open
/// across `exec`. Only for the start of `main`.
pub(crate) fn close_inherited_descriptors() {
    let number = |entry: std::fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    let open: Vec<RawFd> = match std::fs::read_dir("/proc/self/fd") {
        Ok(entries) => entries.flatten().filter_map(number).collect(),
        Err(_) => (0..=RawFd::from(u16::MAX)).collect(),
    };
    for descriptor in open.into_iter().filter(|one| *one > 2) {
        // SAFETY: nothing in this process owns a descriptor yet, and it has no other thread.
        unsafe { libc::close(descriptor) };
    }
}

/// Ends the process at once, without running any destructor or exit handler.
pub fn end_now(code: i32) -> ! {
    // SAFETY: _exit never returns and needs nothing of the process to be intact.
    unsafe { libc::_exit(code) }
}

/// The processors that this process may run on, in rising order; never empty.
pub fn allowed_processors() -> Vec<usize> {
    let Ok(set) = sched_getaffinity(None) else {
        return vec![0];
    };
    let allowed: Vec<usize> = (0..CpuSet::MAX_CPU)
        .filter(|cpu| set.is_set(*cpu))
        .collect();
    if allowed.is_empty() { vec![0] } else { allowed }
}

/// Pins the calling thread to one processor.
///
/// # Errors
/// What the system says.
pub fn pin_thread(processor: usize) -> io::Result<()> {
    let mut set = CpuSet::new();
    set.set(processor);
    Ok(sched_setaffinity(None, &set)?)
}

/// Lets the calling thread run on all processors of the process, if the system allows that.
pub fn unpin_thread() {
    let allowed = sched_getaffinity(Some(getpid()));
    _ = allowed.and_then(|allowed| sched_setaffinity(None, &allowed));
}

/// The limit of open files that is in force.
pub fn open_files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises the limit of open files to its hard limit and returns the limit now in force.
pub fn raise_open_file_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum.unwrap_or(u64::MAX),
        Err(_) => limit.current.unwrap_or(u64::MAX),
    }
}

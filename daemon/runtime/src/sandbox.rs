//! A child process of the same binary, for a library that may crash or take any time and memory.
//!
//! What it is        requests and responses over a socket. The kernel ends the child at its limits
//!                   of CPU time, heap and stack, which fails that one request.
//! What it is not    a security boundary: the child has the broker's user and files.
//! Invariants        1. the child holds no descriptor of the broker, and ends when its socket
//!                   closes. 2. a slow or paused machine never makes a request [`Fault::is_fatal`].

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getppid, getrlimit, setrlimit};
use rustix::thread::{sched_getaffinity, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};

use crate::lock::lock;
use crate::sys::process::{close_inherited_descriptors, end_after_cpu_time};

/// The first argument of the child. Its purpose and its memory in bytes follow.
const ARGUMENT: &str = "--sandbox";

/// Builds with assertions are hardly optimised, and get this multiple of each CPU time.
const SLOWNESS: u32 = if cfg!(debug_assertions) { 4 } else { 1 };

/// A child that stays silent for this multiple of its CPU time is stopped or starved.
const SILENCE_FACTOR: u32 = 8;

/// Bytes of a response.
const RESPONSE_BYTES_MAX: u64 = 4 << 20;

/// The process id and the file `statm` of each child.
static CHILDREN: Mutex<Vec<(u32, File)>> = Mutex::new(Vec::new());

/// Why a request has no response. The child has ended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fault {
    /// The limit of CPU time.
    #[error("it takes more than {0:?} of CPU time")]
    Time(Duration),
    /// The limit of memory.
    #[error("it takes more than {0} bytes of memory")]
    Memory(u64),
    /// A panic or a stack overflow, with the child's last words.
    #[error("it crashes the parser: {0}")]
    Crash(String),
    /// The child could not be started, or was killed or stopped from outside.
    #[error("{0}")]
    Lost(String),
}

impl Fault {
    /// Whether the request was the cause.
    pub const fn is_fatal(&self) -> bool {
        !matches!(self, Self::Lost(_))
    }
}

/// A running child, which ends when this is dropped. All methods block.
#[derive(Debug)]
pub struct Sandbox {
    child: Child,
    socket: UnixStream,
    memory_bytes: u64,
}

impl Sandbox {
    /// Starts a child, whose `main` passes `purpose` on to [`Invocation::serve`].
    ///
    /// # Errors
    /// [`Fault::Lost`].
    pub fn start(purpose: &str, memory_bytes: u64) -> Result<Self, Fault> {
        let name = std::env::args_os().next().unwrap_or_default();
        let start = |program: &std::ffi::OsStr| {
            let (socket, theirs) = UnixStream::pair()?;
            let for_loader = std::env::vars_os().filter(|(name, _)| {
                name == "LD_LIBRARY_PATH" || name.as_encoded_bytes().starts_with(b"QEMU_")
            });
            let child = Command::new(program)
                .arg0(&name)
                .args([ARGUMENT, purpose, &memory_bytes.to_string()])
                .env_clear()
                .envs(for_loader)
                .stdin(OwnedFd::from(theirs))
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .spawn()?;
            io::Result::Ok(Self {
                child,
                socket,
                memory_bytes,
            })
        };
        // This is the running binary even after a package upgrade has replaced its file.
        let started = start("/proc/self/exe".as_ref()).or_else(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                start(&name)
            } else {
                Err(error)
            }
        });
        let sandbox =
            started.map_err(|error| Fault::Lost(format!("failed to start a process: {error}")))?;
        let id = sandbox.child.id();
        if let Ok(statm) = File::open(format!("/proc/{id}/statm")) {
            lock(&CHILDREN).push((id, statm));
        }
        Ok(sandbox)
    }

    /// Sends a request of two parts. Returns the response, and the CPU time that it took.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn call(
        &mut self,
        request: [&[u8]; 2],
        cpu_time_max: Duration,
    ) -> Result<(Vec<u8>, Duration), Fault> {
        let cpu_time_max = cpu_time_max * SLOWNESS;
        let exchange = || {
            self.socket
                .set_write_timeout(Some(cpu_time_max * SILENCE_FACTOR))?;
            self.socket
                .set_read_timeout(Some(cpu_time_max * SILENCE_FACTOR))?;
            write_frame(&self.socket, cpu_time_max, request)?;
            read_frame(&self.socket, RESPONSE_BYTES_MAX)
        };
        match exchange() {
            Ok((cpu_time, [response, _])) => Ok((response, cpu_time / SLOWNESS)),
            Err(error) => Err(self.cause(&error, cpu_time_max)),
        }
    }

    fn cause(&mut self, error: &io::Error, cpu_time_max: Duration) -> Fault {
        // A process that has closed its socket by ending keeps its exit status.
        let status = self.child.kill().and_then(|()| self.child.wait()).ok();
        let mut words = Vec::new();
        if let Some(pipe) = self.child.stderr.take() {
            drop(pipe.take(400).read_to_end(&mut words));
        }
        let words = String::from_utf8_lossy(&words);
        let words = Vec::from_iter(words.split_whitespace()).join(" ");
        match status.and_then(|status| status.signal()) {
            Some(libc::SIGPROF) => Fault::Time(cpu_time_max),
            Some(libc::SIGABRT) if words.contains("memory allocation") => {
                Fault::Memory(self.memory_bytes)
            }
            Some(libc::SIGABRT) => Fault::Crash(words),
            Some(libc::SIGSEGV) => Fault::Crash("stack overflow".to_owned()),
            _ if error.kind() == io::ErrorKind::FileTooLarge => Fault::Memory(RESPONSE_BYTES_MAX),
            _ if error.kind() == io::ErrorKind::WouldBlock => {
                Fault::Lost("its process does not respond".to_owned())
            }
            _ => {
                let status = status.map_or_else(|| error.to_string(), |status| status.to_string());
                Fault::Lost(
                    format!("its process ended ({status}) {words}")
                        .trim_end()
                        .to_owned(),
                )
            }
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        lock(&CHILDREN).retain(|(id, _)| *id != self.child.id());
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}

/// The resident memory of all children, without the code that they share with the broker.
pub fn resident_bytes() -> u64 {
    let pages = |(_, statm): &(u32, File)| {
        let mut text = [0; 128];
        let length = statm.read_at(&mut text, 0).ok()?;
        let mut figures = str::from_utf8(text.get(..length)?).ok()?.split(' ').skip(1);
        let mut next = || figures.next()?.parse::<u64>().ok();
        next()?.checked_sub(next()?)
    };
    lock(&CHILDREN).iter().filter_map(pages).sum::<u64>() * rustix::param::page_size() as u64
}

/// A frame is a time in microseconds, two lengths and two parts.
fn write_frame(
    mut socket: &UnixStream,
    time: Duration,
    [first, second]: [&[u8]; 2],
) -> io::Result<()> {
    let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let header = [micros, first.len() as u64, second.len() as u64].map(u64::to_ne_bytes);
    // One write wakes the other side once.
    let mut slices = [header.as_flattened(), first, second].map(io::IoSlice::new);
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match socket.write_vectored(rest) {
            Ok(written) => io::IoSlice::advance_slices(&mut rest, written),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn read_frame(mut socket: &UnixStream, bytes_max: u64) -> io::Result<(Duration, [Vec<u8>; 2])> {
    let mut header = [[0; 8]; 3];
    socket.read_exact(header.as_flattened_mut())?;
    let [micros, first, second] = header.map(u64::from_ne_bytes);
    let mut part = |length: u64| {
        let length = usize::try_from(length).ok().filter(|_| length <= bytes_max);
        let mut bytes = vec![0; length.ok_or(io::ErrorKind::FileTooLarge)?];
        socket.read_exact(&mut bytes).map(|()| bytes)
    };
    Ok((Duration::from_micros(micros), [part(first)?, part(second)?]))
}

/// The arguments of a child.
#[derive(Debug)]
pub struct Invocation {
    /// What it is to run.
    pub purpose: String,
    /// Its heap and stack together.
    pub memory_bytes: u64,
}

impl Invocation {
    /// `None` unless this process is such a child.
    pub fn of_process() -> Option<Self> {
        let mut arguments = std::env::args_os().skip(1);
        let mut next = || arguments.next()?.into_string().ok();
        next().filter(|first| first == ARGUMENT)?;
        Some(Self {
            purpose: next()?,
            memory_bytes: next()?.parse().ok()?,
        })
    }

    /// Responds to requests until the broker closes the socket. Call it first in `main`.
    pub fn serve(&self, mut respond: impl FnMut([&[u8]; 2]) -> Vec<u8>) -> ExitCode {
        let mut serve = || -> io::Result<()> {
            self.confine()?;
            let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
            loop {
                let (cpu_time_max, [first, second]) = read_frame(&socket, u64::MAX)?;
                let start = cpu_time();
                end_after_cpu_time(cpu_time_max)?;
                let response = respond([&first, &second]);
                write_frame(&socket, cpu_time().saturating_sub(start), [&response, &[]])?;
            }
        };
        match serve() {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                drop(writeln!(io::stderr(), "{error}"));
                ExitCode::FAILURE
            }
            Ok(()) | Err(_) => ExitCode::SUCCESS,
        }
    }

    fn confine(&self) -> io::Result<()> {
        close_inherited_descriptors();
        std::panic::set_hook(Box::new(|panic| {
            let text = panic.to_string();
            let message = text
                .split_once('\n')
                .map_or(&*text, |(_place, message)| message);
            drop(writeln!(io::stderr(), "{message:.300}"));
            std::process::abort()
        }));
        // The following three are wishes. If the cgroup runs out of memory, this process goes
        // first, and it does not stay on the processor to which a shard is pinned.
        drop(std::fs::write("/proc/self/oom_score_adj", "1000"));
        _ = sched_getaffinity(getppid()).and_then(|all| sched_setaffinity(None, &all));
        _ = rustix::thread::set_name(c"sluice-sandbox");
        let stack_bytes = self.memory_bytes >> 3;
        // With a limit of 1, the kernel does not pipe a core dump to a program either.
        for (resource, bytes) in [
            (Resource::Core, 1),
            (Resource::Stack, stack_bytes * u64::from(SLOWNESS)),
            (Resource::Data, self.memory_bytes - stack_bytes),
        ] {
            let maximum = getrlimit(resource).maximum;
            let current = Some(bytes.min(maximum.unwrap_or(u64::MAX)));
            setrlimit(resource, Rlimit { current, maximum })?;
        }
        Ok(())
    }
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

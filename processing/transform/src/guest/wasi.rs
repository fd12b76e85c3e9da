//! The part of WASI preview 1 that language runtimes need: environment, clocks, random bytes and
//! the two output streams. Every other function fails, so there are no files and no sockets.
//!
//! The real-time clock shows the timestamp of the current record, as in Redpanda. The monotonic
//! clock is simulated, and sleeping only advances it.

use sha2::{Digest, Sha256};
use wasmi::{Caller, Linker, Val, ValType};

use super::{GuestMemory, Host, Stop, WASI_MODULE, call, length_of};
use crate::failure::{Failure, FailureKind};
use crate::limits::{LOG_WRITE_BYTES_MAX, RANDOM_BYTES_MAX, VECTOR_ELEMENTS_MAX};

pub(super) const FUNCTIONS: [&str; 11] = [
    "args_get",
    "args_sizes_get",
    "clock_res_get",
    "clock_time_get",
    "environ_get",
    "environ_sizes_get",
    "fd_write",
    "poll_oneoff",
    "proc_exit",
    "random_get",
    "sched_yield",
];

const SUCCESS: i32 = 0;
const BAD_DESCRIPTOR: i32 = 8;
const INVALID: i32 = 28;
const NOT_SUPPORTED: i32 = 52;

const STANDARD_OUTPUT: u32 = 1;
const STANDARD_ERROR: u32 = 2;
const REALTIME_CLOCK: u32 = 0;
const NS_PER_MS: u64 = 1_000_000;

/// What each reading adds to the monotonic clock.
const TICK_NS: u64 = 1_000;

/// Fuel for each byte of log text or randomness, on top of the fuel for touching it.
const SLOW_BYTE_FUEL: u64 = 64;

/// Sizes of `subscription` and `event`.
const SUBSCRIPTION_BYTES: u64 = 48;
const EVENT_BYTES: u64 = 32;

/// The process that a module believes it runs in.
#[derive(Debug, Default)]
pub(crate) struct Environment {
    arguments: Vec<String>,
    variables: Vec<String>,
    pub(crate) realtime_ms: i64,
    monotonic_ns: u64,
    /// Random bytes are SHA-256 of this secret and a counter.
    seed: [u8; 32],
    random_blocks: u64,
}

impl Environment {
    pub(crate) fn new(program: &str, variables: Vec<String>, seed: [u8; 32]) -> Self {
        Self {
            arguments: vec![program.to_owned()],
            variables,
            seed,
            ..Self::default()
        }
    }
}

type Guest<'a> = Caller<'a, Host>;
type Strings = fn(&Environment) -> &[String];

pub(super) fn define(linker: &mut Linker<Host>) -> Result<(), wasmi::Error> {
    define_strings(linker, ["args_sizes_get", "args_get"], |all| &all.arguments)?;
    define_strings(linker, ["environ_sizes_get", "environ_get"], |all| {
        &all.variables
    })?;
    let resolution = |mut guest: Guest<'_>, _clock: u32, result: u32| {
        call(&mut guest, "clock_res_get", |memory, _| {
            memory.write(result, &NS_PER_MS.to_le_bytes())?;
            Ok(SUCCESS)
        })
    };
    let time = |mut guest: Guest<'_>, clock: u32, _precision: u64, result: u32| {
        call(&mut guest, "clock_time_get", |memory, host| {
            let ns = read_clock(&mut host.context.environment, clock);
            memory.write(result, &ns.to_le_bytes())?;
            Ok(SUCCESS)
        })
    };
    let write = |mut guest: Guest<'_>, descriptor, vectors, count, result| {
        call(&mut guest, "fd_write", |memory, host| {
            fd_write(memory, host, [descriptor, vectors, count, result])
        })
    };
    let poll = |mut guest: Guest<'_>, subscriptions, events, count, result| {
        call(&mut guest, "poll_oneoff", |memory, host| {
            poll_oneoff(memory, host, [subscriptions, events, count, result])
        })
    };
    let random = |mut guest: Guest<'_>, buffer, length| {
        call(&mut guest, "random_get", |memory, host| {
            random_get(memory, &mut host.context.environment, buffer, length)
        })
    };
    let exit = |mut guest: Guest<'_>, code: i32| {
        let cause = format!("the module exited with code {code}");
        let exited = Stop::Failed(Failure::new(FailureKind::Trap, cause));
        call(&mut guest, "proc_exit", |_, _| Err(exited)).map(drop)
    };
    let pause = |mut guest: Guest<'_>| call(&mut guest, "sched_yield", |_, _| Ok(SUCCESS));
    linker
        .func_wrap(WASI_MODULE, "clock_res_get", resolution)?
        .func_wrap(WASI_MODULE, "clock_time_get", time)?
        .func_wrap(WASI_MODULE, "fd_write", write)?
        .func_wrap(WASI_MODULE, "poll_oneoff", poll)?
        .func_wrap(WASI_MODULE, "random_get", random)?
        .func_wrap(WASI_MODULE, "proc_exit", exit)?
        .func_wrap(WASI_MODULE, "sched_yield", pause)?;
    Ok(())
}

/// The error of a function of preview 1 that always fails. "Bad descriptor" also tells a runtime
/// that no directory is open.
pub(super) fn refusal_of(name: &str) -> Option<i32> {
    let is_of_descriptor = ["fd_", "path_", "sock_"].map(|prefix| name.starts_with(prefix));
    match name {
        "proc_raise" => Some(NOT_SUPPORTED),
        _ if FUNCTIONS.contains(&name) => None,
        _ => is_of_descriptor.contains(&true).then_some(BAD_DESCRIPTOR),
    }
}

/// Defines the failing functions that a module imports, with the parameters that it expects.
pub(super) fn define_refused(
    linker: &mut Linker<Host>,
    module: &wasmi::Module,
) -> Result<(), wasmi::Error> {
    for import in module.imports().filter(|one| one.module() == WASI_MODULE) {
        let (Some(code), Some(signature)) = (refusal_of(import.name()), import.ty().func()) else {
            continue;
        };
        let signature = wasmi::FuncType::new(signature.params().to_vec(), [ValType::I32]);
        let refuse = move |mut guest: Guest<'_>, _: &[Val], results: &mut [Val]| {
            results.fill(Val::I32(call(&mut guest, "WASI", |_, _| Ok(code))?));
            Ok(())
        };
        linker.func_new(WASI_MODULE, import.name(), signature, refuse)?;
    }
    Ok(())
}

/// Defines the two functions that pass a list of strings: its sizes, and its contents.
fn define_strings(
    linker: &mut Linker<Host>,
    [sizes_name, contents_name]: [&'static str; 2],
    strings: Strings,
) -> Result<(), wasmi::Error> {
    let number = |value: usize| u32::try_from(value).unwrap_or(u32::MAX);
    let sizes = move |mut guest: Guest<'_>, count: u32, bytes: u32| {
        call(&mut guest, sizes_name, |memory, host| {
            let strings = strings(&host.context.environment);
            let total = strings.iter().map(|text| text.len() + 1).sum();
            memory.write(count, &number(strings.len()).to_le_bytes())?;
            memory.write(bytes, &number(total).to_le_bytes())?;
            Ok(SUCCESS)
        })
    };
    let contents = move |mut guest: Guest<'_>, mut pointers: u32, mut buffer: u32| {
        call(&mut guest, contents_name, |memory, host| {
            for text in strings(&host.context.environment) {
                memory.write(pointers, &buffer.to_le_bytes())?;
                memory.write(buffer, text.as_bytes())?;
                buffer = buffer.saturating_add(number(text.len()));
                memory.write(buffer, &[0])?;
                (pointers, buffer) = (pointers.saturating_add(4), buffer.saturating_add(1));
            }
            Ok(SUCCESS)
        })
    };
    linker
        .func_wrap(WASI_MODULE, sizes_name, sizes)?
        .func_wrap(WASI_MODULE, contents_name, contents)?;
    Ok(())
}

fn read_clock(environment: &mut Environment, clock: u32) -> u64 {
    if clock == REALTIME_CLOCK {
        let ms = u64::try_from(environment.realtime_ms).unwrap_or(0);
        return ms.saturating_mul(NS_PER_MS);
    }
    environment.monotonic_ns = environment.monotonic_ns.saturating_add(TICK_NS);
    environment.monotonic_ns
}

fn fd_write(
    memory: &mut GuestMemory<'_>,
    host: &mut Host,
    [descriptor, vectors, count, result]: [u32; 4],
) -> Result<i32, Stop> {
    if !matches!(descriptor, STANDARD_OUTPUT | STANDARD_ERROR) {
        return Ok(BAD_DESCRIPTOR);
    }
    if count > VECTOR_ELEMENTS_MAX {
        return Ok(INVALID);
    }
    let (context, mut written, mut left) = (&mut host.context, 0_u32, LOG_WRITE_BYTES_MAX);
    for vector in (0..u64::from(count)).map(|index| u64::from(vectors) + 8 * index) {
        let pointer = u32::from_le_bytes(memory.read(vector)?);
        let length = u32::from_le_bytes(memory.read(vector + 4)?);
        let bytes = memory.slice(pointer, length_of(length))?;
        let (logged, dropped) = bytes.split_at(left.min(bytes.len()));
        let is_error = descriptor == STANDARD_ERROR;
        context.log.write(context.wall_ms, is_error, logged);
        context.log.count_dropped(dropped.len());
        left -= logged.len();
        written = written.saturating_add(length);
    }
    let logged_bytes = u64::try_from(LOG_WRITE_BYTES_MAX - left).unwrap_or(0);
    memory.touched_bytes += logged_bytes * SLOW_BYTE_FUEL;
    memory.write(result, &written.to_le_bytes())?;
    Ok(SUCCESS)
}

/// Every subscription fires at once: a timer after its time was added to the monotonic clock, a
/// descriptor with an error.
fn poll_oneoff(
    memory: &mut GuestMemory<'_>,
    host: &mut Host,
    [subscriptions, events, count, result]: [u32; 4],
) -> Result<i32, Stop> {
    const CLOCK_EVENT: u8 = 0;
    const ABSOLUTE_TIME: u8 = 1;
    if count == 0 || count > VECTOR_ELEMENTS_MAX {
        return Ok(INVALID);
    }
    let clock_ns = &mut host.context.environment.monotonic_ns;
    for index in 0..u64::from(count) {
        let subscription = u64::from(subscriptions) + index * SUBSCRIPTION_BYTES;
        let user_data: [u8; 8] = memory.read(subscription)?;
        let [kind] = memory.read(subscription + 8)?;
        let timeout_ns = u64::from_le_bytes(memory.read(subscription + 24)?);
        let [flags] = memory.read(subscription + 40)?;
        let error = match kind {
            CLOCK_EVENT => SUCCESS,
            _ => BAD_DESCRIPTOR,
        };
        if kind == CLOCK_EVENT && flags & ABSOLUTE_TIME == 0 {
            *clock_ns = clock_ns.saturating_add(timeout_ns);
        }
        let event = u64::from(events) + index * EVENT_BYTES;
        let [error_low, error_high, ..] = error.to_le_bytes();
        memory.write(event, &[0; 32])?;
        memory.write(event, &user_data)?;
        memory.write(event + 8, &[error_low, error_high, kind])?;
    }
    memory.write(result, &count.to_le_bytes())?;
    Ok(SUCCESS)
}

fn random_get(
    memory: &mut GuestMemory<'_>,
    environment: &mut Environment,
    buffer: u32,
    length: u32,
) -> Result<i32, Stop> {
    let target = memory.slice(buffer, length_of(length))?;
    if length > RANDOM_BYTES_MAX {
        return Ok(INVALID);
    }
    for chunk in target.chunks_mut(32) {
        environment.random_blocks += 1;
        let counter = environment.random_blocks.to_le_bytes();
        let hasher = Sha256::new().chain_update(environment.seed);
        let block = hasher.chain_update(counter).finalize();
        for (byte, random) in chunk.iter_mut().zip(block) {
            *byte = random;
        }
    }
    memory.touched_bytes += u64::from(length) * SLOW_BYTE_FUEL;
    Ok(SUCCESS)
}

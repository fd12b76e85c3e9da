//! What a module sees: the host functions and the state behind them.
//!
//! A module owns its loop and blocks in `read_batch_header`. A host function suspends it by
//! returning an error after it has noted a [`Stop`]; `wasmi` can resume the call from there.
//!
//! Invariants        1. every guest pointer goes through [`GuestMemory`]. 2. every call costs fuel
//!                   for its work, and suspends when the fuel is gone: a module cannot keep the
//!                   shard by calling the host.

mod abi;
mod instance;
mod limiter;
mod wasi;
mod work;

use std::ops::Range;

use wasmi::{Caller, Linker, Memory};

pub(crate) use self::instance::{Instance, Slice};
use self::limiter::Limiter;
pub(crate) use self::wasi::Environment;
pub(crate) use self::work::{Interruption, MQTT_TOPIC_HEADER, Work};
use crate::definition::Place;
use crate::failure::{Failure, FailureKind};
use crate::limits::HOST_CALL_FUEL;
use crate::log::Log;

/// Import module of the transform functions.
pub(crate) const ABI_MODULE: &str = "redpanda_transform";

/// Import module of WASI preview 1.
pub(crate) const WASI_MODULE: &str = "wasi_snapshot_preview1";

/// What outlives an instance. It is lent to the instance for each slice.
#[derive(Debug, Default)]
pub(crate) struct Context {
    pub(crate) environment: Environment,
    /// Names that the module may write to.
    pub(crate) topics: Vec<String>,
    /// Except between topics, a record has at most one output, which keeps some of its headers.
    pub(crate) place: Place,
    pub(crate) log: Log,
    /// Wall clock for log lines, ms since 1970.
    pub(crate) wall_ms: i64,
}

/// The data of a store.
#[derive(Debug)]
pub(crate) struct Host {
    context: Context,
    work: Work,
    memory: Option<Memory>,
    limiter: Limiter,
    /// Whether the module has asked for records.
    has_started: bool,
    stop: Option<Stop>,
}

/// Why a host function did not return to the module.
#[derive(Debug)]
enum Stop {
    /// `read_batch_header` has no record; these are its arguments.
    Waiting([u32; 10]),
    /// The call is done, with this result, and the fuel is gone.
    OutOfFuel(i32),
    /// The module must not go on.
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// The linear memory during one host call.
struct GuestMemory<'a> {
    bytes: &'a mut [u8],
    function: &'static str,
    /// Bytes that the call has read or written; it pays fuel for them.
    touched_bytes: u64,
}

impl<'a> GuestMemory<'a> {
    fn new(bytes: &'a mut [u8], function: &'static str) -> Self {
        Self {
            bytes,
            function,
            touched_bytes: 0,
        }
    }

    /// The bytes at a pointer, which may be the sum of a guest pointer and an offset.
    fn slice(&mut self, pointer: impl Into<u64>, length: usize) -> Result<&mut [u8], Failure> {
        let function = self.function;
        self.touched_bytes += u64::try_from(length).unwrap_or(0);
        let range = range_of(pointer.into(), length);
        let found = range.and_then(|range| self.bytes.get_mut(range));
        found.ok_or_else(|| {
            let cause = format!("the module passed a pointer outside its memory to {function}");
            Failure::new(FailureKind::Interface, cause)
        })
    }

    fn write(&mut self, pointer: impl Into<u64>, bytes: &[u8]) -> Result<(), Failure> {
        self.slice(pointer, bytes.len())?.copy_from_slice(bytes);
        Ok(())
    }

    fn read<const N: usize>(&mut self, pointer: impl Into<u64>) -> Result<[u8; N], Failure> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.slice(pointer, N)?);
        Ok(bytes)
    }
}

fn range_of(pointer: u64, length: usize) -> Option<Range<usize>> {
    let start = usize::try_from(pointer).ok()?;
    Some(start..start.checked_add(length)?)
}

/// A length that the module passed.
fn length_of(length: u32) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX)
}

/// Runs the body of a host function and charges its fuel.
fn call(
    caller: &mut Caller<'_, Host>,
    function: &'static str,
    body: impl FnOnce(&mut GuestMemory<'_>, &mut Host) -> Result<i32, Stop>,
) -> Result<i32, wasmi::Error> {
    let (bytes, host) = match caller.data().memory {
        Some(memory) => memory.data_and_store_mut(&mut *caller),
        None => (Default::default(), caller.data_mut()),
    };
    let mut memory = GuestMemory::new(bytes, function);
    let result = body(&mut memory, host);
    let cost = HOST_CALL_FUEL + memory.touched_bytes;
    let fuel = caller.get_fuel()?.saturating_sub(cost);
    caller.set_fuel(fuel)?;
    let stop = match result {
        Ok(result) if fuel > 0 => return Ok(result),
        Ok(result) => Stop::OutOfFuel(result),
        Err(stop) => stop,
    };
    caller.data_mut().stop = Some(stop);
    Err(wasmi::Error::new(
        "a host function was called in tail position",
    ))
}

/// Whether the host has this function.
pub(crate) fn provides(module: &str, name: &str) -> bool {
    match module {
        ABI_MODULE => abi::FUNCTIONS.contains(&name),
        WASI_MODULE => wasi::FUNCTIONS.contains(&name) || wasi::refusal_of(name).is_some(),
        _ => false,
    }
}

/// The host functions for a module whose imports are all provided.
pub(crate) fn linker(module: &wasmi::Module) -> Result<Linker<Host>, wasmi::Error> {
    let mut linker = Linker::new(module.engine());
    // A module may import one function twice.
    linker.allow_shadowing(true);
    abi::define(&mut linker)?;
    wasi::define(&mut linker)?;
    wasi::define_refused(&mut linker, module)?;
    Ok(linker)
}

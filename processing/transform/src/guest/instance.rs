//! One running copy of a module, advanced by slices of fuel.

use std::mem::swap;

use wasmi::{
    Store, TrapCode, TypedFunc, TypedResumableCall, TypedResumableCallHostTrap,
    TypedResumableCallOutOfFuel, Val,
};

use super::limiter::Limiter;
use super::{Context, GuestMemory, Host, Stop, Work, abi};
use crate::failure::{Failure, FailureKind};
use crate::limits::SLICE_FUEL;
use crate::log::one_line;
use crate::memory::Charge;
use crate::module::Module;

/// How a slice ended. After the last two the instance is of no use.
#[derive(Debug)]
pub(crate) enum Slice {
    /// There is more to compute.
    Running,
    /// The module waits for a record.
    Waiting,
    /// A built-in refuses the record. Another attempt would not help.
    Rejected(Failure),
    Failed(Failure),
    /// The pool has no memory for it.
    Starved,
}

/// Where the module stands.
#[derive(Debug)]
enum Call {
    New(TypedFunc<(), ()>),
    /// In `read_batch_header`, with these arguments.
    Waiting(TypedResumableCallHostTrap<()>, [u32; 10]),
    /// In a host function that returns this.
    Returning(TypedResumableCallHostTrap<()>, i32),
    OutOfFuel(TypedResumableCallOutOfFuel<()>),
}

#[derive(Debug)]
pub(crate) struct Instance {
    store: Store<Host>,
    /// `None` after a failure.
    call: Option<Call>,
}

impl Instance {
    /// Instantiates a module; none of its code runs yet.
    pub(crate) fn new(module: &Module, memory_bytes: usize) -> Result<Self, Slice> {
        let host = Host {
            context: Context::default(),
            work: Work::default(),
            memory: None,
            limiter: Limiter::new(Charge::new(module.pool()), memory_bytes),
            has_started: false,
            stop: None,
        };
        let mut store = Store::new(module.compiled.engine(), host);
        store.limiter(|host| &mut host.limiter);
        let mut instantiate = || {
            // Segments are copied with fuel; the size of the module bounds that.
            store.set_fuel(u64::MAX)?;
            let instance = module
                .linker
                .instantiate_and_start(&mut store, &module.compiled)?;
            store.data_mut().memory = instance.get_memory(&store, "memory");
            instance.get_typed_func(&store, "_start")
        };
        match instantiate() {
            Ok(start) => {
                let call = Some(Call::New(start));
                Ok(Self { store, call })
            }
            Err(error) => {
                let reason = one_line(error.to_string().as_bytes());
                let cause = format!("the module cannot be instantiated: {reason}");
                let failure = Failure::new(FailureKind::Interface, cause);
                Err(blame(&store.data().limiter, failure))
            }
        }
    }

    /// Whether the module has asked for records.
    pub(crate) fn has_started(&self) -> bool {
        self.store.data().has_started
    }

    /// Whether the module is between two records.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.call, Some(Call::Waiting(..)))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.store.data().limiter.charged_bytes()
    }

    /// Runs the module for one slice of fuel.
    pub(crate) fn run(&mut self, context: &mut Context, work: &mut Work) -> Slice {
        self.exchange(context, work);
        let slice = match self.resume() {
            Ok(call) => {
                self.call = Some(call);
                match self.is_waiting() {
                    true => Slice::Waiting,
                    false => Slice::Running,
                }
            }
            Err(failure) => blame(&self.store.data().limiter, failure),
        };
        self.exchange(context, work);
        slice
    }

    fn exchange(&mut self, context: &mut Context, work: &mut Work) {
        let host = self.store.data_mut();
        swap(&mut host.context, context);
        swap(&mut host.work, work);
    }

    fn resume(&mut self) -> Result<Call, Failure> {
        let ended = || Failure::new(FailureKind::Trap, "the module returned from main");
        let (call, store) = (self.call.take().ok_or_else(ended)?, &mut self.store);
        let required_fuel = match &call {
            Call::OutOfFuel(call) => call.required_fuel(),
            Call::New(_) | Call::Waiting(..) | Call::Returning(..) => 0,
        };
        let fuel = SLICE_FUEL.saturating_add(required_fuel);
        store.set_fuel(fuel).map_err(|error| failure_of(&error))?;
        let resumed = match call {
            Call::New(start) => start.call_resumable(&mut *store, ()),
            Call::OutOfFuel(call) => call.resume(&mut *store),
            Call::Returning(call, result) => call.resume(&mut *store, &[Val::I32(result)]),
            Call::Waiting(call, pointers) => match announce(store, pointers) {
                Ok(result) => call.resume(&mut *store, &[Val::I32(result)]),
                Err(stop) => return suspended(call, stop),
            },
        };
        match (resumed, store.data_mut().stop.take()) {
            (Ok(TypedResumableCall::HostTrap(call)), Some(stop)) => suspended(call, stop),
            (_, Some(Stop::Failed(failure))) => Err(failure),
            (Ok(TypedResumableCall::OutOfFuel(call)), _) => Ok(Call::OutOfFuel(call)),
            (Ok(TypedResumableCall::HostTrap(call)), None) => Err(failure_of(call.host_error())),
            (Ok(TypedResumableCall::Finished(())), _) => Err(ended()),
            (Err(error), _) => Err(failure_of(&error)),
        }
    }
}

/// Repeats the `read_batch_header` in which the module waits.
fn announce(store: &mut Store<Host>, pointers: [u32; 10]) -> Result<i32, Stop> {
    let memory = store.data().memory.ok_or(Stop::Waiting(pointers))?;
    let (bytes, host) = memory.data_and_store_mut(store);
    let mut memory = GuestMemory::new(bytes, "read_batch_header");
    abi::read_batch_header(&mut memory, host, pointers)
}

fn suspended(call: TypedResumableCallHostTrap<()>, stop: Stop) -> Result<Call, Failure> {
    match stop {
        Stop::Waiting(pointers) => Ok(Call::Waiting(call, pointers)),
        Stop::OutOfFuel(result) => Ok(Call::Returning(call, result)),
        Stop::Failed(failure) => Err(failure),
    }
}

fn failure_of(error: &wasmi::Error) -> Failure {
    match error.as_trap_code() {
        Some(TrapCode::StackOverflow) => {
            Failure::new(FailureKind::Stack, "the module overflowed its stack")
        }
        Some(TrapCode::UnreachableCodeReached) => {
            Failure::new(FailureKind::Trap, "the module panicked or aborted")
        }
        Some(_) | None => Failure::new(FailureKind::Trap, format!("the module trapped: {error}")),
    }
}

/// A module aborts when an allocation fails; the cause is then the lack of memory.
fn blame(limiter: &Limiter, failure: Failure) -> Slice {
    if limiter.is_starved {
        return Slice::Starved;
    }
    let Some(denied_bytes) = limiter.denied_bytes else {
        return Slice::Failed(failure);
    };
    let cause = format!(
        "the module asked for {} KiB of memory, above its limit of {} KiB",
        denied_bytes >> 10,
        limiter.limit_bytes >> 10
    );
    Slice::Failed(Failure::new(FailureKind::Memory, cause))
}

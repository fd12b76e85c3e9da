//! Transforms: WebAssembly modules and built-ins that change, drop and route records.
//!
//! What it is        a sandbox on `wasmi` with Redpanda's transform ABI, and the rules around it:
//!                   retries, dead letters, exactly-once delivery, the stored formats.
//! What it is not    it does no I/O, keeps no threads and is told the time.
//! Invariants        1. no call runs guest code for much longer than [`limits::TURN`]. 2. whatever
//!                   a module does ends in a [`Failure`], never in a panic. 3. the outputs of a
//!                   record count only once the module has finished that record.
//! Source            Redpanda's data transform ABI, versions 1 and 2; WASI preview 1.
//! Reading order     [`Definition`], [`Module`], [`Processor`], [`Pass`], then [`ingest`],
//!                   [`delivery`] and [`mirror_cache`] for the three places where modules run;
//!                   [`Builtin`]; [`chain`] and [`progress`] for how transforms are managed.
#![forbid(unsafe_code)]

mod builtin;
pub mod chain;
mod definition;
pub mod delivery;
mod failure;
mod guest;
pub mod ingest;
mod input;
pub mod limits;
mod log;
mod memory;
pub mod mirror_cache;
mod module;
mod output;
mod pass;
mod processor;
pub mod progress;
pub mod redaction;
pub mod request;
pub mod state;
pub mod stateful;
pub mod takeover;

pub use builtin::{Births, Builtin, Expected, Occurrences, Redaction, Redactor};
pub use definition::{ALL_TOPICS, Definition, Deployment, Place, StartOffset, check_name};
pub use failure::{Failure, FailureKind, Unavailable};
pub use log::{Log, LogLine};
pub use memory::MemoryPool;
pub use module::{Module, ModuleError, ModuleHash};
pub use output::{Output, OutputRecord};
pub use pass::{Pass, PassError, PassOptions, Rejection};
pub use processor::{Counters, Processor, Progress, Turn};

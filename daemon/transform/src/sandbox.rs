//! Compiles a module in a child process first. One that crashes the compiler, or takes far more
//! time or memory than its size suggests, is then refused instead of ending the broker.

use std::process::ExitCode;
use std::time::Duration;

use daemon_runtime::sandbox::{Invocation, Sandbox};
use tracing::warn;
use transform::{MemoryPool, Module};

/// The purpose of the child process.
pub const SANDBOX: &str = "transform";

/// Enough for the largest module on a slow gateway.
const CPU_TIME_MAX: Duration = Duration::from_secs(60);

/// Memory of the child apart from the file and its code.
const FIXED_BYTES: usize = 16 << 20;

/// Blocks until the child has ended. Ordinary errors are left to the broker's own compilation.
pub(super) fn try_to_compile(bytes: &[u8]) -> Result<(), String> {
    let memory_bytes = FIXED_BYTES + 2 * bytes.len() + Module::compiled_bytes(bytes.len());
    let sandbox = Sandbox::start(SANDBOX, memory_bytes as u64);
    match sandbox.and_then(|mut sandbox| sandbox.call([bytes, &[]], CPU_TIME_MAX)) {
        Err(fault) if fault.is_fatal() => Err(format!(
            "the WebAssembly module cannot be compiled: {fault}"
        )),
        // A deployed transform must start even where no process can.
        Err(fault) => {
            warn!("compiling a WebAssembly module without a trial: {fault}");
            Ok(())
        }
        Ok(_) => Ok(()),
    }
}

/// The `main` of the child process.
pub fn serve_sandbox(invocation: &Invocation) -> ExitCode {
    invocation.serve(|[bytes, _]| {
        drop(Module::compile(bytes, &MemoryPool::new(usize::MAX)));
        Vec::new()
    })
}

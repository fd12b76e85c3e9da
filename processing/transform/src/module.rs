//! A compiled module, and why a file is not one.
//!
//! Each module has an engine of its own, because an engine never frees the code that it compiled.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use thiserror::Error;
use wasmi::{CompilationMode, Config, Engine, ExternType, Linker};

use crate::guest::{self, ABI_MODULE, Host, WASI_MODULE};
use crate::limits::{CALL_DEPTH_MAX, COMPILED_BYTES_PER_BYTE, MODULE_BYTES_MAX, STACK_BYTES_MAX};
use crate::log::one_line;
use crate::memory::{Charge, MemoryPool};

/// Length of a name from a module in an error.
const NAME_BYTES_SHOWN: usize = 100;

/// SHA-256 of a module's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ModuleHash(pub [u8; 32]);

impl ModuleHash {
    /// The hash of a file.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    /// Its first 12 digits, for messages and pages.
    #[must_use]
    pub fn short(&self) -> String {
        format!("{:012x}", self.prefix() >> 16)
    }

    /// Its first 8 bytes as a number.
    #[must_use]
    pub fn prefix(&self) -> u64 {
        self.0.first_chunk().copied().map_or(0, u64::from_be_bytes)
    }
}

impl fmt::Display for ModuleHash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.0.iter();
        bytes.try_for_each(|byte| write!(formatter, "{byte:02x}"))
    }
}

impl From<ModuleHash> for String {
    fn from(hash: ModuleHash) -> Self {
        hash.to_string()
    }
}

impl TryFrom<String> for ModuleHash {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let byte = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let bytes: Option<Vec<u8>> = text.as_bytes().chunks(2).map(byte).collect();
        let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or("expected 64 hex digits")
    }
}

/// Why a file cannot be a transform.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ModuleError {
    /// Above the size limit.
    #[error("the module is larger than {} MiB", MODULE_BYTES_MAX >> 20)]
    TooLarge,
    /// Another kind of file.
    #[error("the file is not a WebAssembly module: {0}")]
    NotWasm(&'static str),
    /// It does not validate, or uses a feature that is off.
    #[error("the WebAssembly module is invalid or unsupported: {0}")]
    Invalid(String),
    /// An import that the host does not have.
    #[error("the module imports `{name}`, {reason}")]
    Import {
        /// Module and name.
        name: String,
        /// Why there is none.
        reason: &'static str,
    },
    /// It never asks for records.
    #[error(
        "the module does not import `{ABI_MODULE}.{0}`; build it with a Redpanda transform SDK for \
         the target wasm32-wasip1"
    )]
    MissingImport(&'static str),
    /// It is a library, not a program.
    #[error("the module does not export {0}; build it as a program for the target wasm32-wasip1")]
    MissingExport(&'static str),
    /// The pool cannot hold its code.
    #[error(
        "the compiled module needs {needed_bytes} bytes, but {free_bytes} of the memory for \
         transforms are free; raise `memory` or delete a transform"
    )]
    Memory {
        /// What it would be charged.
        needed_bytes: usize,
        /// What the pool has left.
        free_bytes: usize,
    },
}

/// A module that is ready to be instantiated, on any thread.
pub struct Module {
    pub(crate) compiled: wasmi::Module,
    pub(crate) linker: Linker<Host>,
    charge: Charge,
}

impl fmt::Debug for Module {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Module({} bytes)", self.charge.bytes())
    }
}

impl Module {
    /// Validates and compiles a file. That takes long for a large one: do not call it on a shard.
    /// The module and its instances are charged to `pool`.
    ///
    /// # Errors
    /// [`ModuleError`].
    pub fn compile(bytes: &[u8], pool: &Arc<MemoryPool>) -> Result<Self, ModuleError> {
        check_file(bytes)?;
        let (mut charge, needed_bytes) = (Charge::new(pool), Self::compiled_bytes(bytes.len()));
        if !charge.raise_to(needed_bytes) {
            return Err(ModuleError::Memory {
                needed_bytes,
                free_bytes: pool.limit_bytes().saturating_sub(pool.used_bytes()),
            });
        }
        let invalid = |text: String| ModuleError::Invalid(one_line(text.as_bytes()));
        let compiled = wasmi::Module::new(&engine(), bytes);
        let compiled = compiled.map_err(|error| invalid(error.to_string()))?;
        check_imports(&compiled)?;
        check_exports(&compiled)?;
        let linker = guest::linker(&compiled).map_err(|error| invalid(error.to_string()))?;
        Ok(Self {
            compiled,
            linker,
            charge,
        })
    }

    /// The memory that a module of this size is charged.
    #[must_use]
    pub const fn compiled_bytes(file_bytes: usize) -> usize {
        file_bytes * COMPILED_BYTES_PER_BYTE
    }

    pub(crate) fn pool(&self) -> &Arc<MemoryPool> {
        self.charge.pool()
    }
}

fn engine() -> Engine {
    let mut config = Config::default();
    config
        .consume_fuel(true)
        // Translating a function on its first call could not be interrupted.
        .compilation_mode(CompilationMode::Eager)
        // Nor could a start function.
        .allow_start_fn(false)
        .wasm_multi_memory(false)
        // A branch copies every result of its block, so a few bytes could compile to kilobytes.
        .wasm_multi_value(false)
        .ignore_custom_sections(true)
        .set_max_recursion_depth(CALL_DEPTH_MAX)
        .set_max_stack_height(STACK_BYTES_MAX)
        .set_max_cached_stacks(0);
    Engine::new(&config)
}

fn check_file(bytes: &[u8]) -> Result<(), ModuleError> {
    Err(ModuleError::NotWasm(match bytes {
        _ if bytes.len() > MODULE_BYTES_MAX => return Err(ModuleError::TooLarge),
        [0, b'a', b's', b'm', _, _, 1, 0, ..] => {
            "it is a component; build for wasm32-wasip1, not wasip2"
        }
        [0, b'a', b's', b'm', ..] => return Ok(()),
        [] => "it is empty",
        [0x7f, b'E', b'L', b'F', ..] => "it is a native program; build for wasm32-wasip1",
        [0x1f, 0x8b, ..] => "it is compressed with gzip",
        _ if bytes.trim_ascii_start().starts_with(b"(module") => {
            "it is in the text format; convert it with wat2wasm"
        }
        _ => "it does not begin with the bytes \\0asm",
    }))
}

fn check_imports(module: &wasmi::Module) -> Result<(), ModuleError> {
    for import in module.imports() {
        let (from, name) = (import.module(), import.name());
        let reason = match from {
            _ if import.ty().func().is_none() => "but only functions can be imported",
            _ if guest::provides(from, name) => continue,
            ABI_MODULE => "which is not in versions 1 and 2 of the transform ABI",
            WASI_MODULE => "which is not in WASI preview 1",
            "redpanda_schema_registry" => "but Sluice has no schema registry",
            _ => "which Sluice does not provide",
        };
        let name = format!("{from}.{name}").into_bytes();
        let name = one_line(name.get(..NAME_BYTES_SHOWN).unwrap_or(&name));
        return Err(ModuleError::Import { name, reason });
    }
    let imports = |wanted: &str| {
        let mut all = module.imports();
        all.any(|import| import.module() == ABI_MODULE && import.name().starts_with(wanted))
    };
    if !imports("check_abi_version_") {
        return Err(ModuleError::MissingImport("check_abi_version_2"));
    }
    let mut required = ["read_batch_header", "read_next_record"].into_iter();
    match required.find(|name| !imports(name)) {
        Some(missing) => Err(ModuleError::MissingImport(missing)),
        None => Ok(()),
    }
}

fn check_exports(module: &wasmi::Module) -> Result<(), ModuleError> {
    let has_start = matches!(module.get_export("_start"), Some(ExternType::Func(start))
        if start.params().is_empty() && start.results().is_empty());
    if !has_start {
        return Err(ModuleError::MissingExport("a function `_start`"));
    }
    match module.get_export("memory") {
        Some(ExternType::Memory(_)) => Ok(()),
        Some(_) | None => Err(ModuleError::MissingExport("its `memory`")),
    }
}

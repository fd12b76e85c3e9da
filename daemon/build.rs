//! Links the functions that most brokers run next to each other, in release builds.
//!
//! Linux maps at least 64 KiB of a program around each page that runs. Those pages count against
//! `memory`, and `memory.lock` pins them. In the compiler's order, a tenth of the code makes most
//! of the binary resident.
//!
//! `code-order/record` writes the list of functions. An outdated list only costs memory.

use std::env;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Patterns of symbol names, in groups that each start with a line `# title`.
const FUNCTIONS: &str = include_str!("code-order/functions.txt");

/// The loader reads all relocations, which take over a megabyte unless they are packed.
const PACKED_RELOCATIONS: &str = "-Wl,-z,pack-relative-relocs";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=code-order/functions.txt");
    if env::var("PROFILE")? != "release" {
        return Ok(());
    }
    if env::var("TARGET")? == "x86_64-unknown-linux-musl" {
        // See daemon/runtime/src/sys/copy.rs.
        println!("cargo::rustc-link-arg-bins=-Wl,--wrap=memcpy");
    }
    let directory = PathBuf::from(env::var("OUT_DIR")?);
    if runs_with_packed_relocations(&directory)? {
        println!("cargo::rustc-link-arg-bins={PACKED_RELOCATIONS}");
    }
    let script = directory.join("code-order.ld");
    fs::write(&script, linker_script())?;
    let argument = format!("-T{}", script.display());
    match linker_accepts(&argument, &directory)? {
        true => println!("cargo::rustc-link-arg-bins={argument}"),
        false => println!(
            "cargo::warning=this linker cannot order functions, so the broker will have more \
             resident memory than with GNU ld or LLD"
        ),
    }
    Ok(())
}

/// Each group stays together, so that a broker does not map the groups that it does not use. So do
/// the instances of a generic function, most of which never run.
fn linker_script() -> String {
    let mut script = String::from("SECTIONS { .text.common : {\n");
    for group in FUNCTIONS.split('#').skip(1) {
        for name in group.lines().skip(1) {
            script += &format!("*(.text.{name} .text.unlikely.{name})\n");
        }
    }
    script + "} } INSERT BEFORE .text;\n"
}

/// They need glibc 2.36. `cross/build` decides for other machines than this one.
fn runs_with_packed_relocations(directory: &Path) -> Result<bool, Box<dyn Error>> {
    if env::var("TARGET")? != env::var("HOST")? || !linker_accepts(PACKED_RELOCATIONS, directory)? {
        return Ok(false);
    }
    let output = Command::new(directory.join("probe")).output()?;
    Ok(output.status.success())
}

/// Links an empty program with the argument, and with the target, linker and flags of this build.
/// gold and mold do not support `INSERT`.
fn linker_accepts(argument: &str, directory: &Path) -> Result<bool, Box<dyn Error>> {
    let source = directory.join("probe.rs");
    fs::write(&source, "fn main() {}")?;
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS")?;
    let output = Command::new(env::var("RUSTC")?)
        .args(["--target", &env::var("TARGET")?, "--out-dir"])
        .args([directory, &source])
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(flags.split_terminator('\x1f'))
        .arg(format!("-Clink-arg={argument}"))
        .output()?;
    Ok(output.status.success())
}

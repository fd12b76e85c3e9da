//! The process `sluice`.

use std::process::ExitCode;

use daemon::command_line;
use daemon_runtime::sandbox::Invocation;

fn main() -> ExitCode {
    match Invocation::of_process() {
        Some(child) if child.purpose == daemon_schema::SANDBOX => {
            return daemon_schema::serve_sandbox(&child);
        }
        Some(child) if child.purpose == daemon_transform::sandbox::SANDBOX => {
            return daemon_transform::sandbox::serve_sandbox(&child);
        }
        Some(_) | None => {}
    }
    match command_line::parse(std::env::args_os()) {
        Ok(command) => command_line::run(command),
        Err(not_run) => command_line::explain(&not_run),
    }
}

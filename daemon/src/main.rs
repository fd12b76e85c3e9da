//! The process `sluice`.

use std::process::ExitCode;

use daemon::command_line;
use runtime::sandbox::Invocation;

fn main() -> ExitCode {
    match Invocation::of_process() {
        Some(child) if child.purpose == schema_service::SANDBOX => {
            return schema_service::serve_sandbox(&child);
        }
        Some(child) if child.purpose == transform_service::sandbox::SANDBOX => {
            return transform_service::sandbox::serve_sandbox(&child);
        }
        Some(_) | None => {}
    }
    match command_line::parse(std::env::args_os()) {
        Ok(command) => command_line::run(command),
        Err(not_run) => command_line::explain(&not_run),
    }
}

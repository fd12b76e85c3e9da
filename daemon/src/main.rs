//! The process `sluice`.

use std::process::ExitCode;

use cli::command::{self, Command};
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
    match command::parse(std::env::args_os()) {
        Ok(Command::Start(flags)) => daemon::start::run(&flags),
        Ok(Command::ConfigCheck(file)) => daemon::config_check::run(file.as_deref()),
        Ok(Command::Client(client)) => command::run(&client, daemon::restore::write),
        Err(not_run) => command::explain(&not_run),
    }
}

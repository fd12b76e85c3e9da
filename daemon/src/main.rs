//! The process `sluice`.

use std::process::ExitCode;

use cli::command::{self, Command};

fn main() -> ExitCode {
    match command::parse(std::env::args_os()) {
        Ok(Command::Start(flags)) => daemon::start::run(&flags),
        Ok(Command::ConfigCheck(file)) => daemon::config_check::run(file.as_deref()),
        Ok(Command::Client(client)) => command::client::run(&client, daemon::restore::write),
        Err(not_run) => command::explain(&not_run),
    }
}

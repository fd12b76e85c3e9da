//! The command line: what was asked for, and how errors look.
//!
//! What it is        the tree of commands, built from the key table.
//! Invariants        1. exit code 0 for success, 1 for a failure at work, 2 for a wrong call or
//!                      configuration.
//!                   2. an error is one line on standard error.

mod habit;
pub mod overview;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, FromArgMatches, Subcommand};
use daemon_cli::command::client::path_parser;
use daemon_cli::command::tools::{ShowArguments, ToolCommand};
use daemon_cli::command::{ClientCommand, EXIT_USAGE, exit_code, login};
use daemon_config::environment::CLIENT_VARIABLES;
use daemon_config::keys::{self, Key};
use daemon_config::load::Flags;
use daemon_console::terminal::complain;
use daemon_fleet::FleetCommand;

/// What was asked for.
#[derive(Debug)]
pub enum Command {
    /// `sluice start`
    Start(Flags),
    /// `sluice config check [FILE]`
    ConfigCheck(Option<PathBuf>),
    /// What works on a running broker, wherever it is.
    Client(Box<ClientCommand>),
    /// `sluice fleet`
    Fleet(Box<FleetCommand>),
}

/// Reads the command line.
///
/// # Errors
/// The help or version that was asked for, or what is wrong with the call.
pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Command, clap::Error> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let read = |tree: clap::Command| {
        tree.try_get_matches_from(&arguments)
            .map_err(|error| habit::point(name_what_is_no_text(error, &arguments), &arguments))
    };
    let invalid = |line: String| clap::Error::raw(ErrorKind::InvalidValue, line);
    let mut matches = read(tree())?;
    let profile = login::profile(&matches).map_err(invalid)?;
    if let Some(profile) = &profile {
        matches = read(tree_with(profile))?;
    }
    let mut login = login::load(&matches).map_err(invalid)?;
    let profile = profile.unwrap_or_default();
    login.has_default_brokers = login::has_default_brokers(&matches, &profile);
    login.admin_refusal = login::admin_refusal(&matches, &profile);
    login.arguments = login::connection_arguments(&matches);
    login.install();
    match matches.subcommand() {
        Some(("config", config)) => {
            if let Some(show) = config.subcommand_matches("show") {
                let tool = ToolCommand::ConfigShow(ShowArguments::from_arg_matches(show)?);
                return Ok(Command::Client(Box::new(ClientCommand::Tool(tool))));
            }
            let check = config.subcommand_matches("check");
            let file = check.and_then(|check| check.get_one::<PathBuf>("FILE"));
            Ok(Command::ConfigCheck(file.cloned()))
        }
        Some(("start", start)) => Ok(Command::Start(flags_of(start))),
        Some(("fleet", fleet)) => Ok(Command::Fleet(Box::new(FleetCommand::from_arg_matches(
            fleet,
        )?))),
        _ => Ok(Command::Client(Box::new(ClientCommand::from_arg_matches(
            &matches,
        )?))),
    }
}

/// The parser does not say which argument or variable is not UTF-8.
fn name_what_is_no_text(error: clap::Error, arguments: &[OsString]) -> clap::Error {
    if error.kind() != ErrorKind::InvalidUtf8 {
        return error;
    }
    let is_no_text = |text: &&OsString| text.to_str().is_none();
    let message = match arguments.iter().find(is_no_text) {
        Some(argument) => format!("the argument `{}` is not UTF-8", argument.display()),
        None => {
            let is_broken = |name: &str| {
                let value = std::env::var_os(name);
                value.is_some_and(|value| value.to_str().is_none())
            };
            let mut names = CLIENT_VARIABLES.into_iter();
            let name = names.find(|name| is_broken(name)).unwrap_or("SLUICE_…");
            format!("the value of the variable {name} is not UTF-8")
        }
    };
    clap::Error::raw(ErrorKind::InvalidUtf8, message)
}

/// Shows help, version or the error of a call, and says how the process ends.
pub fn explain(error: &clap::Error) -> ExitCode {
    let is_help = error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
    if error.use_stderr() && !is_help {
        complain(one_line(&error.to_string()));
        return ExitCode::from(EXIT_USAGE);
    }
    // There is nobody left to tell when the terminal is gone.
    let _gone: io::Result<()> = error.print();
    if is_help {
        return ExitCode::from(EXIT_USAGE);
    }
    ExitCode::SUCCESS
}

/// What is wrong with a call, with the hint if there is one, without the usage.
fn one_line(text: &str) -> String {
    let lines = text.lines().map(str::trim);
    let told = lines.take_while(|line| {
        !line.starts_with("Usage:") && !line.starts_with("For more information")
    });
    let told: Vec<&str> = told.filter(|line| !line.is_empty()).collect();
    let line = told.join(" ").replace(" tip: ", "; ");
    line.strip_prefix("error: ").unwrap_or(&line).to_owned()
}

/// Runs a command, and reports a failure on standard error.
pub fn run(command: Command) -> ExitCode {
    match command {
        Command::Start(flags) => crate::start::run(&flags),
        Command::ConfigCheck(file) => crate::config_check::run(file.as_deref()),
        Command::Client(client) => client.run(crate::restore::write, tree),
        Command::Fleet(fleet) => exit_code(fleet.run()),
    }
}

/// All commands with their arguments.
pub fn tree() -> clap::Command {
    tree_with(&login::Profile::new())
}

fn tree_with(profile: &login::Profile) -> clap::Command {
    let file = Arg::new("FILE")
        .value_parser(path_parser())
        .help("Check this file alone [default: everything that `sluice start` reads]");
    let show = ShowArguments::augment_args(clap::Command::new("show"))
        .about("Show the values in force and where each came from");
    let fleet = FleetCommand::augment_subcommands(clap::Command::new("fleet"))
        .about("Show, question and change the gateways that report to a central cluster")
        .subcommand_required(true)
        .arg_required_else_help(true);
    let sluice = clap::Command::new("sluice")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(start_command())
        .subcommand(fleet)
        .subcommand(
            clap::Command::new("config")
                .about("Check and show the configuration")
                .subcommand_required(true)
                .arg_required_else_help(true)
                .subcommand(
                    clap::Command::new("check")
                        .about("Check the configuration and say what is wrong with it")
                        .arg(file),
                )
                .subcommand(show),
        );
    let sluice = login::add_flags(ClientCommand::augment_subcommands(sluice), profile);
    // What is below brings a description of its own.
    overview::group_commands(ignore_case(sluice))
        .about("An MQTT and Kafka broker for edge gateways that delivers each reading to your Kafka cluster")
}

/// Lets every flag that takes one of a few words take them in any letter case.
fn ignore_case(command: clap::Command) -> clap::Command {
    let flags = command.mut_args(|flag| {
        let takes_values = flag.get_action().takes_values();
        flag.ignore_case(takes_values)
    });
    flags.mut_subcommands(ignore_case)
}

const START_SUMMARY: &str = "\
`sluice start --help` lists all flags and keys.

Example:
  sluice start --mirror-to kafka.example.com:9092 --site plant-7";

const START_HELP: &str = "\
Every flag is also a key of the configuration file and an environment variable.
Flags override variables, and variables override files.

Values:
  SIZE        130M, 512Mi, 1.5G; a bare number is bytes
  DURATION    500ms, 30s, 1h30m, 7d; a bare number has the unit in the name
  HOST:PORT   gateway:9092, PLAINTEXT://10.0.0.7:9092, [::1]:9092

Examples:
  sluice start
  sluice start --mirror-to kafka.example.com:9092 --site plant-7
  sluice start --data-dir /var/lib/sluice --memory 130M --log-retention-ms 30d
  sluice start --kafka-listen 0.0.0.0:9092 --advertise gateway.example:9092
  sluice start -c /etc/sluice/sluice.toml";

fn start_command() -> clap::Command {
    const COMMON: &str = "Common options";
    let config = Arg::new("config")
        .short('c')
        .long("config")
        .value_name("FILE")
        .value_parser(path_parser())
        .help_heading(COMMON)
        .help("Configuration file [default: /etc/sluice/sluice.toml and conf.d beside it, if present]");
    let help = Arg::new("help")
        .short('h')
        .long("help")
        .action(clap::ArgAction::Help)
        .help_heading(COMMON)
        .help("Print help");
    let common = keys::COMMON.into_iter().filter_map(keys::find);
    let others = keys::areas().flat_map(|(heading, keys)| {
        let rest = keys.iter().filter(|key| !keys::COMMON.contains(&key.name));
        rest.map(move |key| flag_of(key).help_heading(heading).hide_short_help(true))
    });
    clap::Command::new("start")
        .about("Run the broker")
        .after_help(START_SUMMARY)
        .after_long_help(format!("{START_HELP}{}", help_of_tables()))
        .max_term_width(80)
        .disable_help_flag(true)
        .arg(config)
        .args(common.map(|key| flag_of(key).help_heading(COMMON)))
        .arg(help)
        .args(others)
}

fn help_of_tables() -> String {
    let mut text = String::new();
    for table in keys::tables() {
        text += &format!("\n\nKeys of [[{}]], only in files:", table.name);
        for [name, default, value, help] in table.keys {
            let default = match default {
                keys::UNSET => String::new(),
                keys::REQUIRED => " [required]".to_owned(),
                _ => format!(" [default: {default}]"),
            };
            text += &format!("\n  {name} = {value}\n          {help}{default}");
        }
    }
    text
}

fn flag_of(key: &Key) -> Arg {
    let Key {
        name,
        default,
        value,
        help,
        ..
    } = key;
    let aliases = keys::ALIASES.iter().filter(|(_, of)| of == name);
    let aliases: Vec<String> = aliases
        .map(|(alias, _)| format!(" [also: {alias}]"))
        .collect();
    let (aliases, variable) = (aliases.concat(), key.variable());
    let flag = Arg::new(*name)
        .long(key.flag())
        .value_name(*value)
        .help(format!("{help} [default: {default}]"))
        .long_help(format!(
            "{help} [default: {default}] [key: {name}]{aliases} [env: {variable}]"
        ));
    if key.is_boolean() {
        // `--lock-memory` alone says true.
        return flag.num_args(0..=1).default_missing_value("true");
    }
    // Kafka's word for no limit is -1.
    flag.allow_negative_numbers(true)
}

fn flags_of(start: &ArgMatches) -> Flags {
    let values = keys::all().filter_map(|key| {
        let value = start.get_one::<String>(key.name)?;
        Some((key.name, value.clone()))
    });
    Flags {
        file: start.get_one::<PathBuf>("config").cloned(),
        values: values.collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt;

    use super::{Command, one_line, parse, tree};

    fn parsed(line: &str) -> Result<Command, String> {
        let words = line.split_whitespace().map(Into::into);
        parse(words).map_err(|error| error.to_string())
    }

    #[test]
    fn the_tree_of_commands_is_consistent() {
        tree().debug_assert();
    }

    #[test]
    fn flags_arrive_under_the_names_of_their_keys() {
        let line = "sluice start --config f --kafka-listen a:1 --advertise b:2 --memory 130M --lock-memory";
        let Ok(Command::Start(flags)) = parsed(line) else {
            panic!("start is parsed");
        };
        assert_eq!(flags.file, Some("f".into()));
        let names: Vec<&str> = flags.values.iter().map(|(name, _)| *name).collect();
        assert_eq!(
            names,
            ["kafka.listen", "kafka.advertise", "memory", "memory.lock"]
        );
    }

    #[test]
    fn the_help_of_start_has_headings_with_the_common_flags_first() {
        let help = parsed("sluice start --help").unwrap_err();
        let order = [
            "Common options:",
            "--data-dir",
            "--memory",
            "Network:",
            "MQTT:",
            "Examples:",
        ];
        assert!(
            order.map(|text| help.find(text).unwrap()).is_sorted(),
            "{help}"
        );
    }

    #[test]
    fn a_value_may_be_negative_and_a_switch_may_be_spelled_out() {
        let line =
            "sluice start --log-retention-bytes -1 --auto-create-topics-enable false --lock-memory";
        let Ok(Command::Start(flags)) = parsed(line) else {
            panic!("start is parsed");
        };
        let expected = [
            ("auto.create.topics.enable", "false"),
            ("log.retention.bytes", "-1"),
            ("memory.lock", "true"),
        ];
        assert_eq!(
            flags.values,
            expected.map(|(name, value)| (name, value.to_owned()))
        );
    }

    #[test]
    fn what_is_wrong_with_a_call_is_one_line() {
        let line = |call: &str| one_line(&parsed(call).unwrap_err());
        assert_eq!(
            line("sluice start --kafka-lisen x"),
            "unexpected argument '--kafka-lisen' found; did you mean '--kafka-listen'?"
        );
        assert_eq!(
            line("sluice topic create"),
            "the following required arguments were not provided: <TOPIC>..."
        );
        assert_eq!(
            line("sluice topic list --output yaml"),
            "invalid value 'yaml' for '--output <OUTPUT>' [possible values: text, json]"
        );
    }

    #[test]
    fn a_count_that_is_negative_is_called_so() {
        let line = |call: &str| one_line(&parsed(call).unwrap_err());
        for call in [
            "topic create t -p",
            "topic create t -r",
            "topic alter t -p",
            "topic trim t -p",
            "produce t -p",
            "consume t -p",
            "consume t -n",
        ] {
            let told = line(&format!("sluice {call} -1"));
            assert!(told.starts_with("invalid value '-1' for '--"), "{told}");
        }
        assert_eq!(
            line("sluice topic create t -p -1"),
            "invalid value '-1' for '--partitions <COUNT>': expected a number from 1 to 2147483647, got `-1`"
        );
    }

    #[test]
    fn an_argument_that_is_no_text_is_named() {
        let broken = OsString::from_vec(b"data\xff".to_vec());
        let call = ["sluice", "start", "--data-dir"].map(OsString::from);
        let error = parse(call.into_iter().chain([broken])).unwrap_err();
        let line = one_line(&error.to_string());
        assert_eq!(line, "the argument `data\u{fffd}` is not UTF-8");
    }

    #[test]
    fn a_mistyped_flag_or_command_is_an_error_with_a_hint() {
        assert!(
            parsed("sluice start --kafka-lisen x")
                .unwrap_err()
                .contains("--kafka-listen")
        );
        assert!(parsed("sluice strat").unwrap_err().contains("start"));
        parsed("sluice").unwrap_err();
    }
}

//! The flags for TLS and SASL, which every command with `--brokers` or `--admin` has.
//!
//! Invariants        1. flags override variables, and variables override the profile.
//!                   2. no flag takes a password: other users can see a command line.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, FromArgMatches};
use daemon_client::Cluster;
use daemon_client::local_socket::local_config;
use daemon_client::login::Login;
use daemon_config::HostPort;
use daemon_config::oauth::TokenSource;
use daemon_config::security::{client_tls, read_password};
use daemon_config::tls_files::TlsFiles;
use daemon_config::value::{KAFKA, boolean, broker_addresses, one_of, path};
use daemon_outbound::http::basic_authorization;
use health::text::printable;
use kafka_lite::sasl::{Credentials, Mechanism};

use super::admin_client::is_https;
use super::client::{BrokerOptions, CommandError};

const PASSWORD_VARIABLE: &str = "SLUICE_PASSWORD";

/// The flags that say where the broker is.
const ADDRESS_FLAGS: [&str; 3] = ["brokers", "admin", "registry"];

/// Name, form of the value and help of each flag. Its variable is its name in capitals.
const FLAGS: [(&str, &str, &str); 8] = [
    (
        "profile",
        "FILE",
        "TOML file with values for these flags, --brokers, --admin and --registry",
    ),
    ("username", "NAME", "Log in as this user"),
    (
        "password-file",
        "FILE",
        "File with the password; or set the variable SLUICE_PASSWORD",
    ),
    (
        "sasl-mechanism",
        "NAME",
        "SCRAM-SHA-256, SCRAM-SHA-512, PLAIN or OAUTHBEARER [default: SCRAM-SHA-256]",
    ),
    (
        "tls",
        "true|false",
        "Use TLS; implied by the other --tls flags",
    ),
    (
        "tls-ca",
        "FILE",
        "Trust this authority [default: those of the system]",
    ),
    ("tls-certificate", "FILE", "Client certificate"),
    ("tls-key", "FILE", "Private key of the client certificate"),
];

/// Name, form, help and the mirror's key after `sasl.oauthbearer.`, of the flags for OAUTHBEARER.
#[rustfmt::skip]
const OAUTH_FLAGS: [(&str, &str, &str, &str); 9] = [
    ("oauth-token-file", "FILE", "File with a token that another program renews", "token.file"),
    ("oauth-token-url", "URL", "Token endpoint for client credentials", "token.endpoint.url"),
    ("oauth-client-id", "TEXT", "The client's id at that endpoint", "client.id"),
    ("oauth-client-secret-file", "FILE", "File with the client's secret", "client.secret.file"),
    ("oauth-scope", "SCOPES", "Scope to request", "scope"),
    ("oauth-extensions", "PAIRS", "NAME=VALUE pairs for the broker", "extensions"),
    ("oauth-ca", "FILE", "The authority of the token endpoint", "ssl.ca.location"),
    ("oauth-certificate", "FILE", "Client certificate for it", "ssl.certificate.location"),
    ("oauth-key", "FILE", "Private key of that certificate", "ssl.key.location"),
];

fn all_flags() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    let of_oauth = OAUTH_FLAGS.map(|(name, form, help, _)| (name, form, help));
    FLAGS.into_iter().chain(of_oauth)
}

/// The values of a profile, by flag.
pub type Profile = BTreeMap<String, String>;

fn id(flag: &str) -> String {
    format!("login-{flag}")
}

/// Adds the flags to every command that connects, with the profile's values as defaults.
pub fn add_flags(command: clap::Command, profile: &Profile) -> clap::Command {
    let mut command = command.mut_subcommands(|inner| add_flags(inner, profile));
    let has = |name: &&str| command.get_arguments().any(|one| one.get_id() == *name);
    let addresses: Vec<&str> = ADDRESS_FLAGS.into_iter().filter(has).collect();
    if addresses.is_empty() {
        return command;
    }
    for (name, value_name, help) in all_flags() {
        let variable = format!("SLUICE_{}", name.to_uppercase().replace('-', "_"));
        let mut flag = Arg::new(id(name))
            .long(name)
            .value_name(value_name)
            .help(help);
        flag = flag.env(variable).help_heading("Security");
        if name == "tls" {
            flag = flag
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true");
        }
        command = command.arg(flag.default_values(profile.get(name).cloned()));
    }
    for name in addresses {
        if let Some(address) = profile.get(name) {
            command = command.mut_arg(name, |flag| flag.default_value(address.clone()));
        }
    }
    command
}

fn value<'a>(matches: &'a ArgMatches, flag: &str) -> Option<&'a str> {
    if let Some((_, inner)) = matches.subcommand() {
        return value(inner, flag);
    }
    let text = matches.try_get_one::<String>(&id(flag)).ok()??;
    Some(text.as_str()).filter(|text| !text.is_empty())
}

/// The text of a flag that the command itself declares.
fn raw_value<'a>(matches: &'a ArgMatches, flag: &str) -> Option<&'a str> {
    match matches.subcommand() {
        Some((_, inner)) => raw_value(inner, flag),
        None => matches.try_get_raw(flag).ok()??.next()?.to_str(),
    }
}

fn file(matches: &ArgMatches, flag: &str) -> Result<Option<PathBuf>, String> {
    let parsed = value(matches, flag).map(path).transpose();
    parsed.map_err(|reason| format!("--{flag}: {reason}"))
}

/// The profile that the call names. Relative paths in it start at its directory.
///
/// # Errors
/// The profile cannot be read, or is invalid.
pub fn profile(matches: &ArgMatches) -> Result<Option<Profile>, String> {
    let file = file(matches, "profile")?;
    file.as_deref().map(read_profile).transpose()
}

/// Why the command must not ask the admin listener of this machine: its profile is for another
/// cluster, and nothing names an admin listener.
pub fn admin_refusal(matches: &ArgMatches, profile: &Profile) -> Option<String> {
    let brokers = profile.get("brokers")?;
    let is_given = source(matches, "admin").is_some_and(|from| from != ValueSource::DefaultValue);
    let is_allowed = is_given || profile.contains_key("admin") || names_this_machine(brokers);
    (!is_allowed).then(|| {
        format!(
            "the profile is for the brokers {} and names no admin listener, which this command \
             needs; add --admin, or leave out --profile and SLUICE_PROFILE for this machine",
            printable(brokers)
        )
    })
}

/// Whether the command takes `--brokers`, and no flag, variable or profile gives it.
pub fn has_default_brokers(matches: &ArgMatches, profile: &Profile) -> bool {
    source(matches, "brokers") == Some(ValueSource::DefaultValue)
        && !profile.contains_key("brokers")
}

/// The flags for the brokers and the login that the call or its variables give, as arguments.
/// Those of OAuth are left out, because their values may hold secrets.
pub fn connection_arguments(matches: &ArgMatches) -> Vec<String> {
    let flags = FLAGS.into_iter().map(|(name, ..)| (name, id(name)));
    let mut arguments = Vec::new();
    for (name, id) in flags.chain([("brokers", "brokers".to_owned())]) {
        if source(matches, &id).is_none_or(|from| from == ValueSource::DefaultValue) {
            continue;
        }
        let values = leaf(matches).get_raw(&id).into_iter().flatten();
        for text in values.filter(|text| !text.is_empty()) {
            match name {
                "tls" => arguments.push(format!("--tls={}", text.display())),
                _ => arguments.extend([format!("--{name}"), text.display().to_string()]),
            }
        }
    }
    arguments
}

/// Where the value of a flag is from; `None` if the command lacks the flag or its value.
fn source(matches: &ArgMatches, flag: &str) -> Option<ValueSource> {
    let leaf = leaf(matches);
    leaf.try_contains_id(flag).ok()?;
    leaf.value_source(flag)
}

/// Whether one of these brokers is a listener in the configuration of this machine.
fn names_this_machine(brokers: &str) -> bool {
    let (Some(config), Ok(urls)) = (local_config(), broker_addresses(brokers, KAFKA.schemes))
    else {
        return false;
    };
    let is_own = |broker: HostPort| {
        let mut advertised = config.listeners.iter().flat_map(|table| &table.advertise);
        let is_own_host = broker.host == daemon_config::machine_name()
            || advertised.any(|address| address.host == broker.host);
        config.listen_addresses().any(|(_, listen)| {
            listen.is_reached_by(&broker) || is_own_host && listen.port == broker.port
        })
    };
    let mut addresses = urls
        .into_iter()
        .filter_map(|url| url.remote(KAFKA.port).ok());
    addresses.any(is_own)
}

/// The arguments of the command itself.
fn leaf(matches: &ArgMatches) -> &ArgMatches {
    matches
        .subcommand()
        .map_or(matches, |(_, inner)| leaf(inner))
}

/// Connects to a second cluster, which only this profile describes: no flag or variable applies.
///
/// # Errors
/// The profile is invalid, or its cluster cannot be reached.
pub fn connect_by_profile(file: &Path) -> Result<Cluster, CommandError> {
    let refused = |reason: String| CommandError::Usage(format!("{}: {reason}", file.display()));
    let profile = read_profile(file).map_err(CommandError::Usage)?;
    if !profile.contains_key("brokers") {
        return Err(refused("the profile has no `brokers`".to_owned()));
    }
    let command = add_flags(
        BrokerOptions::augment_args(clap::Command::new("")),
        &profile,
    );
    let matches = command
        .mut_args(|flag| flag.env(None))
        .try_get_matches_from([""]);
    let invalid = |_| refused("brokers: expected HOST:PORT".to_owned());
    let matches = matches.map_err(invalid)?;
    let brokers = BrokerOptions::from_arg_matches(&matches).map_err(invalid)?;
    let login = load_with(&matches, None).map_err(refused)?;
    Ok(Cluster::connect_as(&brokers.addresses(), Arc::new(login))?)
}

fn read_profile(file: &Path) -> Result<Profile, String> {
    let flags = all_flags().skip(1).map(|(name, ..)| name);
    let names: Vec<&str> = ADDRESS_FLAGS.into_iter().chain(flags).collect();
    let mut profile = daemon_config::profile::load(file, &names)?;
    for (name, ..) in all_flags().filter(|(_, form, _)| *form == "FILE") {
        if let (Some(text), Some(directory)) = (profile.get_mut(name), file.parent()) {
            let named = path(text).map_err(|reason| format!("{name} of the profile: {reason}"))?;
            *text = directory.join(named).display().to_string();
        }
    }
    Ok(profile)
}

/// Reads the files that the call names.
///
/// # Errors
/// A file cannot be read, or the flags contradict each other.
pub fn load(matches: &ArgMatches) -> Result<Login, String> {
    let variable = std::env::var(PASSWORD_VARIABLE).ok();
    load_with(matches, variable.filter(|text| !text.is_empty()))
}

fn load_with(matches: &ArgMatches, password_variable: Option<String>) -> Result<Login, String> {
    let files = TlsFiles {
        server_name: None,
        authorities: file(matches, "tls-ca")?,
        certificate: file(matches, "tls-certificate")?,
        key: file(matches, "tls-key")?,
    };
    if files.check().is_err() {
        return Err("--tls-certificate and --tls-key are needed together".to_owned());
    }
    let chosen = value(matches, "tls").map(boolean).transpose();
    let chosen = chosen.map_err(|reason| format!("--tls: {reason}"))?;
    let mut login = Login::default();
    let has_tls = chosen.unwrap_or_else(|| files != TlsFiles::default());
    let asks_for_tls = |flag| raw_value(matches, flag).is_some_and(is_https);
    if has_tls || asks_for_tls("admin") || asks_for_tls("registry") {
        let names = ["--tls-ca", "--tls-certificate", "--tls-key"];
        login.admin_tls = Some(Arc::new(client_tls(&files, names)?));
        login.tls = login.admin_tls.clone().filter(|_| has_tls);
    }
    // As a mirror does with SASL_PLAINTEXT, but only on request.
    let may_send_secret = has_tls || chosen == Some(false);
    login.tokens = token_source(matches)?;
    if login.tokens.is_some() && !may_send_secret {
        return Err("the token would travel in clear text; add --tls or --tls=false".to_owned());
    }
    let Some(username) = value(matches, "username") else {
        return match value(matches, "password-file") {
            Some(_) => Err("--password-file needs --username".to_owned()),
            None => Ok(login),
        };
    };
    let mechanism = value(matches, "sasl-mechanism").unwrap_or("SCRAM-SHA-256");
    let mechanism = one_of(mechanism, &Mechanism::ALL.map(|one| (one.name(), one)));
    let mechanism = mechanism.map_err(|reason| format!("--sasl-mechanism: {reason}"))?;
    // The mechanism is for Kafka listeners only.
    let is_https_only = login.admin_tls.is_some() && raw_value(matches, "brokers").is_none();
    if mechanism == Mechanism::Plain && !may_send_secret && !is_https_only {
        return Err(
            "PLAIN would send the password in clear text; add --tls or --tls=false".to_owned(),
        );
    }
    let password = password(matches, password_variable)?;
    login.credentials = Some(Credentials::new(mechanism, username, &password)?);
    login.authorization = Some(basic_authorization(username, &password));
    Ok(login)
}

/// Where bearer tokens come from. An `--oauth` flag implies the mechanism.
fn token_source(matches: &ArgMatches) -> Result<Option<TokenSource>, String> {
    let given = OAUTH_FLAGS
        .iter()
        .filter_map(|(name, .., key)| Some((*key, value(matches, name)?)));
    let given = Vec::from_iter(given);
    let is_chosen = value(matches, "sasl-mechanism")
        .map(|name| name.eq_ignore_ascii_case(Mechanism::OAuthBearer.name()));
    if given.is_empty() && is_chosen != Some(true) {
        return Ok(None);
    }
    if is_chosen == Some(false) || value(matches, "username").is_some() {
        return Err("OAUTHBEARER takes neither --username nor another --sasl-mechanism".to_owned());
    }
    let with_flags = |reason: String| {
        let reason = reason.replace("sasl.oauthbearer.", "");
        (OAUTH_FLAGS.iter()).fold(reason, |text, (name, .., key)| {
            text.replace(key, &format!("--{name}"))
        })
    };
    TokenSource::of_keys(&given).map(Some).map_err(with_flags)
}

fn password(matches: &ArgMatches, variable: Option<String>) -> Result<String, String> {
    let is_of_profile =
        leaf(matches).value_source(&id("password-file")) == Some(ValueSource::DefaultValue);
    match (file(matches, "password-file")?, variable) {
        (Some(_), Some(password)) if is_of_profile => Ok(password),
        (Some(file), _) => read_password(&file)
            .map_err(|reason| format!("--password-file {}: {reason}", file.display())),
        (None, Some(password)) => Ok(password),
        (None, None) => Err(format!(
            "--username needs --password-file or {PASSWORD_VARIABLE}"
        )),
    }
}

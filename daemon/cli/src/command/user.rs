//! `sluice user`: the users of Kafka, MQTT and admin listeners.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use daemon_client::cluster::RESOURCE_BROKER;
use daemon_client::error::check;
use daemon_client::login::Login;
use daemon_client::{ClientError, Cluster, Connection};
use daemon_config::limits::PASSWORD_FILE_BYTES_MAX;
use daemon_config::password_stores::{PASSWORD_STORES_CONFIG, PasswordStores};
use daemon_config::security::random_bytes;
use daemon_config::text_file;
use daemon_config::value::number;
use daemon_console::terminal::complain;
use health::text::size;
use kafka_lite::api::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ScramCredentialDeletion,
    ScramCredentialUpsertion,
};
use kafka_lite::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use kafka_lite::api::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, UserName,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::sasl::Mechanism;
use security::imported::{self, ImportedHash};
use security::limits::ITERATIONS;
use security::user::{DISCONNECT_CODE, Hash, IMPORTED_CODE, UNKNOWN_CODE};
use serde_json::json;

use super::client::{CommandError, TableOptions, finish};
use super::output::Table;
use super::secret;

const COLUMNS: &[&str; 2] = &["USER", "STATUS"];

/// Users in one request of an import, which stays below 100 KiB.
const USERS_PER_REQUEST: usize = 128;

const CREATE_EXAMPLES: &str = "\
The password is read from the terminal, or is the first line of standard input. If the user
exists, its password is replaced, and its clients are disconnected until they use the new one.

Examples:
  sluice user create boiler
  sluice user create boiler < secret";

const LIST_EXAMPLES: &str = "\
Examples:
  sluice user list";

const DELETE_EXAMPLES: &str = "\
Examples:
  sluice user delete boiler";

const DISCONNECT_EXAMPLES: &str = "\
The user can log in again. To prevent that, first change its password or revoke its certificate.
Clients of mqtt.password.file are not affected; `sluice mqtt disconnect` closes their connections.

Examples:
  sluice user disconnect boiler";

const IMPORT_EXAMPLES: &str = "\
It takes the hash forms $6$, $7$ and argon2id, and replaces the passwords of users that exist.
Imported passwords work for MQTT, admin listeners and Kafka's PLAIN, but not for SCRAM.

Examples:
  sluice user import /etc/mosquitto/passwd --dry-run
  sluice user import /etc/mosquitto/passwd";

/// The commands of `sluice user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user, or change its password
    #[command(after_help = CREATE_EXAMPLES)]
    Create(CreateArguments),
    /// List users
    #[command(alias = "ls", after_help = LIST_EXAMPLES)]
    List(TableOptions),
    /// Delete users with their connections and MQTT sessions; their ACLs stay
    #[command(after_help = DELETE_EXAMPLES)]
    Delete(NamesArguments),
    /// Close the connections of users on all nodes, and delete their MQTT sessions
    #[command(after_help = DISCONNECT_EXAMPLES)]
    Disconnect(NamesArguments),
    /// Create the users of a Mosquitto password file, with their passwords
    #[command(after_help = IMPORT_EXAMPLES)]
    Import(ImportArguments),
}

/// Arguments of `sluice user create`.
#[derive(Debug, Args)]
pub struct CreateArguments {
    /// The user name
    name: String,
    /// PBKDF2 iterations, 4096 to 16384: more slow down both guessing and connecting
    #[arg(long, value_name = "N", default_value_t = *ITERATIONS.start(),
          value_parser = |text: &str| number(text, *ITERATIONS.start(), *ITERATIONS.end()))]
    iterations: u32,
    #[command(flatten)]
    options: TableOptions,
}

/// Arguments of `sluice user import`.
#[derive(Debug, Args)]
pub struct ImportArguments {
    /// The file
    #[arg(value_parser = super::path_parser())]
    file: PathBuf,
    /// Only show which users are new and which exist
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    options: TableOptions,
}

/// Arguments of `sluice user delete` and `disconnect`.
#[derive(Debug, Args)]
pub struct NamesArguments {
    /// The user names
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    options: TableOptions,
}

impl UserCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::Create(arguments) => arguments.run(),
            Self::List(options) => list(options),
            Self::Delete(one) => one.options.for_each(&one.names, COLUMNS, "deleted", delete),
            Self::Disconnect(NamesArguments { names, options }) => {
                options.report_each(names, COLUMNS, disconnect)
            }
            Self::Import(arguments) => arguments.run(),
        }
    }
}

impl CreateArguments {
    fn run(&self) -> Result<(), CommandError> {
        let (name, is_interactive) = (self.name.as_str(), io::stdin().is_terminal());
        if is_interactive && exists(&mut self.options.connect()?, name) {
            complain(format_args!(
                "user {name:?} already exists. A new password locks its clients out until they \
                 have it; an empty one changes nothing"
            ));
        }
        let password = secret::read("Password: ");
        let password = password.map_err(|error| CommandError::Usage(error.to_string()))?;
        if password.is_empty() {
            return Err(CommandError::Usage("the password is empty".to_owned()));
        }
        let mut cluster = self.options.connect()?;
        let existed = exists(&mut cluster, name);
        let own = Login::current().credentials.as_ref();
        let mechanism = own.map(|credentials| credentials.mechanism);
        let result = set_password(&mut cluster, name, &password, self.iterations, mechanism);
        let status = match (&result, existed) {
            (Err(_), _) => "failed",
            (Ok(()), false) => "created",
            (Ok(()), true) => "replaced",
        };
        if result.is_ok() && existed && !is_interactive {
            complain(format_args!(
                "user {name:?} already existed; its clients now need the new password"
            ));
        }
        let mut table = Table::new(COLUMNS);
        table.push(vec![json!(name), json!(status)]);
        self.options.output().table(&table)?;
        if result.is_ok()
            && let Some(warning) = password_stores(&mut cluster).and_then(PasswordStores::warning)
        {
            complain(warning);
        }
        finish(Vec::from_iter(result.err()))
    }
}

/// `None` if the broker does not say, like any other than Sluice.
fn password_stores(cluster: &mut Cluster) -> Option<PasswordStores> {
    // A login shows that users count. Its user may lack the right to ask, which would be audited.
    if Login::current().credentials.is_some() {
        return None;
    }
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: RESOURCE_BROKER,
            resource_name: "".into(),
            configuration_keys: Some(vec![PASSWORD_STORES_CONFIG.into()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let answer = cluster.any().ok()?.call(&request).ok()?;
    let response: DescribeConfigsResponse<'_> = answer.read().ok()?;
    let mut configs = response.results.iter().flat_map(|result| &result.configs);
    let config = configs.find(|config| config.name == PASSWORD_STORES_CONFIG)?;
    Some(PasswordStores::from_text(config.value.as_deref()?))
}

/// Creates the user, or replaces its password. Redpanda keeps only the last credential of a user,
/// so that is the one for `mechanism`, or else for the default of a site.
pub(super) fn set_password(
    cluster: &mut Cluster,
    name: &str,
    password: &str,
    iterations: u32,
    mechanism: Option<Mechanism>,
) -> Result<(), ClientError> {
    let mut request = AlterUserScramCredentialsRequest::default();
    let hashes = match mechanism == Some(Mechanism::ScramSha512) {
        true => [Hash::Sha256, Hash::Sha512],
        false => [Hash::Sha512, Hash::Sha256],
    };
    for hash in hashes {
        let salt = random_bytes().map_err(ClientError::Other)?;
        let salted = hash.salt_password(password.as_bytes(), &salt, iterations);
        request.upsertions.push(ScramCredentialUpsertion {
            name: name.into(),
            mechanism: hash.code(),
            iterations: iterations.cast_signed(),
            salt: salt.to_vec().into(),
            salted_password: salted.into(),
        });
    }
    alter_user(cluster, request)
}

/// Whether the user has a password.
pub(super) fn has_password(cluster: &mut Cluster, name: &str) -> Result<bool, ClientError> {
    match describe(cluster, Some(name)) {
        Ok(users) => Ok(!users.is_empty()),
        Err(error) if error.code() == Some(ErrorCode::ResourceNotFound) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether the user has a password. False also if the broker does not say.
fn exists(cluster: &mut Cluster, name: &str) -> bool {
    has_password(cluster, name).unwrap_or(false)
}

impl ImportArguments {
    fn run(&self) -> Result<(), CommandError> {
        let refused = |reason| CommandError::Usage(format!("{}: {reason}", self.file.display()));
        let text = text_file::open(&self.file)
            .and_then(|file| text_file::read(file, PASSWORD_FILE_BYTES_MAX));
        let text = text.map_err(refused)?;
        let users = imported::parse_file(&text).map_err(refused)?;
        if users.is_empty() {
            return Err(refused("the file has no users".to_owned()));
        }
        let mut cluster = self.options.connect()?;
        let existing = describe(&mut cluster, None)?.into_iter();
        let existing: BTreeSet<String> = existing.map(|(name, _)| name).collect_by_insert();
        let (mut table, mut errors) = (Table::new(COLUMNS), Vec::new());
        let mut check_bytes = 0;
        for part in users.chunks(USERS_PER_REQUEST) {
            let failures = match self.dry_run {
                true => Vec::new(),
                false => alter(&mut cluster, &import_request(part))?,
            };
            for (name, hash) in part {
                let status = match (self.dry_run, existing.contains(*name)) {
                    _ if failures.iter().any(|one| one.user == *name) => "failed",
                    (true, true) => "exists",
                    (true, false) => "new",
                    (false, true) => "replaced",
                    (false, false) => "imported",
                };
                table.push(vec![json!(name), json!(status)]);
                if status != "failed"
                    && let Ok(hash) = ImportedHash::parse(hash)
                {
                    check_bytes = hash.memory_bytes().max(check_bytes);
                }
            }
            errors.extend(failures.into_iter().map(|one| one.error));
        }
        self.options.output().table(&table)?;
        if check_bytes > 0 {
            complain(format_args!(
                "while a user has an argon2id hash, the broker keeps {} of its `memory` for \
                 logins. To free that, set those passwords again with `sluice user create`",
                size(check_bytes)
            ));
        }
        // The imported users are usually those of the password file.
        let unused = password_stores(&mut cluster).filter(|stores| !stores.has_users);
        if let Some(warning) = unused.and_then(PasswordStores::warning) {
            complain(warning);
        }
        finish(errors)
    }
}

fn import_request<'a>(users: &[(&'a str, &'a str)]) -> AlterUserScramCredentialsRequest<'a> {
    let upsertions = users.iter().map(|&(name, hash)| ScramCredentialUpsertion {
        name: name.into(),
        mechanism: IMPORTED_CODE,
        salted_password: hash.as_bytes().into(),
        ..ScramCredentialUpsertion::default()
    });
    AlterUserScramCredentialsRequest {
        deletions: Vec::new(),
        upsertions: upsertions.collect(),
    }
}

/// A user whose change the broker has refused.
struct Failure {
    user: String,
    code: ErrorCode,
    error: ClientError,
}

fn alter(
    cluster: &mut Cluster,
    request: &AlterUserScramCredentialsRequest<'_>,
) -> Result<Vec<Failure>, ClientError> {
    // With ZooKeeper, only the controller changes passwords. Its address may not be reachable
    // from here, so any other broker is asked first.
    match alter_at(cluster.any()?, request) {
        Err(error) if error.code() == Some(ErrorCode::NotController) => {
            cluster.at_controller(|controller| alter_at(controller, request))
        }
        result => result,
    }
}

fn alter_at(
    broker: &mut Connection,
    request: &AlterUserScramCredentialsRequest<'_>,
) -> Result<Vec<Failure>, ClientError> {
    let answer = broker.call(request)?;
    let response: AlterUserScramCredentialsResponse<'_> = answer.read()?;
    let failures = response.results.iter().filter_map(|one| {
        let (user, code) = (one.user.to_string(), one.error_code);
        let message = match code == ErrorCode::UnsupportedSaslMechanism {
            true => Some("the broker does not support this; upgrade it"),
            false => one.error_message.as_deref(),
        };
        let error = check(code, message, || format!("user {user}")).err()?;
        Some(Failure { user, code, error })
    });
    let mut failures = Vec::from_iter(failures);
    match failures.pop_if(|failure| failure.code == ErrorCode::NotController) {
        Some(failure) => Err(failure.error),
        None => Ok(failures),
    }
}

/// Changes all mechanisms of one user at once, or one by one on Kafka, which demands that.
fn alter_user(
    cluster: &mut Cluster,
    mut request: AlterUserScramCredentialsRequest<'_>,
) -> Result<(), ClientError> {
    let Some(failure) = alter(cluster, &request)?.pop() else {
        return Ok(());
    };
    let last = AlterUserScramCredentialsRequest {
        deletions: request.deletions.pop().into_iter().collect(),
        upsertions: request.upsertions.pop().into_iter().collect(),
    };
    let was_single = request.deletions.is_empty() && request.upsertions.is_empty();
    if was_single || failure.code != ErrorCode::DuplicateResource {
        return Err(failure.error);
    }
    alter_user(cluster, request)?;
    alter_user(cluster, last)
}

/// One user or all, each with the numbers of its mechanisms.
fn describe(
    cluster: &mut Cluster,
    name: Option<&str>,
) -> Result<Vec<(String, Vec<i8>)>, ClientError> {
    let users = name.map(|name| vec![UserName { name: name.into() }]);
    let answer = cluster
        .any()?
        .call(&DescribeUserScramCredentialsRequest { users })?;
    let response: DescribeUserScramCredentialsResponse<'_> = answer.read()?;
    check(
        response.error_code,
        response.error_message.as_deref(),
        || "users".to_owned(),
    )?;
    let mut users = Vec::new();
    for one in &response.results {
        check(one.error_code, one.error_message.as_deref(), || {
            format!("user {}", one.user)
        })?;
        let mechanisms = one.credential_infos.iter().map(|info| info.mechanism);
        users.push((one.user.to_string(), mechanisms.collect()));
    }
    Ok(users)
}

fn list(options: &TableOptions) -> Result<(), CommandError> {
    let mut table = Table::new(&["USER", "MECHANISMS"]);
    for (name, codes) in describe(&mut options.connect()?, None)? {
        let mechanism = |code| Hash::from_code(code).map_or("imported", Hash::mechanism);
        let mechanisms: Vec<&str> = codes.into_iter().map(mechanism).collect();
        table.push(vec![json!(name), json!(mechanisms)]);
    }
    Ok(options.output().table(&table)?)
}

pub(super) fn delete(cluster: &mut Cluster, name: &str) -> Result<(), ClientError> {
    let found = describe(cluster, Some(name))?.into_iter();
    let codes = found.flat_map(|(_, codes)| codes).map(|code| match code {
        UNKNOWN_CODE => IMPORTED_CODE,
        _ => code,
    });
    alter_user(cluster, deletion(name, codes))
}

/// Returns the status. The broker ends the logins on all nodes, and does not count connections.
fn disconnect(cluster: &mut Cluster, name: &str) -> Result<&'static str, ClientError> {
    let is_known = has_password(cluster, name)?;
    alter_user(cluster, deletion(name, [DISCONNECT_CODE]))?;
    if !is_known {
        complain(format_args!(
            "user {name:?} has no password, so this concerns only certificates with that name"
        ));
    }
    if password_stores(cluster).is_some_and(|stores| stores.has_file) {
        complain(
            "clients of mqtt.password.file stay connected; close such a connection with `sluice \
             mqtt disconnect CLIENT-ID`",
        );
    }
    Ok(match is_known {
        true => "logins ended",
        false => "certificates only",
    })
}

fn deletion(
    name: &str,
    codes: impl IntoIterator<Item = i8>,
) -> AlterUserScramCredentialsRequest<'_> {
    let deletions = codes.into_iter().map(|mechanism| ScramCredentialDeletion {
        name: name.into(),
        mechanism,
    });
    AlterUserScramCredentialsRequest {
        deletions: deletions.collect(),
        upsertions: Vec::new(),
    }
}

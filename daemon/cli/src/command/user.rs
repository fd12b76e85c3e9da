//! `sluice user`: the users of Kafka, MQTT and admin listeners.

use clap::{Args, Subcommand};
use config::security::random_bytes;
use config::value::number;
use kafka_lite::api::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ScramCredentialDeletion,
    ScramCredentialUpsertion,
};
use kafka_lite::api::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, UserName,
};
use security::limits::ITERATIONS;
use security::user::Hash;
use serde_json::json;

use super::client::{CommandError, TableOptions};
use super::output::Table;
use super::secret;
use crate::client::error::check;
use crate::client::{ClientError, Cluster};

const COLUMNS: &[&str; 2] = &["USER", "STATUS"];

const CREATE_EXAMPLES: &str = "\
The password is read from the terminal, or is the first line of standard input.

Examples:
  sluice user create boiler
  sluice user create boiler < secret";

const LIST_EXAMPLES: &str = "\
Examples:
  sluice user list";

const DELETE_EXAMPLES: &str = "\
Examples:
  sluice user delete boiler";

/// The commands of `sluice user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user, or change its password
    #[command(after_help = CREATE_EXAMPLES)]
    Create(CreateArguments),
    /// List users
    #[command(alias = "ls", after_help = LIST_EXAMPLES)]
    List(TableOptions),
    /// Delete users; their open connections lose all rights, and their ACLs stay
    #[command(after_help = DELETE_EXAMPLES)]
    Delete(DeleteArguments),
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

/// Arguments of `sluice user delete`.
#[derive(Debug, Args)]
pub struct DeleteArguments {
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
        }
    }
}

impl CreateArguments {
    fn run(&self) -> Result<(), CommandError> {
        let password = secret::read("Password: ");
        let password = password.map_err(|error| CommandError::Usage(error.to_string()))?;
        if password.is_empty() {
            return Err(CommandError::Usage("the password is empty".to_owned()));
        }
        let names = std::slice::from_ref(&self.name);
        // Kafka takes one mechanism of a user per request.
        self.options
            .for_each(names, COLUMNS, "created", |cluster, name| {
                Hash::ALL.into_iter().try_for_each(|hash| {
                    let salt = random_bytes().map_err(ClientError::Other)?;
                    let salted = hash.salt_password(password.as_bytes(), &salt, self.iterations);
                    let upsertions = vec![ScramCredentialUpsertion {
                        name: name.into(),
                        mechanism: hash.code(),
                        iterations: self.iterations.cast_signed(),
                        salt: salt.to_vec().into(),
                        salted_password: salted.into(),
                    }];
                    let deletions = Vec::new();
                    alter(
                        cluster,
                        &AlterUserScramCredentialsRequest {
                            deletions,
                            upsertions,
                        },
                    )
                })
            })
    }
}

fn alter(
    cluster: &mut Cluster,
    request: &AlterUserScramCredentialsRequest<'_>,
) -> Result<(), ClientError> {
    let answer = cluster.any()?.call(request)?;
    let response: AlterUserScramCredentialsResponse<'_> = answer.read()?;
    response.results.iter().try_for_each(|one| {
        check(one.error_code, one.error_message.as_deref(), || {
            format!("user {}", one.user)
        })
    })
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
        let known = codes.into_iter().filter_map(Hash::from_code);
        let mechanisms: Vec<&str> = known.map(Hash::mechanism).collect();
        table.push(vec![json!(name), json!(mechanisms)]);
    }
    Ok(options.output().table(&table)?)
}

fn delete(cluster: &mut Cluster, name: &str) -> Result<(), ClientError> {
    let found = describe(cluster, Some(name))?;
    found
        .into_iter()
        .flat_map(|(_, codes)| codes)
        .try_for_each(|mechanism| {
            let deletions = vec![ScramCredentialDeletion {
                name: name.into(),
                mechanism,
            }];
            let upsertions = Vec::new();
            alter(
                cluster,
                &AlterUserScramCredentialsRequest {
                    deletions,
                    upsertions,
                },
            )
        })
}

//! `sluice acl`: the access rules for Kafka, MQTT and admin listeners.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use daemon_client::error::check;
use daemon_client::{ClientError, Cluster};
use daemon_config::limits::PASSWORD_FILE_BYTES_MAX;
use daemon_config::text_file;
use daemon_console::terminal::complain;
use kafka_lite::api::create_acls::{AclCreation, CreateAclsRequest, CreateAclsResponse};
use kafka_lite::api::delete_acls::{DeleteAclsFilter, DeleteAclsRequest, DeleteAclsResponse};
use kafka_lite::api::describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::{CollectByInsert, StableSort};
use security::acl::{
    ANONYMOUS, ANY, Acl, CLUSTER_NAME, MQTT_PREFIX, Operation, PatternType, Permission,
    ResourceType, SUBJECT_PREFIX, USER_PREFIX, WILDCARD,
};
use security::principal::check_user;
use security::{advice, mosquitto};
use serde_json::json;

use super::client::{CommandError, TableOptions};
use super::output::Table;

/// Rules in one request: well within what the smallest broker takes.
const RULES_PER_REQUEST: usize = 250;

const OPERATIONS: &str = "read (subscribe), write (publish), create, delete, alter, describe, \
    describe-configs, alter-configs or all";

const CREATE_EXAMPLES: &str = "\
Examples:
  sluice acl create --user '*' --allow write --mqtt 'plant/%u/#'
  sluice acl create --user historian --allow read --topic plant. --group historian --prefixed
  sluice acl create --user prometheus --allow describe --cluster";

const LIST_EXAMPLES: &str = "\
Examples:
  sluice acl list
  sluice acl list --user historian --output json";

const DELETE_EXAMPLES: &str = "\
Deletes what `sluice acl list` shows with the same flags.

Examples:
  sluice acl delete --user historian
  sluice acl delete --user '*' --mqtt 'plant/%u/#'";

const IMPORT_EXAMPLES: &str = "\
Examples:
  sluice acl import /etc/mosquitto/acl --dry-run";

/// The commands of `sluice acl`.
#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// Allow or deny operations
    #[command(after_help = CREATE_EXAMPLES)]
    Create(RuleArguments),
    /// List the rules that match the flags
    #[command(alias = "ls", after_help = LIST_EXAMPLES)]
    List(RuleArguments),
    /// Delete the rules that match the flags
    #[command(after_help = DELETE_EXAMPLES)]
    Delete(RuleArguments),
    /// Add the rules of a Mosquitto acl_file
    #[command(after_help = IMPORT_EXAMPLES)]
    Import(ImportArguments),
}

/// The flags that make or select rules.
#[derive(Debug, Args)]
pub struct RuleArguments {
    /// The user, or * for every user
    #[arg(long = "user", alias = "principal", value_name = "NAME")]
    users: Vec<String>,
    /// Allowed operations: read, write, create, delete, alter, describe, describe-configs,
    /// alter-configs or all
    #[arg(long, value_name = "OPERATIONS", value_delimiter = ',', value_parser = operation)]
    allow: Vec<Operation>,
    /// Denied operations; a denial overrides every permission
    #[arg(long, value_name = "OPERATIONS", value_delimiter = ',', value_parser = operation)]
    deny: Vec<Operation>,
    /// A Kafka topic, or * for all
    #[arg(long = "topic", value_name = "NAME")]
    topics: Vec<String>,
    /// A consumer group, or * for all
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// A transactional id, or * for all
    #[arg(long = "transactional-id", value_name = "ID")]
    transactional_ids: Vec<String>,
    /// An MQTT topic filter, in which %u is the user and %c the client identifier
    #[arg(long = "mqtt", value_name = "FILTER")]
    filters: Vec<String>,
    /// A subject of the schema registry
    #[arg(long = "subject", value_name = "NAME")]
    subjects: Vec<String>,
    /// The cluster: users, ACLs, quotas, broker configs and the admin listener
    #[arg(long)]
    cluster: bool,
    /// The names of --topic, --group, --transactional-id and --subject are prefixes
    #[arg(long)]
    prefixed: bool,
    /// Only for clients at this IP address
    #[arg(long, value_name = "ADDRESS")]
    host: Option<String>,
    #[command(flatten)]
    options: TableOptions,
}

/// Arguments of `sluice acl import`.
#[derive(Debug, Args)]
pub struct ImportArguments {
    /// The file
    #[arg(value_parser = super::path_parser())]
    file: PathBuf,
    /// Only show the rules
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    options: TableOptions,
}

fn operation(text: &str) -> Result<Operation, String> {
    Operation::from_name(text.trim()).ok_or_else(|| format!("expected an operation: {OPERATIONS}"))
}

fn usage(line: impl Into<String>) -> CommandError {
    CommandError::Usage(line.into())
}

impl AclCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let (options, rules) = match self {
            Self::Create(arguments) => {
                let rules = arguments.rules()?;
                let mut cluster = arguments.options.connect()?;
                create(&mut cluster, &rules)?;
                warn_of_unknown_users(&mut cluster, &arguments.users());
                warn_of_ineffective_rules(&rules);
                if arguments.users().contains(&ANONYMOUS) {
                    complain(ANONYMOUS_NOTE);
                }
                (&arguments.options, rules)
            }
            Self::List(arguments) => (
                &arguments.options,
                arguments.select(&mut arguments.options.connect()?)?,
            ),
            Self::Delete(arguments) => (&arguments.options, arguments.delete()?),
            Self::Import(arguments) => (&arguments.options, arguments.import()?),
        };
        if matches!(self, Self::List(_)) {
            warn_of_distinguished_names(&rules);
        }
        let mut table = Table::new(&[
            "USER",
            "PERMISSION",
            "OPERATION",
            "TYPE",
            "PATTERN",
            "NAME",
            "HOST",
        ]);
        for rule in &rules {
            let (kind, name) = rule.mqtt_filter().map_or_else(
                || (rule.resource_type.name(), &*rule.name),
                |filter| ("Mqtt", filter),
            );
            let (permission, operation) = (rule.permission.name(), rule.operation.name());
            let cells = [
                &*rule.user,
                permission,
                operation,
                kind,
                rule.pattern_type.name(),
                name,
                &*rule.host,
            ];
            table.push(cells.iter().map(|cell| json!(cell)).collect());
        }
        Ok(options.output().table(&table)?)
    }
}

const ANONYMOUS_NOTE: &str = "rules for ANONYMOUS apply at listeners with sasl-or-anonymous; they \
    do not bind ports without a login, such as kafka.listen and mqtt.listen, which `sluice doctor` \
    names";

/// Such rules are stored all the same, as Kafka and earlier releases do.
fn warn_of_ineffective_rules(rules: &[Acl]) {
    let warnings: BTreeSet<String> = rules.iter().filter_map(advice::warning).collect_by_insert();
    warnings.into_iter().for_each(complain);
}

/// A broker that does not list its users gives no warning.
fn warn_of_unknown_users(cluster: &mut Cluster, users: &[&str]) {
    for name in users
        .iter()
        .filter(|name| ![WILDCARD, ANONYMOUS].contains(name))
    {
        if matches!(super::user::has_password(cluster, name), Ok(false)) {
            complain(format_args!(
                "there is no user {name:?} in `sluice user list`; unless it logs in another way, \
                 as with a certificate, check the name or run `sluice user create`"
            ));
        }
    }
}

/// Earlier releases stored such rules, which apply to no certificate.
fn warn_of_distinguished_names(rules: &[Acl]) {
    let users: BTreeSet<&str> = rules.iter().map(|rule| &*rule.user).collect_by_insert();
    for reason in users.into_iter().filter_map(|user| check_user(user).err()) {
        complain(format_args!(
            "unless it is a user with a password: {reason}"
        ));
    }
}

impl RuleArguments {
    fn users(&self) -> Vec<&str> {
        let names = self.users.iter();
        names
            .map(|name| name.strip_prefix(USER_PREFIX).unwrap_or(name))
            .collect()
    }

    fn operations(&self) -> Vec<(Permission, Operation)> {
        let allowed = self.allow.iter().map(|one| (Permission::Allow, *one));
        allowed
            .chain(self.deny.iter().map(|one| (Permission::Deny, *one)))
            .collect()
    }

    fn resources(&self) -> Vec<(ResourceType, PatternType, String)> {
        use PatternType::{Literal, Prefixed};
        use ResourceType::{Cluster, Group, Topic, TransactionalId};
        let pattern = if self.prefixed { Prefixed } else { Literal };
        let topics = self
            .topics
            .iter()
            .map(|name| (Topic, pattern, name.clone()));
        let groups = self
            .groups
            .iter()
            .map(|name| (Group, pattern, name.clone()));
        let ids = self.transactional_ids.iter();
        let ids = ids.map(|id| (TransactionalId, pattern, id.clone()));
        let filters = self
            .filters
            .iter()
            .map(|one| (Topic, Literal, format!("{MQTT_PREFIX}{one}")));
        let cluster = self
            .cluster
            .then(|| (Cluster, Literal, CLUSTER_NAME.to_owned()));
        let subjects = self.subjects.iter().map(|name| match name.as_str() {
            WILDCARD => (Topic, Prefixed, SUBJECT_PREFIX.to_owned()),
            name => (Topic, pattern, format!("{SUBJECT_PREFIX}{name}")),
        });
        let named = topics.chain(groups).chain(ids).chain(subjects);
        named.chain(filters).chain(cluster).collect()
    }

    /// Every combination of user, operation and resource.
    fn rules(&self) -> Result<Vec<Acl>, CommandError> {
        let mut rules = Vec::new();
        for (resource_type, pattern_type, name) in self.resources() {
            if name != WILDCARD && name.ends_with(WILDCARD) && !name.starts_with(MQTT_PREFIX) {
                return Err(usage(format!(
                    "{name}: * stands alone; for a prefix use --prefixed"
                )));
            }
            for user in self.users() {
                rules.extend(
                    self.operations()
                        .into_iter()
                        .map(|(permission, operation)| Acl {
                            user: user.into(),
                            resource_type,
                            pattern_type,
                            name: name.as_str().into(),
                            host: self.host.as_deref().unwrap_or(WILDCARD).into(),
                            operation,
                            permission,
                        }),
                );
            }
        }
        rules.iter().try_for_each(Acl::check).map_err(usage)?;
        match rules.is_empty() {
            true => Err(usage(
                "a rule needs --user, --allow or --deny, and --topic, --group, --mqtt, \
                 --transactional-id or --cluster",
            )),
            false => Ok(rules),
        }
    }

    /// The stored rules that have one of the values of each flag that is given.
    fn select(&self, cluster: &mut Cluster) -> Result<Vec<Acl>, ClientError> {
        let (users, operations, resources) = (self.users(), self.operations(), self.resources());
        let mut rules = describe(cluster)?;
        rules.retain(|rule| {
            let is_named = |(kind, _, name): &(ResourceType, PatternType, String)| {
                *kind == rule.resource_type && **name == *rule.name
            };
            (users.is_empty() || users.contains(&&*rule.user))
                && (operations.is_empty()
                    || operations.contains(&(rule.permission, rule.operation)))
                && (resources.is_empty() || resources.iter().any(is_named))
                && (!self.prefixed || rule.pattern_type == PatternType::Prefixed)
                && self.host.as_deref().is_none_or(|host| host == &*rule.host)
        });
        Ok(rules)
    }

    fn delete(&self) -> Result<Vec<Acl>, CommandError> {
        if self.users.is_empty() && self.resources().is_empty() {
            return Err(usage(
                "name a user or a resource whose rules are to be deleted",
            ));
        }
        let mut cluster = self.options.connect()?;
        let rules = self.select(&mut cluster)?;
        if rules.is_empty() {
            return Err(
                ClientError::Other("no rule matches; nothing was deleted".to_owned()).into(),
            );
        }
        // Permissions first: if this is interrupted, no denial is gone before what it restricts.
        let mut ordered: Vec<&Acl> = rules.iter().collect();
        ordered.stable_sort_by_key(|rule| rule.permission == Permission::Deny);
        for part in ordered.chunks(RULES_PER_REQUEST) {
            let filters = part.iter().map(|rule| DeleteAclsFilter {
                resource_type_filter: rule.resource_type.code(),
                resource_name_filter: Some((&*rule.name).into()),
                pattern_type_filter: rule.pattern_type.code(),
                principal_filter: Some(rule.principal().into()),
                host_filter: Some((&*rule.host).into()),
                operation: rule.operation.code(),
                permission_type: rule.permission.code(),
            });
            let answer = cluster.any()?.call(&DeleteAclsRequest {
                filters: filters.collect(),
            })?;
            for result in answer.read::<DeleteAclsResponse<'_>>()?.filter_results {
                check_result(result.error_code, result.error_message.as_deref())?;
            }
        }
        Ok(rules)
    }
}

impl ImportArguments {
    fn import(&self) -> Result<Vec<Acl>, CommandError> {
        let file = self.file.display();
        let text = text_file::open(&self.file)
            .and_then(|one| text_file::read(one, PASSWORD_FILE_BYTES_MAX));
        let import = text.and_then(|text| mosquitto::parse(&text));
        let import = import.map_err(|reason| usage(format!("{file}: {reason}")))?;
        if let Some(line) = import.anonymous_lines.first() {
            complain(format_args!(
                "{file} line {line}: rules for anonymous clients apply on listeners with \
                 authentication = \"sasl-or-anonymous\""
            ));
        }
        if !self.dry_run {
            create(&mut self.options.connect()?, &import.acls)?;
        }
        Ok(import.acls)
    }
}

fn check_result(code: ErrorCode, message: Option<&str>) -> Result<(), ClientError> {
    let disabled = "no listener authenticates; add a [[listener]] with `authentication`";
    let message = if code == ErrorCode::SecurityDisabled {
        Some(disabled)
    } else {
        message
    };
    check(code, message, || "ACLs".to_owned())
}

pub(super) fn create(cluster: &mut Cluster, rules: &[Acl]) -> Result<(), ClientError> {
    // Denials first: if this is interrupted, no permission stands without its restrictions.
    let ordered: BTreeSet<(Permission, &Acl)> = rules
        .iter()
        .map(|one| (one.permission, one))
        .collect_by_insert();
    for part in Vec::from_iter(ordered).chunks(RULES_PER_REQUEST) {
        let creations = part.iter().map(|(_, rule)| AclCreation {
            resource_type: rule.resource_type.code(),
            resource_name: (&*rule.name).into(),
            resource_pattern_type: rule.pattern_type.code(),
            principal: rule.principal().into(),
            host: (&*rule.host).into(),
            operation: rule.operation.code(),
            permission_type: rule.permission.code(),
        });
        let answer = cluster.any()?.call(&CreateAclsRequest {
            creations: creations.collect(),
        })?;
        for result in answer.read::<CreateAclsResponse<'_>>()?.results {
            check_result(result.error_code, result.error_message.as_deref())?;
        }
    }
    Ok(())
}

/// Asks for all rules.
pub(super) fn describe_request() -> DescribeAclsRequest<'static> {
    DescribeAclsRequest {
        resource_type_filter: ANY,
        pattern_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..DescribeAclsRequest::default()
    }
}

pub(super) fn describe(cluster: &mut Cluster) -> Result<Vec<Acl>, ClientError> {
    let answer = cluster.any()?.call(&describe_request())?;
    let response: DescribeAclsResponse<'_> = answer.read()?;
    check_result(response.error_code, response.error_message.as_deref())?;
    let all = response
        .resources
        .iter()
        .flat_map(|one| one.acls.iter().map(move |acl| (one, acl)));
    let rules = all.filter_map(|(resource, acl)| {
        Some(Acl {
            user: acl.principal.strip_prefix(USER_PREFIX)?.into(),
            resource_type: ResourceType::from_code(resource.resource_type)?,
            pattern_type: PatternType::from_code(resource.pattern_type)?,
            name: (&*resource.resource_name).into(),
            host: (&*acl.host).into(),
            operation: Operation::from_code(acl.operation)?,
            permission: Permission::from_code(acl.permission_type)?,
        })
    });
    let mut rules: Vec<Acl> = rules.collect();
    rules.stable_sort();
    Ok(rules)
}

//! `sluice site init --centre-admin`: the site's user, rights and status topic at the centre.
//!
//! Invariants        1. the password of an existing user is never replaced: a running site may
//!                      depend on it.
//!                   2. every step can be repeated, so a second run completes an interrupted one.
//!                   3. the administrator's password is not stored.
//!                   4. no site gets rights on topics that belong to someone else.
//!                   5. success is reported only after a login as the site.

use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon_client::error::check_topic_change;
use daemon_client::limits::REQUEST_TIMEOUT;
use daemon_client::login::Login;
use daemon_client::{ClientError, Cluster};
use daemon_config::bundle::plan::Plan;
use daemon_config::mirror::MirrorConfig;
use daemon_console::terminal::{complain, show};
use daemon_outbound::excess_rights;
use health::text::printable;
use kafka_lite::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::sasl::{Credentials, Mechanism};
use mirror_client::creation::STATUS_CONFIGS;
use mirror_policy::limits::STATUS_PARTITIONS;
use mirror_policy::topic_names::ORDER_TOPIC;
use mirror_state::SiteSpelling;
use rustls::ClientConfig;
use security::acl::{Acl, Operation, PatternType, Permission, ResourceType, WILDCARD};
use security::limits::ITERATIONS;

use super::failed;
use super::trial::with_own_flags;
use crate::command::client::CommandError;
use crate::command::{acl, secret, user};

/// How long a new user or ACL may take to reach a broker, and the pause between attempts.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
const PROPAGATION_PAUSE: Duration = Duration::from_millis(500);

/// What a site's mirror needs at the centre.
pub(super) struct Account {
    mirror: MirrorConfig,
    tls: Option<Arc<ClientConfig>>,
    mechanism: Mechanism,
    username: String,
    password: String,
    /// How the names of the site's topics begin.
    prefix: String,
}

/// An account that can be created, with the administrator's connection.
pub(super) struct Creation {
    account: Account,
    cluster: Cluster,
    has_user: bool,
    has_authorizer: bool,
    /// The ACLs of the site's previous user, such as those for its commands.
    inherited: Vec<Acl>,
}

impl Account {
    /// The error says why this command cannot create the account of such a mirror.
    pub(super) fn new(
        mirror: MirrorConfig,
        tls: Option<ClientConfig>,
        password: &str,
    ) -> Result<Self, String> {
        let is_scram =
            |mechanism: &Mechanism| !matches!(mechanism, Mechanism::Plain | Mechanism::OAuthBearer);
        let mechanism = mirror.sasl_mechanism.filter(is_scram).ok_or(
            "only SCRAM users can be created; create the login with the centre's own tools, and \
             name it with --centre-username",
        )?;
        let prefix = SiteSpelling::default().label(&mirror.site_name()) + ".";
        if !mirror.target_of("").starts_with(&prefix) {
            return Err(format!(
                "the mirror's target does not begin with `{prefix}`; grant its rights with `sluice \
                 acl create`"
            ));
        }
        let username = mirror.sasl_username.clone().unwrap_or_default();
        if username == WILDCARD {
            return Err(format!("in an ACL, the name {WILDCARD} means every user"));
        }
        Ok(Self {
            mirror,
            tls: tls.map(Arc::new),
            mechanism,
            username,
            password: password.to_owned(),
            prefix,
        })
    }

    /// Asks for the administrator's password, and logs in. It changes nothing.
    pub(super) fn log_in(self, administrator: &str, plan: &Plan) -> Result<Creation, CommandError> {
        let password =
            secret::read_existing(&format!("Password of {administrator} at the centre: "))
                .map_err(|error| CommandError::Usage(error.to_string()))?;
        let unchanged = |error: ClientError| {
            let reason = with_own_flags(&error, "--centre-admin");
            failed(format!(
                "--centre-admin {administrator}: {reason}; nothing was changed"
            ))
        };
        let mut cluster = self.connect(administrator, &password).map_err(unchanged)?;
        let has_user = user::has_password(&mut cluster, &self.username).map_err(unchanged)?;
        if has_user && let Err(error) = self.connect(&self.username, &self.password) {
            return Err(failed(format!(
                "the centre already has a user {}, and this site cannot log in as it ({error}); \
                 give its password with --centre-password-file, or choose another name for the \
                 site; nothing was changed",
                self.username
            )));
        }
        let granted = match acl::describe(&mut cluster) {
            Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => None,
            result => Some(result.map_err(unchanged)?),
        };
        if let Some(granted) = &granted
            && let Some(overlap) = self
                .find_overlap(&mut cluster, granted, plan)
                .map_err(unchanged)?
        {
            return Err(failed(format!(
                "the site would get rights on {}*, but {}; choose another name for the site, or \
                 grant the rights yourself with `sluice acl create`; nothing was changed",
                self.prefix,
                printable(&overlap)
            )));
        }
        Ok(Creation {
            has_authorizer: granted.is_some(),
            inherited: self.of_previous_user(&granted.unwrap_or_default(), plan),
            account: self,
            cluster,
            has_user,
        })
    }

    /// The ACLs of the newest previous user that owns the topics of this site and no others.
    fn of_previous_user(&self, granted: &[Acl], plan: &Plan) -> Vec<Acl> {
        for user in &plan.previous_users {
            let mut rules = granted.to_vec();
            rules.retain(|rule| *rule.user == **user);
            let owned = rules.iter().filter(|rule| is_ownership(rule));
            if owned.map(|rule| &*rule.name).eq([self.prefix.as_str()]) {
                return rules;
            }
        }
        Vec::new()
    }

    /// Says who else uses names with the site's prefix.
    fn find_overlap(
        &self,
        cluster: &mut Cluster,
        granted: &[Acl],
        plan: &Plan,
    ) -> Result<Option<String>, ClientError> {
        if !self.of_previous_user(granted, plan).is_empty() {
            return Ok(None);
        }
        // The accounts of release 0.7.0 lack the right to describe configs.
        let mut on_prefix = self.rules().into_iter().filter(|rule| {
            *rule.name == *self.prefix && rule.operation != Operation::DescribeConfigs
        });
        if on_prefix.all(|rule| granted.contains(&rule)) {
            return Ok(None);
        }
        for rule in granted.iter().filter(|rule| is_ownership(rule)) {
            let is_inside = rule.name.starts_with(&self.prefix);
            let is_enclosing_site =
                rule.name.ends_with('.') && self.prefix.starts_with(&*rule.name);
            if *rule.user != *self.username && (is_inside || is_enclosing_site) {
                return Ok(Some(format!("the user {} owns {}*", rule.user, rule.name)));
            }
        }
        // After a theft, the previous user may have been deleted first.
        if !plan.stolen.is_empty() {
            return Ok(None);
        }
        // Orders may be sent before their site is set up.
        let orders = format!("{}{ORDER_TOPIC}", self.prefix);
        let mut names = cluster
            .topics(None, false)?
            .into_iter()
            .map(|topic| topic.name);
        let taken = names.find(|name| name.starts_with(&self.prefix) && *name != orders);
        Ok(taken.map(|name| format!("the topic {name} already exists")))
    }

    fn connect(&self, username: &str, password: &str) -> Result<Cluster, ClientError> {
        let credentials = Credentials::new(self.mechanism, username, password)
            .map_err(|reason| ClientError::Other(reason.to_owned()))?;
        let login = Login {
            tls: self.tls.clone(),
            credentials: Some(credentials),
            ..Login::default()
        };
        Cluster::connect_as(&self.mirror.bootstrap_addresses(), Arc::new(login))
    }

    /// After a broken connection, the mirror reads its topic to learn what has arrived. It reads
    /// the configs to compare them with those of the source.
    fn rules(&self) -> [Acl; 5] {
        let allow = |operation, pattern_type, name: &str| Acl {
            user: self.username.as_str().into(),
            resource_type: ResourceType::Topic,
            pattern_type,
            name: name.into(),
            host: WILDCARD.into(),
            operation,
            permission: Permission::Allow,
        };
        [
            allow(Operation::Create, PatternType::Prefixed, &self.prefix),
            allow(Operation::Write, PatternType::Prefixed, &self.prefix),
            allow(Operation::Read, PatternType::Prefixed, &self.prefix),
            allow(
                Operation::DescribeConfigs,
                PatternType::Prefixed,
                &self.prefix,
            ),
            allow(
                Operation::Write,
                PatternType::Literal,
                &self.mirror.status_topic,
            ),
        ]
    }
}

impl Creation {
    /// Must be called after the site's password has been stored, which exists nowhere else.
    pub(super) fn run(mut self) -> Result<(), CommandError> {
        show("\nAt the centre:\n");
        self.create_all().map_err(|error| {
            failed(format!(
                "the bundles are made, but the centre is not ready for them: {error}; correct \
                 that, and run this command again (after a theft, without --stolen)"
            ))
        })
    }

    fn create_all(&mut self) -> Result<(), ClientError> {
        self.create_user()?;
        let account = &self.account;
        let logged_in = once_propagated(|| account.connect(&account.username, &account.password));
        let mut site = logged_in.map_err(|error| {
            ClientError::Other(format!(
                "the site cannot log in as {}: {error}",
                account.username
            ))
        })?;
        if self.has_authorizer {
            self.check_excess_rights(&mut site)?;
        }
        self.create_rules()?;
        self.create_status_topic()?;
        once_propagated(|| site.topic(&self.account.mirror.status_topic, false))?;
        show(format_args!(
            "checked  the login of {}\n",
            self.account.username
        ));
        Ok(())
    }

    /// Precedes the ACLs: where everything without an ACL is allowed, they would lock the
    /// administrator out of the site's topics.
    fn check_excess_rights(&mut self, site: &mut Cluster) -> Result<(), ClientError> {
        let excess = site.at_controller(|controller| {
            let version = excess_rights::METADATA_VERSION;
            let request = excess_rights::cluster_request();
            let cluster = controller.call_up_to(version, REQUEST_TIMEOUT, &request)?;
            let topic = controller.call(&excess_rights::topic_request())?;
            Ok(excess_rights::describe(&cluster.read()?, &topic.read()?))
        })?;
        let Some(excess) = excess else {
            return Ok(());
        };
        let line = format!("the site's login could {excess}; {}", excess_rights::REMEDY);
        if self.has_user {
            complain(line);
            return Ok(());
        }
        user::delete(&mut self.cluster, &self.account.username)?;
        show(format_args!("removed  user {}\n", self.account.username));
        Err(ClientError::Other(line))
    }

    fn create_user(&mut self) -> Result<(), ClientError> {
        let Account {
            username, password, ..
        } = &self.account;
        if self.has_user {
            show(format_args!("exists   user {username}\n"));
            return Ok(());
        }
        user::set_password(
            &mut self.cluster,
            username,
            password,
            *ITERATIONS.start(),
            Some(self.account.mechanism),
        )?;
        show(format_args!("created  user {username}\n"));
        Ok(())
    }

    fn create_rules(&mut self) -> Result<(), ClientError> {
        let account = &self.account;
        match acl::create(&mut self.cluster, &account.rules()) {
            Ok(()) => show(format_args!(
                "allowed  create, write, read and describe-configs on {}*, and write on {}\n",
                account.prefix, account.mirror.status_topic
            )),
            Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => {
                complain("the centre has no authorizer, so the site's user has all rights there");
            }
            Err(error) => return Err(error),
        }
        for rule in &mut self.inherited {
            rule.user = account.username.as_str().into();
        }
        if !self.inherited.is_empty() {
            acl::create(&mut self.cluster, &self.inherited)?;
            show("copied   the ACLs of the site's previous user\n");
        }
        Ok(())
    }

    fn create_status_topic(&mut self) -> Result<(), ClientError> {
        let name = &self.account.mirror.status_topic;
        let created = self.cluster.at_controller(|controller| {
            let answer = controller.call(&status_topic_request(name))?;
            let response: CreateTopicsResponse<'_> = answer.read()?;
            for topic in &response.topics {
                let message = topic.error_message.as_deref();
                check_topic_change(name, topic.error_code, message, response.throttle_time_ms)?;
            }
            Ok(())
        });
        match created {
            Ok(()) => show(format_args!("created  topic {name}\n")),
            Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => {
                show(format_args!("exists   topic {name}\n"));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// A user who may create the topics of a prefix owns it. Others, such as analysts, are meant to
/// reach the topics of sites.
fn is_ownership(rule: &Acl) -> bool {
    rule.resource_type == ResourceType::Topic
        && rule.pattern_type == PatternType::Prefixed
        && rule.permission == Permission::Allow
        && rule.operation == Operation::Create
}

fn once_propagated<T>(
    mut attempt: impl FnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < PROPAGATION_TIMEOUT => {
                std::thread::sleep(PROPAGATION_PAUSE)
            }
            result => return result,
        }
    }
}

fn status_topic_request(name: &str) -> CreateTopicsRequest<'_> {
    let configs = STATUS_CONFIGS.map(|(name, value)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
    });
    CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.into(),
            num_partitions: Some(STATUS_PARTITIONS),
            replication_factor: None,
            configs: configs.into(),
            ..CreatableTopic::default()
        }],
        timeout_ms: i32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
        validate_only: false,
    }
}

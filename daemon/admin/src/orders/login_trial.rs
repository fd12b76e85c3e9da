//! An attempt with a node's next login, on connections of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use daemon_config::Config;
use daemon_config::bundle::renewal::{config_of, fleet_mirror, is_login_file};
use daemon_config::bundle::{installed_files, overlay};
use daemon_config::fleet::{FleetConfig, order_topic};
use daemon_config::mirror::MirrorConfig;
use daemon_config::redactor::Redactor;
use daemon_config::uplink::Uplink;
use daemon_mirror::selection::select;
use daemon_node::shard::{Process, Shard};
use daemon_outbound::Meter;
use daemon_outbound::kafka::{Problem, ProblemKind};
use daemon_outbound::order_topic::OrderTopic;
use fleet::Inbox;
use fleet::bundle::CENTRE_PASSWORD;
use fleet::renewal::{Renewals, Status, result_key};
use kafka_lite::catalog::CatalogSnapshot;
use mirror_state::SiteSpelling;
use security::acl::Operation;

use super::renewal::retrying;
use crate::limits::TRIAL_TOPICS_MAX;

/// What the mirror does with each topic of the centre.
pub(super) type Rights = BTreeMap<String, Operation>;

pub(super) struct Trial {
    pub(super) process: Arc<Process>,
    pub(super) catalog: Arc<CatalogSnapshot>,
    pub(super) own: Arc<Config>,
    /// The mirror that has fetched the orders last, and the id of its cluster.
    pub(super) proven: MirrorConfig,
    pub(super) centre: Option<String>,
    pub(super) state: Renewals,
    pub(super) status: Status,
    pub(super) needed: Rights,
    pub(super) meter: Meter,
}

/// Why the next login has not replaced the proven one.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The site's centre was reached, and has refused only the password.
    Password(String),
    /// A new password at the centre would not help.
    Other(String),
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

/// Whether a renewal can replace a password or certificate of this mirror.
pub(super) fn uses_login_files(mirror: &MirrorConfig) -> bool {
    let tls = &mirror.tls_files;
    let mut files = mirror
        .password_files()
        .chain(&tls.authorities)
        .chain(&tls.key);
    files.any(|file| is_login_file(file))
}

/// Reads the site's orders on a new connection, with the bundles for `node`. Blocks.
pub(super) fn read_topic(
    fleet: &FleetConfig,
    node: Option<String>,
    mirror: &MirrorConfig,
    meter: &Meter,
) -> Result<(OrderTopic, Inbox), Problem> {
    let site = fleet.site.as_deref().unwrap_or_default();
    let mut topic = OrderTopic::new(order_topic(site), mirror.clone(), meter.clone());
    let mut inbox = Inbox::new(site, &fleet.keys, 0, fleet.interval);
    inbox.bundles.node = node;
    topic.read(&mut inbox)?;
    Ok((topic, inbox))
}

/// The rights that the mirror needs for its status records, its downlink and its targets.
pub(super) fn needed_rights(shard: &Shard) -> Rights {
    let mut rights = Rights::new();
    let settings = shard.settings();
    let Ok(mirror) = fleet_mirror(&settings, &settings) else {
        return rights;
    };
    if mirror.status_interval.is_some() {
        rights.insert(mirror.status_topic.clone(), Operation::Write);
    }
    let site = SiteSpelling::Hashed.label(&mirror.site_name());
    for name in mirror
        .downlink
        .topics
        .iter()
        .filter(|name| !name.contains('*'))
    {
        rights.insert(name.replace("{site}", &site), Operation::Read);
    }
    for topic in shard.catalog().topics() {
        if rights.len() < TRIAL_TOPICS_MAX
            && select(shard, mirror, &topic.name).priority().is_some()
        {
            rights.insert(mirror.target.of(&site, &topic.name), Operation::Write);
        }
    }
    rights
}

/// Those of `rights` that the login of `topic` lacks.
fn denied(topic: &mut OrderTopic, rights: &Rights) -> Result<Rights, String> {
    let granted = topic.authorized_operations(&Vec::from_iter(rights.keys().cloned()));
    let granted = granted.map_err(|problem| problem.detail)?;
    let mut denied = rights.clone();
    denied.retain(|name, operation| {
        (granted.get(name)).is_some_and(|bits| bits & (1 << operation.code()) == 0)
    });
    Ok(denied)
}

impl Trial {
    /// Returns the state with that login in force, if it works. Blocks.
    pub(super) fn run(&self) -> Result<Renewals, Failure> {
        let mut files = installed_files();
        let next = self.state.with_next_login(&files);
        let mut next = next.ok_or_else(|| "there is no next login".to_owned())?;
        files.0.extend(next.files().0.clone());
        let config = config_of(&files)?;
        let mirror = fleet_mirror(&config, &self.own)?;
        let read = overlay::try_with(next.files(), || self.read_order(mirror));
        let (mut topic, serial) = read.map_err(|failure| self.verify(failure, mirror, &next))?;
        if let Some((name, operation)) = self.lost_right(&denied(&mut topic, &self.needed)?) {
            return Err(Failure::Other(format!(
                "it lacks the right {} on topic {name}, which the old login has",
                operation.name()
            )));
        }
        self.check_running_mirrors(&config, &next)?;
        let key = result_key(self.status.name.as_deref().unwrap_or_default());
        let result = retrying(serial, "the gateway is changing to the new login");
        let written = topic.write(&key, &result.encode());
        written.map_err(|problem| problem.detail)?;
        next.handle_repeated(serial);
        if self.centre.is_some() && self.centre.as_deref() != topic.cluster_id() {
            next.former_centre.clone_from(&self.centre);
        }
        Ok(next)
    }

    /// Any cluster refuses an unknown password, so a new address must work with the proven one.
    fn verify(&self, failure: Failure, mirror: &MirrorConfig, next: &Renewals) -> Failure {
        let Failure::Password(reason) = &failure else {
            return failure;
        };
        if mirror.bootstrap == self.proven.bootstrap {
            return failure;
        }
        let mut with_proven_user = mirror.clone();
        with_proven_user
            .sasl_username
            .clone_from(&self.proven.sasl_username);
        let mut files = next.files().select(|name| name != CENTRE_PASSWORD);
        files
            .0
            .extend(self.state.files().select(|name| name == CENTRE_PASSWORD).0);
        match overlay::try_with(&files, || self.read_order(&with_proven_user)) {
            Ok(_) => failure,
            Err(_) => Failure::Other(format!("{reason}, at an address that has never worked")),
        }
    }

    /// While the proven login works, the next one must not cut off a mirror that shares its files.
    fn check_running_mirrors(&self, files: &Config, next: &Renewals) -> Result<(), String> {
        let connects = |mirror: &MirrorConfig| {
            daemon_outbound::probe(&Uplink::Mirror(Box::new(mirror.clone()))).is_ok()
        };
        let tried = fleet_mirror(files, &self.own)?;
        let running = self.process.settings();
        let (renewed, _) = self.process.settings_of(&self.catalog, files);
        for after in &renewed.mirrors {
            let before = running
                .mirrors
                .iter()
                .find(|mirror| mirror.name == after.name);
            let is_affected = before != Some(after) || uses_login_files(after);
            if is_affected
                && after != tried
                && !overlay::try_with(next.files(), || connects(after))
                && before.is_some_and(connects)
                && connects(&self.proven)
            {
                return Err(format!(
                    "mirror {} could no longer connect; with `sluice fleet apply`, give it the \
                     address and login of the present bundle, or files of its own",
                    after.name
                ));
            }
        }
        Ok(())
    }

    fn read_topic(&self, mirror: &MirrorConfig) -> Result<(OrderTopic, Inbox), Problem> {
        read_topic(
            &self.own.fleet,
            self.status.name.clone(),
            mirror,
            &self.meter,
        )
    }

    /// Returns the connection and the serial of the order, which shows that this is the operator's
    /// centre.
    fn read_order(&self, mirror: &MirrorConfig) -> Result<(OrderTopic, u64), Failure> {
        let (topic, inbox) = self.read_topic(mirror).map_err(|problem| {
            let redactor = Redactor::of_files(mirror.password_files()).unwrap_or_default();
            let reason = redactor.text(&problem.detail);
            match problem.kind == ProblemKind::LoginRefused {
                true => Failure::Password(reason),
                false => Failure::Other(reason),
            }
        })?;
        let header = inbox.bundle_order().map(|order| &order.header);
        let header = header.filter(|header| Some(header.bundle) >= self.status.bundle);
        let lacks_order = "the cluster at that address lacks this order; to move, add --new-centre";
        Ok((topic, header.ok_or_else(|| lacks_order.to_owned())?.serial))
    }

    /// One of the `missing` rights that the proven login has. Once that login fails, the next one
    /// is better than none, because it can fetch a correction.
    fn lost_right(&self, missing: &Rights) -> Option<(String, Operation)> {
        if missing.is_empty() {
            return None;
        }
        let (mut topic, _) = self.read_topic(&self.proven).ok()?;
        let never_had = denied(&mut topic, missing).ok()?;
        let mut rights = missing.clone().into_iter();
        rights.find(|(name, _)| !never_had.contains_key(name))
    }
}

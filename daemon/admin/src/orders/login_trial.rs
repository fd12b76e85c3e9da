//! An attempt with a node's next login, on connections of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::Config;
use config::bundle::renewal::mirror_of;
use config::bundle::{installed_files, overlay};
use config::fleet::order_topic;
use config::mirror::MirrorConfig;
use config::redactor::Redactor;
use fleet::Inbox;
use fleet::renewal::{Renewals, Status, result_key};
use mirror::SiteSpelling;
use mirror_service::selection::select;
use node::shard::Shard;
use outbound::Meter;
use outbound::order_topic::OrderTopic;
use security::acl::Operation;

use super::renewal::retrying;
use crate::limits::TRIAL_TOPICS_MAX;

/// What the mirror does with each topic of the centre.
pub(super) type Rights = BTreeMap<String, Operation>;

pub(super) struct Trial {
    pub(super) own: Arc<Config>,
    pub(super) state: Renewals,
    pub(super) status: Status,
    pub(super) needed: Rights,
    pub(super) meter: Meter,
}

fn fleet_mirror(config: &Config) -> Option<&MirrorConfig> {
    let name = config.fleet.mirror.as_ref()?;
    config.mirrors.iter().find(|mirror| mirror.name == *name)
}

/// The rights that the mirror needs for its status records, its downlink and its targets.
pub(super) fn needed_rights(shard: &Shard) -> Rights {
    let mut rights = Rights::new();
    let settings = shard.settings();
    let Some(mirror) = fleet_mirror(&settings) else {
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
    pub(super) fn run(&self) -> Result<Renewals, String> {
        let mut files = installed_files();
        let next = (self.state.with_next_login(&files)).ok_or("there is no next login")?;
        files.0.extend(next.files().0.clone());
        let mirror = mirror_of(&files, &self.own)?;
        let (mut topic, serial) = overlay::try_with(next.files(), || {
            let redactor = Redactor::of_files(mirror.password_files()).unwrap_or_default();
            self.read_order(&mirror)
                .map_err(|reason| redactor.text(&reason))
        })?;
        if let Some((name, operation)) = self.lost_right(&denied(&mut topic, &self.needed)?) {
            return Err(format!(
                "it lacks the right {} on topic {name}, which the old login has",
                operation.name()
            ));
        }
        let key = result_key(self.status.name.as_deref().unwrap_or_default());
        let result = retrying(serial, "the gateway is changing to the new login");
        let written = topic.write(&key, &result.encode());
        written.map_err(|problem| problem.detail)?;
        Ok(next)
    }

    fn read_topic(&self, mirror: &MirrorConfig) -> Result<(OrderTopic, Inbox), String> {
        let site = self.own.fleet.site.as_deref().unwrap_or_default();
        let mut topic = OrderTopic::new(order_topic(site), mirror.clone(), self.meter.clone());
        let mut inbox = Inbox::new(site, &self.own.fleet.keys, 0, self.own.fleet.interval);
        inbox.bundles.node.clone_from(&self.status.name);
        topic.read(&mut inbox).map_err(|problem| problem.detail)?;
        Ok((topic, inbox))
    }

    /// Returns the connection and the serial of the order, which shows that this is the operator's
    /// centre.
    fn read_order(&self, mirror: &MirrorConfig) -> Result<(OrderTopic, u64), String> {
        let (topic, inbox) = self.read_topic(mirror)?;
        let header = inbox.bundle_order().map(|order| &order.header);
        let header = header.filter(|header| Some(header.bundle) >= self.status.bundle);
        let header = header
            .ok_or("the cluster at that address lacks this order; to move, add --new-centre")?;
        Ok((topic, header.serial))
    }

    /// One of the `missing` rights that the proven login has. Once that login fails, the next one
    /// is better than none, because it can fetch a correction.
    fn lost_right(&self, missing: &Rights) -> Option<(String, Operation)> {
        if missing.is_empty() {
            return None;
        }
        let (mut topic, _) = self.read_topic(fleet_mirror(&self.own)?).ok()?;
        let never_had = denied(&mut topic, missing).ok()?;
        let mut rights = missing.clone().into_iter();
        rights.find(|(name, _)| !never_had.contains_key(name))
    }
}

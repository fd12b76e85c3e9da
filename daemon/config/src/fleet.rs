//! The keys `fleet.*`: whose orders a site obeys, and where it fetches them and keeps its copy.

use std::time::Duration;

use fleet::PublicKey;
use fleet::limits::KEYS_MAX;
use mirror_policy::topic_names::{ORDER_TOPIC, TargetName};
use mirror_state::SiteSpelling;
use transform::Definition;

use crate::check::Fault;
use crate::mirror::MirrorConfig;
use crate::remote_cause::NO_COPY;
use crate::value::{clean, expected, list};
use crate::{Config, bundle, new_mirror};

/// The keys `fleet.*`. Once there is a key, `site` and `mirror` are set on every data node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FleetConfig {
    /// `fleet.keys`; without one, the node takes no orders.
    pub keys: Vec<PublicKey>,
    /// `fleet.site`
    pub site: Option<String>,
    /// `fleet.mirror`
    pub mirror: Option<String>,
    /// `fleet.interval`
    pub interval: Duration,
}

impl Config {
    /// Whether this node fetches the orders of its site.
    pub fn takes_orders(&self) -> bool {
        self.fleet.is_enabled() && !self.is_witness && !self.is_rehearsal
    }

    /// Whether this node keeps a copy of its settings and users at the centre. In a cluster, the
    /// other nodes have them.
    pub fn keeps_copy(&self) -> bool {
        bundle::is_installed(self)
            && self.cluster.is_none()
            && !self.is_rehearsal
            && !self.tier.is_read_only
            && self.centre_mirror().is_some()
    }

    /// The mirror of a node's own files that reaches its topic of orders: `fleet.mirror`, or
    /// without orders that of `sluice site init`, or else the first.
    pub fn centre_mirror(&self) -> Option<&MirrorConfig> {
        let of_orders = self
            .fleet
            .mirror
            .as_deref()
            .filter(|_| self.fleet.is_enabled());
        let name = of_orders.unwrap_or(new_mirror::NAME);
        let named = self.mirrors.iter().find(|mirror| mirror.name == name);
        named.or_else(|| self.mirrors.first())
    }

    /// The site that names that topic. It may read a file.
    pub fn centre_site(&self) -> String {
        let of_orders = self.fleet.site.clone().filter(|_| self.fleet.is_enabled());
        of_orders.unwrap_or_else(|| {
            let of_mirror = self.centre_mirror().and_then(|mirror| mirror.site.clone());
            let site = of_mirror.or_else(|| Some(bundle::manifest()?.site));
            SiteSpelling::Hashed.label(&site.unwrap_or_default())
        })
    }

    /// The warning for a command that adds this transform on this node, if a new card would forward
    /// what it redacts.
    pub fn warning_of_new_card(&self, added: &Definition) -> Option<String> {
        let is_lost = added.removes_members() && self.cluster.is_none() && !self.keeps_copy();
        is_lost.then(|| format!("a new card will lack transform {}: {NO_COPY}", added.name))
    }
}

impl FleetConfig {
    /// Whether the site takes orders.
    pub fn is_enabled(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Replaces `auto` by what the mirrors of the node's own files say.
    pub(crate) fn settle(&mut self, mirrors: &[MirrorConfig]) -> Result<(), Fault> {
        if !self.is_enabled() {
            return Ok(());
        }
        let wanted = self.mirror.as_ref();
        let found = (mirrors.iter()).find(|mirror| wanted.is_none_or(|name| *name == mirror.name));
        let mirror = found.ok_or_else(|| Fault {
            key: "fleet.mirror",
            reason: format!(
                "orders need the address and login of a [[mirror]]{} in this node's own files; an \
                 applied one does not count, because an order can change it",
                wanted.map_or_else(String::new, |name| format!(" named {name}"))
            ),
        })?;
        let of_mirror = || site_name(mirror.site.as_ref()?).ok();
        let site = self.site.take().or_else(of_mirror).ok_or_else(|| Fault {
            key: "fleet.site",
            reason: format!(
                "mirror {} has no `site` that can name a topic; set the site's name here",
                mirror.name
            ),
        })?;
        (self.site, self.mirror) = (Some(site), Some(mirror.name.clone()));
        Ok(())
    }
}

/// The centre's topic for the orders of a site.
pub fn order_topic(site: &str) -> String {
    format!("{site}.{ORDER_TOPIC}")
}

/// Reads the name of a site in orders.
///
/// # Errors
/// It cannot be part of a topic's name.
pub fn site_name(text: &str) -> Result<String, String> {
    let name = clean(text);
    match (1..=100).contains(&name.len()) && TargetName::legal(name) == name {
        true => Ok(name.to_owned()),
        false => Err(expected(
            "a site's name of up to 100 letters, digits, `.`, `_` and `-`",
            name,
        )),
    }
}

/// Reads a list of public keys.
///
/// # Errors
/// One is not a key or is repeated, or there are none or too many.
pub fn public_keys(text: &str) -> Result<Vec<PublicKey>, String> {
    let mut keys = Vec::new();
    for item in list(text) {
        let key = item.parse::<PublicKey>()?;
        if keys.contains(&key) {
            return Err(format!("the key {key} is listed twice"));
        }
        keys.push(key);
    }
    match (1..=KEYS_MAX).contains(&keys.len()) {
        true => Ok(keys),
        false => Err(format!("expected 1 to {KEYS_MAX} public keys")),
    }
}

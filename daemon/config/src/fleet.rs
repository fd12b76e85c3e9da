//! The keys `fleet.*`: whose orders a site obeys, and where it fetches them.

use std::time::Duration;

use fleet::PublicKey;
use fleet::limits::KEYS_MAX;
use mirror::TargetName;
use mirror::topic_names::ORDER_TOPIC;

use crate::Config;
use crate::check::Fault;
use crate::mirror::MirrorConfig;
use crate::value::{clean, expected, list};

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

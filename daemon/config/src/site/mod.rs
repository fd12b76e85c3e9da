//! The site settings: mirrors, bridges, MQTT rules and declared transforms.
//!
//! They are the part of the configuration that changes without a restart. They come from a node's
//! files, or from the catalog once `sluice site apply` has been used. Later [`edits`] of the
//! files still count.

pub mod changes;
pub mod confine;
pub mod edits;
pub mod hidden;
pub mod history;
pub mod mirror_keys;
pub mod ordered_file;
pub mod recorded_keys;
#[cfg(test)]
mod tests;
mod text;

use transform::ModuleHash;

pub(crate) use self::text::{BRIDGE, MIRROR, TRANSFORM, quoted};
pub use self::text::{SiteText, is_site_key};
use crate::downlink::settle_directions;
use crate::former_keys::with_current_names;
use crate::mqtt_bridge::check_bridges;
use crate::mqtt_events::check_events_topic;
use crate::transform::{check_declared, read_module};
use crate::{Config, cluster, load};

/// The largest text that can be applied. It fits into one entry of the catalog.
pub const TEXT_BYTES_MAX: usize = 60 << 10;

/// How the origin of an applied value begins.
pub const APPLIED_ORIGIN: &str = "site apply";

/// Reads a text that the catalog holds under this revision.
///
/// # Errors
/// This node cannot read it, for example because a newer release has written it.
pub fn parse_stored(text: &str, revision: u64) -> Result<Config, String> {
    let origin = format!("{APPLIED_ORIGIN}, revision {revision}");
    let text = with_current_names(text);
    let mut parsed = load::parse_site(&format!("`{origin}`"), text.as_bytes())?;
    parsed.site_text.set_origin(&origin);
    Ok(parsed)
}

/// Reads the text of an order, which an earlier release may have written.
///
/// # Errors
/// As [`load::parse_site`].
pub fn parse_ordered(text: &str) -> Result<Config, String> {
    load::parse_site("order", with_current_names(text).as_bytes())
}

impl Config {
    /// This configuration with the site settings of `source`, unchanged.
    #[must_use]
    pub fn with_site_of(&self, source: &Self) -> Self {
        Self {
            mirrors: source.mirrors.clone(),
            unwritten_keys: source.unwritten_keys.clone(),
            mqtt_bridges: source.mqtt_bridges.clone(),
            mqtt_rules: source.mqtt_rules.clone(),
            mqtt_publish_rules: source.mqtt_publish_rules.clone(),
            mqtt_live_delivery: source.mqtt_live_delivery,
            mqtt_events_topic: source.mqtt_events_topic.clone(),
            transforms: source.transforms.clone(),
            site_text: source.site_text.clone(),
            ..self.clone()
        }
    }

    /// The configuration with which this running node uses the site settings of `source`. `site`
    /// is the name of its cluster's site. It reads the declared modules.
    ///
    /// # Errors
    /// A topic would be both forwarded and written by a downlink.
    pub fn resolve_site(&self, source: &Self, site: Option<&str>) -> Result<Self, String> {
        let mut next = self.with_site_of(source);
        if let Some(site) = site {
            next.adopt_site(site);
        }
        settle_directions(&mut next.mirrors).map_err(|error| source.site_text.locate(error))?;
        if next.is_witness {
            cluster::reduce_to_witness(&mut next);
        }
        if next.is_rehearsal {
            next.remove_uplinks();
        }
        next.hash_modules();
        Ok(next)
    }

    /// Leaves out the mirrors and bridges. Their stored positions keep holding records.
    pub fn remove_uplinks(&mut self) {
        self.mirrors.clear();
        self.mqtt_bridges.clear();
    }

    /// Notes the contents of the declared modules, so that a replaced file counts as a change.
    pub fn hash_modules(&mut self) {
        for transform in &mut self.transforms {
            if transform.sha256.is_some() {
                transform.contents = transform.sha256;
                continue;
            }
            // A built-in has no file, and a transform reports a missing one itself.
            let bytes = read_module(&transform.file).ok();
            transform.file_bytes = bytes.as_ref().map_or(0, Vec::len);
            transform.contents = bytes.map(|bytes| ModuleHash::of(&bytes));
        }
    }

    /// Checks the site settings against each other and against the node's other keys.
    ///
    /// # Errors
    /// One line that names the key and its place.
    pub fn check_site(&self) -> Result<(), String> {
        let link = self.tier.link.as_ref();
        if let Some(link) = link.filter(|link| self.mirrors.iter().all(|one| one.name != **link)) {
            return Err(format!(
                "tier.link needs the mirror {link}; keep it, or change tier.link and restart"
            ));
        }
        let checked = check_bridges(self).and_then(|()| check_declared(self));
        checked.map_err(|error| self.site_text.locate(error))?;
        Ok(check_events_topic(self)?)
    }
}

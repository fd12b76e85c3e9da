//! The bundles that one site is to have, as a step of a [`crate::rollout::Rollout`].
//!
//! Each method takes the site as read from each centre: one, or during a move the old and the new.

use super::Status;
use super::order::Header;
use crate::order::{Order, OrderResult, Slot};
use crate::rollout::{NodeStatus, Site};

/// A mirror with `windows` adds this to the time for which its status record counts.
const WINDOWS_TTL_SECONDS: u64 = 86_400;

/// The gateways of a site, and the serial of their bundles.
#[derive(Clone, Debug)]
pub struct Target {
    /// The site's `fleet.site`.
    pub site: String,
    /// The serial of the bundles.
    pub serial: u64,
    /// The names of the gateways.
    pub nodes: Vec<String>,
}

/// The newest status record of each node.
fn statuses(centres: &[&Site]) -> Vec<NodeStatus> {
    let mut newest: Vec<NodeStatus> = Vec::new();
    for status in centres.iter().flat_map(|site| &site.nodes) {
        match newest.iter_mut().find(|known| known.node == status.node) {
            Some(known) if known.seen_ms < status.seen_ms => known.clone_from(status),
            Some(_) => {}
            None => newest.push(status.clone()),
        }
    }
    newest
}

impl Target {
    /// What stands for the bundles in a rollout. It is never sent.
    pub fn placeholder(&self) -> Order {
        Order {
            slot: Slot::Settings,
            body: format!("{} {}", self.site, self.serial),
            ..Order::request(&self.site, "", "")
        }
    }

    /// Why the site must not be sent bundles. Release 0.4.0 would warn of each as a bad order.
    pub fn obstacle(centres: &[&Site]) -> Option<String> {
        let mut nodes = statuses(centres);
        // A silent node among others may have been replaced long ago.
        if nodes.iter().any(|node| !node.is_silent) {
            nodes.retain(|node| !node.is_silent);
        }
        nodes.iter().find_map(|node| {
            let reason = Status::obstacle(node.renewal.as_ref())?;
            Some(format!("node {}: {reason}", node.node))
        })
    }

    /// Whether a gateway has sent status records, and has stopped doing so.
    pub fn is_offline(node: &str, centres: &[&Site]) -> bool {
        let mut own = statuses(centres);
        own.retain(|status| {
            (status.renewal.as_ref()).is_some_and(|renewal| renewal.name.as_deref() == Some(node))
        });
        !own.is_empty() && own.iter().all(|status| status.is_silent)
    }

    /// The order with the bundle of a gateway, if every centre has it.
    pub fn order<'a>(&self, node: &str, centres: &[&'a Site]) -> Option<&'a Header> {
        let order = centres.first()?.bundles.order(node)?;
        let is_everywhere = (centres.iter()).all(|site| site.bundles.order(node) == Some(order));
        (is_everywhere && order.bundle == self.serial).then_some(order)
    }

    /// Its result. A gateway that has reached the new centre no longer writes to the old one.
    pub fn result<'a>(&self, node: &str, centres: &[&'a Site]) -> Option<&'a OrderResult> {
        self.order(node, centres)?;
        (centres.iter().rev()).find_map(|site| site.bundles.result(node))
    }

    /// The site as a rollout sees it, with the orders of all gateways as one order for settings.
    pub fn view(&self, centres: &[&Site]) -> Option<Site> {
        let orders = self.nodes.iter().map(|node| self.order(node, centres));
        let header = (orders.collect::<Option<Vec<_>>>()).and_then(|mut all| all.pop());
        let order = header.map(|header| Order {
            serial: header.serial,
            rollout: header.rollout.clone(),
            ..self.placeholder()
        });
        let mut site = centres
            .last()?
            .with_settings(order, self.site_result(centres));
        site.nodes = statuses(centres);
        site.has_windows = site
            .nodes
            .iter()
            .any(|node| node.ttl_seconds > WINDOWS_TTL_SECONDS);
        for node in &mut site.nodes {
            let renewal = node.renewal.clone().unwrap_or_default();
            let is_addressed = renewal.name.is_some_and(|name| self.nodes.contains(&name));
            let is_current = renewal.bundle == Some(self.serial) || !is_addressed;
            node.serial = header.filter(|_| is_current).map(|header| header.serial);
            node.is_changed_locally = false;
            node.lacks_settings = false;
        }
        Some(site)
    }

    /// Once every gateway that is online has its final result, the worst of these.
    fn site_result(&self, centres: &[&Site]) -> Option<OrderResult> {
        let mut results = Vec::new();
        for node in &self.nodes {
            match self.result(node, centres).filter(|result| !result.retrying) {
                Some(result) => results.push(result),
                None if Self::is_offline(node, centres) => {}
                None => return None,
            }
        }
        results
            .into_iter()
            .max_by_key(|result| result.status)
            .cloned()
    }
}

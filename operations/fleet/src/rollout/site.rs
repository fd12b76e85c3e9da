//! What the centre knows of one site: its topic of orders, and its status records.

use admin_api::site::Outcome;
use serde::{Deserialize, Serialize};

use super::backlog::Backlog;
use super::exchange::Exchange;
use crate::key::PublicKey;
use crate::modules::Inventory;
use crate::order::{Order, OrderResult, Slot};
use crate::renewal::{self, Delivery};

/// How a node says that it is, the best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// All is well.
    #[default]
    Ok,
    /// Something needs attention.
    Warning,
    /// It refuses records, or a part has stopped.
    Error,
}

/// The last status record of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The id of the node.
    pub node: u32,
    /// The timestamp of the record, which is only compared with other ones of this node.
    pub seen_ms: i64,
    /// Whether the next record is overdue.
    pub is_silent: bool,
    /// Its health.
    pub level: Level,
    /// The number of findings that need attention.
    pub problems: u64,
    /// The worst of them.
    pub problem: Option<String>,
    /// The records that will never reach the centre.
    pub lost_records: u64,
    /// The serial of the last order that has put settings in force.
    pub serial: Option<u64>,
    /// Whether the settings were changed at the site since that order.
    pub is_changed_locally: bool,
    /// It is new or restored, and cannot take the settings that were in force.
    pub lacks_settings: bool,
    /// The module that an order waits for, and why. That is not among its problems.
    pub awaited_module: Option<String>,
    /// Its overdue records.
    pub backlog: Backlog,
    /// How far it is with its bundle; `None` before release 0.5.0.
    pub renewal: Option<renewal::Status>,
    /// The time without a record after which it is silent.
    pub ttl_seconds: u64,
}

/// The health of a site, from its nodes that are not silent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The number of those nodes.
    pub nodes: u64,
    /// The worst of their levels.
    pub level: Level,
    /// The highest of their numbers of problems.
    pub problems: u64,
    /// The sum of their lost records.
    pub lost_records: u64,
}

/// A site, as far as its topic and the status records have been read.
#[derive(Clone, Debug)]
pub struct Site {
    /// Its `fleet.site`.
    pub name: String,
    /// The last status record of each node.
    pub nodes: Vec<NodeStatus>,
    /// Whether its new settings let status records leave only in `windows`.
    pub has_windows: bool,
    /// The bundles that it was sent.
    pub bundles: Delivery,
    /// The modules that it was sent.
    pub modules: Inventory,
    signer: PublicKey,
    settings: Exchange,
    request: Exchange,
    highest_serial: u64,
}

/// What a rollout reads of the response to `GET /status`.
#[derive(Deserialize)]
struct Verdict {
    checks: Vec<Check>,
}

#[derive(Deserialize)]
struct Check {
    #[serde(default)]
    name: String,
    status: String,
    detail: String,
}

impl Site {
    /// A site that gets orders from `signer`.
    pub fn new(name: &str, signer: PublicKey) -> Self {
        Self {
            name: name.to_owned(),
            nodes: Vec::new(),
            has_windows: false,
            bundles: Delivery::default(),
            modules: Inventory::default(),
            signer,
            settings: Exchange::default(),
            request: Exchange::default(),
            highest_serial: 0,
        }
    }

    /// A site with the name and the request of this one, and with other settings.
    pub(crate) fn with_settings(&self, order: Option<Order>, result: Option<OrderResult>) -> Self {
        let mut site = Self::new(&self.name, self.signer);
        site.settings.order = order;
        site.settings.result = result;
        site.request = self.request.clone();
        site
    }

    /// Takes the next record of the site's topic.
    pub fn handle_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        let value = value.unwrap_or_default();
        (self.bundles).handle_record(key, value, &self.name, self.signer);
        self.modules.handle_record(key, value);
        for (slot, exchange) in Slot::ALL
            .into_iter()
            .zip([&mut self.settings, &mut self.request])
        {
            if key == slot.key().as_bytes() {
                let verified = Order::verify(value, &[self.signer], &self.name, slot);
                let order = verified.ok().map(|(order, _)| order);
                let serial = order.as_ref().map_or(0, |order| order.serial);
                self.highest_serial = self.highest_serial.max(serial);
                exchange.handle_order(order);
            } else if key == slot.result_key().as_bytes()
                && let Some(result) = OrderResult::decode(value)
            {
                exchange.handle_result(result);
            }
        }
    }

    /// Makes the last settings in the topic those of this command, which may continue a rollout.
    pub const fn adopt_settings(&mut self) {
        self.settings.adopt();
    }

    /// The command has written this order. No other order's result counts for its slot any more.
    pub fn handle_sent(&mut self, order: Order) {
        match order.slot {
            Slot::Settings => self.settings = Exchange::sent(order),
            Slot::Request => self.request = Exchange::sent(order),
        }
    }

    /// Whether the order of a slot has no result, and may still get one.
    pub fn awaits_result(&self, slot: Slot) -> bool {
        self.exchange(slot).is_open()
    }

    /// Whether the order has no result, and another has taken its place.
    pub const fn is_replaced(&self, slot: Slot) -> bool {
        self.exchange(slot).is_replaced()
    }

    /// The findings that need attention, if the request was for the status and has succeeded.
    pub(super) fn requested_problems(&self) -> Option<Vec<(Level, String)>> {
        let verdict: Verdict = serde_json::from_str(&self.result(Slot::Request)?.body).ok()?;
        let problem = |check: Check| match check.status.as_str() {
            "ok" | "skipped" => None,
            _ if check.name == crate::refusal::CHECK => None,
            "warning" => Some((Level::Warning, check.detail)),
            _ => Some((Level::Error, check.detail)),
        };
        Some(verdict.checks.into_iter().filter_map(problem).collect())
    }

    /// The serial of the next order: the clock, unless an earlier order was ahead of it.
    pub fn next_serial(&self, now_ms: u64) -> u64 {
        now_ms.max(self.highest_serial.saturating_add(1))
    }

    /// The command's own order in a slot, or else the last one if the signer has made it.
    pub fn order(&self, slot: Slot) -> Option<&Order> {
        self.exchange(slot).order.as_ref()
    }

    /// The result of that order.
    pub fn result(&self, slot: Slot) -> Option<&OrderResult> {
        self.exchange(slot).result.as_ref()
    }

    /// Whether the site has sent status records, and all its nodes have stopped doing so.
    pub fn is_silent(&self) -> bool {
        !self.nodes.is_empty() && self.live_nodes().next().is_none()
    }

    /// What its last status records say of a module that it waits for.
    pub fn awaited_module(&self) -> Option<&str> {
        (self.nodes.iter()).find_map(|node| node.awaited_module.as_deref())
    }

    /// Its health now. Without a current status record, it has no nodes.
    pub fn health(&self) -> Health {
        self.live_nodes()
            .fold(Health::default(), |sum, node| Health {
                nodes: sum.nodes + 1,
                level: sum.level.max(node.level),
                problems: sum.problems.max(node.problems),
                lost_records: sum.lost_records.saturating_add(node.lost_records),
            })
    }

    /// Whether the site has applied its last settings, and found that it already had them.
    pub(super) fn was_unaffected(&self) -> bool {
        let result = (self.result(Slot::Settings)).filter(|result| result.is_success());
        let outcome = result.and_then(|result| serde_json::from_str::<Outcome>(&result.body).ok());
        // A result that was restored from the ledger lists neither changes nor nodes.
        outcome.is_some_and(|one| one.changes.is_empty() && !one.nodes_in_force.is_empty())
    }

    pub(super) fn live_nodes(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter(|node| !node.is_silent)
    }

    const fn exchange(&self, slot: Slot) -> &Exchange {
        match slot {
            Slot::Settings => &self.settings,
            Slot::Request => &self.request,
        }
    }
}

//! What the centre knows of one site: its topic of orders, and its status records.

use admin_api::site::Outcome;
use serde::{Deserialize, Serialize};

use crate::key::PublicKey;
use crate::order::{Order, OrderResult, Slot};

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
    signer: PublicKey,
    settings: Exchange,
    request: Exchange,
    highest_serial: u64,
}

/// The last order of a slot, if it is the signer's, and its result.
#[derive(Clone, Debug, Default)]
struct Exchange {
    order: Option<Order>,
    result: Option<OrderResult>,
}

impl Site {
    /// A site that gets orders from `signer`.
    pub fn new(name: &str, signer: PublicKey) -> Self {
        Self {
            name: name.to_owned(),
            nodes: Vec::new(),
            signer,
            settings: Exchange::default(),
            request: Exchange::default(),
            highest_serial: 0,
        }
    }

    /// Takes the next record of the site's topic.
    pub fn handle_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        let value = value.unwrap_or_default();
        for (slot, exchange) in Slot::ALL
            .into_iter()
            .zip([&mut self.settings, &mut self.request])
        {
            if key == slot.key().as_bytes() {
                let verified = Order::verify(value, &[self.signer], &self.name, slot);
                let order = verified.ok().map(|(order, _)| order);
                let serial = order.as_ref().map_or(0, |order| order.serial);
                let known = exchange.order.as_ref().map_or(0, |order| order.serial);
                // The site ignores a replayed order too.
                if order.is_some() && serial <= known {
                    return;
                }
                self.highest_serial = self.highest_serial.max(serial);
                *exchange = Exchange {
                    order,
                    result: None,
                };
            } else if key == slot.result_key().as_bytes() {
                exchange.handle_result(value);
            }
        }
    }

    /// The serial of the next order: the clock, unless an earlier order was ahead of it.
    pub fn next_serial(&self, now_ms: u64) -> u64 {
        now_ms.max(self.highest_serial.saturating_add(1))
    }

    /// The last order of a slot, if the signer has made it.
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

impl Exchange {
    /// The first final result stays: another node of the site may still report a failed attempt.
    fn handle_result(&mut self, value: &[u8]) {
        let serial = self.order.as_ref().map(|order| order.serial);
        let result = OrderResult::decode(value).filter(|result| Some(result.serial) == serial);
        if result.is_some() && self.result.as_ref().is_none_or(|known| known.retrying) {
            self.result = result;
        }
    }
}

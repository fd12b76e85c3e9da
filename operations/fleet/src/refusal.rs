//! The site's memory of ordered settings that it has refused.
//!
//! It is one entry of the catalog, so all nodes warn, also after a restart without a link. The
//! [`crate::Inbox`] keeps it in line with the topic, and a change of the settings ends it.
//!
//! Layout            docs/formats/fleet-orders.md

use kafka_lite::catalog::CatalogSnapshot;
use serde::{Deserialize, Serialize};

use crate::order::OrderResult;

/// The space of the entry.
pub const SPACE: &str = "fleet";

/// The key of the entry.
pub const KEY: &str = "refusal";

/// The name of the finding about it, which a rollout does not count.
pub const CHECK: &str = "ordered settings";

/// The newest ordered settings, which the site has refused for good.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedOrder {
    /// The serial of the order.
    pub serial: u64,
    /// See [`OrderResult::reason`].
    pub reason: String,
    /// Other settings have been applied at the site since, which ends the warning.
    #[serde(default, rename = "superseded")]
    pub is_superseded: bool,
}

impl RefusedOrder {
    /// `None` unless the result is a final refusal.
    pub fn of(result: &OrderResult) -> Option<Self> {
        (!result.is_success() && !result.retrying).then(|| Self {
            serial: result.serial,
            reason: result.reason(),
            is_superseded: false,
        })
    }

    /// The entry of this catalog; `None` if there is none that this release can read.
    pub fn stored(catalog: &CatalogSnapshot) -> Option<Self> {
        serde_json::from_slice(catalog.entry(SPACE, KEY)?).ok()
    }

    /// The value of the entry.
    pub fn encode(&self) -> Vec<u8> {
        admin_api::to_json(self).into_bytes()
    }

    /// What remains of it once the settings have changed. After a change at the site, the topic
    /// still ends with the refused order, so the entry stays and says that it no longer warns.
    pub fn after_change(self, is_ordered: bool) -> Option<Self> {
        (!is_ordered).then_some(Self {
            is_superseded: true,
            ..self
        })
    }
}

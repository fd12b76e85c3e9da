//! What a centre knows of the bundles that were sent to one site.

use std::collections::BTreeMap;

use super::order::{BundleOrder, Header};
use crate::key::PublicKey;
use crate::order::{OrderResult, Slot};

/// The records of a site's topic that a renewal needs.
#[derive(Clone, Debug, Default)]
pub struct Delivery {
    /// The last order of the signer for each node, with its last result.
    orders: BTreeMap<String, (Header, Option<OrderResult>)>,
    /// The last order for settings and its result by record key, which a new centre gets too.
    pub settings: BTreeMap<&'static str, Vec<u8>>,
}

impl Delivery {
    /// Takes any record of the site's topic.
    pub(crate) fn handle_record(
        &mut self,
        key: &[u8],
        value: &[u8],
        site: &str,
        signer: PublicKey,
    ) {
        let key = str::from_utf8(key).unwrap_or_default();
        let copied = [Slot::Settings.key(), Slot::Settings.result_key()];
        if let Some(key) = copied.into_iter().find(|copied| *copied == key) {
            self.settings.insert(key, value.to_vec());
        }
        let Some(node) = key.strip_prefix("bundle.") else {
            return;
        };
        if let Some(node) = node.strip_suffix(".result") {
            if let Some((header, known)) = self.orders.get_mut(node)
                && let Some(result) = OrderResult::decode(value)
                && result.serial == header.serial
            {
                *known = Some(result);
            }
            return;
        }
        match BundleOrder::verify(value, &[signer], site, node) {
            Ok(BundleOrder { header, .. }) => {
                if (self.order(node)).is_none_or(|known| known.serial < header.serial) {
                    self.orders.insert(node.to_owned(), (header, None));
                }
            }
            // Compaction will remove the signer's order.
            Err(_) => drop(self.orders.remove(node)),
        }
    }

    /// The last order for a node.
    pub fn order(&self, node: &str) -> Option<&Header> {
        self.orders.get(node).map(|(header, _)| header)
    }

    /// Its last result. A later one replaces it when the login has been proven.
    pub fn result(&self, node: &str) -> Option<&OrderResult> {
        self.orders.get(node)?.1.as_ref()
    }

    /// The highest serial of the orders; 0 without any.
    pub fn highest_serial(&self) -> u64 {
        let serials = self.orders.values().map(|(header, _)| header.serial);
        serials.max().unwrap_or(0)
    }
}

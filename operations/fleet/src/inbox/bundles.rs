//! The orders with this node's bundle, which rank by key together with all other orders.

use super::Inbox;
use crate::key::PublicKey;
use crate::ledger::{Ledger, position};
use crate::renewal::BundleOrder;

impl Inbox {
    /// Takes a record of no slot. One for another node, or of a later release, is skipped.
    pub(super) fn handle_other_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        let mailbox = &mut self.bundles;
        match mailbox.handle_record((key, value), &self.site, &self.keys, self.newest_key) {
            Ok(Some(signer)) => {
                self.newest_key = position(&self.keys, signer);
                self.last_rejection = None;
            }
            Ok(None) => {}
            Err(reason) => self.handle_rejected(reason),
        }
    }

    /// The newest order with this node's bundle.
    pub const fn bundle_order(&self) -> Option<&BundleOrder> {
        self.bundles.order.as_ref()
    }

    /// Whether the topic or the ledger has an order of a key that follows `signer`.
    pub fn has_retired(&self, signer: PublicKey, ledger: &Ledger) -> bool {
        position(&self.keys, signer) < self.newest_key || ledger.has_retired(&self.keys, signer)
    }

    /// The keys whose orders it takes.
    pub fn keys(&self) -> &[PublicKey] {
        &self.keys
    }

    /// Takes the present `fleet.keys`. Returns whether they have changed, so that the topic must be
    /// read again from its start.
    pub fn set_keys(&mut self, keys: &[PublicKey]) -> bool {
        if self.keys == keys {
            return false;
        }
        self.newest_key = None;
        self.keys = keys.to_vec();
        self.handle_topic_reset();
        true
    }
}

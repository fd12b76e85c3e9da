//! The newest order for one node's bundle, and its result, as read from the site's topic.

use super::order::{BundleOrder, record_key, result_key};
use crate::key::PublicKey;
use crate::ledger::position;
use crate::order::{OrderResult, Rejection};

/// The part of an [`crate::Inbox`] for the records `bundle.NODE` and `bundle.NODE.result`.
#[derive(Debug, Default)]
pub struct Mailbox {
    /// The name of the node; `None` if it was not installed from a bundle.
    pub node: Option<String>,
    /// The last result in the topic.
    pub published: Option<OrderResult>,
    /// The valid order of the highest rank.
    pub(crate) order: Option<BundleOrder>,
}

impl Mailbox {
    /// Takes any record of the topic, and returns its signer if it is a new order for this node.
    /// `newest_key` is the position of the latest key that has signed an order.
    pub(crate) fn handle_record(
        &mut self,
        (key, value): (&[u8], Option<&[u8]>),
        site: &str,
        keys: &[PublicKey],
        newest_key: Option<usize>,
    ) -> Result<Option<PublicKey>, Rejection> {
        let Some(node) = &self.node else {
            return Ok(None);
        };
        if key == result_key(node).as_bytes() {
            self.published = value.and_then(OrderResult::decode);
        }
        let Some(value) = value.filter(|_| key == record_key(node).as_bytes()) else {
            return Ok(None);
        };
        let order = BundleOrder::verify(value, keys, site, node)?;
        if position(keys, order.signer) < newest_key {
            return Err(Rejection::Retired);
        }
        if let Some(kept) = &self.order
            && kept.signer == order.signer
            && kept.header.serial > order.header.serial
        {
            return Err(Rejection::Old);
        }
        Ok(Some(self.order.insert(order).signer))
    }

    /// The topic is read again from its start.
    pub(crate) fn clear(&mut self) {
        self.order = None;
        self.published = None;
    }
}

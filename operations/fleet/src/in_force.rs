//! Which order is in force, as the topic of orders says it to a new or restored gateway.
//!
//! The newest order is no evidence: it may have been refused, and compaction removes the one before
//! it. So each result for settings carries a copy of the signed order that is in force.
//!
//! Invariants        1. results are not signed, so a copy counts only with a valid signature.
//!                   2. a copy never replaces an order of a higher rank.
//!                   3. a retired key's order counts only if it precedes the retirement.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::key::PublicKey;
use crate::ledger::{Claim, position};
use crate::order::{Order, OrderResult};

/// The settings that a site has in force, as a part of its results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsReport {
    /// The serial of the last order that was applied; 0 if there was none.
    pub serial: u64,
    /// The value of that order's record in Base64, unless the site does not have it.
    pub order: Option<String>,
    /// How the settings relate to that order.
    #[serde(default)]
    pub local: LocalChanges,
}

/// How a node's settings relate to the order in force.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalChanges {
    /// `fleet.mirror` has the address and login of the node's own files.
    #[serde(rename = "own_connection")]
    pub has_own_connection: bool,
    /// Something else was changed at the site.
    #[serde(rename = "changed")]
    pub is_changed: bool,
}

/// What a node knows of its settings, apart from the ledger.
#[derive(Clone, Debug, Default)]
pub struct LocalState {
    /// The node has never had the site's settings, and holds its records.
    pub is_new: bool,
    /// The record of the order in force, if the catalog has it.
    pub stored_order: Option<Vec<u8>>,
    /// `None` while the node does not run the settings of the catalog.
    pub changes: Option<LocalChanges>,
}

/// Why a gateway cannot take the settings that were in force at its site.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MissingSettings {
    /// The topic has no copy that the node can verify.
    #[error("the centre lacks the order that was in force, or its key is not in fleet.keys")]
    NoOrder,
    /// Whoever has stolen a key could have written the copy.
    #[error("the order that was in force was signed with a key that is now retired")]
    Retired,
    /// No order has the settings.
    #[error("the settings were changed at the site after the last order")]
    ChangedLocally,
    /// The checks of an apply have failed.
    #[error("this gateway refuses the settings that were in force: {0}")]
    Refused(String),
}

/// A verified order, with the value of its record.
#[derive(Clone, Debug)]
pub(crate) struct SignedOrder {
    pub(crate) order: Order,
    pub(crate) claim: Claim,
    pub(crate) value: Vec<u8>,
}

/// What the results in the topic say about the order in force.
#[derive(Debug, Default)]
pub(crate) enum Evidence {
    /// Nothing suggests that an order was ever applied.
    #[default]
    None,
    Order(Box<SignedOrder>, LocalChanges),
    /// With the report that could not be used, which later results pass on.
    Unusable(MissingSettings, Option<SettingsReport>),
}

impl SettingsReport {
    pub(crate) fn new(serial: u64, value: Option<&[u8]>, local: LocalChanges) -> Self {
        Self {
            serial,
            order: value.map(|value| STANDARD.encode(value)),
            local,
        }
    }

    pub(crate) fn order_value(&self) -> Option<Vec<u8>> {
        STANDARD.decode(self.order.as_ref()?).ok()
    }
}

impl Evidence {
    /// Takes the next result for settings. `newest` is the topic's order for settings, and `copy`
    /// is the order within the result.
    pub(crate) fn handle_result(
        &mut self,
        keys: &[PublicKey],
        result: &OrderResult,
        newest: Option<&SignedOrder>,
        copy: Result<SignedOrder, MissingSettings>,
    ) {
        let (serial, local) = match &result.in_force {
            Some(report) if report.serial == 0 => return,
            Some(report) => (report.serial, report.local),
            // Release 0.4.0 reports nothing, so its refusal may hide an earlier order.
            None if result.is_success() => (result.serial, LocalChanges::default()),
            None => {
                if matches!(self, Self::None) {
                    *self = Self::Unusable(MissingSettings::NoOrder, None);
                }
                return;
            }
        };
        let mut seen = newest.into_iter().chain(self.order());
        let seen = seen.find(|signed| signed.claim.serial == serial && signed.order.is_allowed());
        let rank = |claim: &Claim| (position(keys, claim.signer), claim.serial);
        let known_rank = self.order().map(|known| rank(&known.claim));
        *self = match seen.cloned().map_or(copy, Ok) {
            Ok(signed) if Some(rank(&signed.claim)) < known_rank => return,
            Ok(signed) => Self::Order(Box::new(signed), local),
            Err(cause) => Self::Unusable(cause, result.in_force.clone()),
        };
    }

    pub(crate) fn order(&self) -> Option<&SignedOrder> {
        match self {
            Self::Order(signed, _) => Some(signed),
            Self::None | Self::Unusable(..) => None,
        }
    }

    /// The report that leaves this evidence as it is.
    pub(crate) fn report(&self) -> Option<SettingsReport> {
        match self {
            Self::None => Some(SettingsReport::default()),
            Self::Order(signed, local) => {
                let serial = signed.claim.serial;
                Some(SettingsReport::new(serial, Some(&signed.value), *local))
            }
            Self::Unusable(_, report) => report.clone(),
        }
    }
}

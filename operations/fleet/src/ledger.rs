//! The newest orders that a site has accepted, as one entry of its catalog.
//!
//! Orders rank by the position of their key in `fleet.keys`, and then by serial. The entry holds
//! keys and not positions, because the list can be edited. A key that has left it ranks lowest.

use crate::key::PublicKey;
use crate::order::Slot;

const FORMAT: u8 = 1;

/// A node's claim to run an order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// The key that signed the order.
    pub signer: PublicKey,
    /// The serial of the order; 0 stands for no order.
    pub serial: u64,
    /// The node that runs it.
    pub node: i32,
}

/// The last order that has put settings in force.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InForce {
    /// The serial of the order; 0 stands for no order.
    pub serial: u64,
    /// The revision that stored its settings.
    pub revision: u64,
}

/// How an order compares with those that the site has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The order may run.
    New,
    /// The order is the newest of its slot, and this node has accepted it.
    AcceptedBy(i32),
    /// A higher serial of the same key was accepted.
    Old,
    /// An order of a later key was accepted, in either slot.
    Retired,
}

/// The accepted orders of a site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    settings: Claim,
    request: Claim,
    in_force: InForce,
}

/// The rank of a key. `None`, for one that is not listed, is the lowest.
pub(crate) fn position(keys: &[PublicKey], key: PublicKey) -> Option<usize> {
    keys.iter().position(|listed| *listed == key)
}

impl Ledger {
    /// Compares an order with the accepted ones. `keys` is `fleet.keys`.
    pub fn standing(&self, keys: &[PublicKey], slot: Slot, claim: &Claim) -> Standing {
        let accepted = match slot {
            Slot::Settings => self.settings,
            Slot::Request => self.request,
        };
        let is_same_key = accepted.signer == claim.signer;
        if is_same_key && accepted.serial == claim.serial {
            Standing::AcceptedBy(accepted.node)
        } else if self.has_retired(keys, claim.signer) {
            Standing::Retired
        } else if is_same_key && accepted.serial > claim.serial {
            Standing::Old
        } else {
            Standing::New
        }
    }

    /// Whether an order of a key that follows `signer` in `keys` was accepted.
    pub fn has_retired(&self, keys: &[PublicKey], signer: PublicKey) -> bool {
        let newest_key =
            position(keys, self.settings.signer).max(position(keys, self.request.signer));
        position(keys, signer) < newest_key
    }

    /// The ledger with this order accepted; `None` unless the order is [`Standing::New`].
    /// `revision` is that of the settings which the same commit puts in force.
    pub fn accept(
        mut self,
        keys: &[PublicKey],
        slot: Slot,
        claim: Claim,
        revision: Option<u64>,
    ) -> Option<Self> {
        if self.standing(keys, slot, &claim) != Standing::New {
            return None;
        }
        match slot {
            Slot::Settings => self.settings = claim,
            Slot::Request => self.request = claim,
        }
        if let Some(revision) = revision {
            let serial = claim.serial;
            self.in_force = InForce { serial, revision };
        }
        Some(self)
    }

    /// This ledger with the orders for settings of `other`.
    #[must_use]
    pub const fn with_settings_of(mut self, other: &Self) -> Self {
        self.settings = other.settings;
        self.in_force = other.in_force;
        self
    }

    /// The last order that has put settings in force, if there was one.
    pub fn in_force(&self) -> Option<InForce> {
        (self.in_force.serial > 0).then_some(self.in_force)
    }

    /// Whether someone at the site has replaced the settings of the last order. `applied` is the
    /// revision that stored the settings in force, or `None` for the nodes' files.
    pub fn is_changed_locally(&self, applied: Option<u64>) -> bool {
        (self.in_force()).is_some_and(|ordered| applied != Some(ordered.revision))
    }

    /// The value of the entry.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        for claim in [self.settings, self.request] {
            bytes.extend(claim.signer.0);
            bytes.extend(claim.serial.to_be_bytes());
            bytes.extend(claim.node.to_be_bytes());
        }
        bytes.extend(self.in_force.serial.to_be_bytes());
        bytes.extend(self.in_force.revision.to_be_bytes());
        bytes
    }

    /// Reads the entry; `None` if a newer release has written it.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes.strip_prefix(&[FORMAT])?;
        let ledger = Self {
            settings: take_claim(&mut rest)?,
            request: take_claim(&mut rest)?,
            in_force: InForce {
                serial: u64::from_be_bytes(take(&mut rest)?),
                revision: u64::from_be_bytes(take(&mut rest)?),
            },
        };
        rest.is_empty().then_some(ledger)
    }
}

fn take_claim(rest: &mut &[u8]) -> Option<Claim> {
    Some(Claim {
        signer: PublicKey(take(rest)?),
        serial: u64::from_be_bytes(take(rest)?),
        node: i32::from_be_bytes(take(rest)?),
    })
}

fn take<const BYTES: usize>(rest: &mut &[u8]) -> Option<[u8; BYTES]> {
    let (field, after) = rest.split_first_chunk::<BYTES>()?;
    *rest = after;
    Some(*field)
}

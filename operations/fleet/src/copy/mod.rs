//! The sealed copy of a single gateway's settings and users, which the centre keeps for a new card.
//!
//! [`Contents`] are sealed into one record of the site's topic of orders. The [`Keeper`] decides
//! when a gateway restores that record, when it holds its records back, and when it writes a new
//! one. No clock takes part in those decisions.
//!
//! Layout            docs/formats/site-copy.md

mod keeper;
mod record;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use kafka_lite::serialize::{append_postcard, to_postcard};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

pub use self::keeper::{Card, Keeper, Merge, Restore, Step, Unrestored, WriteDelay};
pub use self::record::{Header, RECORD_KEY, Stored};

/// The catalog's space for [`Checkpoint`] and [`Pending`].
pub const SPACE: &str = "copy";
/// The key of the [`Checkpoint`].
pub const CHECKPOINT_KEY: &str = "checkpoint";
/// The key of [`Pending`]. An apply deletes it, and so ends the restore.
pub const PENDING_KEY: &str = "pending";

const FORMAT: u8 = 1;

/// Entries of the catalog, by space and key.
pub type Entries = BTreeMap<(String, String), Vec<u8>>;

type Digest = [u8; 16];

/// What a new card needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The applied settings with their history, and the recorded keys of the mirrors.
    pub settings: Entries,
    /// The deployed built-ins.
    pub transforms: Entries,
    /// The users and ACLs; `None` if they do not fit into the record.
    pub access: Option<Entries>,
    /// The transforms in force that may keep something from a destination.
    pub redactions: Vec<Redaction>,
    /// The serial of the gateway's bundle. A change of this alone causes no write.
    pub bundle_serial: u64,
}

/// A transform without which records must not leave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redaction {
    name: String,
    digest: Digest,
    origin: Origin,
}

/// Where a new card can get a redaction apart from the copy. A later one is harder to get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Origin {
    /// The bundle has it.
    Bundle,
    /// The order in force has it.
    Order,
    /// It was applied, deployed or written into a file at the site.
    Site,
}

/// The copy that this gateway has last restored, or has begun to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    counter: u64,
    digests: Digests,
}

/// What remains of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pending {
    /// The gateway could not use the settings yet.
    Settings,
    /// It has yet to show that it has all redactions.
    Redactions,
}

/// One digest for each part of the [`Contents`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Digests {
    settings: Digest,
    transforms: Digest,
    access: Digest,
    redactions: Digest,
}

fn digest_of(value: &impl Serialize) -> Digest {
    let whole = digest(&SHA256, &to_postcard(value));
    whole.as_ref().first_chunk().copied().unwrap_or_default()
}

impl Redaction {
    /// `definition` is all that decides what the transform does. Its name is only for messages.
    pub fn new(name: &str, definition: &impl Serialize, origin: Origin) -> Self {
        Self {
            name: name.to_owned(),
            digest: digest_of(definition),
            origin,
        }
    }
}

impl Contents {
    fn digests(&self) -> Digests {
        Digests {
            settings: digest_of(&self.settings),
            transforms: digest_of(&self.transforms),
            access: digest_of(&self.access),
            redactions: digest_of(&self.redactions),
        }
    }

    /// Whether a card with the same bundle would need nothing from it.
    fn is_empty(&self) -> bool {
        self.settings.is_empty()
            && self.transforms.is_empty()
            && self.access.as_ref().is_none_or(Entries::is_empty)
            && self.origin() == Origin::Bundle
    }

    /// The latest [`Origin`] among the redactions; the first without any.
    fn origin(&self) -> Origin {
        let origins = self.redactions.iter().map(|redaction| redaction.origin);
        origins.max().unwrap_or(Origin::Bundle)
    }

    /// A redaction that `own` lacks. A newer bundle may change or remove those of an older one.
    fn redaction_missing_in(&self, own: &Self) -> Option<&Redaction> {
        let has_newer_bundle = own.bundle_serial > self.bundle_serial;
        self.redactions.iter().find(|wanted| {
            let is_withdrawn = has_newer_bundle && wanted.origin == Origin::Bundle;
            let mut present = own.redactions.iter();
            !is_withdrawn && present.all(|redaction| redaction.digest != wanted.digest)
        })
    }
}

impl Checkpoint {
    /// The counter of the copy.
    pub const fn counter(&self) -> u64 {
        self.counter
    }

    /// The value of the entry.
    pub fn encode(&self) -> Vec<u8> {
        append_postcard(vec![FORMAT], self)
    }

    /// `None` if a newer release has written the entry.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
    }
}

impl Pending {
    /// The value of the entry.
    pub fn encode(self) -> Vec<u8> {
        vec![u8::from(self == Self::Settings)]
    }

    /// Reads the entry.
    pub const fn decode(bytes: &[u8]) -> Self {
        match bytes {
            [1] => Self::Settings,
            _ => Self::Redactions,
        }
    }
}

//! Whether a member runs release 0.8.0 or a later one.
//!
//! Releases from 0.2.0 on all offer protocol version 3. Those after 0.8.0 say so in their greeting.
//! Release 0.8.0 registers its logins together with its host name, and older ones only the latter.

use kafka_lite::catalog::{CatalogSnapshot, OLDEST_MEMBER_VERSION};
use serde::{Deserialize, Deserializer, Serialize};

use super::copies::Credentials;
use crate::link::NodeCard;

/// The catalog's space with the host name of each node. The key is the node id in decimal.
pub const HOSTS_SPACE: &str = "hosts";

/// One byte under the same key: 1 if a listener of the node authenticates, else 0.
pub const LOGINS_SPACE: &str = "logins";

/// What follows a greeting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GreetingAppendix {
    /// What speaks for the sender.
    pub credentials: Credentials,
    /// The sender's release is later than 0.8.0, whose greeting ends before this field.
    #[serde(deserialize_with = "false_if_absent")]
    pub is_after_0_8: bool,
}

fn false_if_absent<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Ok(bool::deserialize(deserializer).unwrap_or(false))
}

/// What is known about the release of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRelease {
    /// It is 0.8.0 or later.
    Supported,
    /// The node has yet to register, for which it needs links. It gets no vote until then.
    Unknown,
    /// The node gets no links.
    TooOld,
}

impl MemberRelease {
    /// That of the sender of a greeting. `catalog` is `None` until the receiver has one.
    pub fn of(
        catalog: Option<&CatalogSnapshot>,
        card: &NodeCard,
        appendix: GreetingAppendix,
    ) -> Self {
        let has_entry = |space| {
            catalog.is_some_and(|catalog| catalog.entry(space, &card.node.to_string()).is_some())
        };
        if appendix.is_after_0_8 || has_entry(LOGINS_SPACE) {
            Self::Supported
        } else if card.versions.max < OLDEST_MEMBER_VERSION || has_entry(HOSTS_SPACE) {
            Self::TooOld
        } else {
            Self::Unknown
        }
    }
}

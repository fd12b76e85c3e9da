//! Renewals: a node's bundle, encrypted and sent as an order.
//!
//! A [`BundleOrder`] carries the bundle. On a gateway, the [`Mailbox`] keeps the newest one, and
//! [`Renewals`] says which files are in force and which login is yet to be proven. At the centre,
//! a [`Delivery`] follows the orders of one site, and a [`Target`] makes them part of a rollout.

pub mod cluster_secret;
mod delivery;
pub mod keys;
mod mailbox;
mod order;
mod state;
mod target;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::delivery::Delivery;
pub use self::mailbox::Mailbox;
pub use self::order::{BundleOrder, Header, Secret, record_key, result_key};
pub use self::state::{Decision, Renewals};
pub use self::target::Target;

/// How far a node is with its newest bundle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The node uses the login of the bundle.
    Proven,
    /// The centre refuses only the password of that login, so the node still uses an earlier one.
    Stored,
    /// The node has refused the last bundle that it was sent, or its login.
    Refused,
    /// The node takes no orders.
    NoOrders,
    /// The node was not installed from a bundle with a secret.
    #[default]
    NoSecret,
}

/// The field `renewal` of a status record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// How far the node is.
    pub state: Phase,
    /// The name of the node in its bundle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The serial of the newest bundle that it has taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bundle: Option<u64>,
}

/// The body of a successful result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// [`Phase::Proven`] or [`Phase::Stored`].
    pub state: Phase,
    /// Lines for the operator, such as why the new login does not work.
    pub details: Vec<String>,
}

impl Phase {
    /// Its name in JSON and in tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Proven => "proven",
            Self::Stored => "stored",
            Self::Refused => "refused",
            Self::NoOrders => "no-orders",
            Self::NoSecret => "no-secret",
        }
    }
}

impl Status {
    /// Why a node with this status cannot be renewed. Releases before 0.5.0 report none.
    pub fn obstacle(status: Option<&Self>) -> Option<&'static str> {
        match status.map(|status| status.state) {
            None => Some("old release"),
            Some(Phase::NoOrders) => Some("no fleet.keys"),
            Some(Phase::NoSecret) => Some("no order.secret"),
            Some(Phase::Proven | Phase::Stored | Phase::Refused) => None,
        }
    }
}

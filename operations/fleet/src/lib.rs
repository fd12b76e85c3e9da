//! Orders: signed calls of admin routes, which reach a site through a topic at the centre. No I/O.
//!
//! An [`Order`] is signed with a [`SigningKey`]. On a gateway, the [`Inbox`] decides which order
//! runs and which result is published, and the [`Ledger`] in the catalog keeps an order from
//! running twice. At the centre, [`rollout`] decides which sites get a change, and when.
//! A [`renewal`] is an order that carries the [`bundle`] of one node. The [`modules`] that an order
//! names travel beside it. A single gateway keeps a [`copy`] of its settings in the same topic.
//!
//! The layouts are in docs/formats/fleet-orders.md.

#![forbid(unsafe_code)]

pub mod advice;
pub mod bundle;
pub mod bundle_modules;
pub mod copy;
mod gate;
mod in_force;
mod inbox;
mod key;
mod ledger;
pub mod limits;
pub mod modules;
mod order;
pub mod refusal;
pub mod renewal;
pub mod rollout;
#[cfg(test)]
mod tests;

pub use self::gate::{Gate, OrderHold};
pub use self::in_force::{LocalChanges, LocalState, MissingSettings, SettingsReport};
pub use self::inbox::{Action, Inbox, Readiness};
pub use self::key::{PublicKey, SigningKey};
pub use self::ledger::{Claim, InForce, Ledger, Standing};
pub use self::order::{Order, OrderResult, Rejection, Slot};

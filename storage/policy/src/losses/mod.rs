//! The site's list of acknowledged records that did not reach a recipient.
//!
//! Each node writes one bounded list and keeps copies of the other nodes' lists. So recording needs
//! neither a majority nor space in a topic, and any node can report for the site.
//!
//! Reading order     [`Loss`], `list`, [`Ledger`], [`Report`].
//! Layout            docs/formats/losses.md

mod entry;
mod ledger;
mod list;
mod report;
#[cfg(test)]
mod tests;

pub use entry::{Cause, Certainty, Loss, LostFrom, Recipient, RecipientKind};
pub use ledger::{CURSOR_PREFIX, Ledger, Versions};
pub use report::{Report, Row};

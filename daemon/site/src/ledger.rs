//! The site's [`Ledger`] of orders from the centre, in the catalog.

use std::rc::Rc;

use daemon_config::site::edits::use_current_login;
use daemon_config::site::history::History;
use daemon_config::site::parse_stored;
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_node::site::{Refusal, members};
use daemon_runtime::task;
use fleet::{Claim, Ledger, PublicKey, Slot};
use kafka_lite::catalog::CatalogSnapshot;

use super::apply::commit_entries;

/// It is not the space of the settings, where each change restarts what depends on them.
pub const SPACE: &str = "fleet";
/// The key of the ledger.
pub const KEY: &str = "ledger";

/// An entry to commit: its space, its key and its value.
pub type Entry = (&'static str, String, Option<Vec<u8>>);

/// An order that this node is about to run.
#[derive(Clone, Debug)]
pub struct Ticket {
    /// `fleet.keys`
    pub keys: Vec<PublicKey>,
    /// The slot of the order.
    pub slot: Slot,
    /// Its signer and serial, and this node.
    pub claim: Claim,
    /// Whether its settings may replace those that were changed at the site.
    pub overwrite: bool,
    /// Its settings have been in force before, so their uplinks need not work.
    pub is_restore: bool,
}

impl Ticket {
    /// The entry that accepts the order, with the revision of the settings that it puts in force.
    pub(super) fn entry(
        &self,
        catalog: &CatalogSnapshot,
        revision: Option<u64>,
    ) -> Result<Entry, Refusal> {
        let ledger = stored(catalog).map_err(Refusal::Unavailable)?;
        let next = ledger.accept(&self.keys, self.slot, self.claim, revision);
        let taken = || Refusal::Unavailable("another node has taken the order".to_owned());
        Ok((
            SPACE,
            KEY.to_owned(),
            Some(next.ok_or_else(taken)?.encode()),
        ))
    }
}

pub(super) fn stored(catalog: &CatalogSnapshot) -> Result<Ledger, String> {
    let ledger =
        (catalog.entry(SPACE, KEY)).map_or_else(|| Some(Ledger::default()), Ledger::decode);
    ledger.ok_or_else(|| "the serials of orders have the format of a newer release".to_owned())
}

/// The value of a ledger without its request, which changes too often for the gateway's copy.
pub fn of_settings(catalog: &CatalogSnapshot) -> Option<Vec<u8>> {
    encode_unless_empty(Ledger::default().with_settings_of(&stored(catalog).ok()?))
}

/// The value of the ledger with the result of an earlier [`of_settings`].
pub fn with_settings(catalog: &CatalogSnapshot, saved: Option<&[u8]>) -> Option<Vec<u8>> {
    let saved = saved.and_then(Ledger::decode).unwrap_or_default();
    encode_unless_empty(stored(catalog).unwrap_or_default().with_settings_of(&saved))
}

fn encode_unless_empty(ledger: Ledger) -> Option<Vec<u8>> {
    (ledger != Ledger::default()).then(|| ledger.encode())
}

/// The ledger and the nodes that are up. It is current if this node reaches a majority.
///
/// # Errors
/// A newer release has written the ledger.
#[inline(never)]
pub fn read(shard: Rc<Shard>) -> impl Future<Output = Result<(Ledger, Vec<i32>), String>> {
    task::boxed(async move {
        // An outdated ledger is safe, because each commit checks the current one.
        let _no_majority: Result<(), _> = controller::catch_up(&shard).await;
        let catalog = shard.catalog();
        Ok((stored(&catalog)?, members(&shard, &catalog).0))
    })
}

/// Commits only the serial of an order.
///
/// # Errors
/// The order is not new, or the catalog cannot be changed now.
#[inline(never)]
pub fn accept(shard: Rc<Shard>, ticket: Ticket) -> impl Future<Output = Result<(), Refusal>> {
    task::boxed(async move {
        commit_entries(&shard, move |catalog| {
            Ok(vec![ticket.entry(catalog, None)?])
        })
        .await
    })
}

/// The serial of the last order that has put settings in force, and whether they have been changed
/// since: by an apply or a rollback at the site, or by an edit of this node's files.
pub fn serial_in_force(shard: &Shard) -> Option<(u64, bool)> {
    let catalog = shard.catalog();
    let ledger = stored(&catalog).ok()?;
    let (ordered, history) = (ledger.in_force()?, History::of(&catalog).ok()?);
    let is_edited = || {
        let (revision, text) = history.text(&catalog).ok()??;
        let (source, settings) = (shard.process().site_source(), shard.process().settings());
        let mut applied = parse_stored(text, revision).ok()?.site_text;
        // A renewal is not a change at the site.
        let fleet_mirror = settings.fleet.mirror.as_deref();
        use_current_login(&mut applied, &settings.site_text, fleet_mirror);
        let applied = applied.to_stored();
        let is_current = source.applied == Some(revision) && source.error.is_none();
        Some(is_current && settings.site_text.to_stored() != applied)
    };
    let is_changed = ledger.is_changed_locally(history.applied()) || is_edited() == Some(true);
    Some((ordered.serial, is_changed))
}

/// That serial, unless the settings have been changed since.
pub fn unchanged_order(shard: &Shard) -> Option<u64> {
    let (serial, is_changed) = serial_in_force(shard)?;
    (!is_changed).then_some(serial)
}

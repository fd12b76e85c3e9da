//! The signed order that is in force, in the catalog, for a topic of orders that lacks it.
//!
//! Layout            docs/formats/fleet-orders.md

use std::rc::Rc;

use daemon_config::site::history::History;
use daemon_config::site::{SiteText, parse_stored};
use daemon_node::shard::Shard;
use daemon_node::site::Refusal;
use daemon_runtime::task;
use fleet::{Ledger, LocalChanges, LocalState};
use kafka_lite::catalog::CatalogSnapshot;

use super::apply::commit_entries;
use super::ledger;

const SPACE: &str = "fleet-order";
const FORMAT: u8 = 1;

/// An order can be larger than an entry.
const PART_BYTES: usize = 48 << 10;

fn header(serial: u64) -> Vec<u8> {
    [[FORMAT].as_slice(), &serial.to_be_bytes()].concat()
}

/// What this node knows of the order that `ledger` has in force. `own` is what its files say.
pub fn local_state(shard: &Shard, ledger: &Ledger, own: &SiteText) -> LocalState {
    let catalog = shard.catalog();
    let stored = Vec::from_iter(catalog.entries(SPACE).map(|(_, part)| part)).concat();
    let in_force = ledger.in_force();
    let value = in_force.and_then(|order| stored.strip_prefix(header(order.serial).as_slice()));
    LocalState {
        is_new: shard.process().site.is_awaiting_orders(),
        stored_order: value.map(<[u8]>::to_vec),
        changes: local_changes(shard, ledger, own),
    }
}

fn local_changes(shard: &Shard, ledger: &Ledger, own: &SiteText) -> Option<LocalChanges> {
    let catalog = shard.catalog();
    let history = History::of(&catalog).ok()?;
    let source = shard.process().site_source();
    if source.applied != history.applied() || source.error.is_some() {
        return None;
    }
    if ledger.is_changed_locally(history.applied()) {
        return Some(LocalChanges {
            has_own_connection: false,
            is_changed: true,
        });
    }
    let mirror = shard.config().fleet.mirror.as_deref()?;
    let (revision, text) = history.text(&catalog).ok()??;
    let ordered = parse_stored(text, revision).ok()?.site_text;
    let running = &shard.process().settings().site_text;
    Some(LocalChanges {
        has_own_connection: running
            .with_connection_of(own, mirror)
            .has_same_values(running),
        is_changed: !ordered
            .with_connection_of(running, mirror)
            .has_same_values(running),
    })
}

/// Stores the record of the order with this serial.
///
/// # Errors
/// Another order is in force, or the catalog cannot be changed now.
#[inline(never)]
pub fn store(
    shard: Rc<Shard>,
    serial: u64,
    value: Vec<u8>,
) -> impl Future<Output = Result<(), Refusal>> {
    let bytes = [header(serial), value].concat();
    let plan = move |catalog: &CatalogSnapshot| {
        let ledger = ledger::stored(catalog).map_err(Refusal::Unavailable)?;
        if ledger.in_force().map(|order| order.serial) != Some(serial) {
            return Err(Refusal::Unavailable("another order is in force".to_owned()));
        }
        let mut entries = Vec::new();
        for (index, part) in bytes.chunks(PART_BYTES).enumerate() {
            entries.push((SPACE, format!("{index:04}"), Some(part.to_vec())));
        }
        for (key, _) in catalog.entries(SPACE).skip(entries.len()) {
            entries.push((SPACE, key.to_owned(), None));
        }
        Ok(entries)
    };
    task::boxed(async move { commit_entries(&shard, plan).await })
}

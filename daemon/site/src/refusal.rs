//! Changes of the catalog's entry about refused settings. The rules are in [`fleet::refusal`].

use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_node::site::Refusal;
use daemon_runtime::task;
use fleet::refusal::{KEY, RefusedOrder, SPACE};
use kafka_lite::catalog::CatalogSnapshot;

use super::apply::commit_entries;
use super::ledger::Entry;

fn entry(refused: Option<&RefusedOrder>) -> Entry {
    (SPACE, KEY.to_owned(), refused.map(RefusedOrder::encode))
}

/// What a commit of settings also writes, if the catalog has a refusal.
pub(super) fn after_change(catalog: &CatalogSnapshot, is_ordered: bool) -> Option<Entry> {
    let remaining = RefusedOrder::stored(catalog)?.after_change(is_ordered);
    Some(entry(remaining.as_ref()))
}

/// Replaces the entry `read` by `wanted`.
///
/// # Errors
/// The entry has changed meanwhile, or the catalog cannot be changed now.
#[inline(never)]
pub fn replace(
    shard: Rc<Shard>,
    read: Option<RefusedOrder>,
    wanted: Option<RefusedOrder>,
) -> impl Future<Output = Result<(), Refusal>> {
    let plan = move |catalog: &CatalogSnapshot| match RefusedOrder::stored(catalog) == read {
        true => Ok(vec![entry(wanted.as_ref())]),
        false => Err(Refusal::Unavailable("it has changed meanwhile".to_owned())),
    };
    task::boxed(async move { commit_entries(&shard, plan).await })
}

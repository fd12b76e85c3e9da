//! Records which topics hold copies of redacted records. They then keep the redaction after the
//! transform that wrote them is gone.
//!
//! Layout: `docs/formats/transforms.md`.

use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use transform::redaction::Lineage;

use super::limits::BACKOFF;
use super::{TransformService, manage};

/// The key is `INPUT/OUTPUT`, and the value the output topic's id.
const COPIES: &str = "transforms.copies";

/// The input and the output of each recorded copy whose output topic still exists.
pub(super) fn stored(catalog: &CatalogSnapshot) -> Vec<(&str, &str)> {
    let entries = catalog.entries(COPIES);
    entries.filter_map(|entry| decode(catalog, entry)).collect()
}

fn decode<'a>(
    catalog: &CatalogSnapshot,
    (key, id): (&'a str, &[u8]),
) -> Option<(&'a str, &'a str)> {
    let (input, output) = key.split_once('/')?;
    (catalog.topic(output)?.topic_id == id).then_some((input, output))
}

/// Runs on shard 0.
pub(super) async fn record(shard: Rc<Shard>) {
    let service = shard.service::<TransformService>();
    loop {
        let seen = service.changed.seen();
        service.refresh(&shard);
        let new = unrecorded(&shard);
        if new.is_empty() {
            service.changed.after(seen).await;
            continue;
        }
        let changed = manage::change(&shard, move |catalog| {
            let stale = catalog
                .entries(COPIES)
                .filter(|one| decode(catalog, *one).is_none());
            let removed = stale.map(|(key, _)| (COPIES, key.to_owned(), None));
            let added = new
                .iter()
                .map(|(key, id)| (COPIES, key.clone(), Some(id.to_vec())));
            Ok(removed.chain(added).collect())
        });
        if changed.await.is_err() {
            task::sleep(BACKOFF.1).await;
        }
    }
}

fn unrecorded(shard: &Shard) -> Vec<(String, [u8; 16])> {
    let (all, catalog) = (shard.service::<TransformService>().all(), shard.catalog());
    let known = stored(&catalog);
    let lineage = Lineage::new(all.iter().map(|one| one.definition()), &known);
    let new = lineage
        .redacted_copies()
        .into_iter()
        .filter(|one| !known.contains(one));
    new.filter_map(|(input, output)| {
        Some((format!("{input}/{output}"), catalog.topic(output)?.topic_id))
    })
    .collect()
}

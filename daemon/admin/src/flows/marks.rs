//! Stores in the catalog which fields of the flows work, so that a restart does not forget it.
//!
//! A node writes a mark only when its own evidence changes. Nodes that disagree therefore do not
//! keep overwriting each other.
//!
//! Layout: `docs/formats/catalog.md`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_node::health::FIELDS_CHANGED;
use daemon_node::shard::Shard;
use health::flows::field_marks;
use tokio::time::sleep;
use tracing::{debug, info};

use crate::Admin;
use crate::limits::{FIELD_MARK_PAUSE, FIELD_MARK_RETRY_INTERVAL, FIELD_MARKS_MAX};

pub(super) const SPACE: &str = "flows.fields";
const VERSION: u8 = 1;

/// See [`field_marks`].
type Marks = BTreeMap<String, Option<bool>>;

/// Follows the changes, for ever.
pub(crate) async fn keep(admin: Arc<Admin>) {
    let mut stored = Marks::new();
    loop {
        FIELDS_CHANGED.notified().await;
        while let Err(reason) = Box::pin(update(&admin, &mut stored)).await {
            debug!(reason, "the marks of the flows are not stored yet");
            sleep(FIELD_MARK_RETRY_INTERVAL).await;
        }
        sleep(FIELD_MARK_PAUSE).await;
    }
}

async fn update(admin: &Admin, stored: &mut Marks) -> Result<(), String> {
    let flows = super::of_node(admin).await;
    if flows.is_empty() {
        return Err("a shard has not reported its flows".to_owned());
    }
    let marks = field_marks(&flows);
    let (previous, present) = (stored.clone(), marks.clone());
    let task = move |shard| store(shard, previous, present);
    let result = admin.control.run(0, task).await;
    result.map_err(|error| error.to_string())??;
    *stored = marks;
    Ok(())
}

async fn store(shard: Rc<Shard>, previous: Marks, present: Marks) -> Result<(), String> {
    for (key, works) in &present {
        let Some(works) = works.filter(|_| previous.get(key) != Some(works)) else {
            continue;
        };
        let catalog = shard.catalog();
        if works == catalog.entry(SPACE, key).is_some() {
            continue;
        }
        set(&shard, key, works).await?;
        info!(mark = ?key, works, "stored whether a field of a flow works");
        let mut keys = catalog.entries(SPACE).map(|(key, _)| key);
        if catalog.entries(SPACE).count() >= FIELD_MARKS_MAX
            && let Some(unused) = keys.find(|key| !present.contains_key(*key))
        {
            set(&shard, unused, false).await?;
        }
    }
    Ok(())
}

async fn set(shard: &Rc<Shard>, key: &str, works: bool) -> Result<(), String> {
    let value: daemon_node::entries::Update = Box::new(move |_| works.then(|| vec![VERSION]));
    daemon_node::entries::update(shard, SPACE, key.to_owned(), value).await
}

//! Stores the history of the rules in the catalog.

use std::rc::Rc;
use std::sync::Arc;

use daemon_node::controller;
use daemon_node::shard::Shard;
use kafka_lite::catalog::{CatalogSnapshot, Command, Planner};
use mqtt_mapping::history::{History, SPACE};

/// Stores what `edit` makes of the history, if it returns true and `old` is still the stored one.
///
/// # Errors
/// The change was not stored.
pub async fn commit(
    shard: &Rc<Shard>,
    old: &Arc<History>,
    edit: impl Fn(&mut History, &CatalogSnapshot) -> bool + Send + 'static,
) -> Result<(), String> {
    let old = Arc::clone(old);
    let changed = controller::change(shard, move |catalog, context| {
        let (view, mut history) = (catalog.view(), History::clone(&old));
        if view.entries_changed_at(SPACE) != old.version() {
            return (Vec::new(), Err("another change came first".to_owned()));
        }
        if !edit(&mut history, view) {
            return (Vec::new(), Ok(()));
        }
        let layers = view.layers(context.node_id, &context.static_configs);
        let (mut planner, entries) = (Planner::new(catalog, layers), history.encode());
        let removed = view.entries(SPACE).map(|(key, _)| (key, None));
        let removed = removed.filter(|(key, _)| !entries.contains_key(*key));
        let set = entries.iter().map(|(key, value)| (&**key, Some(&**value)));
        let set = set.filter(|(key, value)| view.entry(SPACE, key) != *value);
        let commands: Result<Vec<Command>, _> = removed
            .chain(set)
            .map(|(key, value)| planner.set_entry(SPACE, key, value.map(<[u8]>::to_vec)))
            .collect();
        match commands {
            Ok(commands) => (commands, Ok(())),
            Err(fault) => (Vec::new(), Err(fault.message)),
        }
    });
    let changed = changed.await;
    changed.map_err(|code| format!("the controller failed to store them: {}", code.name()))?
}

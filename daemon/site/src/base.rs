//! Stores the base against which the later edits of a node's files are merged.

use std::rc::Rc;
use std::sync::Arc;

use config::Config;
use config::site::edits::{SPACE, base_entries};
use node::controller;
use node::shard::Shard;
use runtime::task;

/// Stores what this node's `files` say as its base for the settings in force, if that is due.
/// Returns `false` if the controller has not confirmed it.
#[inline(never)]
pub fn store_base(shard: Rc<Shard>, files: Arc<Config>) -> impl Future<Output = bool> {
    task::boxed(async move {
        let node = shard.process().identity.node_id;
        let is_due = !base_entries(&shard.catalog(), node, &files.site_text).is_empty();
        if !is_due || shard.config().is_witness {
            return true;
        }
        let stored = controller::change(&shard, move |catalog, context| {
            let view = catalog.view();
            let layers = view.layers(context.node_id, &context.static_configs);
            let mut planner = context.planner(catalog, layers);
            let entries = base_entries(view, node, &files.site_text).into_iter();
            // The planner reports a refusal. Without a base, each edit is reported as ignored.
            let commands = entries.flat_map(|(key, value)| planner.set_entry(SPACE, &key, value));
            (commands.collect(), ())
        });
        stored.await.is_ok()
    })
}

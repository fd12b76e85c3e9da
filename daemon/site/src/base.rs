//! Stores what follows from a node's files: the base of later edits, and the key of hidden values.

use std::rc::Rc;
use std::sync::Arc;

use daemon_config::Config;
use daemon_config::security::random_bytes;
use daemon_config::site::edits::{SPACE, base_entries};
use daemon_config::site::hidden::{self, TagKey};
use daemon_node::shard::Shard;
use daemon_node::{controller, entries};
use daemon_runtime::task;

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

/// Stores the site's [`TagKey`] once the settings have a hidden value. Returns as [`store_base`].
#[inline(never)]
pub fn store_tag_key(shard: Rc<Shard>, files: Arc<Config>) -> impl Future<Output = bool> {
    task::boxed(async move {
        let is_stored = TagKey::of(&shard.catalog()).is_some();
        if is_stored || shard.config().is_witness || !shard.settings().site_text.has_secrets() {
            return true;
        }
        let Ok(random) = random_bytes() else {
            return false;
        };
        let update = move |stored: Option<&[u8]>| {
            let created = || TagKey::create(random, &files.site_text);
            Some(stored.map_or_else(created, <[u8]>::to_vec))
        };
        let key = hidden::ENTRY.to_owned();
        let stored = entries::update(&shard, hidden::SPACE, key, Box::new(update));
        stored.await.is_ok()
    })
}

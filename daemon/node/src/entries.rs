//! Changes one entry of the catalog, based on its latest value.

use std::rc::Rc;

use daemon_runtime::task;

use crate::controller;
use crate::shard::Shard;

/// Computes the new value of an entry from the stored one; `None` is no entry. It may run twice.
pub type Update = Box<dyn Fn(Option<&[u8]>) -> Option<Vec<u8>> + Send>;

/// Commits the new value, if it differs.
///
/// # Errors
/// Why not, for the operator. The change may still take effect.
pub fn update(
    shard: &Rc<Shard>,
    space: &'static str,
    key: String,
    update: Update,
) -> impl Future<Output = Result<(), String>> + use<> {
    let changed = controller::change(shard, move |catalog, context| {
        let view = catalog.view();
        let stored = view.entry(space, &key);
        let value = update(stored);
        if value.as_deref() == stored {
            return (Vec::new(), Ok(()));
        }
        let layers = view.layers(context.node_id, &context.static_configs);
        let mut planner = context.planner(catalog, layers);
        match planner.set_entry(space, &key, value) {
            Ok(command) => (vec![command], Ok(())),
            Err(fault) => (Vec::new(), Err(fault.message)),
        }
    });
    task::boxed(async move { changed.await.map_err(|code| code.name().to_owned())? })
}

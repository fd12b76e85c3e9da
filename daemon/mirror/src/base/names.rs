//! The catalog's table of renamed mirrors. The rules are those of [`MirrorNames`].

use std::rc::Rc;

use mirror::MirrorNames;
use node::shard::Shard;
use runtime::task;
use tracing::warn;

use crate::base::limits::MIRROR_STATE_RETRY;

const SPACE: &str = "mirror.names";
const KEY: &str = "all";

pub(crate) fn load(shard: &Shard) -> MirrorNames {
    MirrorNames::decode(shard.catalog().entry(SPACE, KEY))
}

/// The name under which a mirror's state is stored.
pub(crate) fn stored_name(shard: &Shard, name: &str) -> String {
    load(shard).stored(name).to_owned()
}

/// Commits a change, and returns when this shard's table needs it no more. `apply` also gets the
/// names of the configured mirrors.
pub(crate) async fn change(
    shard: &Rc<Shard>,
    apply: impl Fn(&mut MirrorNames, &[String]) + Clone + Send + 'static,
) {
    let settings = shard.settings();
    let configured = Vec::from_iter(settings.mirrors.iter().map(|config| config.name.clone()));
    let changed = move |mut names: MirrorNames| {
        apply(&mut names, &configured);
        names
    };
    let is_pending = || changed(load(shard)) != load(shard);
    let mut has_warned = false;
    while is_pending() {
        let changed = changed.clone();
        let update = move |value: Option<&[u8]>| Some(changed(MirrorNames::decode(value)).encode());
        let stored = node::entries::update(shard, SPACE, KEY.to_owned(), Box::new(update));
        if let Err(reason) = stored.await
            && !std::mem::replace(&mut has_warned, true)
        {
            warn!(reason, "failed to store the new name of a mirror; retrying");
        }
        if is_pending() {
            task::sleep(MIRROR_STATE_RETRY).await;
        }
    }
}

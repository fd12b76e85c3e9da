//! The catalog's tables of renamed mirrors and bridges. The rules are those of [`MirrorNames`].

use std::rc::Rc;
use std::sync::Arc;

use daemon_node_base::limits::POSITIONS_RETRY_PAUSE;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use mirror_state::MirrorNames;
use tracing::warn;

use crate::entries;
use crate::shard::Shard;

const KEY: &str = "all";

/// A change of a table, which also gets the names of the configured readers. It may run repeatedly.
pub type Change = Arc<dyn Fn(&mut MirrorNames, &[String]) + Send + Sync>;

/// The readers that can be renamed.
#[derive(Clone, Copy)]
pub enum Table {
    /// `[[mirror]]`
    Mirrors,
    /// `[[mqtt.bridge]]`
    Bridges,
}

impl Table {
    const fn space(self) -> &'static str {
        match self {
            Self::Mirrors => "mirror.names",
            Self::Bridges => "bridge.names",
        }
    }

    /// The table as this catalog has it.
    pub fn load(self, catalog: &CatalogSnapshot) -> MirrorNames {
        MirrorNames::decode(catalog.entry(self.space(), KEY))
    }

    /// The names in this shard's settings.
    pub fn configured(self, shard: &Shard) -> Vec<String> {
        let settings = shard.settings();
        match self {
            Self::Mirrors => {
                Vec::from_iter(settings.mirrors.iter().map(|table| table.name.clone()))
            }
            Self::Bridges => {
                Vec::from_iter(settings.mqtt_bridges.iter().map(|table| table.name.clone()))
            }
        }
    }

    /// Commits a change, and returns when this shard's table needs it no more.
    #[inline(never)]
    pub fn change(self, shard: &Rc<Shard>, apply: Change) -> impl Future<Output = ()> {
        let configured = self.configured(shard);
        let changed = move |mut names: MirrorNames| {
            apply(&mut names, &configured);
            names
        };
        task::boxed(async move {
            let load = || self.load(&shard.catalog());
            let is_pending = || changed(load()) != load();
            let mut has_warned = false;
            while is_pending() {
                let changed = changed.clone();
                let update =
                    move |value: Option<&[u8]>| Some(changed(MirrorNames::decode(value)).encode());
                let stored = entries::update(shard, self.space(), KEY.to_owned(), Box::new(update));
                if let Err(reason) = stored.await
                    && !std::mem::replace(&mut has_warned, true)
                {
                    warn!(reason, "failed to store a new name; retrying");
                }
                if is_pending() {
                    task::sleep(POSITIONS_RETRY_PAUSE).await;
                }
            }
        })
    }
}

//! The entries of the catalog that the copy has, and the change that restores them.

use std::rc::Rc;
use std::sync::Arc;

use daemon_config::local_ports::LocalPorts;
use daemon_config::site::history::History;
use daemon_config::site::{edits, hidden, recorded_keys};
use daemon_node::shard::Shard;
use daemon_node::site::Refusal;
use daemon_site::apply::commit_entries;
use daemon_site::ledger::{self, Entry};
use fleet::copy::{
    CHECKPOINT_KEY, Card, Checkpoint, Contents, Entries, Origin, PENDING_KEY, Pending, Redaction,
    SPACE,
};
use kafka_lite::catalog::{Catalog, CatalogSnapshot, Command, SITE_SPACE};
use security::kafka::management::copy as access;
use transform::progress::{DEPLOYMENTS, PAUSED, RESTORED};
use transform::{Builtin, Definition, Deployment, Place};

/// The spaces of the applied settings. The ledger and the recorded keys belong to them too.
const SETTINGS_SPACES: [&str; 3] = [SITE_SPACE, edits::SPACE, hidden::SPACE];

/// The entry in [`SPACE`] that names the ports without a login which an upgrade has kept.
const PORTS_KEY: &str = "ports";

/// What a shard knows at one moment.
pub(super) struct Snapshot {
    pub(super) catalog: Arc<CatalogSnapshot>,
    /// The declared and the deployed transforms in force.
    transforms: Vec<Deployment>,
    /// The settings in force are those of an order.
    is_ordered: bool,
    local_ports: LocalPorts,
}

/// Changes whenever the entries of a copy do, or an apply ends a restore.
pub(super) fn version(catalog: &CatalogSnapshot) -> u64 {
    let others = [recorded_keys::SPACE, DEPLOYMENTS, PAUSED];
    let spaces = SETTINGS_SPACES.into_iter().chain(access::SPACES);
    let versions = (spaces.chain(others)).map(|space| catalog.entries_changed_at(space));
    versions.max().unwrap_or(0)
}

fn name(space: &str, key: &str) -> (String, String) {
    (space.to_owned(), key.to_owned())
}

fn entries_of(catalog: &CatalogSnapshot, spaces: &[&str]) -> Entries {
    let mut entries = Entries::new();
    for space in spaces {
        for (key, value) in catalog.entries(space) {
            entries.insert(name(space, key), value.to_vec());
        }
    }
    entries
}

fn settings(catalog: &CatalogSnapshot) -> Entries {
    let mut entries = entries_of(catalog, &SETTINGS_SPACES);
    // Every new site has an empty one.
    let recorded = catalog.entry(recorded_keys::SPACE, recorded_keys::ENTRY);
    if let Some(recorded) = recorded.filter(|value| !value.is_empty()) {
        let name = name(recorded_keys::SPACE, recorded_keys::ENTRY);
        entries.insert(name, recorded.to_vec());
    }
    if let Some(value) = ledger::of_settings(catalog) {
        entries.insert(name(ledger::SPACE, ledger::KEY), value);
    }
    entries
}

/// The deployed built-ins. A deployed module is too large for the copy.
fn transforms(catalog: &CatalogSnapshot) -> Entries {
    let mut entries = entries_of(catalog, &[DEPLOYMENTS, PAUSED]);
    entries.retain(|(space, _), value| {
        let is_builtin = |deployment: Deployment| deployment.definition.builtin.is_some();
        space == PAUSED || Deployment::decode(value).is_ok_and(is_builtin)
    });
    entries
}

impl Snapshot {
    pub(super) fn take(shard: &Shard) -> Self {
        let (catalog, settings) = (shard.catalog(), shard.settings());
        let transforms = daemon_transform::deployments(&settings.transforms, &catalog);
        Self {
            catalog,
            transforms: transforms.into_values().collect(),
            is_ordered: ledger::unchanged_order(shard).is_some(),
            local_ports: shard.config().local_ports.clone(),
        }
    }

    /// The keys of the ports that an earlier card had kept, and that are off here and not set.
    pub(super) fn missing_ports(&self) -> Vec<&'static str> {
        let restored = self.catalog.entry(SPACE, PORTS_KEY).unwrap_or_default();
        let restored = String::from_utf8_lossy(restored);
        let mut keys = self.local_ports.closed.clone();
        keys.retain(|key| restored.split(' ').any(|kept| kept == *key));
        keys
    }

    /// The missing ports stay in the copy, so that the next card reports them too.
    fn settings_with_ports(&self) -> Entries {
        let mut entries = settings(&self.catalog);
        let keys = [self.local_ports.kept.clone(), self.missing_ports()].concat();
        if !keys.is_empty() {
            entries.insert(name(SPACE, PORTS_KEY), keys.join(" ").into_bytes());
        }
        entries
    }

    /// `of_bundle` are the transforms of the node's bundle.
    pub(super) fn card(&self, of_bundle: &[Definition], takes_orders: bool) -> Card {
        let catalog = &*self.catalog;
        let redaction = |transform| self.redaction(transform, of_bundle);
        let history = History::of(catalog).ok();
        let applied = history.and_then(|history| history.applied());
        Card {
            contents: Contents {
                settings: self.settings_with_ports(),
                transforms: transforms(catalog),
                access: Some(access::export(catalog)),
                redactions: self.transforms.iter().filter_map(redaction).collect(),
                bundle_serial: daemon_config::bundle::manifest()
                    .map_or(0, |manifest| manifest.serial),
            },
            applied: applied.map(|revision| name(SITE_SPACE, &revision.to_string())),
            checkpoint: (catalog.entry(SPACE, CHECKPOINT_KEY)).and_then(Checkpoint::decode),
            pending: catalog.entry(SPACE, PENDING_KEY).map(Pending::decode),
            takes_orders,
        }
    }

    /// Any module may redact. Without a deployed one between topics, only its output is missing.
    fn redaction(&self, transform: &Deployment, of_bundle: &[Definition]) -> Option<Redaction> {
        let definition = &transform.definition;
        let may_redact = match definition.builtin {
            Some(_) => definition.removes_members(),
            None => transform.is_declared || definition.on != Place::Topic,
        };
        let origin = match transform.is_declared {
            true if of_bundle.contains(definition) => Origin::Bundle,
            true if self.is_ordered => Origin::Order,
            true | false => Origin::Site,
        };
        let effect = (
            definition.builtin.map(|builtin| builtin.name()),
            definition.on.name(),
            (&definition.input_topic, &definition.mirror),
            &definition.variables,
        );
        may_redact.then(|| Redaction::new(&definition.name, &effect, origin))
    }
}

/// The revision and the text of the applied settings in force in a copy.
pub(super) fn applied_text(copy: &Contents) -> Result<Option<(u64, String)>, String> {
    let mut catalog = Catalog::new();
    for ((space, key), value) in copy.settings.clone() {
        let value = Some(value);
        catalog.apply(&Command::SetEntry { space, key, value });
    }
    let text = History::of(catalog.view())?.text(catalog.view())?;
    Ok(text.map(|(revision, text)| (revision, text.to_owned())))
}

/// A change of the catalog, planned on one snapshot.
pub(super) struct Change {
    catalog: Arc<CatalogSnapshot>,
    entries: Vec<Entry>,
}

impl Change {
    pub(super) fn new(snapshot: &Snapshot) -> Self {
        Self {
            catalog: Arc::clone(&snapshot.catalog),
            entries: Vec::new(),
        }
    }

    fn set(&mut self, space: &'static str, key: &str, value: Option<Vec<u8>>) {
        if self.catalog.entry(space, key) != value.as_deref() {
            self.entries.push((space, key.to_owned(), value));
        }
    }

    /// Deletes what only `own` has of these spaces, and sets what `wanted` has of them.
    fn replace(&mut self, spaces: &[&'static str], own: &Entries, wanted: &Entries) {
        let removed = own.keys().filter(|name| !wanted.contains_key(*name));
        for name in removed.chain(wanted.keys()) {
            if let Some(space) = spaces.iter().find(|space| **space == name.0) {
                self.set(space, &name.1, wanted.get(name).cloned());
            }
        }
    }

    pub(super) fn set_checkpoint(&mut self, checkpoint: Checkpoint) {
        self.set(SPACE, CHECKPOINT_KEY, Some(checkpoint.encode()));
    }

    pub(super) fn set_pending(&mut self, pending: Option<Pending>) {
        self.set(SPACE, PENDING_KEY, pending.map(Pending::encode));
    }

    /// Ends a restore. The alarms in force have lost what the earlier card has written.
    pub(super) fn finish(&mut self, snapshot: &Snapshot) {
        self.set_pending(None);
        for Deployment { definition, .. } in &snapshot.transforms {
            if definition.builtin == Some(Builtin::Alarm) {
                self.set(RESTORED, &definition.name, Some(Vec::new()));
            }
        }
    }

    pub(super) fn restore_settings(&mut self, copy: &Contents) {
        let own = entries_of(&self.catalog, &SETTINGS_SPACES);
        self.replace(&SETTINGS_SPACES, &own, &copy.settings);
        // Without its entry, the catalog would count as that of an older release.
        self.replace(&[recorded_keys::SPACE], &Entries::new(), &copy.settings);
        let saved = copy.settings.get(&name(ledger::SPACE, ledger::KEY));
        let merged = ledger::with_settings(&self.catalog, saved.map(Vec::as_slice));
        self.set(ledger::SPACE, ledger::KEY, merged);
    }

    /// Only for the status. A copy opens no port, because the centre can return an older one.
    pub(super) fn record_ports(&mut self, copy: &Contents) {
        let keys = copy.settings.get(&name(SPACE, PORTS_KEY));
        self.set(SPACE, PORTS_KEY, keys.cloned());
    }

    pub(super) fn restore_transforms(&mut self, copy: &Contents, keeps_own: bool) {
        let mut wanted = copy.transforms.clone();
        if keeps_own {
            wanted.append(&mut entries_of(&self.catalog, &[DEPLOYMENTS, PAUSED]));
        }
        self.replace(&[DEPLOYMENTS, PAUSED], &transforms(&self.catalog), &wanted);
    }

    pub(super) fn restore_access(&mut self, restore: &access::Restore<'_>) {
        let wanted = restore.entries(&self.catalog);
        self.replace(&access::SPACES, &access::export(&self.catalog), &wanted);
    }

    /// Commits it, unless the entries of a copy have changed since its snapshot.
    pub(super) async fn commit(self, shard: Rc<Shard>) -> Result<(), Refusal> {
        let (planned_at, entries) = (version(&self.catalog), self.entries);
        let plan = move |catalog: &CatalogSnapshot| match version(catalog) == planned_at {
            true => Ok(entries.clone()),
            false => Err(Refusal::Unavailable("another change came first".to_owned())),
        };
        commit_entries(&shard, plan).await
    }
}

//! Which transforms exist, and under which id each keeps its progress.
//!
//! Checkpoints and watermarks are stored by id. A transform that gets the id of an earlier one
//! therefore continues exactly where that stopped, whatever crashed in between. Progress is never
//! copied.
//!
//! Invariants        1. no two transforms of a node have the same id. 2. a declared transform
//!                   between topics runs only after its [claim](Registry::claim) is committed.
//!                   3. a deployment lists the input that it will skip before it is committed.
//! Layout            `docs/formats/transforms.md`.
//! Reading order     [`Registry`], [`Positions`], [`prepare`].

mod positions;
mod start;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::order::{CollectByInsert, StableSort};
use serde::{Deserialize, Serialize};

pub use self::positions::{Positions, StoredCheckpoint};
pub use self::start::{Host, Start, prepare};
use crate::chain::is_guard;
use crate::limits::{ENDED_IDS_MAX, NAMES_PER_ID_MAX};
use crate::{Definition, Deployment, ModuleHash, Place};

/// The catalog space of the [`Deployment`]s, by name.
pub const DEPLOYMENTS: &str = "transforms";

/// The catalog space with an empty entry for each paused transform.
pub const PAUSED: &str = "transforms.paused";

/// The catalog space with an empty entry for each alarm that has run on an earlier card.
pub const RESTORED: &str = "transforms.restored";

/// The catalog space of the ids that have changed hands or ended.
pub const IDS: &str = "transforms.ids";

/// The bit that is set in an id which is derived from a name, and clear in a random one.
pub const DERIVED_BIT: u64 = 1 << 63;

/// The space, key and new value of a catalog entry.
pub type EntryChange = (&'static str, String, Option<Vec<u8>>);

/// What has become of the progress under an id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    /// A transform uses it, or it is orphaned. It holds its input.
    #[default]
    Active,
    /// Its transform was deleted, or has started again at another offset. It holds nothing, but a
    /// declared transform can continue it.
    Ended,
}

/// The value of an entry in [`IDS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct IdEntry {
    /// The names that lead to the id. If several of them exist, the last one gets it.
    names: Vec<String>,
    state: State,
    /// Rises with each id that ends, so that the oldest entries can be dropped.
    sequence: u64,
    /// [`Definition::alarm_hash`] of the declared transform that had the id last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    alarm: Option<u64>,
}

type IdEntries = BTreeMap<u64, IdEntry>;

/// The transforms of one node's settings and of the catalog.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    declared: Vec<Deployment>,
    /// Includes those that a declared transform of the same name hides.
    deployed: BTreeMap<String, Deployment>,
    ids: IdEntries,
    /// The key of each entry that cannot be decoded, and the reason.
    pub undecodable: Vec<(String, String)>,
}

/// The id of a declared transform that has not taken another one.
fn derived_id(name: &str) -> u64 {
    ModuleHash::of(name.as_bytes()).prefix() | DERIVED_BIT
}

/// The id of a declared transform that cannot have `id`.
fn alternative_id(name: &str, id: u64) -> u64 {
    derived_id(&format!("{name}/{id:016x}"))
}

impl Registry {
    /// Adds the next declared transform of the settings.
    pub fn declare(&mut self, definition: &Definition, module: ModuleHash) {
        let earlier = self.declared.iter();
        let chain = earlier.filter(|other| other.definition.shares_chain_with(definition));
        let chain_index = chain.count();
        self.declared.push(Deployment {
            id: derived_id(&definition.name),
            module,
            module_bytes: 0,
            definition: definition.clone(),
            is_declared: true,
            chain_index,
        });
    }

    /// Adds a catalog entry of [`DEPLOYMENTS`] or [`IDS`].
    pub fn add_entry(&mut self, space: &str, key: &str, value: &[u8]) {
        if let Err(reason) = self.decode_entry(space, key, value) {
            self.undecodable.push((key.to_owned(), reason));
        }
    }

    fn decode_entry(&mut self, space: &str, key: &str, value: &[u8]) -> Result<(), String> {
        if space == IDS {
            let id = u64::from_str_radix(key, 16).map_err(|error| error.to_string())?;
            let entry = serde_json::from_slice(value).map_err(|error| error.to_string())?;
            self.ids.insert(id, entry);
        } else if !is_guard(key) {
            let deployment = Deployment::decode(value)?;
            self.deployed.insert(key.to_owned(), deployment);
        }
        Ok(())
    }

    /// The transforms that run, by name. A declared one hides a deployed one of the same name.
    #[must_use]
    pub fn all(&self) -> BTreeMap<String, Deployment> {
        let mut all = self.deployed.clone();
        for declared in &self.declared {
            all.insert(declared.definition.name.clone(), declared.clone());
        }
        for (name, transform) in &mut all {
            if transform.definition.on == Place::Topic {
                transform.id = self.bound_id(name).unwrap_or(transform.id);
            }
        }
        // A transform may return under its old name, beside the one that has continued it.
        let mut by_priority = Vec::from_iter(all.values_mut());
        by_priority.stable_sort_by_key(|transform| {
            let names = self.ids.get(&transform.id).map(|entry| &entry.names);
            let is_own = |name: &String| *name == transform.definition.name;
            let index = names.and_then(|names| names.iter().position(is_own));
            (transform.is_declared, Reverse(index))
        });
        let mut taken = BTreeSet::new();
        for transform in by_priority {
            while !taken.insert(transform.id) {
                transform.id = alternative_id(&transform.definition.name, transform.id);
            }
        }
        all
    }

    /// The members of the chain that `member` is in or would join, in the order in which they run.
    #[must_use]
    pub fn chain(&self, member: &Definition) -> Vec<Deployment> {
        let mut chain = Vec::from_iter(self.all().into_values());
        chain.retain(|other| other.definition.shares_chain_with(member));
        chain.stable_sort_by_key(Deployment::chain_order);
        chain
    }

    /// Another transform that writes the same records to the same topic, and that topic.
    #[must_use]
    pub fn duplicate_of(&self, transform: &Deployment) -> Option<(String, String)> {
        let own = &transform.definition;
        self.all().into_values().find_map(|other| {
            let is_same_code = own.builtin.is_some() || other.module == transform.module;
            let other = other.definition;
            let is_duplicate = is_same_code
                && other.name != own.name
                && (other.builtin, &other.variables) == (own.builtin, &own.variables)
                && other.input_topic == own.input_topic;
            let mut outputs = other.output_topics.into_iter();
            let shared = outputs.find(|topic| is_duplicate && own.output_topics.contains(topic))?;
            Some((other.name, shared))
        })
    }

    fn bound_id(&self, name: &str) -> Option<u64> {
        let mut entries = self.ids.iter();
        let found = entries.find(|(_, entry)| entry.names.iter().any(|known| known == name));
        found.map(|(id, _)| *id)
    }

    /// The id under which a transform that no longer exists has left its progress.
    #[must_use]
    pub fn former_id(&self, name: &str) -> u64 {
        self.bound_id(name).unwrap_or_else(|| derived_id(name))
    }

    /// The state of an id that no transform has; `None` if nothing refers to it. The settings of
    /// any node may declare a derived one.
    fn state(&self, id: u64) -> Option<State> {
        let stored = self.ids.get(&id).map(|entry| entry.state);
        stored.or_else(|| (id & DERIVED_BIT != 0).then_some(State::Active))
    }

    fn is_deployed(&self, id: u64) -> bool {
        self.deployed.values().any(|deployment| deployment.id == id)
    }

    /// Whether a transform has this id, even a hidden one.
    #[must_use]
    pub fn is_in_use(&self, id: u64) -> bool {
        self.is_deployed(id) || self.all().values().any(|transform| transform.id == id)
    }

    /// Whether the checkpoints of an id hold their input while no transform has that id.
    #[must_use]
    pub fn holds_input(&self, id: u64) -> bool {
        self.state(id) == Some(State::Active)
    }

    /// Whether the checkpoints of an id may be needed. A later release's entry may need any.
    #[must_use]
    pub fn needs_checkpoints(&self, id: u64) -> bool {
        !self.undecodable.is_empty() || self.is_deployed(id) || self.state(id).is_some()
    }

    /// Whether the chunks of a module may be needed.
    #[must_use]
    pub fn needs_module(&self, module: ModuleHash) -> bool {
        let mut deployed = self.deployed.values();
        !self.undecodable.is_empty() || deployed.any(|deployment| deployment.module == module)
    }

    /// Whether no transform has this id, and another one may take it.
    fn is_available(&self, id: u64) -> bool {
        self.state(id).is_some() && !self.is_in_use(id)
    }

    /// Whether a transform with another name may continue this id. Raised keys are true only for
    /// the alarm that raised them, so it must have the same variables.
    #[must_use]
    pub fn may_continue(&self, id: u64, definition: &Definition) -> bool {
        self.ids.get(&id).and_then(|entry| entry.alarm) == definition.alarm_hash()
    }

    /// The id of a removed transform that wrote the same input to one of the same outputs.
    fn predecessor(&self, definition: &Definition, positions: &Positions) -> Option<u64> {
        let writers = positions.writers().into_iter();
        let available =
            writers.filter(|id| self.is_available(*id) && self.may_continue(*id, definition));
        available.max_by_key(|id| self.recency(*id, positions))
    }

    /// Orders ids by how recently they read the input; `None` without a position there. Offsets
    /// alone cannot tell, because outputs may be ahead of the last checkpoint.
    fn recency(&self, id: u64, positions: &Positions) -> Option<(u64, (i64, bool))> {
        let ended = (self.ids.get(&id)).filter(|entry| entry.state == State::Ended);
        let sequence = ended.map_or(u64::MAX, |entry| entry.sequence);
        Some((sequence, positions.progress(id)?))
    }

    /// The changes that give a declared transform between topics the progress that it continues.
    ///
    /// That is the progress under its name, declared or deployed. Without any, it is that of a
    /// removed transform with the same input and output, which has probably been renamed.
    #[must_use]
    pub fn claim(&self, name: &str, positions: &Positions) -> Vec<EntryChange> {
        let Some(transform) = self.all().remove(name) else {
            return Vec::new();
        };
        let (mut id, definition) = (transform.id, &transform.definition);
        let progress = |id: u64| {
            let is_current = self.is_deployed(id) || self.holds_input(id);
            positions.progress(id).filter(|_| is_current)
        };
        // Release 0.3.0 ran the declared one under its own id, so that may be ahead.
        let hidden = self.deployed.get(name);
        if let Some(hidden) = hidden.filter(|_| self.bound_id(name).is_none())
            && progress(hidden.id) >= progress(id)
        {
            id = hidden.id;
        }
        if progress(id).is_none() {
            let is_later =
                |other: &u64| self.recency(*other, positions) > self.recency(id, positions);
            let predecessor = self.predecessor(definition, positions);
            id = predecessor.filter(is_later).unwrap_or(id);
        }
        // Using an ended id for another input would bring back its outdated positions.
        while self.state(id) == Some(State::Ended) && positions.progress(id).is_none() {
            id = alternative_id(name, id);
        }
        let mut ids = self.ids.clone();
        let is_implied = id == derived_id(name) && self.bound_id(name).is_none();
        let alarm = definition.alarm_hash();
        if !is_implied || ids.contains_key(&id) || hidden.is_some() || alarm.is_some() {
            bind(&mut ids, id, name);
            ids.entry(id).or_default().alarm = alarm;
        }
        self.changes_to(&ids)
    }

    /// As [`Self::claim`], for a transform that must not act on history: it continues none that
    /// was deleted.
    #[must_use]
    pub fn claim_without_history(&self, name: &str, positions: &Positions) -> Vec<EntryChange> {
        let mut positions = positions.clone();
        (positions.checkpoints).retain(|stored| self.state(stored.id) != Some(State::Ended));
        self.claim(name, &positions)
    }

    /// The changes that create or replace a deployed transform.
    ///
    /// # Errors
    /// Another change has come in between, and conflicts with it.
    pub fn deploy(
        &self,
        definition: &Definition,
        (module, module_bytes): (ModuleHash, usize),
        start: &Start,
    ) -> Result<Vec<EntryChange>, String> {
        let (all, name, id) = (self.all(), &definition.name, start.id);
        definition.check_among(all.values().map(|other| &other.definition))?;
        let is_taken = |other: &Deployment| other.id == id && other.definition.name != *name;
        if let Some(other) = all.values().find(|other| is_taken(other)) {
            let other = &other.definition.name;
            return Err(format!(
                "transform {other} has taken its position meanwhile"
            ));
        }
        let deployment = Deployment {
            id,
            module,
            module_bytes,
            definition: definition.clone(),
            is_declared: false,
            chain_index: self.chain_index(definition),
        };
        let mut changes = vec![(DEPLOYMENTS, name.clone(), Some(deployment.encode()))];
        if !all.contains_key(name) {
            // Left by a transform that was removed from the configuration.
            changes.push((PAUSED, name.clone(), None));
        }
        let mut next = self.clone();
        unbind(&mut next.ids, name);
        for superseded in &start.superseded {
            end(&mut next.ids, *superseded);
        }
        // Only the entry then tells that the id has a position, which a deletion has to end.
        let was_between_topics = |old: &Deployment| old.definition.on == Place::Topic;
        let has_moved =
            definition.on != Place::Topic && all.get(name).is_some_and(was_between_topics);
        if has_moved || id & DERIVED_BIT != 0 || next.ids.contains_key(&id) {
            bind(&mut next.ids, id, name);
        }
        Ok([changes, self.changes_to(&next.ids)].concat())
    }

    /// A replacement keeps its index, and a new member goes to the end.
    fn chain_index(&self, definition: &Definition) -> usize {
        let deployed = self.deployed.values();
        let chain = deployed.filter(|other| other.definition.shares_chain_with(definition));
        let mut members = chain.clone();
        match members.find(|other| other.definition.name == definition.name) {
            Some(replaced) => replaced.chain_index,
            None => (chain.map(|other| other.chain_index.saturating_add(1)).max()).unwrap_or(0),
        }
    }

    /// The changes that delete a deployed transform. A declared one that hides it is not affected.
    #[must_use]
    pub fn delete(&self, name: &str) -> Vec<EntryChange> {
        let mut next = self.clone();
        let deleted = next.deployed.remove(name);
        let is_hidden = next.all().contains_key(name);
        if let Some(deleted) = deleted {
            let id = self.bound_id(name).filter(|_| !is_hidden);
            let id = id.unwrap_or(deleted.id);
            let has_progress = deleted.definition.on == Place::Topic || self.holds_input(id);
            if has_progress && !next.is_in_use(id) {
                if !is_hidden {
                    bind(&mut next.ids, id, name);
                }
                end(&mut next.ids, id);
            }
        }
        let entries = [DEPLOYMENTS, PAUSED].map(|space| (space, name.to_owned(), None));
        let ids = self.changes_to(&next.ids);
        [entries.to_vec(), ids].concat()
    }

    #[expect(clippy::expect_used, reason = "it cannot fail")]
    fn changes_to(&self, next: &IdEntries) -> Vec<EntryChange> {
        let ids: BTreeSet<&u64> = self.ids.keys().chain(next.keys()).collect_by_insert();
        let changed = (ids.into_iter()).filter(|id| self.ids.get(id) != next.get(id));
        let encode = |entry| serde_json::to_vec(entry).expect("it has only names and numbers");
        Vec::from_iter(changed.map(|id| (IDS, format!("{id:016x}"), next.get(id).map(encode))))
    }
}

fn unbind(ids: &mut IdEntries, name: &str) {
    for entry in ids.values_mut() {
        entry.names.retain(|known| known != name);
    }
}

fn bind(ids: &mut IdEntries, id: u64, name: &str) {
    unbind(ids, name);
    let entry = ids.entry(id).or_default();
    entry.state = State::Active;
    entry.names.push(name.to_owned());
    let excess = entry.names.len().saturating_sub(NAMES_PER_ID_MAX);
    entry.names.drain(..excess);
}

/// Derived ids are never dropped, because without an entry they would hold their input again.
fn end(ids: &mut IdEntries, id: u64) {
    let last = ids.values().map(|entry| entry.sequence).max().unwrap_or(0);
    let entry = ids.entry(id).or_default();
    (entry.state, entry.sequence) = (State::Ended, last.saturating_add(1));
    let ended =
        (ids.iter()).filter(|(id, entry)| entry.state == State::Ended && *id & DERIVED_BIT == 0);
    let is_full = ended.clone().count() > ENDED_IDS_MAX;
    let oldest = ended.min_by_key(|(_, entry)| entry.sequence);
    if let Some((&oldest, _)) = oldest.filter(|_| is_full) {
        ids.remove(&oldest);
    }
}

//! Chains: the transforms that run one after another on the ingest of a topic, or on one mirror's
//! reads of it.
//!
//! Declared transforms run first, in the order of their tables. Deployed ones follow in the order
//! in which they were deployed there.
//!
//! Layout            `docs/formats/transforms.md`.

use crate::{Definition, Deployment, ModuleHash, Place};

impl Definition {
    /// Whether both are in one chain.
    #[must_use]
    pub fn shares_chain_with(&self, other: &Self) -> bool {
        self.on != Place::Topic
            && (self.on, &self.input_topic) == (other.on, &other.input_topic)
            && self.mirror == other.mirror
    }
}

impl Deployment {
    /// The key that sorts the members of each chain into the order in which they run.
    #[must_use]
    pub fn chain_order(&self) -> (bool, usize) {
        (!self.is_declared, self.chain_index)
    }

    /// The deployment that makes an older release hold back the records of this one's chain.
    ///
    /// Such a release runs only one member: on ingest the last by name, and on a mirror the first.
    /// The guard has that name, and a module that cannot be loaded.
    pub(crate) fn guard(&self) -> Self {
        let Definition {
            on,
            input_topic,
            mirror,
            ..
        } = self.definition.clone();
        let name = match &mirror {
            Some(mirror) => format!("!chain on {input_topic} to {mirror} (needs release 0.4.0)"),
            None => format!("~chain on {input_topic} (needs release 0.4.0)"),
        };
        Self {
            id: 0,
            module: ModuleHash([0; 32]),
            module_bytes: 1,
            definition: Definition {
                name,
                on,
                input_topic,
                mirror,
                ..Definition::default()
            },
            is_declared: false,
            chain_index: 0,
        }
    }
}

/// Whether a name is that of a guard. No transform can have such a name.
pub(crate) fn is_guard(name: &str) -> bool {
    name.starts_with(['!', '~'])
}

/// One id for a sequence of ids; `None` for an empty one. A single id stands for itself.
pub fn combined_id(ids: impl Iterator<Item = u64>) -> Option<u64> {
    ids.reduce(|combined, id| {
        ModuleHash::of(&[combined.to_be_bytes(), id.to_be_bytes()].concat()).prefix()
    })
}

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
}

/// Whether a catalog entry is a guard against 0.3.0, which releases up to 0.7.0 have stored. No
/// transform can have such a name.
pub(crate) fn is_guard(name: &str) -> bool {
    name.starts_with(['!', '~'])
}

/// One id for a sequence of ids; `None` for an empty one. A single id stands for itself.
pub fn combined_id(ids: impl Iterator<Item = u64>) -> Option<u64> {
    ids.reduce(|combined, id| {
        ModuleHash::of(&[combined.to_be_bytes(), id.to_be_bytes()].concat()).prefix()
    })
}

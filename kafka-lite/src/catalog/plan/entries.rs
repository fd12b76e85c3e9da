//! Plans changes of entries, inside their limits.
//!
//! Users, ACLs and quotas have a limit of their own, which follows the memory. However many there
//! are, the broker can still store its own entries.

use super::{CREATORS_SPACE, CatalogLimit, Planner};
use crate::catalog::command::Command;
use crate::catalog::entries::entry_bytes;
use crate::catalog::state::CatalogFault;
use crate::error_code::ErrorCode;
use crate::limits::{
    ACCESS_BYTES_MIN, ACCESS_BYTES_PER_PARTITION, ENTRIES_BYTES_MAX, ENTRY_BYTES_MAX,
    PARTITIONS_MAX,
};

/// The spaces of users, ACLs and quotas.
pub const ACCESS_SPACES: [&str; 3] = ["users", "acls", "quotas"];

impl Planner<'_> {
    /// Plans to set an entry, or to remove it with `None`. The bytes that a change frees are
    /// available to later requests, not to this one.
    ///
    /// # Errors
    /// POLICY_VIOLATION when the entry, or all entries of its kind together, would be too large.
    pub fn set_entry(
        &mut self,
        space: &str,
        key: &str,
        value: Option<Vec<u8>>,
    ) -> Result<Command, CatalogFault> {
        let bytes = entry_bytes(key, value.as_deref());
        let growth_bytes = bytes.saturating_sub(entry_bytes(key, self.view().entry(space, key)));
        let reserved = if bytes > ENTRY_BYTES_MAX {
            Err(format!(
                "An entry of '{space}' is limited to {ENTRY_BYTES_MAX} bytes; this one has {bytes}."
            ))
        } else if growth_bytes == 0 {
            Ok(())
        } else if ACCESS_SPACES.contains(&space) {
            self.reserve_access_bytes(growth_bytes)
        } else {
            self.reserve_entry_bytes(space, growth_bytes)
        };
        if let Err(message) = reserved {
            (self.on_limit)(CatalogLimit::EntryBytes, &message);
            return Err(CatalogFault::new(ErrorCode::PolicyViolation, message));
        }
        Ok(Command::SetEntry {
            space: space.to_owned(),
            key: key.to_owned(),
            value,
        })
    }

    fn reserve_entry_bytes(&mut self, space: &str, growth_bytes: usize) -> Result<(), String> {
        let entries = &self.view().entries;
        let stored_bytes =
            entries.bytes(|name| !ACCESS_SPACES.contains(&name) && name != CREATORS_SPACE);
        let present_bytes = stored_bytes + self.planned_entry_bytes;
        if present_bytes + growth_bytes > ENTRIES_BYTES_MAX {
            return Err(format!(
                "The cluster's metadata entries are limited to {ENTRIES_BYTES_MAX} bytes in total; \
                 {present_bytes} are in use and {growth_bytes} more were requested for '{space}'."
            ));
        }
        self.planned_entry_bytes += growth_bytes;
        Ok(())
    }

    /// Every node keeps all entries, so in a cluster the one with the least memory decides.
    fn reserve_access_bytes(&mut self, growth_bytes: usize) -> Result<(), String> {
        let view = self.view();
        let states = view.node_states.iter();
        let smallest = states.min_by_key(|(_, state)| state.replicas_max);
        let own_scale = self.metadata_scale();
        let partitions_max = smallest.map_or(own_scale, |(_, state)| {
            let scale = self.metadata_scale.unwrap_or(PARTITIONS_MAX);
            usize::try_from(state.replicas_max).map_or(scale, |max| max.min(scale))
        });
        let bytes_max = ACCESS_BYTES_MIN.max(partitions_max * ACCESS_BYTES_PER_PARTITION);
        let stored_bytes = view.entries.bytes(|name| ACCESS_SPACES.contains(&name));
        let present_bytes = stored_bytes + self.planned_access_bytes;
        if present_bytes + growth_bytes > bytes_max {
            let owner =
                smallest.map_or_else(|| "the broker".into(), |(id, _)| format!("node {id}"));
            return Err(format!(
                "Users, ACLs and quotas are limited to {bytes_max} bytes in total; {present_bytes} \
                 are in use and {growth_bytes} more were requested. Delete some, or raise the \
                 `memory` of {owner}."
            ));
        }
        self.planned_access_bytes += growth_bytes;
        Ok(())
    }
}

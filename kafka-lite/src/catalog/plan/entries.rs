//! Plans changes of entries, inside their limits.

use super::{CatalogLimit, Planner};
use crate::catalog::command::Command;
use crate::catalog::entries::entry_bytes;
use crate::catalog::state::CatalogFault;
use crate::error_code::ErrorCode;
use crate::limits::{ENTRIES_BYTES_MAX, ENTRY_BYTES_MAX};

impl Planner<'_> {
    /// Plans to set an entry, or to remove it with `None`. The bytes that a change frees are
    /// available to later requests, not to this one.
    ///
    /// # Errors
    /// POLICY_VIOLATION when the entry, or all entries together, would be too large.
    pub fn set_entry(
        &mut self,
        space: &str,
        key: &str,
        value: Option<Vec<u8>>,
    ) -> Result<Command, CatalogFault> {
        let refuse = |message: String| {
            (self.on_limit)(CatalogLimit::EntryBytes, &message);
            Err(CatalogFault::new(ErrorCode::PolicyViolation, message))
        };
        let bytes = entry_bytes(key, value.as_deref());
        if bytes > ENTRY_BYTES_MAX {
            return refuse(format!(
                "An entry of '{space}' is limited to {ENTRY_BYTES_MAX} bytes; this one has {bytes}."
            ));
        }
        let growth_bytes = bytes.saturating_sub(entry_bytes(key, self.view().entry(space, key)));
        let present_bytes = self.view().entries.bytes() + self.planned_entry_bytes;
        if growth_bytes > 0 && present_bytes + growth_bytes > ENTRIES_BYTES_MAX {
            return refuse(format!(
                "The cluster's metadata entries are limited to {ENTRIES_BYTES_MAX} bytes in total; \
                 {present_bytes} are in use and {growth_bytes} more were requested for '{space}'."
            ));
        }
        self.planned_entry_bytes += growth_bytes;
        Ok(Command::SetEntry {
            space: space.to_owned(),
            key: key.to_owned(),
            value,
        })
    }
}

//! Turns keys and values that begin with a schema id into JSON, for `sluice consume --decode`.

use std::collections::BTreeMap;

use daemon_console::terminal::complain;
use health::text::printable;
use schema::{Parsed, split_prefix};

use super::RegistryOptions;
use crate::command::client::CommandError;

/// Ids that are remembered. Binary records that merely begin with a zero would add one each.
const IDS_MAX: usize = 1_000;

pub(in crate::command) struct Decoder<'a> {
    registry: &'a RegistryOptions,
    /// The schema of each id, and whether a failure with it has been reported.
    schemas: BTreeMap<i32, (Result<Parsed, String>, bool)>,
}

impl<'a> Decoder<'a> {
    pub(in crate::command) const fn new(registry: &'a RegistryOptions) -> Self {
        let schemas = BTreeMap::new();
        Self { registry, schemas }
    }

    /// `None` leaves the bytes as they are. The first failure for each id is reported.
    pub(in crate::command) fn decode(
        &mut self,
        bytes: Option<&[u8]>,
        offset: i64,
    ) -> Result<Option<String>, CommandError> {
        let Some((id, payload)) = bytes.and_then(split_prefix) else {
            return Ok(None);
        };
        let (schema, mut is_reported) = match self.schemas.remove(&id) {
            Some(known) => known,
            None => (
                self.registry
                    .download(id)?
                    .and_then(|bundle| Parsed::new(&bundle)),
                false,
            ),
        };
        let decoded = schema
            .as_ref()
            .map_err(String::clone)
            .and_then(|one| one.decode(payload));
        if let Err(reason) = &decoded
            && !std::mem::replace(&mut is_reported, true)
        {
            complain(format_args!(
                "offset {offset}: not decoded with schema {id}: {}",
                printable(reason)
            ));
        }
        if self.schemas.len() >= IDS_MAX {
            self.schemas.pop_first();
        }
        self.schemas.insert(id, (schema, is_reported));
        Ok(decoded.ok())
    }
}

//! The local ids of a centre's schemas whose own ids name other schemas here.
//!
//! Two centres both count their ids from 1, and so does a registry that was emptied. The schema
//! that comes second is stored under an *alias*, and the downlink writes that into its records.
//!
//! Invariants        1. an alias contains the centre's id, so a stored record can be compared with
//!                      its original without a table.
//! Layout            `docs/formats/schemas.md`.

use kafka_lite::record_batch::{BatchBuilder, BatchView, DecompressLimits, Record};
use mirror_state::schemas::{Binary, Ids, ids_of, with_id};

/// The first alias. It is above the ids that a Sluice registry derives from the content.
pub const ALIAS_MIN: i32 = 0x7800_0000;

/// The low bits of an alias, which hold the centre's id.
const ID_BITS: u32 = 20;

/// The number of aliases of one id.
pub const ALIAS_COUNT: i32 = 128;

/// The alias of an id with a number below [`ALIAS_COUNT`]; `None` if the id is too large for one.
#[must_use]
pub fn alias(id: i32, number: i32) -> Option<i32> {
    let fits = (0..1 << ID_BITS).contains(&id) && (0..ALIAS_COUNT).contains(&number);
    fits.then_some(ALIAS_MIN | (number << ID_BITS) | id)
}

/// The centre's id in an alias; `None` if `id` is no alias.
#[must_use]
pub fn original_id(id: i32) -> Option<i32> {
    (id >= ALIAS_MIN).then_some(id & ((1 << ID_BITS) - 1))
}

/// Passes a record to `read` with the centre's ids in place of aliases.
pub(crate) fn without_aliases<T>(record: &Record<'_>, read: impl FnOnce(&Record<'_>) -> T) -> T {
    let [key_id, value_id] = ids_of(record).map(|id| original_id(id?.1));
    let (mut key, mut value) = (Vec::new(), Vec::new());
    read(&Record {
        key: with_id(record.key, key_id, &mut key),
        value: with_id(record.value, value_id, &mut value),
        ..*record
    })
}

/// Copies one batch with the ids in `aliases` replaced, except where they begin `binary` data.
///
/// # Errors
/// The batch cannot be read.
pub fn with_aliases(batch: &[u8], aliases: &Ids, binary: &Binary) -> Result<Vec<u8>, String> {
    let failed = |error: &dyn std::error::Error| error.to_string();
    let split = BatchView::split_first(batch).map_err(|error| failed(&error))?;
    let (view, _) = split.ok_or("the batch is empty")?;
    let mut builder = BatchBuilder::rewrite(view.header()).map_err(|error| failed(&error))?;
    let (mut scratch, mut key, mut value) = (Vec::new(), Vec::new(), Vec::new());
    let records = view.records(&DecompressLimits::default(), &mut scratch);
    for record in records.map_err(|error| failed(&error))? {
        let record = record.map_err(|error| failed(&error))?;
        let [key_id, value_id] = ids_of(&record).map(|id| {
            let id = id.filter(|(part, _)| !binary.contains(&(record.offset, *part)))?;
            aliases.get(&id).copied()
        });
        let copy = Record {
            key: with_id(record.key, key_id, &mut key),
            value: with_id(record.value, value_id, &mut value),
            ..record
        };
        builder.append_copy(&copy).map_err(|error| failed(&error))?;
    }
    builder.finish().map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
    use mirror_state::schemas::{Binary, Ids, Part, visit};

    use super::{ALIAS_COUNT, alias, with_aliases, without_aliases};

    #[test]
    fn an_alias_replaces_the_id_except_in_binary_data_and_can_be_undone() {
        assert_eq!(alias((1 << 20) - 1, ALIAS_COUNT - 1), Some(i32::MAX));
        assert_eq!(alias(1 << 20, 0), None);
        let (original, mut builder) =
            (b"\0\0\0\0\x01x", BatchBuilder::new(BatchOptions::default()));
        for _ in 0..2 {
            builder.append(5, None, Some(original), &[]).unwrap();
        }
        let aliases = Ids::from([((Part::Value, 1), alias(1, 2).unwrap())]);
        let binary = Binary::from([(1, Part::Value)]);
        let batch = with_aliases(&builder.finish().unwrap(), &aliases, &binary).unwrap();
        let mut values = Vec::new();
        visit(&[batch], |record| {
            values.push(record.value.unwrap().to_vec());
            without_aliases(record, |plain| assert_eq!(plain.value.unwrap(), original));
        });
        assert_eq!(values, [b"\0\x78\x20\0\x01x", original]);
    }
}

//! Targets whose keys are not where Kafka's producers put them, in spite of `partitions = "key"`.

use std::collections::BTreeMap;

use crate::{Facts, Finding};

/// How a mirror changes to `partitions = "key"`.
pub const REKEY_ADVICE: &str = "set the mirror's partitions = \"key\" and rekey = true; new \
    records then go by key, and nothing is sent again";

/// One such target.
#[derive(Debug)]
pub struct MisplacedKeys {
    /// The name of the mirror.
    pub mirror: String,
    /// The topic at the centre.
    pub target: String,
    /// The partitions that a source partition uses there.
    pub used_count: i32,
    /// Those that it has.
    pub partition_count: i32,
    /// The mirror lacks `rekey = true`.
    pub is_rekey_off: bool,
}

pub(crate) fn examine(facts: &Facts) -> Vec<Finding> {
    let mut by_mirror = BTreeMap::new();
    for keys in facts
        .shards
        .iter()
        .flat_map(|shard| &shard.forwarding.misplaced_keys)
    {
        by_mirror.entry(&keys.mirror).or_insert(keys);
    }
    by_mirror.into_values().map(finding).collect()
}

fn finding(keys: &MisplacedKeys) -> Finding {
    let mirror = &keys.mirror;
    let detail = format!(
        "mirror {mirror} spreads the keys of a source partition over {} of the {} partitions of \
         topic {}, so they are not where Kafka's producers put them",
        keys.used_count, keys.partition_count, keys.target
    );
    let advice = match keys.used_count {
        1 if keys.is_rekey_off => REKEY_ADVICE.to_owned(),
        1 => "raise `memory`, so that rekey can take effect".to_owned(),
        _ => format!(
            "a source keeps the number with which it began; if the centre joins by key, raise \
             `memory`, give the mirror a new name and run `sluice mirror forget {mirror}`, which \
             sends all stored records again; otherwise remove the key `partitions`"
        ),
    };
    Finding::warning(&format!("key placement {mirror}"), detail).advise(advice)
}

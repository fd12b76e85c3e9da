//! The history of a restored site's MQTT rules. Offsets that the restore has lost are used again,
//! and their new records must not get the rules of the old ones.

use kafka_lite::catalog::{CatalogSnapshot, Command};
use mqtt_mapping::history::{History, SPACE};
use mqtt_mapping::partition::PartitionName;
use tier::restore::Restored;

/// Replaces the history's entries. An unreadable history stays as it is, and the broker reports it.
pub(super) fn fit_history(restored: &mut Restored, catalog: &CatalogSnapshot) {
    let Ok(mut history) = History::decode(catalog.version(), catalog.entries(SPACE)) else {
        return;
    };
    let ends = restored.logs.iter().map(|log| {
        let (topic_id, partition) = (log.key.topic_id, log.key.partition);
        (
            PartitionName {
                topic_id,
                partition,
            },
            log.local_start(),
        )
    });
    history.handle_restored(&Vec::from_iter(ends));
    let commands = &mut restored.commands;
    commands.retain(|one| !matches!(one, Command::SetEntry { space, .. } if space == SPACE));
    for (key, value) in history.encode() {
        let (space, value) = (SPACE.to_owned(), Some(value));
        commands.push(Command::SetEntry { space, key, value });
    }
}

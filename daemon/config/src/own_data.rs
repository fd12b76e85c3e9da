//! What a single node stores by itself. A directory with nothing else may be emptied to join a
//! cluster, so everything that is not listed here counts as a client's.

use daemon_runtime::data_directory::OwnData;
use kafka_lite::catalog::{Command, METADATA_TOPIC, MIRROR_TOPIC, is_internal};
use kafka_lite::record_batch::Record;
use mirror_state::progress::StateKey;

use crate::Config;
use crate::site::recorded_keys;

/// The topics and records that no client has written.
pub const OWN_DATA: OwnData = OwnData {
    is_own_topic: |topic| topic == METADATA_TOPIC || is_internal(topic),
    is_own_record,
};

fn is_own_record(topic: &str, record: &Record<'_>) -> bool {
    match topic {
        METADATA_TOPIC => match record.value.map(Command::decode) {
            Some(Ok(Command::RegisterNode(_))) => true,
            // Clients cannot create these. Their records are judged one by one.
            Some(Ok(Command::CreateTopic { name, .. })) => is_internal(&name),
            // Without topics it only repeats the configuration.
            Some(Ok(Command::SetEntry { space, .. })) => {
                space == recorded_keys::SPACE
                    || [mqtt_mapping::history::SPACE, mqtt::live::SPACE].contains(&space.as_str())
            }
            _ => false,
        },
        // A mirror that has had nothing to forward. A pause is a client's change.
        MIRROR_TOPIC => matches!(
            record.key.map(StateKey::decode),
            Some(Ok(StateKey::Usage(..)
                | StateKey::Spelling(..)
                | StateKey::Brokers(_)))
        ),
        _ => false,
    }
}

impl Config {
    /// The commands with which a new cluster keeps live delivery if it returns to release 0.8.0.
    pub fn new_cluster_commands() -> Vec<Command> {
        vec![Command::SetEntry {
            space: mqtt::live::SPACE.to_owned(),
            key: mqtt::live::DEFAULT_KEY.to_owned(),
            value: Some(vec![1]),
        }]
    }

    /// What a start may discard with the data directory; `None` without seeds.
    pub fn disposable_data(&self) -> Option<OwnData> {
        self.cluster.as_ref().map(|_| OWN_DATA)
    }
}

//! The names of a log: its key in memory and its directory on disk.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Where all logs are, relative to the data directory.
pub const LOGS_DIRECTORY: &str = "logs";

/// Longest name of a directory in bytes (`NAME_MAX` of Linux and its file systems).
const FILE_NAME_BYTES_MAX: usize = 255;

/// Identifies a log: the topic's id (KIP-516) and the partition number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogKey {
    /// Topic id, as Kafka writes it on the wire.
    pub topic_id: [u8; 16],
    /// Partition number, 0 and up.
    pub partition: i32,
}

impl LogKey {
    /// The directory of the log, relative to the data directory: `logs/<topic>-<partition>~<8
    /// hex>`.
    ///
    /// The hex digits are the first four bytes of the topic id, so that a topic which was deleted
    /// and created again never meets its predecessor's files. A topic's name that would make the
    /// whole longer than a file system takes loses its end; the digits tell such topics apart.
    pub fn directory(&self, topic: &str) -> String {
        self.directory_of_generation(topic, 0)
    }

    /// The directory after `generation` installs: from 1 on, `.<generation>` follows the digits.
    pub fn directory_of_generation(&self, topic: &str, generation: u32) -> String {
        let [a, b, c, d, ..] = self.topic_id;
        let mut place = format!("-{}~{a:02x}{b:02x}{c:02x}{d:02x}", self.partition);
        if generation > 0 {
            place = format!("{place}.{generation}");
        }
        let mut end = topic.len().min(FILE_NAME_BYTES_MAX - place.len());
        while !topic.is_char_boundary(end) {
            end -= 1;
        }
        let beginning = topic.get(..end).unwrap_or_default();
        format!("{LOGS_DIRECTORY}/{beginning}{place}")
    }
}

impl fmt::Debug for LogKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.topic_id {
            write!(formatter, "{byte:02x}")?;
        }
        write!(formatter, "-{}", self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::{FILE_NAME_BYTES_MAX, LogKey};

    #[test]
    fn directories_of_long_names_are_ones_that_a_file_system_takes() {
        for (length, partition) in [(1, 0), (244, 0), (245, 0), (249, 0), (249, i32::MAX)] {
            let key = LogKey {
                topic_id: [0xab; 16],
                partition,
            };
            let topic = "t".repeat(length);
            let directory = key.directory(&topic);
            let name = directory.strip_prefix("logs/").unwrap();
            let whole = format!("{topic}-{partition}~abababab");
            assert!(name.len() <= FILE_NAME_BYTES_MAX, "{name}");
            assert!(name.ends_with(&format!("-{partition}~abababab")), "{name}");
            // Directories that are there keep their names.
            assert_eq!(name == whole, whole.len() <= FILE_NAME_BYTES_MAX, "{name}");
        }
        let key = LogKey {
            topic_id: [0; 16],
            partition: 0,
        };
        assert!(key.directory(&"ü".repeat(150)).len() <= "logs/".len() + FILE_NAME_BYTES_MAX);
    }
}

//! The name of a partition in stored MQTT state.

use serde::{Deserialize, Serialize};

/// A partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartitionName {
    /// Topic id.
    pub topic_id: [u8; 16],
    /// Partition number.
    pub partition: i32,
}

impl PartitionName {
    /// Stands for retained messages in flight. They are looked up again after a reconnect.
    pub const RETAINED: Self = Self::none(-1);
    /// Stands for messages of shared subscriptions in flight. Another member gets them.
    pub const SHARED: Self = Self::none(-2);
    /// Stands for live messages in flight, until their records are read.
    pub const LIVE: Self = Self::none(-3);

    const fn none(partition: i32) -> Self {
        let topic_id = [0; 16];
        Self {
            topic_id,
            partition,
        }
    }

    /// Whether it names a partition that the session has a cursor in.
    #[must_use]
    pub fn is_partition(self) -> bool {
        self.partition >= 0
    }
}

//! The name of a local partition in stored state.

use kafka_lite::primitive::Uuid;

/// A partition of this gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SourceKey {
    /// Topic id.
    pub topic_id: Uuid,
    /// Partition number.
    pub partition: i32,
}

impl SourceKey {
    /// The source that sends the records of a dead-letter topic again. It differs from the topic's
    /// own partition, which a pattern may forward with a cursor of its own.
    #[must_use]
    pub const fn retry_of(topic_id: Uuid) -> Self {
        Self {
            topic_id,
            partition: -1,
        }
    }

    /// Whether [`SourceKey::retry_of`] made it.
    #[must_use]
    pub const fn is_retry(&self) -> bool {
        self.partition < 0
    }
}

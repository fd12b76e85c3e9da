//! Fetch sessions (KIP-227), so that an idle poll costs the same for any number of partitions.
//!
//! A session only repeats a request. The first repetition opens it, and any change closes it.

use kafka_lite::api::fetch::{FetchRequest, FetchResponse};
use mirror_policy::limits::FETCH_SESSION_PARTITIONS_MIN;

/// Topic id and name, partition, offset, epoch and size of a partition in a request.
type Position = ([u8; 16], String, i32, i64, Option<i32>, i32);

/// The session of one connection.
#[derive(Debug, Default)]
pub(super) struct Session {
    /// Of the last request, sorted.
    positions: Vec<Position>,
    /// 0 without a session.
    id: i32,
    /// Of the last request: -1 without a session, 0 to open one.
    epoch: i32,
}

impl Session {
    /// Leaves the partitions out of a request if the broker knows them.
    pub(super) fn shorten(&mut self, request: &mut FetchRequest<'_>) {
        let mut positions = Vec::from_iter(request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| {
                (
                    topic.topic_id.0,
                    topic.topic.to_string(),
                    one.partition,
                    one.fetch_offset,
                    one.last_fetched_epoch,
                    one.partition_max_bytes,
                )
            })
        }));
        positions.sort_unstable();
        let is_repeated =
            positions.len() >= FETCH_SESSION_PARTITIONS_MIN && positions == self.positions;
        self.positions = positions;
        self.epoch = match self.id {
            _ if !is_repeated => -1,
            0 => 0,
            _ => self.epoch.checked_add(1).unwrap_or(1),
        };
        // Only the response confirms the id again.
        (request.session_id, request.session_epoch) = (std::mem::take(&mut self.id), self.epoch);
        if self.epoch > 0 {
            request.topics.clear();
        }
    }

    /// Returns whether the response may omit partitions. After an error, such as an evicted
    /// session, the next request is a full one.
    pub(super) fn handle_response(&mut self, response: &FetchResponse<'_>) -> bool {
        if self.epoch >= 0 && response.error_code.is_none() {
            self.id = response.session_id;
        }
        self.epoch > 0
    }
}

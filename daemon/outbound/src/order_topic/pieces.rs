//! Fetches the pieces of modules, on a connection that orders never wait for.

use std::collections::VecDeque;

use daemon_config::mirror::MirrorConfig;
use fleet::modules::PARTITION;
use kafka_lite::api::fetch::FetchResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_outcome::FetchOutcome;
use mirror_client::fetched::visit_records;

use super::view::Silence;
use super::{NAMED_VERSION, OrderTopic, WITHHELD_WAIT_MS};
use crate::Meter;
use crate::kafka::{Connection, Problem};
use crate::limits::FETCHED_PIECES_BYTES_MAX;

/// A client of the partition with the pieces.
pub struct PieceReader {
    topic: OrderTopic,
    /// The unused rest of the last response, by rising offset. Some centres return more than was
    /// asked for, or join batches.
    fetched: VecDeque<Piece>,
}

struct Piece {
    offset: i64,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl PieceReader {
    /// As [`OrderTopic::new`].
    pub fn new(name: String, mirror: MirrorConfig, meter: Meter) -> Self {
        let mut topic = OrderTopic::new(name, mirror, meter);
        topic.partition = PARTITION;
        Self {
            topic,
            fetched: VecDeque::new(),
        }
    }

    /// As [`OrderTopic::set_mirror`].
    pub fn set_mirror(&mut self, mirror: &MirrorConfig) {
        self.topic.set_mirror(mirror);
    }

    /// The value of the record at `offset`; `None` unless the centre has one with this key there.
    ///
    /// # Errors
    /// The centre cannot be reached, refuses, or withholds the record for now.
    pub fn read(&mut self, offset: i64, key: &str) -> Result<Option<Vec<u8>>, Problem> {
        if let Some(value) = self.take(offset, key) {
            return Ok(Some(value));
        }
        self.topic.follow_known_brokers();
        let mut connection = match self.topic.connection.take() {
            Some(connection) => connection,
            None => self.topic.connect_to_leader()?.0,
        };
        self.fetch(&mut connection, offset)?;
        self.topic.connection = Some(connection);
        let value = self.take(offset, key);
        if value.is_none() {
            // An isolated broker lacks what was written since it was cut off.
            let confirmed = self.topic.confirm_view(Silence::Fails);
            confirmed.inspect_err(|_| self.topic.disconnect())?;
        }
        Ok(value)
    }

    /// Removes this piece and the earlier ones from those that were fetched.
    fn take(&mut self, offset: i64, key: &str) -> Option<Vec<u8>> {
        let is_wanted = |piece: &Piece| piece.offset == offset && piece.key == key.as_bytes();
        let index = self.fetched.iter().position(is_wanted)?;
        let piece = self.fetched.drain(..=index).next_back()?;
        Some(piece.value)
    }

    /// Replaces the fetched pieces with those that the centre returns from `offset` on.
    fn fetch(&mut self, connection: &mut Connection, offset: i64) -> Result<(), Problem> {
        self.fetched.clear();
        self.topic.next_offset = offset;
        // The first batch is returned whole, and nothing of the next one is paid for twice.
        let request = self.topic.fetch_request(WITHHELD_WAIT_MS, 1);
        let frame = connection.call_up_to(NAMED_VERSION, &request)?;
        let response: FetchResponse<'_> = frame.decode()?;
        match FetchOutcome::of_single(&response, offset) {
            FetchOutcome::Records(_) => self.fetched = pieces_in(&response, offset),
            FetchOutcome::End | FetchOutcome::Refused(ErrorCode::OffsetOutOfRange) => {}
            FetchOutcome::Refused(code) => {
                if code == ErrorCode::UnknownTopicOrPartition {
                    // Another broker may know the topic.
                    self.topic.confirm_view(Silence::Confirms)?;
                }
                return self.topic.check(code);
            }
            FetchOutcome::Withheld => {
                let reason = "the centre returns no records; it may be throttling";
                return Err(self.topic.problem(reason));
            }
        }
        Ok(())
    }
}

/// The hash of the module covers the values, so the CRC of a batch is not checked.
fn pieces_in(response: &FetchResponse<'_>, offset: i64) -> VecDeque<Piece> {
    let (mut pieces, mut bytes) = (VecDeque::new(), 0);
    // The pieces from a corrupt batch on count as missing.
    let _visited = visit_records(response, offset, |_, record| {
        if let Some((key, value)) = record.key.zip(record.value) {
            bytes += size_of::<Piece>() + key.len() + value.len();
            pieces.push_back(Piece {
                offset: record.offset,
                key: key.to_vec(),
                value: value.to_vec(),
            });
        }
        bytes < FETCHED_PIECES_BYTES_MAX
    });
    pieces
}

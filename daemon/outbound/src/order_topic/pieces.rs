//! Fetches the pieces of modules, on a connection that orders never wait for.

use config::mirror::MirrorConfig;
use fleet::limits::MODULE_CHUNK_BYTES;
use fleet::modules::PARTITION;
use kafka_lite::api::fetch::FetchResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_outcome::FetchOutcome;
use kafka_lite::record_batch::{BatchView, DecompressLimits};

use super::{NAMED_VERSION, OrderTopic, WITHHELD_WAIT_MS};
use crate::Meter;
use crate::kafka::Problem;

/// A client of the partition with the pieces.
pub struct PieceReader(OrderTopic);

impl PieceReader {
    /// As [`OrderTopic::new`].
    pub fn new(name: String, mirror: MirrorConfig, meter: Meter) -> Self {
        let mut topic = OrderTopic::new(name, mirror, meter);
        topic.partition = PARTITION;
        Self(topic)
    }

    /// As [`OrderTopic::set_mirror`].
    pub fn set_mirror(&mut self, mirror: &MirrorConfig) {
        self.0.set_mirror(mirror);
    }

    /// The value of the record at `offset`; `None` unless the centre has one with this key there.
    ///
    /// # Errors
    /// The centre cannot be reached, refuses, or withholds the record for now.
    pub fn read(&mut self, offset: i64, key: &str) -> Result<Option<Vec<u8>>, Problem> {
        let topic = &mut self.0;
        topic.follow_known_brokers();
        let mut connection = match topic.connection.take() {
            Some(connection) => connection,
            None => topic.connect_to_leader()?.0,
        };
        topic.next_offset = offset;
        // The first batch is returned whole, and nothing of the next one is paid for twice.
        let request = topic.fetch_request(WITHHELD_WAIT_MS, 1);
        let frame = connection.call_up_to(NAMED_VERSION, &request)?;
        let response: FetchResponse<'_> = frame.decode()?;
        let value = match FetchOutcome::of_single(&response, offset) {
            FetchOutcome::Records(batches) => Ok(find_value(&batches, offset, key)),
            FetchOutcome::End | FetchOutcome::Refused(ErrorCode::OffsetOutOfRange) => Ok(None),
            FetchOutcome::Refused(code) => return Err(topic.problem(code.name())),
            FetchOutcome::Withheld => {
                Err(topic.problem("the centre returns no records; it may be throttling"))
            }
        };
        topic.connection = Some(connection);
        value
    }
}

/// The hash of the module covers the value, so the CRC of the batch is not checked.
fn find_value(batches: &[u8], offset: i64, key: &str) -> Option<Vec<u8>> {
    let (batch, _) = BatchView::split_first(batches).ok()??;
    let limits = DecompressLimits {
        output_bytes_max: MODULE_CHUNK_BYTES,
    };
    let mut scratch = Vec::new();
    let mut records = batch
        .records(&limits, &mut scratch)
        .ok()?
        .map_while(Result::ok);
    let record = records.find(|record| record.offset == offset)?;
    let value = record.value.filter(|_| record.key == Some(key.as_bytes()));
    value.map(<[u8]>::to_vec)
}

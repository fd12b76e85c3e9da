//! Splits a Produce request into its batches while it arrives, so that it is never in memory whole.
//!
//! What it is        a cursor over the layout of [`crate::api::produce`]. It holds no bytes: the
//!                   caller reads each batch into a buffer of its own, or skips it.
//! Invariants        1. no item reaches beyond the end of the frame.
//!                   2. the caller never has to buffer more than [`LOOKAHEAD_BYTES`].

use crate::api::produce::{API, ProduceRequest, TopicProduceData};
use crate::error::DecodeError;
use crate::header::RequestHeader;
use crate::primitive::{Decoder, Text, Uuid, Wire};

/// Bytes that the fields before a topic or a batch may have. The first ones include the client id
/// and the transactional id. Above it, the request is invalid.
pub const LOOKAHEAD_BYTES: usize = 16 * 1024;

/// The first version that has topic ids instead of names.
const TOPIC_ID_VERSION: i16 = 13;

/// The position in one request.
#[derive(Clone, Copy, Debug)]
pub struct ProduceSplitter {
    version: i16,
    /// Bytes of the frame after the last item and its batch.
    remaining_bytes: usize,
    remaining_topics: usize,
    /// `None` before the first topic.
    remaining_partitions: Option<usize>,
    /// The tagged fields of a partition come next.
    is_after_batch: bool,
}

/// The fields of a request that precede its topics.
#[derive(Debug, PartialEq, Eq)]
pub struct ProduceHead {
    /// The version of the request, which is supported.
    pub version: i16,
    /// The id for the response.
    pub correlation_id: i32,
    /// The request without topics.
    pub request: ProduceRequest<'static>,
}

/// What follows in the request.
#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    /// A topic without its partitions, which follow.
    Topic(TopicProduceData<'static>),
    /// A partition. The caller consumes its batch before it polls again.
    Batch {
        /// The index of the partition.
        partition: i32,
        /// The length of the batch; 0 if it is null.
        bytes: usize,
    },
    /// No batch follows.
    End {
        /// The rest of the frame, which the caller skips.
        bytes: usize,
    },
}

/// A value and the number of buffered bytes that it has consumed; `None` if more are needed.
pub type Polled<T> = Result<Option<(T, usize)>, DecodeError>;

impl ProduceSplitter {
    /// Decodes the start of a frame of `frame_bytes`. Neither includes the length prefix.
    ///
    /// # Errors
    /// If it is not a well-formed Produce request of a supported version.
    pub fn begin(buffered: &[u8], frame_bytes: usize) -> Polled<(Self, ProduceHead)> {
        decode_buffered(buffered, frame_bytes, |bytes| {
            let (header, body) = RequestHeader::decode(bytes)?;
            let version = header.version;
            let mut decoder = Decoder::new(body, version, API.is_flexible(version));
            if header.key != API.key.code() || !API.is_accepted(version) {
                return Err(decoder.error("a supported version", version.into()));
            }
            let request = ProduceRequest {
                transactional_id: Option::<Text<'_>>::decode(&mut decoder)?.map(owned),
                acks: i16::decode(&mut decoder)?,
                timeout_ms: i32::decode(&mut decoder)?,
                ..ProduceRequest::default()
            };
            let remaining_topics = count(&mut decoder)?;
            let consumed = bytes.len() - decoder.rest().len();
            let splitter = Self {
                version,
                remaining_bytes: frame_bytes - consumed,
                remaining_topics,
                remaining_partitions: None,
                is_after_batch: false,
            };
            let head = ProduceHead {
                version,
                correlation_id: header.correlation_id,
                request,
            };
            Ok(((splitter, head), consumed))
        })
    }

    /// Decodes the next item from the bytes that follow the previous one.
    ///
    /// # Errors
    /// If the request is not well formed.
    pub fn poll_item(&mut self, buffered: &[u8]) -> Polled<Item> {
        decode_buffered(buffered, self.remaining_bytes, |bytes| {
            let mut decoder = Decoder::new(bytes, self.version, API.is_flexible(self.version));
            let mut next = *self;
            let mut item = next.decode_item(&mut decoder)?;
            let consumed = bytes.len() - decoder.rest().len();
            next.remaining_bytes -= consumed;
            match &mut item {
                Item::Topic(_) => {}
                Item::Batch { bytes, .. } if *bytes > next.remaining_bytes => {
                    let length = i64::try_from(*bytes).unwrap_or(i64::MAX);
                    return Err(decoder.error("a batch that fits the frame", length));
                }
                Item::Batch { bytes, .. } => next.remaining_bytes -= *bytes,
                Item::End { bytes } => *bytes = std::mem::take(&mut next.remaining_bytes),
            }
            *self = next;
            Ok((item, consumed))
        })
    }

    fn decode_item(&mut self, decoder: &mut Decoder<'_>) -> Result<Item, DecodeError> {
        if std::mem::take(&mut self.is_after_batch) {
            decoder.skip_tagged_fields()?;
        }
        match self.remaining_partitions {
            None => {}
            Some(0) => decoder.skip_tagged_fields()?,
            Some(remaining) => {
                self.remaining_partitions = Some(remaining - 1);
                self.is_after_batch = true;
                let partition = i32::decode(decoder)?;
                // The length of a byte field has the encoding of an array's count.
                let bytes = decoder.array_count(0)?.unwrap_or(0);
                return Ok(Item::Batch { partition, bytes });
            }
        }
        if self.remaining_topics == 0 {
            return Ok(Item::End { bytes: 0 });
        }
        self.remaining_topics -= 1;
        let mut topic = TopicProduceData::default();
        match self.version < TOPIC_ID_VERSION {
            true => topic.name = owned(Text::decode(decoder)?),
            false => topic.topic_id = Uuid::decode(decoder)?,
        }
        self.remaining_partitions = Some(count(decoder)?);
        Ok(Item::Topic(topic))
    }
}

/// An error counts only once all the bytes are buffered that could have prevented it.
fn decode_buffered<T>(
    buffered: &[u8],
    remaining_bytes: usize,
    decode: impl FnOnce(&[u8]) -> Result<(T, usize), DecodeError>,
) -> Polled<T> {
    let reach = remaining_bytes.min(LOOKAHEAD_BYTES);
    match decode(buffered.get(..reach).unwrap_or(buffered)) {
        Err(_) if buffered.len() < reach => Ok(None),
        result => result.map(Some),
    }
}

fn count(decoder: &mut Decoder<'_>) -> Result<usize, DecodeError> {
    let count = decoder.array_count(0)?;
    count.ok_or_else(|| decoder.error("an array that is not null", -1))
}

fn owned(text: Text<'_>) -> Text<'static> {
    text.into_owned().into()
}

#[cfg(test)]
mod tests {
    use super::{Item, ProduceSplitter};
    use crate::api::produce::{API, PartitionProduceData, ProduceRequest};
    use crate::api::{ApiKey, Request};
    use crate::error::DecodeError;
    use crate::primitive::sample::Generator;

    /// Puts the request together again from a frame that arrives byte by byte.
    fn split(frame: &[u8]) -> Result<ProduceRequest<'_>, DecodeError> {
        let begin = |end: usize| ProduceSplitter::begin(&frame[..end], frame.len()).transpose();
        let ((mut splitter, head), mut start) = (0..=frame.len()).find_map(begin).unwrap()?;
        let (transactional_id, mut topic_data) = (head.request.transactional_id, Vec::new());
        loop {
            let poll = |end: usize| splitter.poll_item(&frame[start..end]).transpose();
            let (item, consumed) = (start..=frame.len()).find_map(poll).unwrap()?;
            start += consumed;
            match item {
                Item::Topic(topic) => topic_data.push(crate::api::produce::TopicProduceData {
                    name: topic.name,
                    topic_id: topic.topic_id,
                    partition_data: Vec::new().into(),
                }),
                Item::Batch { partition, bytes } => {
                    let topic = topic_data.last_mut().unwrap();
                    topic.partition_data.push(PartitionProduceData {
                        index: partition,
                        records: Some(&frame[start..start + bytes]),
                    });
                    start += bytes;
                }
                Item::End { bytes } => {
                    assert_eq!(start + bytes, frame.len());
                    return Ok(ProduceRequest {
                        transactional_id,
                        acks: head.request.acks,
                        timeout_ms: head.request.timeout_ms,
                        topic_data: topic_data.into(),
                    });
                }
            }
        }
    }

    #[test]
    fn every_version_is_split_as_it_is_decoded_and_a_short_frame_is_an_error() {
        for version in API.first_accepted..=API.last {
            for seed in test_seeds::shifted(0..24) {
                let sample = Request::sample(ApiKey::Produce, &mut Generator::new(seed, version));
                let frame = sample.encode(7, Some("client"), version).unwrap().to_vec();
                let Request::Produce(mut expected) = sample else {
                    panic!("not a Produce request");
                };
                for topic in &mut expected.topic_data {
                    for partition in &mut topic.partition_data {
                        partition.records.get_or_insert_default();
                    }
                }
                let actual = format!("{:?}", split(&frame[4..]).unwrap());
                assert_eq!(actual, format!("{expected:?}"), "{version} {seed}");
                // The last byte may be the request's tagged fields, which are skipped.
                assert!(split(&frame[4..frame.len() - 2]).is_err());
            }
        }
    }
}

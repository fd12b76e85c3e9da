//! Responses above [`RESPONSE_BYTES_MAX`], of which only the head is read.
//!
//! A broker returns the first batch of a fetch whole, whatever size was requested (KIP-74). The
//! owner gets a response in which that partition has the error `MESSAGE_TOO_LARGE`.

use bytes::Bytes;
use kafka_lite::api::fetch::{
    AbortedTransaction, FetchResponse, FetchableTopicResponse, PartitionData,
};
use kafka_lite::api::{ApiKey, encode_response};
use kafka_lite::error::DecodeError;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::frame::LENGTH_PREFIX_BYTES;
use kafka_lite::header::decode_response_header;
use kafka_lite::primitive::{Decoder, RecordData, Wire};
use kafka_lite::random::Random;
use kafka_lite::record_batch::field::HEADER_BYTES;
use mirror_policy::limits::RESPONSE_BYTES_MAX;
use mirror_policy::time::Now;

use super::{Answer, Link};
use crate::ConnectionId;

/// Records of this size exceed what any fetch requests, so they are a single batch.
const SINGLE_BATCH_BYTES: usize = RESPONSE_BYTES_MAX >> 1;

impl<P> Link<P> {
    /// Takes the first bytes of a response that is too large, and closes the connection. Returns
    /// the substitute for that response, and the requests that remain unanswered.
    ///
    /// The substitute has only the partition of the large batch, with that batch's header as its
    /// records. There is none if `head` does not show such a batch.
    pub fn handle_oversized(
        &mut self,
        now: &Now,
        random: &mut Random,
        id: ConnectionId,
        head: &[u8],
    ) -> (Option<Answer<P>>, Vec<P>) {
        let request = self.connections.get(&id).and_then(|it| it.pending.front());
        let fetch = request.filter(|request| request.api == ApiKey::Fetch);
        let frame = fetch.and_then(|fetch| substitute(fetch.version, head));
        match frame.map(|frame| self.handle_frame(now, random, id, frame)) {
            Some(Ok(answer)) => (answer, self.abandon(now, random, id)),
            Some(Err(reason)) => (None, self.close(now, random, id, &reason)),
            None => {
                let reason = format!("a response exceeds {RESPONSE_BYTES_MAX} bytes");
                (None, self.close(now, random, id, &reason))
            }
        }
    }
}

/// The frame that replaces a Fetch response, without its length prefix.
fn substitute(version: i16, head: &[u8]) -> Option<Vec<u8>> {
    let api = ApiKey::Fetch.table();
    let (correlation_id, body) = decode_response_header(api, version, head).ok()?;
    let mut decoder = Decoder::new(body, version, api.is_flexible(version));
    let response = FetchResponse {
        responses: vec![find_large_batch(&mut decoder).ok()??],
        ..FetchResponse::default()
    };
    let frame = encode_response(correlation_id, version, &response).ok()?;
    Some(frame.to_vec().split_off(LENGTH_PREFIX_BYTES))
}

fn find_large_batch<'a>(
    decoder: &mut Decoder<'a>,
) -> Result<Option<FetchableTopicResponse<'a>>, DecodeError> {
    let _throttle_time_ms = i32::decode(decoder)?;
    if decoder.version() >= 7 {
        let _error_and_session = (ErrorCode::decode(decoder)?, i32::decode(decoder)?);
    }
    for _ in 0..decode_length(decoder)? {
        let mut topic = FetchableTopicResponse::default();
        if decoder.version() >= 13 {
            topic.topic_id = Wire::decode(decoder)?;
        } else {
            topic.topic = Wire::decode(decoder)?;
        }
        for _ in 0..decode_length(decoder)? {
            let mut partition = decode_until_records(decoder)?;
            let record_bytes = decode_length(decoder)?;
            if record_bytes >= SINGLE_BATCH_BYTES {
                let header = Bytes::copy_from_slice(decoder.take(HEADER_BYTES)?);
                partition.records = Some(RecordData::Pieces(vec![header]));
                partition.error_code = ErrorCode::MessageTooLarge;
                topic.partitions.push(partition);
                return Ok(Some(topic));
            }
            decoder.take(record_bytes)?;
            skip_tagged_fields(decoder)?;
        }
        skip_tagged_fields(decoder)?;
    }
    Ok(None)
}

fn decode_until_records<'a>(decoder: &mut Decoder<'a>) -> Result<PartitionData<'a>, DecodeError> {
    let partition = PartitionData {
        partition_index: Wire::decode(decoder)?,
        error_code: Wire::decode(decoder)?,
        high_watermark: Wire::decode(decoder)?,
        last_stable_offset: Wire::decode(decoder)?,
        ..PartitionData::default()
    };
    if decoder.version() >= 5 {
        let _log_start_offset = i64::decode(decoder)?;
    }
    let _aborted: Option<Vec<AbortedTransaction>> = Wire::decode(decoder)?;
    if decoder.version() >= 11 {
        let _preferred_read_replica = i32::decode(decoder)?;
    }
    Ok(partition)
}

/// The length of an array or of bytes, whose end may be missing. Null is empty.
fn decode_length(decoder: &mut Decoder<'_>) -> Result<usize, DecodeError> {
    let length = match decoder.is_flexible() {
        true => i64::from(decoder.unsigned_varint()?) - 1,
        false => i64::from(i32::decode(decoder)?),
    };
    Ok(usize::try_from(length).unwrap_or(0))
}

fn skip_tagged_fields(decoder: &mut Decoder<'_>) -> Result<(), DecodeError> {
    match decoder.is_flexible() {
        true => decoder.skip_tagged_fields(),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::primitive::Uuid;

    use super::{
        AbortedTransaction, Answer, ErrorCode, FetchResponse, FetchableTopicResponse, HEADER_BYTES,
        PartitionData, RESPONSE_BYTES_MAX, RecordData, encode_response, substitute,
    };

    fn topic(name: &str, id: u8, sizes: &[usize]) -> FetchableTopicResponse<'static> {
        let partitions = sizes.iter().zip(0..).map(|(bytes, index)| PartitionData {
            partition_index: index,
            high_watermark: 9,
            aborted_transactions: Some(vec![AbortedTransaction::default()]),
            records: Some(RecordData::Pieces(vec![vec![id; *bytes].into()])),
            ..PartitionData::default()
        });
        FetchableTopicResponse {
            topic: name.to_owned().into(),
            topic_id: Uuid([id; 16]),
            partitions: partitions.collect(),
        }
    }

    #[test]
    fn the_large_batch_is_found_in_every_version_and_a_shorter_head_blames_nobody() {
        let response = FetchResponse {
            responses: vec![
                topic("commands", 1, &[0, 100]),
                topic("files", 2, &[0, RESPONSE_BYTES_MAX, 0]),
            ],
            ..FetchResponse::default()
        };
        for version in 4..=17 {
            let frame = encode_response(7, version, &response).unwrap().to_vec();
            let mut heads = (4..1000).map(|end| substitute(version, &frame[4..end]));
            let answer = Answer {
                purpose: (),
                version,
                frame: heads.find_map(|frame| frame).unwrap().into(),
            };
            let read: FetchResponse<'_> = answer.read().unwrap();
            let (topic, partition) = (&read.responses[0], read.first_partition().unwrap());
            assert!(topic.topic == "files" || topic.topic_id == Uuid([2; 16]));
            assert_eq!(
                (partition.partition_index, partition.error_code),
                (1, ErrorCode::MessageTooLarge)
            );
            let header = partition.records.as_ref().unwrap().contiguous();
            assert_eq!(*header, [2; HEADER_BYTES]);
        }
    }
}

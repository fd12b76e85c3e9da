//! Errors with which the centre answers a batch although its records are valid.

use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::BatchView;

use super::Centre;

/// Errors that Kafka can return after it has appended the batch.
const AFTER_APPEND: [ErrorCode; 6] = [
    ErrorCode::UnknownServerError,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::RequestTimedOut,
    ErrorCode::NetworkException,
    ErrorCode::NotEnoughReplicasAfterAppend,
    ErrorCode::KafkaStorageError,
];

/// Every error code that says nothing about a record, and one that Kafka does not have yet.
pub(crate) fn link_errors() -> Vec<ErrorCode> {
    let others = [
        ErrorCode::None,
        ErrorCode::DuplicateSequenceNumber,
        ErrorCode::MessageTooLarge,
        ErrorCode::RecordListTooLarge,
        ErrorCode::InvalidRecord,
        ErrorCode::InvalidTimestamp,
    ];
    let all = (-1..=133).chain([999]).map(ErrorCode::from_code);
    all.filter(|code| !others.contains(code)).collect()
}

/// Errors that Kafka returns before it looks at the records.
const BEFORE_RECORDS: [ErrorCode; 3] = [
    ErrorCode::TopicAuthorizationFailed,
    ErrorCode::UnknownTopicOrPartition,
    ErrorCode::UnknownTopicId,
];

impl Centre {
    /// The error for zero bytes of records.
    pub(super) fn refuse_probe(&self) -> ErrorCode {
        let refusal = self.refusal.filter(|code| BEFORE_RECORDS.contains(code));
        refusal.unwrap_or(ErrorCode::InvalidRecord)
    }

    /// The error for this batch, if there is one. The batch may be appended all the same.
    pub(super) fn refuse(&mut self, topic: &str, index: i32, batch: &[u8]) -> Option<ErrorCode> {
        let header = *BatchView::new(batch).expect("a batch").header();
        assert!(header.records_count > 0, "Redpanda would store this batch");
        if let Some(code) = self.view.as_ref().and_then(|view| view.refuse_batch(index)) {
            return Some(code);
        }
        if let Some(code) = self
            .refused_codecs
            .get(&header.compression().expect("a codec"))
        {
            return Some(*code);
        }
        let code = match self.random.below(1000) < self.faults.any_error {
            true => {
                let all = link_errors();
                all[usize::try_from(self.random.below(all.len() as u64)).expect("few")]
            }
            false => self.refusal?,
        };
        if AFTER_APPEND.contains(&code) && self.random.below(2) == 0 {
            let _appended: Result<i64, ErrorCode> = self.append(topic, index, batch);
        }
        Some(code)
    }
}

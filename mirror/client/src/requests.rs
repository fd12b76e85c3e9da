//! Requests and error codes that forwarding and the downlink have in common.

use kafka_lite::api::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use kafka_lite::error_code::ErrorCode;

const TOPIC_RESOURCE: i8 = 2;

/// A request for some configs of a topic.
pub fn configs_request<'a>(topic: &'a str, keys: &[&'a str]) -> DescribeConfigsRequest<'a> {
    DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: topic.into(),
            configuration_keys: Some(keys.iter().map(|key| (*key).into()).collect()),
        }],
        ..DescribeConfigsRequest::default()
    }
}

/// Whether a request may succeed later, or at another broker.
pub fn is_elsewhere(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeaderOrFollower
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::RequestTimedOut
            | ErrorCode::BrokerNotAvailable
            | ErrorCode::ReplicaNotAvailable
            | ErrorCode::OffsetNotAvailable
            | ErrorCode::InconsistentTopicId
            | ErrorCode::NetworkException
            | ErrorCode::ThrottlingQuotaExceeded
            | ErrorCode::KafkaStorageError
            | ErrorCode::UnknownServerError
    )
}

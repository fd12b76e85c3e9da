//! Requests and error codes that forwarding and the downlink have in common.

use kafka_lite::api::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use kafka_lite::error_code::ErrorCode;

const TOPIC_RESOURCE: i8 = 2;

/// A request for some configs of each topic.
pub fn configs_request(
    topics: &[String],
    keys: &[&'static str],
) -> DescribeConfigsRequest<'static> {
    let resource = |topic: &String| DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: topic.clone().into(),
        configuration_keys: Some(keys.iter().map(|key| (*key).into()).collect()),
    };
    DescribeConfigsRequest {
        resources: topics.iter().map(resource).collect(),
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

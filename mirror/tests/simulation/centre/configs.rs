//! The configs of the centre's topics.

use kafka_lite::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResourceResult, DescribeConfigsResponse,
    DescribeConfigsResult,
};
use kafka_lite::error_code::ErrorCode;

/// What the centre describes of every topic.
pub(crate) struct Configs {
    /// `None` denies the request.
    pub(crate) cleanup_policy: Option<&'static str>,
    pub(crate) request_count: u64,
}

impl Default for Configs {
    fn default() -> Self {
        Self {
            cleanup_policy: Some("delete"),
            request_count: 0,
        }
    }
}

impl Configs {
    pub(super) fn describe(
        &mut self,
        request: &DescribeConfigsRequest<'_>,
    ) -> DescribeConfigsResponse<'static> {
        self.request_count += 1;
        let mut response = DescribeConfigsResponse::default();
        for resource in &request.resources {
            let mut result = DescribeConfigsResult {
                resource_name: resource.resource_name.to_string().into(),
                ..DescribeConfigsResult::default()
            };
            match self.cleanup_policy {
                Some(policy) => result.configs.push(DescribeConfigsResourceResult {
                    name: "cleanup.policy".into(),
                    value: Some(policy.into()),
                    ..DescribeConfigsResourceResult::default()
                }),
                None => result.error_code = ErrorCode::TopicAuthorizationFailed,
            }
            response.results.push(result);
        }
        response
    }
}

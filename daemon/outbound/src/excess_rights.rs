//! Two requests that show whether a site's login has rights that no site needs. They change
//! nothing. A centre grants such rights to everyone with `allow.everyone.if.no.acl.found=true`.

use kafka_lite::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
};
use kafka_lite::api::metadata::{MetadataRequest, MetadataResponse};
use kafka_lite::error_code::ErrorCode;

use crate::metadata;

/// The last version of Metadata that has the rights on the cluster.
pub const METADATA_VERSION: i16 = 10;

/// What ends such rights. A resource that has any ACL is closed to all users without one.
pub const REMEDY: &str = "if the centre has allow.everyone.if.no.acl.found=true, as Amazon MSK has \
    by default, give its other clients their ACLs, and then run `sluice acl create --user ADMIN \
    --allow all --cluster --topic '*' --group '*'` there; otherwise narrow the rights of this user";

/// The bit of the operation Alter among the authorized operations (KIP-430).
const ALTER: i32 = 1 << 7;

/// Asks for the rights on the cluster, in no version above [`METADATA_VERSION`].
pub fn cluster_request() -> MetadataRequest<'static> {
    MetadataRequest {
        include_cluster_authorized_operations: true,
        ..metadata::request(Some(&[]), false)
    }
}

/// Validates a change of a topic that does not exist. The controller checks the right first.
pub fn topic_request() -> CreatePartitionsRequest<'static> {
    CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: daemon_config::limits::TRIAL_TOPIC.into(),
            count: 2,
            assignments: None,
        }],
        timeout_ms: 5000,
        validate_only: true,
    }
}

/// What the responses show that the login may do, if anything.
pub fn describe(
    cluster: &MetadataResponse<'_>,
    topic: &CreatePartitionsResponse<'_>,
) -> Option<&'static str> {
    let alters_cluster = cluster.cluster_authorized_operations & ALTER != 0;
    let mut codes = topic.results.iter().map(|result| result.error_code);
    let alters_topics = codes.any(|code| code == ErrorCode::UnknownTopicOrPartition);
    match (alters_cluster, alters_topics) {
        (true, true) => Some("create users and ACLs, and change the topics of others"),
        (true, false) => Some("create users and ACLs"),
        (false, true) => Some("change the topics of others"),
        (false, false) => None,
    }
}

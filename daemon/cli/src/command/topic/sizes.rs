//! The sizes of topics, as the brokers report them.

use std::collections::BTreeMap;

use daemon_client::{ClientError, Cluster};
use daemon_outbound::metadata::Topic;
use kafka_lite::api::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsRequest, DescribeLogDirsResponse,
};

/// By topic and partition, the bytes of all replicas. It lacks what no broker reports.
pub(super) fn of_topics(
    cluster: &mut Cluster,
    topics: &[Topic],
) -> Result<BTreeMap<String, BTreeMap<i32, i64>>, ClientError> {
    let wanted = topics.iter().map(|topic| DescribableLogDirTopic {
        topic: topic.name.as_str().into(),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| partition.id)
            .collect(),
    });
    let request = DescribeLogDirsRequest {
        topics: Some(wanted.collect()),
    };
    let mut sizes: BTreeMap<String, BTreeMap<i32, i64>> = BTreeMap::new();
    cluster.at_every_broker(|_, broker| {
        let answer = match broker.call(&request) {
            Err(error) if error.is_unsupported() => return Ok(()),
            answer => answer?,
        };
        let response: DescribeLogDirsResponse<'_> = answer.read()?;
        // Not being allowed to see the disk is no reason to hide the rest.
        let directories = response.results.iter();
        let directories = directories.filter(|directory| directory.error_code.is_none());
        for found in directories.flat_map(|directory| &directory.topics) {
            let sizes = sizes.entry(found.name.to_string()).or_default();
            for partition in &found.partitions {
                *sizes.entry(partition.partition_index).or_insert(0) += partition.partition_size;
            }
        }
        Ok(())
    })?;
    Ok(sizes)
}

//! ListConfigResources: what has configs.
//!
//! Source            KIP-1142; Kafka 4.3 `KafkaApis.handleListConfigResources`. Version 0 lists
//!                   client metrics only, which nobody has here.

use std::rc::Rc;

use daemon_node::shard::Shard;
use kafka_lite::api::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use kafka_lite::error_code::ErrorCode;

use super::cluster_view::{answer_bytes, brokers, make_room};
use super::config_resource::ResourceType;
use super::{Reply, RequestContext};
use crate::connection::Connection;

/// Answers ListConfigResources.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: ListConfigResourcesRequest = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let wanted = match wanted(request.version, &body.resource_types) {
        Ok(wanted) => wanted,
        Err(error_code) => {
            return reply.send(&ListConfigResourcesResponse {
                error_code,
                ..ListConfigResourcesResponse::default()
            });
        }
    };
    let shard = Rc::clone(shard);
    request.connection.spawn(async move {
        let catalog = shard.catalog();
        let bytes = answer_bytes(catalog.topics().map(|topic| topic.name.len()), 0);
        drop(catalog);
        make_room(&shard, &reply, bytes).await;
        let response = resources(&shard, reply.connection(), &wanted);
        reply.send(&response);
    });
}

fn resources(
    shard: &Shard,
    client: &Connection,
    wanted: &[ResourceType],
) -> ListConfigResourcesResponse<'static> {
    let resource = |name: String, kind: ResourceType| ConfigResource {
        resource_name: name.into(),
        resource_type: kind.id(),
    };
    let mut config_resources = Vec::new();
    if wanted.contains(&ResourceType::Topic) {
        let catalog = shard.catalog();
        let topics = catalog.topics_by_name().into_iter();
        config_resources
            .extend(topics.map(|topic| resource(topic.name.to_string(), ResourceType::Topic)));
    }
    if wanted.contains(&ResourceType::Broker) {
        let brokers = brokers(shard, client, false).into_iter();
        config_resources
            .extend(brokers.map(|one| resource(one.node_id.to_string(), ResourceType::Broker)));
    }
    ListConfigResourcesResponse {
        config_resources,
        ..ListConfigResourcesResponse::default()
    }
}

/// The kinds that are asked for; none is all.
fn wanted(version: i16, ids: &[i8]) -> Result<Vec<ResourceType>, ErrorCode> {
    if version == 0 {
        return Ok(vec![ResourceType::ClientMetrics]);
    }
    if ids.is_empty() {
        return Ok(vec![ResourceType::Topic, ResourceType::Broker]);
    }
    let known = ids.iter().map(|id| ResourceType::from_id(*id));
    known
        .collect::<Option<_>>()
        .ok_or(ErrorCode::UnsupportedVersion)
}

#[cfg(test)]
mod tests {
    use kafka_lite::error_code::ErrorCode;

    use super::super::config_resource::ResourceType;
    use super::wanted;

    #[test]
    fn kinds_are_what_the_version_and_the_list_say() {
        assert_eq!(wanted(0, &[]), Ok(vec![ResourceType::ClientMetrics]));
        assert_eq!(
            wanted(1, &[]),
            Ok(vec![ResourceType::Topic, ResourceType::Broker])
        );
        assert_eq!(
            wanted(1, &[2, 32]),
            Ok(vec![ResourceType::Topic, ResourceType::Group])
        );
        assert_eq!(wanted(1, &[2, 3]), Err(ErrorCode::UnsupportedVersion));
    }
}

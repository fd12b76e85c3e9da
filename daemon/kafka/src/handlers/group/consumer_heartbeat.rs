//! ConsumerGroupHeartbeat.
//!
//! Source            ConsumerGroupHeartbeat 0–1 (KIP-848); clients choose their member id from 1.

use std::rc::Rc;
use std::sync::Arc;

use daemon_node::shard::Shard;
use kafka_coordinator::group::{
    self, ConsumerHeartbeatReply, ConsumerHeartbeatRequest, Partitions, TopicMetadata, TopicView,
};
use kafka_lite::api::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::{Text, Uuid};
use security::access::{Access, Resource};
use security::acl::Operation;

use super::{Reply, RequestContext, by_topic, client_host, code_of, submit_with_shard};

/// The topics of the coordinator's shard, with the rights of a client on any shard.
pub(super) struct View {
    catalog: Arc<CatalogSnapshot>,
    access: Access,
    /// The version of the catalog that `access` is from.
    access_version: u64,
}

impl View {
    /// Takes the client's rights. The result is called on the coordinator's shard.
    pub(super) fn prepare(
        shard: &Rc<Shard>,
        request: &RequestContext,
    ) -> impl FnOnce(&Shard) -> Self + use<> {
        let access = request.connection.session().access(shard);
        let access_version = shard.catalog().version();
        move |there| Self {
            catalog: there.catalog(),
            access,
            access_version,
        }
    }
}

impl TopicView for View {
    fn version(&self) -> u64 {
        self.catalog.version() + self.access_version
    }

    fn topic(&self, name: &str) -> Option<TopicMetadata> {
        self.catalog.topic(name).map(|topic| TopicMetadata {
            id: Uuid(topic.topic_id),
            partition_count: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
        })
    }

    /// Internal topics must be named, as with `exclude.internal.topics` in classic consumers.
    fn names(&self) -> Vec<&str> {
        let topics = self.catalog.topics().filter(|topic| !topic.is_internal());
        topics.map(|topic| &*topic.name).collect()
    }

    fn may_describe(&self, name: &str) -> bool {
        self.access
            .allows(Operation::Describe, Resource::topic(name))
    }
}

/// Responds to ConsumerGroupHeartbeat when what it changed is stored.
pub(crate) fn consumer_group_heartbeat(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: ConsumerGroupHeartbeatRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let heartbeat = convert(request, &body);
    let member_id = heartbeat.member_id.clone();
    let view = View::prepare(shard, request);
    submit_with_shard(
        shard,
        &body.group_id,
        reply,
        move |there, coordinator, now, token| {
            crate::group_service::prepare_join(there, coordinator);
            coordinator.handle_consumer_heartbeat(now, token, &heartbeat, &view(there));
        },
        |reply| {
            if let group::Reply::ConsumerHeartbeat(reply) = reply {
                Some(reply)
            } else {
                None
            }
        },
        move |reply, result| respond(reply, &member_id, &result.unwrap_or_else(Into::into)),
    );
}

fn convert(
    request: &RequestContext,
    body: &ConsumerGroupHeartbeatRequest<'_>,
) -> ConsumerHeartbeatRequest {
    let owned = |text: &Option<Text<'_>>| text.as_deref().map(str::to_owned);
    let needs_id = request.version == 0 && body.member_epoch == 0 && body.member_id.is_empty();
    let partitions = |topics: &Vec<TopicPartitions>| -> Partitions {
        let all = topics
            .iter()
            .flat_map(|topic| (topic.partitions.iter()).map(|index| (topic.topic_id, *index)));
        all.collect_by_insert()
    };
    ConsumerHeartbeatRequest {
        group_id: body.group_id.to_string(),
        member_id: match needs_id {
            true => Uuid(uuid::Uuid::new_v4().into_bytes()).to_string(),
            false => body.member_id.to_string(),
        },
        member_epoch: body.member_epoch,
        instance_id: owned(&body.instance_id),
        rack_id: owned(&body.rack_id),
        rebalance_timeout_ms: Some(body.rebalance_timeout_ms).filter(|ms| *ms >= 0),
        topic_names: (body.subscribed_topic_names.as_ref())
            .map(|names| names.iter().map(ToString::to_string).collect_by_insert()),
        topic_regex: owned(&body.subscribed_topic_regex),
        assignor: owned(&body.server_assignor),
        owned: body.topic_partitions.as_ref().map(partitions),
        client_id: request.client_id().unwrap_or_default().to_owned(),
        client_host: client_host(request),
    }
}

fn respond(reply: Reply, member_id: &str, result: &ConsumerHeartbeatReply) {
    let assignment = result.assignment.as_ref().map(|partitions| {
        let topics = by_topic(partitions).into_iter();
        let topics = topics.map(|(topic_id, partitions)| TopicPartitions {
            topic_id,
            partitions,
        });
        Assignment {
            topic_partitions: topics.collect(),
        }
    });
    reply.send(&ConsumerGroupHeartbeatResponse {
        throttle_time_ms: 0,
        error_code: code_of(result.error),
        error_message: result.message.as_deref().map(Into::into),
        member_id: result.error.is_none().then(|| member_id.into()),
        member_epoch: result.member_epoch,
        heartbeat_interval_ms: result.heartbeat_interval_ms,
        assignment,
    });
}

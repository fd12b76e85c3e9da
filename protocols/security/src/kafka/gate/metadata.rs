//! The APIs that list topics and brokers, and through which topics are created automatically.

use std::sync::Arc;

use kafka_lite::api::Response;
use kafka_lite::api::describe_topic_partitions::{Cursor, DescribeTopicPartitionsRequest};
use kafka_lite::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponseTopic};
use kafka_lite::catalog::CatalogSnapshot;

use super::{Gate, TOPIC_DENIED, Verdict, owned};
use crate::access::{Access, Resource};
use crate::acl::Operation::{Create, Describe};

impl Gate<'_> {
    pub(super) fn metadata(&mut self, body: &mut MetadataRequest<'_>) -> Verdict {
        let is_version_0 = self.version == 0;
        let wants_all = body
            .topics
            .as_ref()
            .is_none_or(|one| is_version_0 && one.is_empty());
        let may_create = body.allow_auto_topic_creation && self.creates_topics;
        let mut denied = Vec::new();
        if let Some(topics) = &mut body.topics {
            denied = self.remove(topics, |gate, topic| gate.refuse_topic(topic, may_create));
        }
        let wants_operations =
            body.include_cluster_authorized_operations || body.include_topic_authorized_operations;
        let may_hide_topics = wants_all && !matches!(self.access, Access::Everything);
        if denied.is_empty() && !may_hide_topics && !wants_operations {
            return Verdict::Pass;
        }
        // In version 0 an empty list asks for all topics.
        let wants_none = !wants_all && body.topics.as_ref().is_some_and(Vec::is_empty);
        let access = self.access.clone();
        amend!(Metadata, |response| {
            response.topics.retain_mut(|topic| {
                let Some(name) = &topic.name else { return true };
                let operations = &mut topic.topic_authorized_operations;
                *operations = access.restrict(*operations, Resource::topic(name));
                !wants_none && is_visible(&access, wants_all, name)
            });
            response.topics.extend(denied);
            restrict_cluster(&access, &mut response.cluster_authorized_operations);
        })
    }

    fn refuse_topic(
        &mut self,
        topic: &MetadataRequestTopic<'_>,
        may_create: bool,
    ) -> Option<MetadataResponseTopic<'static>> {
        let catalog = self.catalog;
        // Before version 12 the handler refuses ids, and a result needs a name.
        if !topic.topic_id.is_zero() && self.version >= 12 {
            let name = &catalog.topic_by_id(&topic.topic_id.0)?.name;
            return self.denies(Describe, Resource::topic(name)).then(|| {
                with!(metadata::MetadataResponseTopic {
                    error_code: TOPIC_DENIED,
                    name: None,
                    topic_id: topic.topic_id,
                })
            });
        }
        let name = topic.name.as_deref()?;
        let is_denied = self.denies(Describe, Resource::topic(name))
            || (may_create
                && catalog.topic(name).is_none()
                && !self.access.allows(Create, Resource::CLUSTER)
                && self.denies(Create, Resource::topic(name)));
        is_denied.then(|| {
            with!(metadata::MetadataResponseTopic {
                error_code: TOPIC_DENIED,
                name: Some(owned(name)),
            })
        })
    }

    pub(super) fn describe_topic_partitions(
        &mut self,
        body: &mut DescribeTopicPartitionsRequest<'_>,
    ) -> Verdict {
        let denied = self.remove(&mut body.topics, |gate, topic| {
            gate.denies(Describe, Resource::topic(&topic.name))
                .then(|| {
                    with!(
                        describe_topic_partitions::DescribeTopicPartitionsResponseTopic {
                            error_code: TOPIC_DENIED,
                            name: Some(owned(&topic.name)),
                        }
                    )
                })
        });
        if body.topics.is_empty() && !denied.is_empty() {
            // The empty list that is left would ask for all topics.
            return Verdict::Refuse(Response::DescribeTopicPartitions(with!(
                describe_topic_partitions::DescribeTopicPartitionsResponse { topics: denied }
            )));
        }
        let (access, catalog) = (self.access.clone(), Arc::clone(self.catalog));
        let wants_all = body.topics.is_empty();
        amend!(DescribeTopicPartitions, |response| {
            response.topics.retain_mut(|topic| {
                let resource = Resource::topic(topic.name.as_deref().unwrap_or_default());
                let operations = &mut topic.topic_authorized_operations;
                *operations = access.restrict(*operations, resource);
                is_visible(&access, wants_all, resource.name)
            });
            response.topics.extend(denied);
            let cursor = response.next_cursor.take();
            response.next_cursor = cursor.and_then(|one| visible_cursor(&access, &catalog, one));
        })
    }

    pub(super) fn describe_cluster(&self) -> Verdict {
        let access = self.access.clone();
        amend!(DescribeCluster, |response| {
            restrict_cluster(&access, &mut response.cluster_authorized_operations);
        })
    }
}

/// Whether a response may have a topic that the client has named, or else that is one of all.
fn is_visible(access: &Access, wants_all: bool, name: &str) -> bool {
    match wants_all {
        true => access.lists_topic(name),
        false => access.allows(Describe, Resource::topic(name)),
    }
}

/// Moves a cursor on to the first topic whose name the client may know.
fn visible_cursor<'a>(
    access: &Access,
    catalog: &CatalogSnapshot,
    cursor: Cursor<'a>,
) -> Option<Cursor<'a>> {
    let is_visible = |name: &str| access.allows(Describe, Resource::topic(name));
    if is_visible(&cursor.topic_name) {
        return Some(cursor);
    }
    let names = catalog.topics().map(|topic| &*topic.name);
    let next = names
        .filter(|name| *name > &*cursor.topic_name && is_visible(name))
        .min()?;
    Some(Cursor {
        topic_name: owned(next),
        partition_index: 0,
    })
}

fn restrict_cluster(access: &Access, operations: &mut i32) {
    if *operations != i32::MIN {
        let may_describe = access.allows(Describe, Resource::CLUSTER);
        *operations = access.restrict(*operations, Resource::CLUSTER) * i32::from(may_describe);
    }
}

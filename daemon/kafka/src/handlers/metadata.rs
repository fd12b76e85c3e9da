//! Metadata: brokers, topics and their leaders; makes topics that do not exist yet.
//!
//! What it is        resolution of names and ids against the catalog, automatic creation, and the
//!                   answer.
//! Invariants        1. a topic that is made here is answered with its leaders, not with a promise.
//! Source            Kafka 4.3 `KafkaApis.handleTopicMetadataRequest`; Metadata 0–13.
//! Reading order     [`handle`], [`Question`], [`answer`].

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::rc::Rc;
use std::sync::Arc;

use daemon_access::Client;
use daemon_node::controller;
use daemon_node::route::Leadership;
use daemon_node::shard::Shard;
use kafka_lite::api::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use kafka_lite::catalog::{CatalogSnapshot, Command, Topic, check_topic_name};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::Uuid;
use storage_segments::disk::Clock;

use super::cluster_view::{
    Broker, CLUSTER_OPERATIONS, PartitionView, REPLICA_ANSWER_BYTES, TOPIC_OPERATIONS,
    answer_bytes, controller_id, leaders, live_nodes, make_room, metadata_brokers, refresh_catalog,
    wait_for_leaders, with_leaving,
};
use super::partial_view::may_have_hidden_leader;
use super::{Reply, RequestContext};
use crate::{KafkaService, refusals};

/// An invalid name may be as long as the request.
const LOGGED_NAME_CHARS_MAX: usize = 249;

/// A request, free of its frame.
#[derive(Debug, PartialEq, Eq)]
struct Question {
    /// `None` is all topics.
    topics: Option<Vec<Wanted>>,
    may_create: bool,
    cluster_operations: bool,
    topic_operations: bool,
}

/// A topic that is asked for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wanted {
    Name(String),
    Id([u8; 16]),
    /// Neither name nor id.
    Nothing,
}

/// A topic of the answer.
struct Found {
    name: Option<String>,
    topic_id: Uuid,
    topic: Result<Arc<Topic>, ErrorCode>,
}

/// Answers Metadata.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: MetadataRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    if names_are_missing(request.version, &body) {
        return reply.send(&refusal(&body));
    }
    let question = Question::new(request.version, &body);
    let shard = Rc::clone(shard);
    request
        .connection
        .spawn(async move { answer(&shard, question, reply).await });
}

/// Whether topics are asked for in a way that the version does not have (ids come with 12).
fn names_are_missing(version: i16, body: &MetadataRequest<'_>) -> bool {
    let mut topics = body.topics.iter().flatten();
    version < 12 && topics.any(|topic| topic.name.is_none() || !topic.topic_id.is_zero())
}

/// The answer to a request that is wrong as a whole.
fn refusal<'a>(body: &'a MetadataRequest<'a>) -> MetadataResponse<'a> {
    let topics = body
        .topics
        .iter()
        .flatten()
        .map(|topic| MetadataResponseTopic {
            error_code: ErrorCode::InvalidRequest,
            name: Some(topic.name.clone().unwrap_or_default()),
            topic_id: topic.topic_id,
            ..MetadataResponseTopic::default()
        });
    MetadataResponse {
        topics: topics.collect(),
        error_code: ErrorCode::InvalidRequest,
        ..MetadataResponse::default()
    }
}

impl Question {
    fn new(version: i16, body: &MetadataRequest<'_>) -> Self {
        let listed = body
            .topics
            .as_ref()
            .filter(|topics| version > 0 || !topics.is_empty());
        let topics = listed.map(|topics| {
            // A topic that is asked for twice is answered once.
            let mut seen = BTreeSet::new();
            let wanted = topics.iter().map(|topic| match &topic.name {
                _ if !topic.topic_id.is_zero() => Wanted::Id(topic.topic_id.0),
                Some(name) => Wanted::Name(name.clone().into_owned()),
                None => Wanted::Nothing,
            });
            wanted
                .filter(|wanted| seen.insert(wanted.clone()))
                .collect()
        });
        Self {
            topics,
            may_create: body.allow_auto_topic_creation,
            cluster_operations: body.include_cluster_authorized_operations,
            topic_operations: body.include_topic_authorized_operations,
        }
    }

    /// Bytes of the answer for the topics that exist; the others are bounded by the request.
    fn answer_bytes(&self, catalog: &CatalogSnapshot) -> usize {
        let bytes = |topic: &Arc<Topic>| {
            let partitions = topic.partitions.iter();
            let followers: usize = partitions
                .map(|one| one.replicas.len().saturating_sub(1))
                .sum();
            answer_bytes(once(topic.name.len()), topic.partitions.len())
                + followers * REPLICA_ANSWER_BYTES
        };
        let find = |wanted: &Wanted| match wanted {
            Wanted::Name(name) => catalog.topic(name),
            Wanted::Id(topic_id) => catalog.topic_by_id(topic_id),
            Wanted::Nothing => None,
        };
        match &self.topics {
            None => catalog.topics().map(bytes).sum(),
            Some(wanted) => wanted.iter().filter_map(find).map(bytes).sum(),
        }
    }

    fn names_unknown_topic(&self, catalog: &CatalogSnapshot) -> bool {
        self.topics.iter().flatten().any(|wanted| match wanted {
            Wanted::Name(name) => catalog.topic(name).is_none(),
            Wanted::Id(topic_id) => catalog.topic_by_id(topic_id).is_none(),
            Wanted::Nothing => false,
        })
    }

    /// Names that no topic has and that a topic may have.
    fn names_to_create(&self, catalog: &CatalogSnapshot) -> Vec<String> {
        let names = self
            .topics
            .iter()
            .flatten()
            .filter_map(|wanted| match wanted {
                Wanted::Name(name) => Some(name),
                Wanted::Id(_) | Wanted::Nothing => None,
            });
        names
            .filter(|name| catalog.topic(name).is_none() && check_topic_name(name).is_ok())
            .cloned()
            .collect()
    }
}

async fn answer(shard: &Rc<Shard>, question: Question, reply: Reply) {
    if shard.is_clustered() && question.names_unknown_topic(&shard.catalog()) {
        refresh_catalog(shard).await;
    }
    let faults = create_missing(shard, reply.connection().session(), &question).await;
    // Nothing of the answer is built while it waits.
    reply.turn().await;
    let bytes = question.answer_bytes(&shard.catalog());
    make_room(shard, &reply, bytes).await;
    let catalog = shard.catalog();
    let found = find_topics(&catalog, &question, &faults);
    if question.may_create {
        report_not_created(&found);
    }
    let topics: Vec<Arc<Topic>> = found
        .iter()
        .filter_map(|found| found.topic.as_ref().ok().cloned())
        .collect();
    let mut leaders = leaders(shard, &topics).await.into_iter();
    let live = live_nodes(shard);
    let witnesses: Vec<i32> = shard.catalog().witnesses().collect();
    let mut topic = |found| {
        response_topic(found, &question, |topic| {
            response_partitions(&live, &witnesses, topic, leaders.next().unwrap_or_default())
        })
    };
    let topics: Vec<MetadataResponseTopic<'_>> = found.iter().map(&mut topic).collect();
    let has_controller = controller::leader(shard).is_some();
    let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let is_partial = partitions.any(|one| may_have_hidden_leader(one, has_controller));
    let partial_view = &shard.service::<KafkaService>().partial_view;
    if is_partial && partial_view.handle_response(shard.clock().now()) {
        reply.connection().stop_reading();
    }
    let brokers = metadata_brokers(shard, reply.connection(), is_partial);
    let operations = question.cluster_operations.then_some(CLUSTER_OPERATIONS);
    reply.send(&MetadataResponse {
        brokers: brokers.iter().map(response_broker).collect(),
        cluster_id: Some(shard.process().identity.cluster_id.as_str().into()),
        controller_id: Some(controller_id(shard)),
        topics,
        cluster_authorized_operations: operations.unwrap_or(i32::MIN),
        ..MetadataResponse::default()
    });
}

/// Names that were refused, and why.
type Faults = BTreeMap<String, ErrorCode>;

/// Makes the topics that are asked for and may be made; returns the names that were refused.
async fn create_missing(shard: &Rc<Shard>, client: &Client, question: &Question) -> Faults {
    let catalog = shard.catalog();
    let layers = catalog.layers(shard.node_id(), shard.static_configs());
    if !question.may_create || !layers.broker_flag("auto.create.topics.enable") {
        return Faults::new();
    }
    let names = question.names_to_create(&catalog);
    if names.is_empty() {
        return Faults::new();
    }
    let (wanted, creator) = (names.clone(), client.creator(shard));
    let created = controller::change(shard, move |catalog, context| {
        let layers = catalog
            .view()
            .layers(context.node_id, &context.static_configs);
        let mut planner = creator.restrict(context.planner(catalog, layers), catalog);
        let (mut commands, mut faults) = (Vec::<Command>::new(), Faults::new());
        for name in &wanted {
            match planner.auto_create_topic(name, uuid::Uuid::new_v4().into_bytes()) {
                Ok(command) => commands.push(command),
                // Somebody else was faster.
                Err(fault) if fault.error_code == ErrorCode::TopicAlreadyExists => {}
                Err(fault) => drop(faults.insert(name.clone(), fault.error_code)),
            }
        }
        (creator.with_entries(commands, catalog.view()), faults)
    });
    match created.await {
        Ok(faults) => {
            wait_for_leaders(shard, &names).await;
            faults
        }
        Err(code) => {
            // Clients ask again on this code; those of a missing quorum might end them.
            let has_no_quorum =
                matches!(code, ErrorCode::NotController | ErrorCode::RequestTimedOut);
            let code = if has_no_quorum {
                ErrorCode::LeaderNotAvailable
            } else {
                code
            };
            names
                .into_iter()
                .map(|name| (name, code))
                .collect_by_insert()
        }
    }
}

fn find_topics(catalog: &CatalogSnapshot, question: &Question, faults: &Faults) -> Vec<Found> {
    let known = |topic: &Arc<Topic>| Found {
        name: Some(topic.name.as_ref().into()),
        topic_id: Uuid(topic.topic_id),
        topic: Ok(Arc::clone(topic)),
    };
    let Some(wanted) = &question.topics else {
        return catalog.topics_by_name().into_iter().map(known).collect();
    };
    let find = |wanted: &Wanted| match wanted {
        Wanted::Name(name) => catalog.topic(name).map_or_else(
            || Found {
                name: Some(name.clone()),
                topic_id: Uuid::ZERO,
                topic: Err(missing(name, faults)),
            },
            known,
        ),
        Wanted::Id(topic_id) => catalog.topic_by_id(topic_id).map_or_else(
            || Found {
                name: None,
                topic_id: Uuid(*topic_id),
                topic: Err(ErrorCode::UnknownTopicId),
            },
            known,
        ),
        Wanted::Nothing => Found {
            name: None,
            topic_id: Uuid::ZERO,
            topic: Err(ErrorCode::InvalidRequest),
        },
    };
    wanted.iter().map(find).collect()
}

/// A producer sends no batch to a topic that Metadata does not show, so its records are refused
/// here. Other causes, such as the limit of partitions, have their own counters.
fn report_not_created(found: &[Found]) {
    let first = found.iter().find_map(|one| match one.topic {
        Err(code @ (ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidTopicException)) => {
            Some((one.name.as_deref()?, code))
        }
        _ => None,
    });
    if let Some((name, code)) = first {
        let name: String = name.chars().take(LOGGED_NAME_CHARS_MAX).collect();
        refusals::TOPIC_NOT_CREATED.reached(format_args!("topic {name:?}: {}", code.name()));
    }
}

/// Why there is no topic of that name.
fn missing(name: &str, faults: &Faults) -> ErrorCode {
    if check_topic_name(name).is_err() {
        return ErrorCode::InvalidTopicException;
    }
    let fault = faults.get(name).copied();
    fault.unwrap_or(ErrorCode::UnknownTopicOrPartition)
}

fn response_broker(broker: &Broker) -> MetadataResponseBroker<'_> {
    MetadataResponseBroker {
        node_id: broker.node_id,
        host: broker.host.as_str().into(),
        port: broker.port,
        rack: broker.rack.as_deref().map(Into::into),
    }
}

fn response_topic<'a>(
    found: &'a Found,
    question: &Question,
    mut partitions: impl FnMut(&Topic) -> Vec<MetadataResponsePartition>,
) -> MetadataResponseTopic<'a> {
    let topic = found.topic.as_ref();
    let operations = topic.is_ok() && question.topic_operations;
    MetadataResponseTopic {
        error_code: topic.err().copied().unwrap_or(ErrorCode::None),
        name: found.name.as_deref().map(Into::into),
        topic_id: found.topic_id,
        is_internal: topic.is_ok_and(|topic| topic.is_internal()),
        partitions: topic.map(|topic| partitions(topic)).unwrap_or_default(),
        topic_authorized_operations: if operations {
            TOPIC_OPERATIONS
        } else {
            i32::MIN
        },
    }
}

fn response_partitions(
    live: &[i32],
    witnesses: &[i32],
    topic: &Topic,
    leaders: Vec<Leadership>,
) -> Vec<MetadataResponsePartition> {
    let partitions = (0..).zip(topic.partitions.iter().zip(leaders));
    partitions
        .map(|(index, (assignment, leader))| {
            let assignment = with_leaving(topic, index, assignment);
            let view = PartitionView::new(&assignment, leader, live).without(witnesses);
            MetadataResponsePartition {
                error_code: view.error_code,
                partition_index: index,
                leader_id: view.leader_id,
                leader_epoch: Some(view.leader_epoch),
                replica_nodes: view.replicas,
                isr_nodes: view.in_sync,
                offline_replicas: view.offline,
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use daemon_node::route::Leader;
    use kafka_lite::api::metadata::{MetadataRequest, MetadataRequestTopic};
    use kafka_lite::error_code::ErrorCode;
    use kafka_lite::primitive::Uuid;

    use super::{
        Faults, Leadership, Question, Wanted, find_topics, names_are_missing, refusal,
        response_partitions,
    };
    use crate::handlers::test_catalog::with_topics;

    fn named(name: &str) -> MetadataRequestTopic<'_> {
        MetadataRequestTopic {
            name: Some(name.into()),
            ..MetadataRequestTopic::default()
        }
    }

    fn with_id(id: u8) -> MetadataRequestTopic<'static> {
        MetadataRequestTopic {
            name: None,
            topic_id: Uuid([id; 16]),
        }
    }

    fn request(topics: Option<Vec<MetadataRequestTopic<'_>>>) -> MetadataRequest<'_> {
        MetadataRequest {
            topics,
            ..MetadataRequest::default()
        }
    }

    #[test]
    fn all_topics_are_an_empty_list_in_version_0_and_null_later() {
        assert_eq!(Question::new(0, &request(Some(Vec::new()))).topics, None);
        assert_eq!(Question::new(1, &request(None)).topics, None);
        assert_eq!(
            Question::new(1, &request(Some(Vec::new()))).topics,
            Some(Vec::new())
        );
    }

    #[test]
    fn a_topic_that_is_asked_for_twice_is_answered_once() {
        let twice = request(Some(vec![
            named("b"),
            named("a"),
            named("b"),
            with_id(1),
            with_id(1),
        ]));
        let expected = vec![
            Wanted::Name("b".into()),
            Wanted::Name("a".into()),
            Wanted::Id([1; 16]),
        ];
        assert_eq!(Question::new(12, &twice).topics, Some(expected));
    }

    #[test]
    fn ids_come_with_version_12() {
        for (topics, is_wrong) in [
            (vec![named("a")], false),
            (vec![with_id(1)], true),
            (vec![named("a"), with_id(0)], true),
        ] {
            let body = request(Some(topics));
            assert_eq!(names_are_missing(10, &body), is_wrong);
            assert!(!names_are_missing(12, &body));
            assert_eq!(refusal(&body).error_code, ErrorCode::InvalidRequest);
            assert_eq!(
                refusal(&body).topics.len(),
                body.topics.iter().flatten().count()
            );
        }
    }

    #[test]
    fn what_does_not_exist_says_why() {
        let catalog = with_topics(&[("a", 1)], 2);
        let wanted = vec![
            named("a"),
            with_id(1),
            with_id(9),
            named("none"),
            named("full"),
            named("bad name"),
            with_id(0),
        ];
        let question = Question::new(12, &request(Some(wanted)));
        let faults = Faults::from([("full".to_owned(), ErrorCode::InvalidPartitions)]);
        let found = find_topics(catalog.view(), &question, &faults);
        let codes: Vec<_> = found
            .iter()
            .map(|one| one.topic.as_ref().err().copied().unwrap_or_default())
            .collect();
        let expected = [
            ErrorCode::None,
            ErrorCode::None,
            ErrorCode::UnknownTopicId,
            ErrorCode::UnknownTopicOrPartition,
            ErrorCode::InvalidPartitions,
            ErrorCode::InvalidTopicException,
            ErrorCode::InvalidRequest,
        ];
        assert_eq!(codes, expected);
        assert_eq!(found[1].name.as_deref(), Some("a"), "the name of an id");
        assert_eq!(found[0].topic_id, Uuid([1; 16]), "the id of a name");
        assert_eq!(
            (found[2].name.as_deref(), found[2].topic_id),
            (None, Uuid([9; 16]))
        );
    }

    /// The time is the check: a search through the refused names for each of them took minutes.
    #[test]
    fn many_refused_names_are_answered_at_once() {
        let names: Vec<String> = (0..100_000).map(|number| format!("t{number}")).collect();
        let wanted = names.iter().map(|name| named(name)).collect();
        let question = Question::new(12, &request(Some(wanted)));
        let refused = names
            .into_iter()
            .map(|name| (name, ErrorCode::InvalidPartitions));
        let catalog = with_topics(&[("a", 1)], 2);
        let found = find_topics(catalog.view(), &question, &refused.collect());
        let is_refused = |code: &ErrorCode| *code == ErrorCode::InvalidPartitions;
        assert!(
            found
                .iter()
                .all(|one| one.topic.as_ref().is_err_and(is_refused))
        );
    }

    #[test]
    fn only_good_names_that_nobody_has_are_made() {
        let catalog = with_topics(&[("a", 1)], 2);
        let wanted = vec![named("a"), named("new"), named("bad name"), with_id(9)];
        let question = Question::new(12, &request(Some(wanted)));
        assert_eq!(question.names_to_create(catalog.view()), ["new"]);
        let all = Question::new(1, &request(None));
        assert!(all.names_to_create(catalog.view()).is_empty());
    }

    #[test]
    fn a_partition_that_does_not_serve_has_no_leader() {
        let catalog = with_topics(&[("a", 1)], 2);
        let topic = catalog.view().topic("a").unwrap();
        let leader = Leader {
            node: 1,
            epoch: 7,
            in_sync: vec![1],
        };
        let leaders = vec![Leadership::Held(leader), Leadership::Vacant { epoch: 5 }];
        let partitions = response_partitions(&[1], &[], topic, leaders);
        let leaders: Vec<_> = partitions
            .iter()
            .map(|one| (one.error_code, one.leader_id, one.leader_epoch))
            .collect();
        let none = (ErrorCode::LeaderNotAvailable, None, Some(5));
        assert_eq!(leaders, [(ErrorCode::None, Some(1), Some(7)), none]);
        assert_eq!(partitions[1].isr_nodes, [1]);
        let partitions = response_partitions(&[], &[], topic, vec![Leadership::UNKNOWN; 2]);
        assert_eq!(
            partitions[1].offline_replicas,
            [1],
            "the broker is not known"
        );
    }
}

//! The topic of a request: ACLs, lookup and automatic creation, by Kafka's rules.

use std::rc::Rc;
use std::sync::Arc;

use daemon_access::Session;
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use http_api::Refusal;
use kafka_lite::catalog::{Topic, is_internal};
use kafka_lite::error_code::ErrorCode;
use security::access::Resource;
use security::acl::Operation;

use crate::limits::CATALOG_TIMEOUT;

/// Checks that the client may read or write a topic, which need not exist.
pub(crate) fn authorize(
    shard: &Rc<Shard>,
    session: &Session,
    operation: Operation,
    name: &str,
) -> Result<(), Refusal> {
    let has_events = || shard.settings().mqtt_events_topic.as_deref() == Some(name);
    if operation == Operation::Write && (is_internal(name) || has_events()) {
        return Err(Refusal::new(
            403,
            format!("only the broker writes to {name}"),
        ));
    }
    let catalog = shard.catalog();
    let topic = catalog.topic(name).map(|topic| &**topic);
    let checked = session.check_topic(shard, operation, topic, Some(name));
    checked.map_err(|_| denied(session, operation, name))
}

fn denied(session: &Session, operation: Operation, name: &str) -> Refusal {
    let (operation, resource) = (operation.name(), Resource::topic(name));
    let remedy = remedy(session);
    Refusal::new(
        403,
        format!("not authorized: this needs {operation} on {resource}{remedy}"),
    )
}

/// The end of a denial: on a listener without a login, no ACL would help.
pub(crate) fn remedy(session: &Session) -> &'static str {
    match session.is_restricted() {
        true => "",
        false => "; this is administration, so use a listener with a login",
    }
}

/// Finds a topic. It is only missing once this node has all that the controller has committed.
pub(crate) async fn find(shard: &Rc<Shard>, name: &str) -> Result<Option<Arc<Topic>>, Refusal> {
    let known = || shard.catalog().topic(name).cloned();
    if let Some(topic) = known() {
        return Ok(Some(topic));
    }
    match Box::pin(task::timeout(CATALOG_TIMEOUT, controller::catch_up(shard))).await {
        Ok(Ok(())) => Ok(known()),
        Ok(Err(_)) | Err(_) => Err(Refusal::new(
            503,
            format!("this node does not know topic {name}, and cannot reach the controller"),
        )),
    }
}

/// Finds the topic of a write, or checks that [`create`] may create it.
pub(crate) async fn find_for_write(
    shard: &Rc<Shard>,
    session: &Session,
    name: &str,
) -> Result<Option<Arc<Topic>>, Refusal> {
    if let Some(topic) = find(shard, name).await? {
        return Ok(Some(topic));
    }
    let catalog = shard.catalog();
    let layers = catalog.layers(shard.node_id(), shard.static_configs());
    if !layers.broker_flag("auto.create.topics.enable") {
        return Err(Refusal::unknown_topic(name));
    }
    let (access, topic) = (session.access(shard), Resource::topic(name));
    if ![Resource::CLUSTER, topic]
        .into_iter()
        .any(|one| access.allows(Operation::Create, one))
    {
        session.report_denial(shard, "Produce", Operation::Create, topic);
        return Err(
            denied(session, Operation::Create, name).at(format_args!("{name} does not exist"))
        );
    }
    Ok(None)
}

/// Creates a topic with the broker's defaults, unless another client was faster.
pub(crate) async fn create(
    shard: &Rc<Shard>,
    session: &Session,
    name: &str,
) -> Result<Arc<Topic>, Refusal> {
    let (wanted, topic_id) = (name.to_owned(), uuid::Uuid::new_v4().into_bytes());
    let creator = session.creator(shard);
    let created = controller::change(shard, move |catalog, context| {
        let layers = (catalog.view()).layers(context.node_id, &context.static_configs);
        let mut planner = creator.restrict(context.planner(catalog, layers), catalog);
        match planner.auto_create_topic(&wanted, topic_id) {
            Ok(command) => (creator.with_entries(vec![command], catalog.view()), Ok(())),
            Err(fault) if fault.error_code == ErrorCode::TopicAlreadyExists => (Vec::new(), Ok(())),
            Err(fault) => (Vec::new(), Err(fault.message)),
        }
    });
    let explain = |code| {
        controller::explain(code)
            .unwrap_or_else(|| code.name())
            .to_owned()
    };
    let created = created.await.unwrap_or_else(|code| Err(explain(code)));
    created
        .map_err(|cause| Refusal::new(503, format!("failed to create topic {name}: {cause}")))?;
    find(shard, name)
        .await?
        .ok_or_else(|| Refusal::unknown_topic(name))
}

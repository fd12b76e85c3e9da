//! The APIs for ACLs, SCRAM credentials and quotas.
//!
//! Where no listener authenticates, the ACL APIs answer as a Kafka without an authorizer does:
//! SECURITY_DISABLED, which tools that copy rules (MirrorMaker) take for "nothing to copy".

use std::rc::Rc;

use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::api::{ApiKey, Request};
use kafka_lite::error::EncodeError;
use kafka_lite::error_code::ErrorCode;
use security::kafka::management;

use super::cluster_view::make_room;
use super::{Reply, RequestContext, measured};
use crate::limits::ADMIN_TIMEOUT_DEFAULT;

/// Answers DescribeAcls, DescribeUserScramCredentials and DescribeClientQuotas.
pub(super) fn describe(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, async |shard, request| {
        let body = request.decode_any(shard)?;
        let response = match is_disabled(shard, request.key) {
            true => Some(management::refuse(&body, ErrorCode::SecurityDisabled)),
            false => management::describe(&body, &shard.catalog(), || shard.yield_if_due()).await,
        };
        let response = response.ok_or_else(|| EncodeError::new("the API has no description"));
        Ok(response.and_then(|one| one.encode(request.correlation_id, request.version)))
    });
}

/// Answers CreateAcls, DeleteAcls, AlterUserScramCredentials and AlterClientQuotas.
pub(super) fn alter(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    if is_disabled(shard, request.key) {
        return describe(shard, request, reply);
    }
    if let Err(error) = request.decode_any(shard) {
        return reply.close_undecodable(&error);
    }
    let (key, version, body) = (
        request.key,
        request.version,
        request.bytes_of(request.body()),
    );
    let correlation_id = request.correlation_id;
    let random = [uuid::Uuid::new_v4(), uuid::Uuid::new_v4()]
        .map(uuid::Uuid::into_bytes)
        .concat();
    let memory_bytes = shard.process().memory_bytes;
    let check_bytes_max = shard.pool().ledger().password_check_bytes_max();
    let changed = controller::change(shard, move |catalog, context| {
        let node = management::Node {
            random: &random,
            memory_bytes,
            check_bytes_max,
            memory_advice: &context.memory_advice,
        };
        let layers = catalog
            .view()
            .layers(context.node_id, &context.static_configs);
        let mut planner = context.planner(catalog, layers);
        let request = Request::decode(key, version, &body).ok();
        let plan = |one: &Request<'_>| management::plan(one, catalog.view(), &mut planner, node);
        let (commands, response) = request.as_ref().and_then(plan).unzip();
        (
            commands.unwrap_or_default(),
            response.map(|one| one.encode(correlation_id, version)),
        )
    });
    let (shard, kept) = (Rc::clone(shard), request.clone());
    request.connection.spawn(async move {
        let changed = task::timeout(ADMIN_TIMEOUT_DEFAULT, changed).await;
        let code = match changed.unwrap_or(Err(ErrorCode::RequestTimedOut)) {
            Ok(Some(frame)) => {
                make_room(
                    &shard,
                    &reply,
                    frame.as_ref().map_or(0, |one| one.byte_count()),
                )
                .await;
                return reply.send_encoded(frame);
            }
            Ok(None) => ErrorCode::InvalidRequest,
            Err(code) => code,
        };
        match kept.decode_any(&shard) {
            Ok(body) => reply.send_any(&management::refuse(&body, code)),
            Err(error) => reply.close_undecodable(&error),
        }
    });
}

fn is_disabled(shard: &Shard, key: ApiKey) -> bool {
    let is_acl = [ApiKey::DescribeAcls, ApiKey::CreateAcls, ApiKey::DeleteAcls].contains(&key);
    is_acl && !shard.config().has_authentication()
}

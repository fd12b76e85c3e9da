//! What every request passes before its handler: quotas, ACLs, and the audit of changes.
//!
//! What it is not    the rules: those are in `security::kafka`.
//! Invariants        1. a handler never sees a topic or group that was denied.
//!                   2. Produce and Fetch are not decoded here; their handlers check each topic.

use std::fmt;
use std::rc::Rc;

use bytes::Bytes;
use daemon_access::{Client, audit};
use daemon_node::shard::Shard;
use kafka_lite::api::{ApiKey, Request, Response};
use kafka_lite::frame::LENGTH_PREFIX_BYTES;
use kafka_lite::header::{RequestHeader, decode_response_header};
use kafka_lite::primitive::EncodedFrame;
use security::access::Access;
use security::audit::Kind;
use security::kafka::changes::{self, Change};
use security::kafka::gate::{Amendment, Gate, Verdict};
use security::quota::Direction;

use super::{Reply, RequestContext};

/// What is left to do when the handler has its response.
pub(super) struct Epilogue {
    shard: Rc<Shard>,
    client: Client,
    key: ApiKey,
    amendment: Option<Amendment>,
    /// Recorded when this is dropped, with or without a response.
    changes: Vec<Change>,
}

/// Checks a request and hands what is allowed of it to its handler.
pub(crate) fn admit(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let (connection, client_id) = (&request.connection, request.client_id().unwrap_or_default());
    if client_id == daemon_config::limits::DOCTOR_CLIENT_ID {
        connection.session().doctor.get_or_init(|| ());
    }
    if request.key == ApiKey::Fetch {
        connection
            .session()
            .select_quota(shard, Direction::Fetch, client_id);
    } else if !matches!(request.key, ApiKey::Produce | ApiKey::ApiVersions)
        && daemon_access::proof::has_logins()
    {
        return check(shard, request, reply);
    }
    super::handle_request(shard, request, reply);
}

fn check(shard: &Rc<Shard>, request: &RequestContext, mut reply: Reply) {
    let session = request.connection.session();
    let access = session.access(shard);
    if matches!(access, Access::Nothing) {
        return reply.close("the login has been revoked");
    }
    let mut body = match request.decode_any(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let catalog = shard.catalog();
    let creates_topics = request.key == ApiKey::Metadata
        && catalog
            .layers(shard.node_id(), shard.static_configs())
            .broker_flag("auto.create.topics.enable");
    let mut gate = Gate::new(&access, &catalog, request.version, creates_topics);
    let verdict = match access {
        Access::Everything => Verdict::Pass,
        Access::NoAdministration | Access::Nothing | Access::ByRules { .. } => {
            gate.check(&mut body)
        }
    };
    for (operation, resource) in &gate.denials {
        session.report_denial(shard, request.key.name(), *operation, resource);
    }
    audit::record_omitted(shard, Kind::Denied, gate.denials_count - gate.denials.len());
    let amendment = match verdict {
        Verdict::Pass => None,
        Verdict::Amend(amendment) => Some(amendment),
        Verdict::Refuse(response) => return reply.send_any(&response),
    };
    let changes = changes::requested(&body, &catalog, creates_topics);
    if amendment.is_some() || !changes.is_empty() {
        reply.epilogue = Some(Box::new(Epilogue {
            shard: Rc::clone(shard),
            client: Client::clone(session),
            key: request.key,
            amendment,
            changes,
        }));
    }
    if gate.denials_count == 0 {
        return super::handle_request(shard, request, reply);
    }
    match rewritten(request, &body) {
        Some(allowed) => super::handle_request(shard, &allowed, reply),
        None => reply.close("failed to encode the allowed part of a request"),
    }
}

/// The request with another body.
fn rewritten(request: &RequestContext, body: &Request<'_>) -> Option<RequestContext> {
    let frame = body
        .encode(request.correlation_id, request.client_id(), request.version)
        .ok()?;
    let frame = Bytes::from(frame.to_vec()).slice(LENGTH_PREFIX_BYTES..);
    let (header, body) = RequestHeader::decode(&frame).ok()?;
    let connection = Rc::clone(&request.connection);
    Some(RequestContext::new(
        connection,
        frame.clone(),
        request.key,
        &header,
        body.len(),
    ))
}

impl Epilogue {
    /// Notes the results of the changes and amends the response; `None` if that is impossible.
    pub(super) fn finish(&mut self, frame: EncodedFrame, version: i16) -> Option<EncodedFrame> {
        let bytes = frame.to_vec();
        drop(frame);
        let header =
            decode_response_header(self.key.table(), version, bytes.get(LENGTH_PREFIX_BYTES..)?);
        let (correlation_id, body) = header.ok()?;
        let mut response = Response::decode(self.key, version, body).ok()?;
        changes::settle(&mut self.changes, &response);
        if let Some(amendment) = self.amendment.take() {
            amendment(&mut response);
        }
        response.encode(correlation_id, version).ok()
    }
}

impl Drop for Epilogue {
    fn drop(&mut self) {
        for Change {
            resource,
            detail,
            result,
        } in &self.changes
        {
            let fields = [resource.as_str(), detail.as_str(), *result];
            self.client
                .report_change(&self.shard, self.key.name(), fields);
        }
    }
}

impl fmt::Debug for Epilogue {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(&self.changes).finish()
    }
}
